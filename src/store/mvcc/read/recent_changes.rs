//! Buffer of the changes that are newer than the backend file.
//!
//! The changes that a commit writes stay in the buffer until the next commit. A reader that opened the file just before
//! the commit therefore finds here the changes that its view of the file lacks.

use std::{collections::VecDeque, sync::Arc};

use crate::store::mvcc::{KeyChange, Revision};

/// Capacity that an empty buffer keeps, in changes: about the size of a commit.
const CAPACITY_MIN: usize = 16_384;

#[derive(Debug)]
pub(in crate::store::mvcc) struct RecentChanges {
    /// Changes in ascending order. The revision is also stored outside the change, so that a search does not follow
    /// pointers.
    changes: VecDeque<(Revision, Arc<KeyChange>)>,
    removed_through: i64,
}

impl RecentChanges {
    /// Creates an empty buffer for a file that contains every change up to main revision `flushed_revision`.
    pub(in crate::store::mvcc) fn new(flushed_revision: i64) -> RecentChanges {
        RecentChanges { changes: VecDeque::new(), removed_through: flushed_revision }
    }

    /// Adds the newest change.
    pub(in crate::store::mvcc) fn push(&mut self, change: Arc<KeyChange>) {
        debug_assert!(self.changes.back().is_none_or(|(last, _)| *last < change.revision), "revisions only grow");
        self.changes.push_back((change.revision, change));
    }

    /// Removes the newest change.
    pub(in crate::store::mvcc) fn pop(&mut self) {
        self.changes.pop_back();
    }

    /// Returns the change of a revision, if it is in the buffer.
    pub(in crate::store::mvcc) fn get(&self, revision: Revision) -> Option<&Arc<KeyChange>> {
        if revision.main <= self.removed_through {
            return None;
        }
        let at = self.changes.binary_search_by_key(&revision, |(revision, _)| *revision).ok()?;
        Some(&self.changes[at].1)
    }

    /// Returns the main revision up to which changes were removed. The buffer contains every later change.
    pub(in crate::store::mvcc) fn removed_through(&self) -> i64 {
        self.removed_through
    }

    /// Returns the changes of the main revisions from `first` to `last`.
    pub(in crate::store::mvcc) fn between(&self, first: i64, last: i64) -> impl Iterator<Item = &Arc<KeyChange>> {
        let start = self.changes.partition_point(|(revision, _)| revision.main < first);
        self.changes.range(start..).map(|(_, change)| change).take_while(move |change| change.revision.main <= last)
    }

    /// Removes and returns the changes up to main revision `through`, so that the caller can free them without a lock.
    pub(in crate::store::mvcc) fn remove_through(&mut self, through: i64) -> Vec<(Revision, Arc<KeyChange>)> {
        let count = self.changes.partition_point(|(revision, _)| revision.main <= through);
        self.removed_through = self.removed_through.max(through);
        let removed = self.changes.drain(..count).collect();
        // Release the memory of a burst after it is over.
        let capacity = self.changes.len().max(CAPACITY_MIN);
        if self.changes.capacity() / 4 > capacity {
            self.changes.shrink_to(capacity * 2);
        }
        removed
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails panics")]

    use super::*;
    use crate::base::proto::mvccpb;

    fn change(main: i64, sub: u32) -> Arc<KeyChange> {
        Arc::new(KeyChange { revision: Revision { main, sub }, tombstone: false, kv: mvccpb::KeyValue::default() })
    }

    #[test]
    fn finds_only_changes_that_were_not_removed() {
        let mut recent = RecentChanges::new(1);
        for (main, sub) in [(2, 0), (2, 1), (3, 0), (5, 0)] {
            recent.push(change(main, sub));
        }
        assert_eq!(recent.get(Revision { main: 2, sub: 1 }).unwrap().revision, Revision { main: 2, sub: 1 });
        assert_eq!(recent.get(Revision { main: 4, sub: 0 }), None);
        assert_eq!(recent.between(3, 9).count(), 2);
        assert_eq!(recent.remove_through(2).len(), 2);
        assert_eq!(recent.removed_through(), 2);
        assert_eq!(recent.get(Revision { main: 2, sub: 1 }), None);
        assert_eq!(recent.between(0, 9).map(|change| change.revision.main).collect::<Vec<_>>(), [3, 5]);
        assert_eq!(recent.between(0, 4).count(), 1);
        assert_eq!(recent.remove_through(1).len(), 0);
        assert_eq!(recent.removed_through(), 2);
    }
}
