//! Space that the store can free without deleting history, when writes are about to stop.

use std::sync::atomic::Ordering;

use super::{Store, disk_reserve::reserve_bytes};

impl Store {
    /// Makes compactions omit their own pauses, and wait only briefly for slow reads. False ends that.
    pub(crate) fn set_compaction_urgent(&self, is_urgent: bool) {
        self.shared().is_compaction_urgent.store(is_urgent, Ordering::Relaxed);
    }

    /// Measures the free space, and returns the part of it that is outside the file, in bytes. Waits for the disk.
    pub(crate) fn measure_disk_free_bytes(&self) -> u64 {
        self.measure_free_bytes().saturating_sub(self.db_size_bytes().saturating_sub(self.db_size_in_use_bytes()))
    }

    /// Starts to return the free pages beyond the reserve to the file system, if that has less than half of `spare_bytes`.
    /// Ends the oldest snapshot instead if snapshots keep most of these pages. Waits for a commit in progress.
    pub(crate) fn release_free_pages(&self, spare_bytes: u64, disk_free_bytes: u64) {
        let Ok(db) = self.shared().db() else { return };
        let file_free_bytes = db.size_bytes().saturating_sub(db.size_in_use_bytes());
        if file_free_bytes <= 2 * reserve_bytes(&db) || disk_free_bytes >= spare_bytes / 2 {
            return;
        }
        let kept_bytes = db.pending_bytes();
        if kept_bytes > file_free_bytes / 2 && self.shared().reads.end_oldest_snapshot(kept_bytes) {
            tracing::warn!(kept_bytes, "ended a snapshot that kept deleted data on a nearly full disk");
        } else if self.reclaim().is_none() {
            // The run logs its own failure.
            self.defragment(Box::new(drop));
        }
    }
}
