//! Table of leases, with indexes by key and by expiry.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::{
    error::ApiError,
    proto::command::{LeaseRecord, OwnedLease},
};

/// A lease. Its times refer to the monotonic clock. [`Duration::MAX`] means "never".
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) ttl_secs: i64,
    pub(super) expiry: Duration,
    /// Time at which the lease is next returned for revoking: its expiry, or later if it was already returned.
    due: Duration,
    pub(super) keys: BTreeSet<Bytes>,
    /// True if the lease ends with its last key.
    is_bound: bool,
    /// Number of the request that keeps the lease, or 0.
    pub(super) owner: u64,
    /// Dropped to wake the owner when the lease ends, loses a key or gets another owner.
    pub(super) observer: Option<oneshot::Sender<()>>,
}

#[derive(Debug, Default)]
pub(super) struct LeaseTable {
    /// True while leases count down on this member.
    pub(super) primary: bool,
    leases: HashMap<i64, Lease>,
    lease_of: HashMap<Bytes, i64>,
    /// All leases that count down, by the time at which they are next due.
    due: BTreeSet<(Duration, i64)>,
    /// Bound leases that have lost their last key during the current command.
    pub(super) emptied: Vec<i64>,
}

impl LeaseTable {
    pub(super) fn len(&self) -> usize {
        self.leases.len()
    }

    pub(super) fn get(&self, id: i64) -> Option<&Lease> {
        self.leases.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: i64) -> Option<&mut Lease> {
        self.leases.get_mut(&id)
    }

    /// Returns a lease if it has the given owner.
    pub(super) fn owned(&mut self, OwnedLease { id, owner }: OwnedLease) -> Result<&mut Lease, ApiError> {
        let lease = self.get_mut(id).ok_or(ApiError::LeaseNotFound)?;
        if lease.owner == owner { Ok(lease) } else { Err(ApiError::replaced()) }
    }

    /// Returns a lease that has not expired. Fails if this member is not the primary.
    pub(super) fn live(&self, id: i64, now: Duration) -> Result<&Lease, ApiError> {
        if !self.primary {
            return Err(ApiError::NotLeader);
        }
        self.get(id).filter(|lease| lease.expiry > now).ok_or(ApiError::LeaseNotFound)
    }

    /// Adds a lease. Its id must not be in use.
    pub(super) fn insert(&mut self, LeaseRecord { id, ttl_secs, is_bound, owner }: LeaseRecord, expiry: Duration) {
        let lease = Lease { ttl_secs, expiry, due: expiry, keys: BTreeSet::new(), is_bound, owner, observer: None };
        self.leases.insert(id, lease);
        self.set_expiry(id, expiry);
    }

    /// Sets the TTL of a lease, or adds the lease without a countdown.
    pub(super) fn set_ttl(&mut self, id: i64, ttl_secs: i64) {
        match self.leases.get_mut(&id) {
            Some(lease) => lease.ttl_secs = ttl_secs,
            None => self.insert(LeaseRecord { id, ttl_secs, ..LeaseRecord::default() }, Duration::MAX),
        }
    }

    pub(super) fn remove(&mut self, id: i64) -> Result<(), ApiError> {
        let lease = self.leases.remove(&id).ok_or(ApiError::LeaseNotFound)?;
        self.due.remove(&(lease.due, id));
        for key in &lease.keys {
            self.lease_of.remove(key);
        }
        Ok(())
    }

    pub(super) fn lease_of(&self, key: &[u8]) -> i64 {
        self.lease_of.get(key).copied().unwrap_or(0)
    }

    pub(super) fn attach(&mut self, key: &Bytes, id: i64) -> Result<(), ApiError> {
        if self.lease_of(key) == id {
            return Ok(());
        }
        if !self.leases.contains_key(&id) {
            return Err(ApiError::LeaseNotFound);
        }
        self.detach(key);
        if let Some(lease) = self.leases.get_mut(&id) {
            // The key shares the request's buffer. Without a copy, the lease would also keep the value in memory.
            let key = Bytes::copy_from_slice(key);
            lease.keys.insert(key.clone());
            self.lease_of.insert(key, id);
        }
        Ok(())
    }

    pub(super) fn detach(&mut self, key: &[u8]) {
        // Unlike a lookup, a removal hashes the key even if the map is empty.
        if !self.lease_of.is_empty()
            && let Some(id) = self.lease_of.remove(key)
            && let Some(lease) = self.leases.get_mut(&id)
        {
            lease.keys.remove(key);
            lease.observer = None;
            if lease.is_bound && lease.keys.is_empty() {
                self.emptied.push(id);
            }
        }
    }

    pub(super) fn set_expiry(&mut self, id: i64, expiry: Duration) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        self.due.remove(&(lease.due, id));
        (lease.expiry, lease.due) = (expiry, expiry);
        if expiry < Duration::MAX {
            self.due.insert((expiry, id));
        }
    }

    /// Returns the expiry and the id of every lease, in no particular order.
    pub(super) fn expiries(&self) -> Vec<(Duration, i64)> {
        self.leases.iter().map(|(id, lease)| (lease.expiry, *id)).collect()
    }

    /// Returns leases that are due at `now`, in the order of their due times, and makes them due again at `again`.
    /// Stops after `leases_max` leases, or after the lease with which they have `keys_max` keys.
    pub(super) fn take_due(
        &mut self,
        leases_max: usize,
        keys_max: usize,
        now: Duration,
        again: Duration,
    ) -> Vec<OwnedLease> {
        let mut taken = Vec::new();
        let mut keys = 0;
        while taken.len() < leases_max
            && keys < keys_max
            && let Some(&(_, id)) = self.due.first().filter(|(due, _)| *due <= now)
        {
            self.due.pop_first();
            if let Some(lease) = self.leases.get_mut(&id) {
                lease.due = again;
                keys += lease.keys.len();
                taken.push(OwnedLease { id, owner: lease.owner });
            }
        }
        self.due.extend(taken.iter().map(|lease| (again, lease.id)));
        taken
    }

    /// Sets the expiry of every lease to `expiry_of(ttl_secs)`.
    pub(super) fn restart_all(&mut self, expiry_of: impl Fn(i64) -> Duration) {
        let restart = |(id, lease): (&i64, &mut Lease)| {
            lease.expiry = expiry_of(lease.ttl_secs);
            lease.due = lease.expiry;
            (lease.due, *id)
        };
        self.due = self.leases.iter_mut().map(restart).collect();
    }

    /// Stops all countdowns, so that no lease expires.
    pub(super) fn stop_all(&mut self) {
        self.due.clear();
        for lease in self.leases.values_mut() {
            (lease.expiry, lease.due) = (Duration::MAX, Duration::MAX);
        }
    }
}
