//! Table of leases, with indexes by key and by expiry.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use bytes::Bytes;

use crate::error::ApiError;

/// Maximum number of leases that expire within one second after a promotion. Without this limit, all leases with the
/// same TTL would expire at once, and their revocations would fill the log.
pub const EXPIRIES_PER_SEC_MAX: usize = 1_000;

/// A lease. Its times refer to the monotonic clock. [`Duration::MAX`] means "never".
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) ttl_secs: i64,
    pub(super) expiry: Duration,
    /// Time at which the lease is next returned for revoking: its expiry, or later if it was already returned.
    due: Duration,
    pub(super) keys: BTreeSet<Bytes>,
}

#[derive(Debug, Default)]
pub(super) struct LeaseTable {
    /// True while leases count down on this member.
    pub(super) primary: bool,
    leases: HashMap<i64, Lease>,
    lease_of: HashMap<Bytes, i64>,
    /// All leases that count down, by the time at which they are next due.
    due: BTreeSet<(Duration, i64)>,
}

impl LeaseTable {
    pub(super) fn len(&self) -> usize {
        self.leases.len()
    }

    pub(super) fn get(&self, id: i64) -> Option<&Lease> {
        self.leases.get(&id)
    }

    /// Returns a lease that has not expired. Fails if this member is not the primary.
    pub(super) fn live(&self, id: i64, now: Duration) -> Result<&Lease, ApiError> {
        if !self.primary {
            return Err(ApiError::NotLeader);
        }
        self.get(id).filter(|lease| lease.expiry > now).ok_or(ApiError::LeaseNotFound)
    }

    /// Adds a lease. Its id must not be in use.
    pub(super) fn insert(&mut self, id: i64, ttl_secs: i64, expiry: Duration) {
        self.leases.insert(id, Lease { ttl_secs, expiry, due: expiry, keys: BTreeSet::new() });
        self.set_expiry(id, expiry);
    }

    /// Sets the TTL of a lease, or adds the lease without a countdown.
    pub(super) fn set_ttl(&mut self, id: i64, ttl_secs: i64) {
        match self.leases.get_mut(&id) {
            Some(lease) => lease.ttl_secs = ttl_secs,
            None => self.insert(id, ttl_secs, Duration::MAX),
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
        if let Some(id) = self.lease_of.remove(key)
            && let Some(lease) = self.leases.get_mut(&id)
        {
            lease.keys.remove(key);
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

    /// Returns up to `max` leases that are due at `now`, in the order of their due times, and makes them due again at
    /// `again`.
    pub(super) fn take_due(&mut self, max: usize, now: Duration, again: Duration) -> Vec<i64> {
        let due: Vec<(Duration, i64)> = self.due.range(..=(now, i64::MAX)).take(max).copied().collect();
        for entry @ (_, id) in &due {
            self.due.remove(entry);
            self.due.insert((again, *id));
            if let Some(lease) = self.leases.get_mut(id) {
                lease.due = again;
            }
        }
        due.into_iter().map(|(_, id)| id).collect()
    }

    /// Sets the expiry of every lease to `expiry_of(ttl_secs)`, or later if too many leases would expire within one
    /// second.
    pub(super) fn restart_all(&mut self, expiry_of: impl Fn(i64) -> Duration) {
        let mut expiries: Vec<(Duration, i64)> =
            self.leases.iter().map(|(id, lease)| (expiry_of(lease.ttl_secs), *id)).collect();
        expiries.sort_unstable();
        for index in EXPIRIES_PER_SEC_MAX..expiries.len() {
            let earliest = expiries[index - EXPIRIES_PER_SEC_MAX].0 + Duration::from_secs(1);
            expiries[index].0 = expiries[index].0.max(earliest);
        }
        for (expiry, id) in expiries {
            self.set_expiry(id, expiry);
        }
    }

    /// Stops all countdowns, so that no lease expires.
    pub(super) fn stop_all(&mut self) {
        self.due.clear();
        for lease in self.leases.values_mut() {
            (lease.expiry, lease.due) = (Duration::MAX, Duration::MAX);
        }
    }
}
