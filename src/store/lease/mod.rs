//! Leases: their expiry, and the keys that are attached to them.
//!
//! Granting, revoking and attaching are replicated: the apply loop calls them in log order, so all members have the
//! same leases. Only the primary (the leader) counts down, in the cluster time.
//!
//! This module does not access the store or the log, and never removes an expired lease by itself. The caller revokes
//! expired leases through the log. A lease never expires before its full TTL has passed since its last renewal.

mod bound;
mod checkpoints;
mod clock;
mod keys;
mod table;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use prost::Message as _;

pub(crate) use self::clock::{ClusterClock, LeaderTime};
use self::table::LeaseTable;
use crate::{
    base::{
        clock::Clock,
        error::ApiError,
        memory::{
            MemoryAccount, Use,
            costs::{LEASE_BYTES, LEASE_PEAK_BYTES},
        },
        proto::{
            etcdserverpb::LeaseTimeToLiveResponse,
            revgatepb::{ClockRecord, LeaseRecord, OwnedLease},
        },
        sync::Mutex,
    },
    store::mvcc::{BucketWrite, MvccError, buckets},
};

/// Minimum TTL of a lease, in seconds.
const TTL_MIN_SECS: i64 = 1;
/// Maximum TTL of a lease, in seconds. This is etcd's limit.
pub(crate) const TTL_MAX_SECS: i64 = 9_000_000_000;
/// TTL of a lease of a followed etcd until its real TTL is known, in seconds. Few clients choose this value.
pub(crate) const PLACEHOLDER_TTL_SECS: i64 = 59;
/// Leases can only be granted while fewer than this number exist. A restore may load more leases.
pub(crate) const LEASES_MAX: usize = if cfg!(test) { 10_000 } else { 1_000_000 };

/// All leases and their attached keys.
///
/// The lessor is shared between threads: the apply loop grants, revokes and attaches, requests renew leases and read
/// their remaining time.
pub(crate) struct Lessor {
    pub(crate) cluster_clock: ClusterClock,
    table: Mutex<LeaseTable>,
}

/// The decoded records of the leases, and of the cluster time.
pub(crate) struct StoredLeases {
    leases: Vec<LeaseRecord>,
    clock: ClockRecord,
}

impl StoredLeases {
    /// Decodes the pairs that `visit_pairs` passes on for a bucket. The inner error names a damaged record.
    pub(crate) fn read(
        visit_pairs: impl Fn(&[u8], &mut dyn FnMut(&[u8], &[u8])) -> Result<(), MvccError>,
    ) -> Result<Result<StoredLeases, String>, MvccError> {
        let (mut leases, mut clock, mut damage) = (Vec::new(), Ok(ClockRecord::default()), None);
        visit_pairs(buckets::LEASE, &mut |key, value| match decode(key, value) {
            Ok(record) => leases.push(record),
            Err(what) => drop(damage.get_or_insert(what)),
        })?;
        visit_pairs(buckets::CLUSTER, &mut |key, value| {
            if key == buckets::CLUSTER_TIME {
                clock = ClockRecord::decode(value).map_err(|error| format!("record of the cluster time: {error}"));
            }
        })?;
        Ok(damage.map_or(clock, Err).map(|clock| StoredLeases { leases, clock }))
    }
}

impl Lessor {
    /// Returns the clock of the member.
    pub(crate) fn clock(&self) -> &Arc<dyn Clock> {
        &self.cluster_clock.local
    }

    /// Creates a lessor without leases that is not the primary.
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Lessor {
        Lessor { cluster_clock: ClusterClock::new(clock), table: Mutex::new(LeaseTable::default()) }
    }

