//! The disk space that the log gives up when the disk is short.

use super::{handle::Consensus, raft_thread::Member};

impl Consensus {
    /// Records whether disk space is short. While it is, the log keeps few entries, no purged segments, and creates
    /// only small segments.
    pub(crate) fn set_disk_short(&self, is_short: bool) {
        self.inner.member.reserve.set_disk_short(is_short);
    }

    /// Returns the disk space that the log is about to free while the disk is short, in bytes. Waits for the disk.
    pub(crate) fn spare_log_bytes(&self) -> u64 {
        let Member { log, leadership, .. } = &self.inner.member;
        let (entries, purged) = log.stored();
        let is_purging = leadership.peers.snapshot_transfers.is_empty();
        let due = log.purge_point(false, purged, self.inner.store.used_bytes()).filter(|_| is_purging);
        let last_due = due.unwrap_or(0).min(leadership.last_unneeded(log.last_before_newest_segment()));
        // A purge waits for the data file, which a full disk may stop.
        let last = last_due.min(self.inner.store.durable_position().index).max(purged);
        // If the directory cannot be read, the log cannot remove its files either.
        entries.spare_bytes(last).unwrap_or(0)
    }
}
