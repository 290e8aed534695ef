//! Transfers the leadership when the disk of the leader cannot do its part.

use std::sync::atomic::Ordering;

use tokio::time::sleep;

use super::{Leadership, stall::Stall};
use crate::{
    cluster::consensus::log::log_store::LogStore,
    store::{mvcc::Store, space::Fullness},
};

/// Time for which apply may wait for a commit of the data file, in election timeouts.
const FILE_ELECTION_TIMEOUTS: u32 = 2;
/// Time for one entry, in election timeouts. It allows for a large deletion, or for a cold file.
const ENTRY_ELECTION_TIMEOUTS: u32 = 5;

impl Leadership {
    /// Resigns whenever a disk of this member is full, hangs or fails, unless all other voters have such a problem.
    pub(in crate::cluster::consensus) async fn resign_on_disk_faults(&self, log: &LogStore, store: &Store) {
        let (status, [mut sync, mut apply, mut full]) = (&self.status, [(); 3].map(|()| Stall::new()));
        loop {
            sleep(self.heartbeat_interval).await;
            let (durable, applied) = (log.durable_index(), status.applied());
            let apply_time = apply.measure(applied, applied < status.committed() || store.needs_commit());
            // Followers refuse earlier than the leader asks, so an entry that is slow everywhere moves nothing.
            status.is_apply_stuck.store(apply_time >= self.election_timeout, Ordering::Relaxed);
            let patience = if store.needs_commit() { FILE_ELECTION_TIMEOUTS } else { ENTRY_ELECTION_TIMEOUTS };
            // A disk is often full only until the log is purged, or until `--compact-before-full` has compacted.
            let stays_full = full.measure(0, store.space().fullness() >= Fullness::Full) >= self.election_timeout;
            let is_syncing = durable < status.last_log();
            if sync.measure(durable, is_syncing || self.admission.is_waiting()) >= self.election_timeout {
                let reason =
                    if is_syncing { "a WAL sync is taking too long" } else { "an allocation is taking too long" };
                self.resign(durable + u64::from(is_syncing), reason).await;
            } else if stays_full {
                self.resign(0, "the disk is full").await;
            } else if apply_time >= patience * self.election_timeout {
                self.resign(0, "this member cannot apply entries").await;
            } else if status.has_failed_read.swap(false, Ordering::Relaxed) || store.faults().is_missing() {
                self.resign(0, "a file is missing or unreadable").await;
            }
        }
    }
}