    /// Replaces all leases with those in `stored`, and attaches the keys in `attachments`. The leases do not count down
    /// before [`promote`](Self::promote).
    ///
    /// Files written by etcd may contain keys whose lease does not exist. Such a key is kept without a lease, until it
    /// is deleted.
    ///
    /// Drops the old leases before it calls `attachments`, so that the memory never holds both. Other calls wait
    /// meanwhile.
    pub(crate) fn replace(&self, stored: StoredLeases, attachments: impl FnOnce() -> Vec<(i64, Bytes)>) {
        let mut table = self.table.lock();
        *table = LeaseTable::default();
        self.cluster_clock.restore(stored.clock);
        for record in stored.leases {
            table.insert(record, Duration::MAX);
        }
        for (id, key) in attachments() {
            if id != 0 && table.attach(&key, id).is_err() {
                tracing::warn!(lease = id, key_bytes = key.len(), "key references an unknown lease");
            }
        }
    }

    /// Reports the memory of the leases to the account, and returns their number.
    pub(crate) fn report_memory(&self, memory: &MemoryAccount) -> usize {
        let table = self.table.lock();
        let peak_bytes = table.memory_bytes() + table.len() as u64 * (LEASE_PEAK_BYTES - LEASE_BYTES);
        memory.report_stored(Use::Leases, table.memory_bytes(), peak_bytes);
        table.len()
    }

    /// Adds a lease. Returns its TTL, which is raised to 1 s if necessary, and the write that stores the lease.
    /// The id 0 is refused with [`ApiError::LeaseNotFound`].
    pub(crate) fn grant(&self, id: i64, ttl_secs: i64) -> Result<(i64, BucketWrite), ApiError> {
        if id == 0 {
            return Err(ApiError::LeaseNotFound);
        }
        if ttl_secs > TTL_MAX_SECS {
            return Err(ApiError::LeaseTtlTooLarge);
        }
        let mut table = self.table.lock();
        if table.get(id).is_some() {
            return Err(ApiError::LeaseExists);
        }
        check_capacity(&table, 1)?;
        let ttl_secs = ttl_secs.max(TTL_MIN_SECS);
        let renewed_millis = self.grant_millis(&mut table, ttl_secs, false);
        let record = LeaseRecord { id, ttl_secs, renewed_millis, ..LeaseRecord::default() };
        Ok((ttl_secs, self.insert(&mut table, record)))
    }

    /// Adds a lease, and starts its countdown on the primary. Returns the write that stores it.
    fn insert(&self, table: &mut LeaseTable, record: LeaseRecord) -> BucketWrite {
        let expiry = if table.primary { self.now() + secs(record.ttl_secs) } else { Duration::MAX };
        table.insert(record, expiry);
        write_of(record)
    }

    /// Adds a lease of a followed etcd, or corrects its TTL. A new lease does not count down before
    /// [`promote`](Self::promote). Returns the write that stores it.
    pub(crate) fn import(&self, id: i64, ttl_secs: i64) -> BucketWrite {
        let ttl_secs = ttl_secs.clamp(TTL_MIN_SECS, TTL_MAX_SECS);
        self.table.lock().set_ttl(id, ttl_secs);
        stored(id, ttl_secs)
    }

    /// Returns the TTL with which a lease was granted, in seconds.
    pub(crate) fn granted_ttl(&self, id: i64) -> Option<i64> {
        self.table.lock().get(id).map(|lease| lease.ttl_secs())
    }

    /// Returns true if the lease exists. An expired lease exists until it is revoked, so that all members agree.
    pub(crate) fn contains(&self, id: i64) -> bool {
        self.table.lock().get(id).is_some()
    }

    /// Returns the number of keys of a lease; 0 if there is no such lease.
    pub(crate) fn key_count(&self, id: i64) -> u64 {
        self.table.lock().get(id).map_or(0, |lease| lease.keys.len() as u64)
    }

    /// Returns the number of keys of a lease, and their total length in bytes.
    pub(crate) fn keys_and_name_bytes(&self, id: i64) -> (u64, u64) {
        let table = self.table.lock();
        let keys = table.get(id).into_iter().flat_map(|lease| lease.keys.iter());
        keys.fold((0, 0), |(count, bytes), key| (count + 1, bytes + key.len() as u64))
    }

