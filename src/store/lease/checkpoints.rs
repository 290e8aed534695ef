//! Keeps the remaining time of long leases through a change of the leader.
//!
//! A long lease records the cluster time of its grant, and of each renewal before the client gets the response. A short
//! lease records nothing, and gets its whole TTL from each new leader.

use std::time::Duration;

use super::{
    Lessor, secs,
    table::{GAIN_MAX_SECS, LeaseTable, is_long},
    write_of,
};
use crate::store::mvcc::BucketWrite;

/// A recorded renewal also covers the renewals of this time, in milliseconds.
const COVERED_MILLIS: u64 = 1_000;

impl Lessor {
    /// Makes this member the primary. With `keeps_time`, long leases continue their countdowns. All others restart.
    ///
    /// The member must have applied all entries of earlier terms.
    pub(crate) fn promote(&self, term: u64, keeps_time: bool) {
        let mut table = self.table.lock();
        // The time changes under the lock. Otherwise a lease granted in between would get an expiry of the old time.
        self.cluster_clock.begin_term(term, table.last_renewal_millis().saturating_sub(COVERED_MILLIS));
        (table.primary, table.has_recorded_renewal) = (true, false);
        let (now, started_millis) = (self.now(), self.cluster_clock.started_millis());
        table.restart_all(|lease| {
            let renewed = Duration::from_millis(lease.renewed_millis.max(started_millis));
            let start = if keeps_time && is_long(lease.ttl_secs()) { renewed.min(now) } else { now };
            start + secs(lease.ttl_secs())
        });
    }

    /// Lets each long lease count from the log entry in progress at the earliest, because its earlier renewals are not
    /// recorded. Returns the write that stores this.
    pub(crate) fn start_checkpoints(&self) -> Option<BucketWrite> {
        self.has_long_leases().then(|| self.cluster_clock.restart())?
    }

    /// Gives each lease its whole TTL on the primary.
    pub(crate) fn restart_countdowns(&self) {
        let mut table = self.table.lock();
        if table.primary {
            let now = self.now();
            table.restart_all(|lease| now + secs(lease.ttl_secs()));
        }
    }

    pub(crate) fn has_long_leases(&self) -> bool {
        self.table.lock().long_leases > 0
    }

    /// Returns the leases whose records do not cover a renewal that has arrived at a cluster time.
    pub(crate) fn unrecorded(&self, ids: impl Iterator<Item = i64>, arrived: Duration) -> Vec<i64> {
        let table = self.table.lock();
        let arrived_millis = arrived.as_millis() as u64;
        let needs_record = |id: &i64| {
            table.get(*id).is_some_and(|lease| is_long(lease.ttl_secs()) && lease.renewed_millis < arrived_millis)
        };
        ids.filter(needs_record).collect()
    }

    /// Records a renewal at the time of the log entry in progress. Returns the write that stores it.
    pub(crate) fn record_renewal(&self, id: i64) -> Option<BucketWrite> {
        let mut table = self.table.lock();
        table.has_recorded_renewal = true;
        table.set_renewed(id, self.cluster_clock.entry_millis()? + COVERED_MILLIS).map(write_of)
    }

    /// Returns true if the primary must write a log entry, so that its successor continues from a recent time.
    pub(crate) fn is_checkpoint_due(&self) -> bool {
        let table = self.table.lock();
        let covered = Duration::from_millis(if table.has_recorded_renewal { COVERED_MILLIS } else { 0 });
        let age = self.now().saturating_sub(Duration::from_millis(self.cluster_clock.recorded_millis()));
        table.long_leases > 0 && age + covered >= secs(GAIN_MAX_SECS)
    }

    /// Returns the value of `LeaseRecord.renewed_millis` for a lease that the log entry in progress grants. The owner
    /// of a lease renews it at once, which must not cost a second entry.
    pub(super) fn grant_millis(&self, table: &mut LeaseTable, ttl_secs: i64, has_owner: bool) -> u64 {
        let Some(millis) = self.cluster_clock.entry_millis().filter(|_| is_long(ttl_secs)) else { return 0 };
        table.has_recorded_renewal |= has_owner;
        millis + if has_owner { COVERED_MILLIS } else { 0 }
    }
}
