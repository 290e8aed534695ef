//! Compares the newest changes of a closed file with the history of another member.
//!
//! Only the stored sums of the file take part, so damaged records do not matter.

use super::{
    MvccError, Store, buckets,
    checksum::BLOCK_REVISIONS,
    restore::compaction_mark,
    verify::{first_revision, stored_blocks},
};
use crate::{bolt::ReadTx, proto::privatepb::LastChanges};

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
}