    /// Returns the first keys of a lease in key order: at most `keys_max` keys with a total of `bytes_max` bytes, but
    /// at least one if there is any. The bool is true if these are all keys of the lease.
    pub(crate) fn first_keys(
        &self,
        id: i64,
        keys_max: usize,
        bytes_max: usize,
    ) -> Result<(Vec<Bytes>, bool), ApiError> {
        let table = self.table.lock();
        let lease = table.get(id).ok_or(ApiError::LeaseNotFound)?;
        let mut bytes = 0;
        let fits = |key: &&[u8]| {
            let is_first = bytes == 0;
            bytes += key.len();
            bytes <= bytes_max || is_first
        };
        let keys: Vec<Bytes> = lease.keys.iter().take(keys_max).take_while(fits).map(Bytes::copy_from_slice).collect();
        let are_all = keys.len() == lease.keys.len();
        Ok((keys, are_all))
    }

    /// Returns the first key of a lease that is equal to or greater than `from`. Returns `None` if there is no such key
    /// or no such lease.
    pub(crate) fn first_key_from(&self, id: i64, from: &[u8]) -> Option<Bytes> {
        let table = self.table.lock();
        table.get(id)?.keys.iter_from(from).next().map(Bytes::copy_from_slice)
    }

    /// Expires a lease now, so that it is revoked soon. Does nothing if this member is not the primary.
    pub(crate) fn expire(&self, id: i64) {
        let mut table = self.table.lock();
        if table.primary {
            table.set_expiry(id, self.now());
        }
    }

    /// Removes a lease and detaches its keys. Returns the write that deletes the stored lease.
    pub(crate) fn revoke(&self, id: i64) -> Result<BucketWrite, ApiError> {
        self.table.lock().remove(id)?;
        Ok(deletion(id))
    }

    /// Returns the id of the lease that a key is attached to, or 0 if there is none.
    pub(crate) fn lease_of(&self, key: &[u8]) -> i64 {
        self.table.lock().lease_of(key)
    }

    /// Attaches a key to a lease, and detaches it from its previous one. The id 0 only detaches it.
    pub(crate) fn attach(&self, key: &Bytes, id: i64) -> Result<(), ApiError> {
        let mut table = self.table.lock();
        if id == 0 {
            table.detach(key);
            return Ok(());
        }
        table.attach(key, id)
    }

    /// Detaches a deleted key from its lease.
    pub(crate) fn detach(&self, key: &[u8]) {
        self.table.lock().detach(key);
    }

    /// Restarts the countdown of a lease and returns its TTL.
    ///
    /// # Errors
    /// Fails with [`ApiError::NotLeader`] if this member is not the primary, and with [`ApiError::LeaseNotFound`] if
    /// the lease does not exist or has expired.
    pub(crate) fn renew(&self, id: i64) -> Result<i64, ApiError> {
        let mut table = self.table.lock();
        let now = self.now();
        let ttl_secs = table.live(id, now)?.ttl_secs();
        table.set_expiry(id, now + secs(ttl_secs));
        Ok(ttl_secs)
    }

    /// Returns the remaining time of a lease in seconds, rounded down, and its keys if `with_keys` is true. The header
    /// of the response is not set.
    ///
    /// # Errors
    /// Fails with [`ApiError::NotLeader`] if this member is not the primary, and with [`ApiError::LeaseNotFound`] if
    /// the lease does not exist or has expired.
    pub(crate) fn time_to_live(&self, id: i64, with_keys: bool) -> Result<LeaseTimeToLiveResponse, ApiError> {
        let table = self.table.lock();
        let now = self.now();
        let lease = table.live(id, now)?;
        Ok(LeaseTimeToLiveResponse {
            header: None,
            id,
            ttl: i64::try_from((lease.expiry() - now).as_secs()).unwrap_or(i64::MAX),
            granted_ttl: lease.ttl_secs(),
            keys: if with_keys { lease.keys.iter().map(Bytes::copy_from_slice).collect() } else { Vec::new() },
        })
    }

