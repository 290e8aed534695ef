//! Space that the store can free without deleting history, when writes are about to stop.

use std::sync::atomic::Ordering;

use super::Store;

impl Store {
    /// Makes compactions omit their own pauses, and wait only briefly for slow reads. False ends that.
    pub(crate) fn set_compaction_urgent(&self, is_urgent: bool) {
        self.shared().is_compaction_urgent.store(is_urgent, Ordering::Relaxed);
    }

    /// Starts to return free pages to the file system, if they exceed `spare_bytes` and it has less than half of that.
    /// Ends the oldest snapshot instead if snapshots keep these pages. Waits for the disk.
    pub(crate) fn release_free_pages(&self, spare_bytes: u64) {
        let Ok(db) = self.shared().db() else { return };
        let file_free_bytes = db.size_bytes().saturating_sub(db.size_in_use_bytes());
        let disk_free_bytes = self.free_bytes().saturating_sub(file_free_bytes);
        if file_free_bytes <= spare_bytes || disk_free_bytes >= spare_bytes / 2 {
            return;
        }
        let kept_bytes = db.pending_bytes();
        if file_free_bytes.saturating_sub(kept_bytes) < spare_bytes
            && self.shared().reads.end_oldest_snapshot(kept_bytes)
        {
            tracing::warn!(kept_bytes, "ended a snapshot that kept deleted data on a nearly full disk");
        } else if self.reclaim().is_none() {
            // The run logs its own failure.
            self.defragment(Box::new(drop));
        }
    }
}
