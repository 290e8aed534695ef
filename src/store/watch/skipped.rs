//! Cancels the watches that begin inside a jump of the revision. Their clients know a state that the store has lost.

use super::engine::Engine;
use crate::store::mvcc::Jump;

/// Start of the reason for such a cancellation. The revision before the jump follows it.
pub(crate) const SKIPPED_REASON: &str = "a restore has skipped the revisions after ";

impl Engine {
    /// Cancels a watch that has read nothing yet, if a jump has skipped its first revision. Returns true in that case.
    pub(super) fn cancel_if_skipped(&mut self, slot: usize) -> bool {
        let Some(Jump { from, to }) = (self.shared.history.jump_over)(self.watchers[slot].next) else { return false };
        // Clients answer a compaction with a new read of the keys.
        self.end_watch(slot, to, format!("{SKIPPED_REASON}{from}"));
        true
    }

    /// Checks the watches that wait for a later revision than the next one, before the hub passes a gap.
    pub(super) fn cancel_skipped(&mut self) {
        let ahead = self.watchers.iter().filter(|(_, watcher)| watcher.next > self.distributed + 1);
        for slot in Vec::from_iter(ahead.map(|(slot, _)| slot)) {
            self.cancel_if_skipped(slot);
        }
    }
}
