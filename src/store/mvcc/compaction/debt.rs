//! The compactions that were applied and have not ended, so that a replay of the log can wait for them.
//!
//! A member can apply a log much faster than its clients wrote it, and than it can compact. Its size then says nothing
//! about the size of the cluster's data.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst};

use tokio::sync::Notify;

/// Compact revisions, and the signals between the apply loop and the backend thread.
#[derive(Debug, Default)]
pub(in crate::store::mvcc) struct CompactionDebt {
    pub(in crate::store::mvcc) requested: AtomicI64,
    /// The last compaction that this member has not appended as the current leader.
    pub(in crate::store::mvcc) replayed: AtomicI64,
    /// The last compaction that has finished or failed.
    ended: AtomicI64,
    /// True while compactions cannot advance, because the disk is full or the backend thread has ended.
    is_blocked: AtomicBool,
    /// Number of guards that hurry the compactions.
    pub(in crate::store::mvcc) waiters: AtomicU64,
    pub(in crate::store::mvcc) full_index: AtomicU64,
    progress: Notify,
}

impl CompactionDebt {
    /// Takes the state of a file that was just opened or installed.
    pub(in crate::store::mvcc) fn reset(&self, compacted: i64, is_unfinished: bool) {
        self.ended.store(compacted - i64::from(is_unfinished), SeqCst);
        self.requested.store(compacted, SeqCst);
        self.replayed.store(compacted, SeqCst);
    }

    pub(in crate::store::mvcc) fn request(&self, revision: i64) {
        self.requested.store(revision, SeqCst);
    }

    pub(in crate::store::mvcc) fn end(&self, revision: i64) {
        self.ended.store(revision, SeqCst);
    }

    /// Records a step of the backend thread, and wakes the apply loop.
    pub(in crate::store::mvcc) fn publish(&self, is_blocked: bool) {
        self.is_blocked.store(is_blocked, SeqCst);
        if self.is_awaited() {
            self.progress.notify_one();
        }
    }

    /// Returns true while the apply loop or a write waits. A compaction then runs without pauses, and at the normal priority.
    pub(in crate::store::mvcc) fn is_awaited(&self) -> bool {
        self.waiters.load(SeqCst) > 0
    }

    pub(in crate::store::mvcc) fn is_before(&self, revision: &AtomicI64) -> bool {
        self.ended.load(SeqCst) < revision.load(SeqCst) && !self.is_blocked.load(SeqCst)
    }
}

/// A guard that hurries the compactions until it is dropped.
pub(crate) struct AwaitedCompactions<'s>(pub(in crate::store::mvcc) &'s CompactionDebt);

impl AwaitedCompactions<'_> {
    /// Returns the signal of the next step of the backend thread. Only the apply loop may wait for it.
    pub(crate) fn progress(&self) -> &Notify {
        &self.0.progress
    }
}

impl Drop for AwaitedCompactions<'_> {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, SeqCst);
    }
}
