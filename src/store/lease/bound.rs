//! Leases that the server makes for a write. Such a lease is bound to its keys: it ends with the last one.
//!
//! A bound lease can have an owner, which is the request that renews it. A later request takes the lease over by
//! replacing the owner. Commands of the earlier request name their owner, so they are refused from then on.

use tokio::sync::oneshot;

use super::{Lessor, TTL_MAX_SECS, TTL_MIN_SECS, check_capacity, deletion, write_of};
use crate::{
    base::{
        error::ApiError,
        proto::revgatepb::{LeaseRecord, NewLease, OwnedLease},
    },
    store::mvcc::BucketWrite,
};

impl Lessor {
    /// Adds bound leases, or takes them over. Returns the writes that store them, and the TTLs of the added ones.
    /// Changes nothing if it fails.
    ///
    /// A takeover does not restart the countdown, because the revocation of an expired lease may be under way.
    pub(crate) fn grant_bound(&self, leases: &[NewLease]) -> Result<(Vec<BucketWrite>, Vec<i64>), ApiError> {
        let mut table = self.table.lock();
        let mut added = 0;
        for new in leases {
            match table.get(new.id) {
                _ if new.id == 0 => return Err(ApiError::LeaseNotFound),
                _ if new.ttl_secs > TTL_MAX_SECS => return Err(ApiError::LeaseTtlTooLarge),
                Some(_) if table.owner_of(new.id) == 0 || new.owner == 0 => return Err(ApiError::LeaseExists),
                Some(_) => {}
                None => added += 1,
            }
        }
        check_capacity(&table, added)?;
        let mut writes = Vec::with_capacity(leases.len());
        let mut added_ttls = Vec::with_capacity(added);
        for &NewLease { id, ttl_secs, owner } in leases {
            let (ttl_secs, renewed_millis) =
                (ttl_secs.max(TTL_MIN_SECS), self.grant_millis(&mut table, ttl_secs, owner != 0));
            let record = LeaseRecord { id, ttl_secs, is_bound: true, owner, renewed_millis };
            if table.get(id).is_some() {
                table.set_ttl(id, record.ttl_secs);
                table.set_owner(id, owner);
                writes.extend(table.set_renewed(id, renewed_millis).map(write_of));
            } else {
                writes.push(self.insert(&mut table, record));
                added_ttls.push(record.ttl_secs);
            }
        }
        Ok((writes, added_ttls))
    }

    /// Removes the bound leases that a command has left without keys. Returns the writes that delete them. If
    /// `may_remove` is false, these leases stay until they expire.
    pub(crate) fn remove_emptied(&self, may_remove: bool) -> Vec<BucketWrite> {
        let mut table = self.table.lock();
        let mut emptied = std::mem::take(&mut table.emptied);
        // A later operation of the command may have attached another key.
        emptied.retain(|id| {
            may_remove && table.get(*id).is_some_and(|lease| lease.keys.len() == 0) && table.remove(*id).is_ok()
        });
        emptied.into_iter().map(deletion).collect()
    }

    /// Fails unless a lease exists and has the given owner.
    pub(crate) fn check_owner(&self, lease: OwnedLease) -> Result<(), ApiError> {
        self.table.lock().owned(lease).map(drop)
    }

    /// Fails unless a lease has the given owner and the given key. The receiver resolves when that may have changed.
    pub(crate) fn observe(&self, lease: OwnedLease, key: &[u8]) -> Result<oneshot::Receiver<()>, ApiError> {
        let mut table = self.table.lock();
        if !table.owned(lease)?.keys.contains(key) {
            return Err(ApiError::LeaseNotFound);
        }
        let (sender, receiver) = oneshot::channel();
        table.set_observer(lease.id, sender);
        Ok(receiver)
    }
}
