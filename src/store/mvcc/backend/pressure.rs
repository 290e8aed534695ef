//! Space that the store can free without deleting history, when writes are about to stop.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use crate::store::mvcc::{MvccError, Store, shared::Shared};

/// The file is sparse once its page overhead has grown by this factor since the last defragmentation.
const SPARSE_FACTOR: f64 = 1.1;
/// Time for which merging pages should precede a compaction. A large file needs longer than writes can wait.
const MERGE_WAIT: Duration = Duration::from_secs(1);

impl Shared {
    /// Returns the used space as a multiple of the size of the records.
    fn page_overhead(&self) -> f64 {
        let used_bytes = self.in_use_bytes.load(Ordering::Relaxed) as f64 + self.backend.unwritten_bytes() as f64;
        used_bytes / self.revisions.read().index.record_bytes().max(1) as f64
    }
}

impl Store {
    /// Allocates the space that the claims need, as far as the disk allows. Waits for the disk.
    pub(crate) fn allocate_space(&self) -> Result<(), MvccError> {
        let outcome = self.shared().allocate_space();
        if !matches!(outcome, Ok(true)) {
            // The backend thread tries again, and stops the store if the disk fails.
            self.free_space();
        }
        outcome.map(drop)
    }

    /// Asks the backend thread to commit, to renew the reserve, and to return unused space to a full disk.
    pub(crate) fn free_space(&self) {
        self.shared().backend.free_space();
    }

    /// Marks compactions as urgent or not. An urgent one makes only the configured pauses, and waits 1 s for slow reads.
    pub(crate) fn set_compaction_urgent(&self, is_urgent: bool) {
        self.shared().is_compaction_urgent.store(is_urgent, Ordering::Relaxed);
    }

    /// Returns true if a defragmentation is expected to lower the used space. A compaction leaves pages partly empty.
    pub(crate) fn is_sparse(&self) -> bool {
        let dense_overhead = *self.shared().dense_overhead.lock();
        dense_overhead.is_none_or(|dense| self.shared().page_overhead() > dense * SPARSE_FACTOR)
    }

    /// Starts a defragmentation if the file is sparse. Returns true if a compaction should wait for it.
    pub(crate) fn merge_sparse_pages(&self) -> bool {
        if !self.is_sparse() {
            return false;
        }
        let known = self.shared().dense_overhead.lock().take();
        if let Some(known) = known {
            let shared = Arc::clone(self.shared());
            let compacted = self.compact_revision();
            self.defragment(Box::new(move |_| {
                // The overhead that remains, as with large values, must not cause another run. After a compaction
                // during the run, it is unknown.
                let is_undisturbed = shared.revisions.read().compacted == compacted;
                let overhead = if is_undisturbed { shared.page_overhead() } else { known };
                *shared.dense_overhead.lock() = Some(overhead);
            }));
        }
        self.reclaim().is_none_or(|run| run.age < MERGE_WAIT)
    }

    /// Starts to shrink the file if it has many free pages, and the disk has less than half of `spare_bytes` free.
    /// Ends the oldest snapshot instead if snapshots keep most of these
    /// pages. Waits for a commit in progress.
    pub(crate) fn release_free_pages(&self, spare_bytes: u64, disk_free_bytes: u64) {
        let Ok(db) = self.shared().db() else { return };
        let file_free_bytes = db.size_bytes().saturating_sub(db.size_in_use_bytes());
        if file_free_bytes <= 2 * self.space().data(|data| data.needed_bytes()) || disk_free_bytes >= spare_bytes / 2 {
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
