//! The compactions that were applied and have not ended, so that a replay of the log can wait for them.
//!
//! A member can apply a log much faster than its clients wrote it, and than it can compact. Its size then says nothing
//! about the size of the cluster's data.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst};

use tokio::sync::Notify;

use crate::mvcc::Store;

/// Compact revisions, and the signals between the apply loop and the backend thread.
#[derive(Debug, Default)]
pub(in crate::mvcc) struct CompactionDebt {
    requested: AtomicI64,
    /// The last compaction that this member has not appended as the current leader.
    replayed: AtomicI64,
    /// The last compaction that has finished or failed.
    ended: AtomicI64,
    /// True while compactions cannot advance, because the disk is full or the backend thread has ended.
    is_blocked: AtomicBool,
    is_awaited: AtomicBool,
    full_index: AtomicU64,
    progress: Notify,
}

impl CompactionDebt {
    /// Takes the state of a file that was just opened or installed.
    pub(in crate::mvcc) fn reset(&self, compacted: i64, is_unfinished: bool) {
        self.ended.store(compacted - i64::from(is_unfinished), SeqCst);
        self.requested.store(compacted, SeqCst);
        self.replayed.store(compacted, SeqCst);
    }

    pub(super) fn request(&self, revision: i64) {
        self.requested.store(revision, SeqCst);
    }

    pub(in crate::mvcc) fn end(&self, revision: i64) {
        self.ended.store(revision, SeqCst);
    }

    /// Records a step of the backend thread, and wakes the apply loop.
    pub(in crate::mvcc) fn publish(&self, is_blocked: bool) {
        self.is_blocked.store(is_blocked, SeqCst);
        if self.is_awaited() {
            self.progress.notify_one();
        }
    }

    /// Returns true while the apply loop waits. A compaction then runs without pauses, and at the normal priority.
    pub(in crate::mvcc) fn is_awaited(&self) -> bool {
        self.is_awaited.load(SeqCst)
    }

    fn is_before(&self, revision: &AtomicI64) -> bool {
        self.ended.load(SeqCst) < revision.load(SeqCst) && !self.is_blocked.load(SeqCst)
    }
}

/// A guard that hurries the compactions until it is dropped.
pub(crate) struct AwaitedCompactions<'s>(&'s CompactionDebt);

impl AwaitedCompactions<'_> {
    /// Returns the signal of the next step of the backend thread.
    pub(crate) fn progress(&self) -> &Notify {
        &self.0.progress
    }
}

impl Drop for AwaitedCompactions<'_> {
    fn drop(&mut self) {
        self.0.is_awaited.store(false, SeqCst);
    }
}

impl Store {
    /// Returns true if an applied compaction has not ended, and can advance. Takes no lock.
    pub(crate) fn owes_compaction(&self) -> bool {
        let debt = &self.shared().backend.debt;
        debt.is_before(&debt.requested)
    }

    /// Marks all applied compactions as replayed.
    pub(crate) fn mark_compactions_replayed(&self) {
        let debt = &self.shared().backend.debt;
        debt.replayed.store(debt.requested.load(SeqCst), SeqCst);
    }

    /// Like [`Store::owes_compaction`], only for replayed compactions, and for one that came with the file.
    pub(crate) fn owes_replayed_compaction(&self) -> bool {
        let debt = &self.shared().backend.debt;
        debt.is_before(&debt.replayed)
    }

    /// Returns the index of the last log entry after which the store stayed full although its compactions had ended.
    pub(crate) fn full_index(&self) -> u64 {
        self.shared().backend.debt.full_index.load(SeqCst)
    }

    pub(crate) fn set_full_index(&self, index: u64) {
        self.shared().backend.debt.full_index.store(index, SeqCst);
    }

    /// Hurries the compactions. Only the apply loop may call this method.
    pub(crate) fn await_compactions(&self) -> AwaitedCompactions<'_> {
        let shared = self.shared();
        shared.backend.debt.is_awaited.store(true, SeqCst);
        shared.backend.wake(shared.backend.pending.lock());
        AwaitedCompactions(&shared.backend.debt)
    }
}