    /// Returns the ids of all leases, sorted by expiry and then by id. On a member that is not the primary, they are
    /// sorted by id only.
    pub(crate) fn ids(&self) -> Vec<i64> {
        // Every put needs the lock, so it must not be held while many leases are sorted.
        let mut expiries = self.table.lock().expiries();
        expiries.sort_unstable();
        expiries.into_iter().map(|(_, id)| id).collect()
    }

    /// Returns up to `leases_max` expired leases that should be revoked. Leases that still exist after `retry_after` are
    /// returned again. The result is empty if this member is not the primary. The call reads only the leases that it
    /// returns.
    /// Stops after the lease with which they have `keys_max` keys.
    pub(crate) fn expired(&self, leases_max: usize, keys_max: usize, retry_after: Duration) -> Vec<OwnedLease> {
        let mut table = self.table.lock();
        let now = self.now();
        table.take_due(leases_max, keys_max, now, now + retry_after)
    }

    fn now(&self) -> Duration {
        self.cluster_clock.now()
    }

    /// Ends the role of this member as the primary. No lease expires here any more.
    pub(crate) fn demote(&self) {
        let mut table = self.table.lock();
        table.primary = false;
        table.stop_all();
    }
}

impl std::fmt::Debug for Lessor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lessor").finish_non_exhaustive()
    }
}

fn secs(ttl_secs: i64) -> Duration {
    Duration::from_secs(u64::try_from(ttl_secs).unwrap_or(0))
}

/// Fails unless the table can take `added` further leases.
fn check_capacity(table: &LeaseTable, added: usize) -> Result<(), ApiError> {
    if added == 0 || table.len() + added <= LEASES_MAX {
        return Ok(());
    }
    Err(ApiError::TooManyLeases(LEASES_MAX))
}

/// Returns the write that stores a lease that a client has granted.
pub(crate) fn stored(id: i64, ttl_secs: i64) -> BucketWrite {
    write_of(LeaseRecord { id, ttl_secs, ..LeaseRecord::default() })
}

fn write_of(record: LeaseRecord) -> BucketWrite {
    BucketWrite { bucket: buckets::LEASE, key: bucket_key(record.id), value: Some(record.encode_to_vec().into()) }
}

fn deletion(id: i64) -> BucketWrite {
    BucketWrite { bucket: buckets::LEASE, key: bucket_key(id), value: None }
}

fn bucket_key(id: i64) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

/// Checks a stored key-value pair of the bucket `lease`.
///
/// # Errors
/// Returns a description of the problem.
pub(crate) fn check_record(key: &[u8], value: &[u8]) -> Result<(), String> {
    decode(key, value).map(drop)
}

/// Decodes a stored lease.
///
/// With checkpoints enabled, etcd also stores a remaining TTL. It is ignored, because clients may have renewed the lease
/// on etcd since.
fn decode(key: &[u8], value: &[u8]) -> Result<LeaseRecord, String> {
    let id = <[u8; 8]>::try_from(key)
        .map(i64::from_be_bytes)
        .map_err(|_| format!("lease bucket: key {:?} is not 8 bytes long", key.escape_ascii().to_string()))?;
    let lease = LeaseRecord::decode(value).map_err(|e| format!("lease bucket: record of lease {id:016x}: {e}"))?;
    if lease.id != id {
        return Err(format!("lease bucket: record of lease {id:016x} is about lease {:016x}", lease.id));
    }
    if id == 0 || !(0..=TTL_MAX_SECS).contains(&lease.ttl_secs) {
        return Err(format!("lease bucket: record of lease {id:016x} has TTL {} s", lease.ttl_secs));
    }
    Ok(lease)
}
