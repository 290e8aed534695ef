//! Compares the newest changes of a member with the history of another one.
//!
//! Only sums take part, so damaged records do not matter.

use super::{
    checksum::BLOCK_REVISIONS,
    verify::{first_revision, stored_blocks},
};
use crate::{
    base::proto::peerpb::LastChanges,
    store::{
        bolt::ReadTx,
        mvcc::{MvccError, Replacement, Store, buckets, restore::compaction_mark},
    },
};

/// Returns the sum of the last block of a file whose small buckets are verified, unless a compaction has reached it.
pub(crate) fn last_changes(tx: &ReadTx) -> Result<Option<LastChanges>, MvccError> {
    if !tx.is_sealed() {
        return Ok(None);
    }
    let Some((block, sums)) = stored_blocks(tx, 0..i64::MAX)?.pop_last() else { return Ok(None) };
    let first_revision = first_revision(block).max(1);
    for mark in [buckets::SCHEDULED_COMPACTION, buckets::FINISHED_COMPACTION] {
        if compaction_mark(tx, mark)? >= Some(first_revision) {
            return Ok(None);
        }
    }
    Ok(Some(LastChanges { first_revision, sum: sums.changes() }))
}

impl Store {
    /// Returns true if the history proves that this store has not made these changes so far.
    pub(crate) fn lacks_changes(&self, changes: LastChanges) -> bool {
        let is_intact = !self.faults().is_any();
        let (first, revisions) = (changes.first_revision.max(1), self.shared().revisions.read());
        // The file can end at any revision of the block.
        let mut ends = (first..=revisions.current).take(BLOCK_REVISIONS);
        is_intact
            && !self.has_gaps()
            && revisions.compacted < first
            && !ends.any(|last| revisions.sums.changes(first, last) == changes.sum)
    }

    /// Returns true if the history in a snapshot proves that it lacks changes of this store.
    pub(crate) fn has_changes_missing_in(&self, snapshot: &Replacement) -> bool {
        let (other, is_complete) = (&snapshot.contents, !self.has_gaps());
        let (current, is_different) = {
            let own = self.shared().revisions.read();
            let first = own.compacted.max(other.summed_from).max(1).saturating_add(1);
            let last = own.current.min(other.current_revision);
            (own.current, snapshot.is_indexed() && own.sums.changes(first, last) != other.key_sums.changes(first, last))
        };
        // Read after the revision, which can therefore be at most one entry ahead.
        let is_later = snapshot.position().index > self.newest_digest().0;
        is_complete && (is_different || (is_later && other.current_revision < current))
    }
}
