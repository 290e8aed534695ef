//! Table of leases, with indexes by key and by expiry.
//!
//! Each key with a TTL has its own lease, so the table is laid out for many leases with one key. It uses B-trees,
//! because a hash table doubles its memory in one step, and keeps it after its entries are gone.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    hash::{BuildHasher as _, RandomState},
    time::Duration,
};

use tokio::sync::oneshot;

use super::{TTL_MAX_SECS, keys::Keys};
use crate::base::{
    error::ApiError,
    memory::costs::{LEASE_BYTES, OWNER_BYTES, attachment_bytes},
    proto::revgatepb::{LeaseRecord, OwnedLease},
};

/// The most that a lease gains from a change of the leader, in seconds. A lease with a higher TTL is long.
pub(super) const GAIN_MAX_SECS: i64 = 30;

/// Returns true if a lease keeps its remaining time. The longest TTL stands for a lease that never expires.
pub(super) fn is_long(ttl_secs: i64) -> bool {
    GAIN_MAX_SECS < ttl_secs && ttl_secs < TTL_MAX_SECS
}

/// A cluster time, in nanoseconds. The longest TTL takes half of the range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Time(u64);

impl Time {
    const NEVER: Time = Time(u64::MAX);

    fn of(time: Duration) -> Time {
        u64::try_from(time.as_nanos()).map_or(Time::NEVER, Time)
    }

    fn duration(self) -> Duration {
        if self == Time::NEVER { Duration::MAX } else { Duration::from_nanos(self.0) }
    }
}

#[derive(Debug)]
pub(super) struct Lease {
    /// The TTL in seconds, above one bit that is set if the lease ends with its last key.
    ttl_and_binding: i64,
    expiry: Time,
    /// See `LeaseRecord.renewed_millis`.
    pub(super) renewed_millis: u64,
    pub(super) keys: Keys,
}

const _: () = assert!(size_of::<Lease>() == 40, "the memory of a lease is part of the account");

impl Lease {
    pub(super) fn ttl_secs(&self) -> i64 {
        self.ttl_and_binding >> 1
    }

    fn set_ttl(&mut self, ttl_secs: i64) {
        self.ttl_and_binding = ttl_secs << 1 | i64::from(self.is_bound());
    }

    fn is_bound(&self) -> bool {
        self.ttl_and_binding & 1 == 1
    }

    /// Returns the expiry in the cluster time. [`Duration::MAX`] means "never".
    pub(super) fn expiry(&self) -> Duration {
        self.expiry.duration()
    }
}

/// The request that keeps a lease.
#[derive(Debug, Default)]
struct Owner {
    number: u64,
    /// Dropped to wake the owner when the lease ends, loses a key or gets another owner.
    observer: Option<oneshot::Sender<()>>,
}

#[derive(Debug, Default)]
pub(super) struct LeaseTable {
    /// True while leases count down on this member.
    pub(super) primary: bool,
    /// True if a renewal was recorded since this member became the primary.
    pub(super) has_recorded_renewal: bool,
    /// Number of the leases that keep their remaining time.
    pub(super) long_leases: usize,
    leases: BTreeMap<i64, Lease>,
    owners: BTreeMap<i64, Owner>,
    /// The lease of each key, by the hash of the key. Only the lease stores the key itself.
    by_hash: BTreeMap<u32, i64>,
    /// The lease of each key whose hash another key had taken.
    by_key: BTreeMap<Box<[u8]>, i64>,
    hasher: RandomState,
    /// All leases that count down, by the time at which they are next returned for revoking.
    due: BTreeSet<(Time, i64)>,
    /// The time in `due` of the leases that were already returned. For all others, it is their expiry.
    retries: BTreeMap<i64, Time>,
    /// Memory of the attached keys, in bytes.
    key_bytes: u64,
    /// Bound leases that have lost their last key during the current command.
    pub(super) emptied: Vec<i64>,
}

impl LeaseTable {
    pub(super) fn len(&self) -> usize {
        self.leases.len()
    }

