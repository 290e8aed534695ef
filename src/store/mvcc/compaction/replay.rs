//! The methods with which a replay of the log follows its [compactions](super::debt).

use std::sync::atomic::Ordering::SeqCst;

use super::debt::AwaitedCompactions;
use crate::store::mvcc::store::Store;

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

    /// Hurries the compactions.
    pub(crate) fn await_compactions(&self) -> AwaitedCompactions<'_> {
        let shared = self.shared();
        shared.backend.debt.waiters.fetch_add(1, SeqCst);
        shared.backend.wake(shared.backend.pending.lock());
        AwaitedCompactions(&shared.backend.debt)
    }
}