    /// Returns the memory of the table, in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.leases.len() as u64 * LEASE_BYTES + self.owners.len() as u64 * OWNER_BYTES + self.key_bytes
    }

    pub(super) fn get(&self, id: i64) -> Option<&Lease> {
        self.leases.get(&id)
    }

    /// Returns the number of the request that keeps a lease, or 0.
    pub(super) fn owner_of(&self, id: i64) -> u64 {
        self.owners.get(&id).map_or(0, |owner| owner.number)
    }

    /// Replaces the owner of an existing lease, and wakes the previous one.
    pub(super) fn set_owner(&mut self, id: i64, number: u64) {
        self.owners.insert(id, Owner { number, observer: None });
    }

    /// Sets the sender that wakes the owner of an existing lease.
    pub(super) fn set_observer(&mut self, id: i64, observer: oneshot::Sender<()>) {
        self.owners.entry(id).or_default().observer = Some(observer);
    }

    /// Returns a lease if it has the given owner.
    pub(super) fn owned(&self, OwnedLease { id, owner }: OwnedLease) -> Result<&Lease, ApiError> {
        let lease = self.get(id).ok_or(ApiError::LeaseNotFound)?;
        if self.owner_of(id) == owner { Ok(lease) } else { Err(ApiError::Replaced) }
    }

    /// Returns a lease that has not expired. Fails if this member is not the primary.
    pub(super) fn live(&self, id: i64, now: Duration) -> Result<&Lease, ApiError> {
        if !self.primary {
            return Err(ApiError::NotLeader);
        }
        self.get(id).filter(|lease| lease.expiry() > now).ok_or(ApiError::LeaseNotFound)
    }

    /// Adds a lease. Its id must not be in use.
    pub(super) fn insert(&mut self, record: LeaseRecord, expiry: Duration) {
        let LeaseRecord { id, ttl_secs, is_bound, owner, renewed_millis } = record;
        let mut lease =
            Lease { ttl_and_binding: is_bound.into(), expiry: Time::of(expiry), renewed_millis, keys: Keys::default() };
        lease.set_ttl(ttl_secs);
        self.long_leases += usize::from(is_long(ttl_secs));
        if lease.expiry < Time::NEVER {
            self.due.insert((lease.expiry, id));
        }
        self.leases.insert(id, lease);
        if owner != 0 {
            self.set_owner(id, owner);
        }
    }

    /// Sets the TTL of a lease, or adds the lease without a countdown.
    pub(super) fn set_ttl(&mut self, id: i64, ttl_secs: i64) {
        match self.leases.get_mut(&id) {
            Some(lease) => {
                self.long_leases -= usize::from(is_long(lease.ttl_secs()));
                self.long_leases += usize::from(is_long(ttl_secs));
                lease.set_ttl(ttl_secs);
            }
            None => self.insert(LeaseRecord { id, ttl_secs, ..LeaseRecord::default() }, Duration::MAX),
        }
    }

    pub(super) fn last_renewal_millis(&self) -> u64 {
        self.leases
            .values()
            .filter(|lease| is_long(lease.ttl_secs()))
            .map(|lease| lease.renewed_millis)
            .max()
            .unwrap_or(0)
    }

    /// Raises the time from which the TTL of a lease counts. Returns the record of the lease, if it exists.
    pub(super) fn set_renewed(&mut self, id: i64, millis: u64) -> Option<LeaseRecord> {
        let owner = self.owner_of(id);
        let lease = self.leases.get_mut(&id)?;
        lease.renewed_millis = lease.renewed_millis.max(millis);
        let (ttl_secs, is_bound, renewed_millis) = (lease.ttl_secs(), lease.is_bound(), lease.renewed_millis);
        Some(LeaseRecord { id, ttl_secs, is_bound, owner, renewed_millis })
    }

    pub(super) fn remove(&mut self, id: i64) -> Result<(), ApiError> {
        let lease = self.leases.remove(&id).ok_or(ApiError::LeaseNotFound)?;
        self.long_leases -= usize::from(is_long(lease.ttl_secs()));
        self.due.remove(&(self.retries.remove(&id).unwrap_or(lease.expiry), id));
        self.owners.remove(&id);
        for (position, key) in lease.keys.iter().enumerate() {
            self.unindex(key, position);
        }
        Ok(())
    }

    fn hash(&self, key: &[u8]) -> u32 {
        let hash = self.hasher.hash_one(key) as u32;
        // The model test must meet collisions.
        if cfg!(test) { hash % 8 } else { hash }
    }

    pub(super) fn lease_of(&self, key: &[u8]) -> i64 {
        // Every write asks, and most stores have no lease.
        if self.key_bytes == 0 {
            return 0;
        }
        let has_key = |id: &&i64| self.get(**id).is_some_and(|lease| lease.keys.contains(key));
        self.by_key.get(key).or_else(|| self.by_hash.get(&self.hash(key)).filter(has_key)).copied().unwrap_or(0)
    }

    pub(super) fn attach(&mut self, key: &[u8], id: i64) -> Result<(), ApiError> {
        let previous = self.lease_of(key);
        if previous == id {
            return Ok(());
        }
        if !self.leases.contains_key(&id) {
            return Err(ApiError::LeaseNotFound);
        }
        self.detach_from(key, previous);
        if let Some(lease) = self.leases.get_mut(&id) {
            self.key_bytes += attachment_bytes(key.len(), lease.keys.len());
            lease.keys.insert(key);
        }
        match self.by_hash.entry(self.hash(key)) {
            Entry::Vacant(entry) => drop(entry.insert(id)),
            Entry::Occupied(_) => drop(self.by_key.insert(key.into(), id)),
        }
        Ok(())
    }

    pub(super) fn detach(&mut self, key: &[u8]) {
        self.detach_from(key, self.lease_of(key));
    }

    /// Detaches a key from its lease `id`, which is 0 if the key has none.
    fn detach_from(&mut self, key: &[u8], id: i64) {
        let Some(lease) = self.leases.get_mut(&id).filter(|_| id != 0) else { return };
        lease.keys.remove(key);
        let other_keys = lease.keys.len();
        if lease.is_bound() && other_keys == 0 {
            self.emptied.push(id);
        }
        if let Some(owner) = self.owners.get_mut(&id) {
            owner.observer = None;
        }
        self.unindex(key, other_keys);
    }

    /// Removes an attached key from the indexes. Its lease has `other_keys` further keys.
    fn unindex(&mut self, key: &[u8], other_keys: usize) {
        if self.by_key.remove(key).is_none() {
            self.by_hash.remove(&self.hash(key));
        }
        self.key_bytes -= attachment_bytes(key.len(), other_keys);
    }

    pub(super) fn set_expiry(&mut self, id: i64, expiry: Duration) {
        let Some(lease) = self.leases.get_mut(&id) else { return };
        self.due.remove(&(self.retries.remove(&id).unwrap_or(lease.expiry), id));
        lease.expiry = Time::of(expiry);
        if lease.expiry < Time::NEVER {
            self.due.insert((lease.expiry, id));
        }
    }

    /// Returns the expiry and the id of every lease, in no particular order.
    pub(super) fn expiries(&self) -> Vec<(impl Ord + use<>, i64)> {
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
            && let Some(&(_, id)) = self.due.first().filter(|(due, _)| due.duration() <= now)
        {
            self.due.pop_first();
            if let Some(lease) = self.get(id) {
                keys += lease.keys.len();
                taken.push(OwnedLease { id, owner: self.owner_of(id) });
            }
        }
        for lease in &taken {
            self.due.insert((Time::of(again), lease.id));
            self.retries.insert(lease.id, Time::of(again));
        }
        taken
    }

    /// Sets the expiry of every lease to the result of `expiry_of`.
    pub(super) fn restart_all(&mut self, expiry_of: impl Fn(&Lease) -> Duration) {
        self.due.clear();
        self.retries.clear();
        let restart = |(id, lease): (&i64, &mut Lease)| {
            lease.expiry = Time::of(expiry_of(lease));
            (lease.expiry, *id)
        };
        self.due = self.leases.iter_mut().map(restart).collect();
    }

    /// Stops all countdowns, so that no lease expires.
    pub(super) fn stop_all(&mut self) {
        self.due.clear();
        self.retries.clear();
        for lease in self.leases.values_mut() {
            lease.expiry = Time::NEVER;
        }
    }
}
