//! Adds revisions that another store has made, with their numbers and versions.
//!
//! A copy of a compacted store lacks revisions below its compact revision. Until such a copy is complete, the store is
//! in no state that the other one ever had. It refuses that part of its history, and callers must not serve its keys.

use std::{collections::BTreeMap, ops::ControlFlow, sync::atomic::Ordering};

use bytes::Bytes;

use crate::{
    base::proto::revgatepb::ImportedChange,
    store::mvcc::{
        ChangeSet, KeyChange, KeyRange, MvccError, RangeQuery, Revision, Store, index::Direction,
        revision::REVISION_MAX,
    },
};

/// Maximum number of records, and their size in bytes, that one step of a check reads.
const CHECKED_RECORDS_MAX: usize = 1_000;
const CHECKED_BYTES_MAX: usize = 1 << 20;
/// Maximum number of keys visited in the index under one lock.
const LOCKED_KEYS_MAX: usize = 1_024;

impl ImportedChange {
    pub(in crate::store::mvcc) fn revision(&self) -> Revision {
        Revision { main: self.main, sub: self.sub }
    }

    /// Returns true if a start would accept this record.
    fn is_valid(&self) -> bool {
        let Some(kv) = &self.kv else { return false };
        let is_bare =
            (kv.create_revision, kv.mod_revision, kv.version, kv.lease) == (0, 0, 0, 0) && kv.value.is_empty();
        let is_put = !kv.key.is_empty() && kv.mod_revision == self.main && kv.version >= 1 && kv.create_revision >= 1;
        (is_bare || is_put) && self.main <= REVISION_MAX
    }
}

impl Store {
    /// Returns true if the changes are valid, and continue the store in order. Only a copy may skip revisions.
    pub(crate) fn accepts(&self, changes: &[ImportedChange], is_copy: bool) -> bool {
        let mut last = Revision { main: self.revision(), sub: u32::MAX };
        changes.iter().all(|change| {
            let before = std::mem::replace(&mut last, change.revision());
            change.is_valid() && before < last && (is_copy || last.main - before.main <= 1)
        })
    }

    /// Adds the changes of one revision, which [`Store::accepts`] has checked. Only the apply loop may call this method.
    pub(crate) fn import(&self, changes: &[ImportedChange]) -> Result<Option<ChangeSet>, MvccError> {
        let mut write = self.write();
        for change in changes {
            let kv = change.kv.clone().unwrap_or_default();
            let (revision, is_deletion) = (change.revision(), kv.version == 0 && !kv.key.is_empty());
            write.import(match is_deletion {
                true => KeyChange::deletion(revision, kv.key),
                false => KeyChange { revision, tombstone: false, kv },
            })?;
        }
        Ok(write.end())
    }

    /// Moves a copy to a revision that may have no record, and restarts the journal, because a backup cannot continue
    /// across missing revisions. A revision without a record is durable only as the compact revision.
    pub(crate) fn skip_to(&self, revision: i64) {
        let shared = self.shared();
        let mut revisions = shared.revisions.write();
        revisions.current = revisions.current.max(revision.min(REVISION_MAX));
        shared.metrics.current_revision.set(revisions.current);
        let current = revisions.current;
        drop(revisions);
        if let Some(journal) = &mut *shared.journal.lock() {
            journal.skip_to(current);
        }
    }

    /// Marks the store as an incomplete copy whose history has gaps below a revision, or as complete. Drops the sums
    /// below that revision, because scattered records would each need a block of them.
    pub(crate) fn set_gaps_below(&self, revision: Option<i64>) {
        let (mut revisions, gaps_below) =
            (self.shared().revisions.write(), revision.map_or(0, |revision| revision.max(1)));
        self.shared().gaps_below.store(gaps_below, Ordering::Release);
        if gaps_below > 0 {
            revisions.sums.compact(gaps_below);
        }
    }

    /// Reads all records that count for the hash at a revision, and so verifies their checksums.
    pub(crate) fn check_records(&self, revision: i64) -> Result<(), MvccError> {
        let mut keys =
            self.range(&RangeQuery { revision, ..RangeQuery::all(KeyRange::From(Bytes::from_static(&[0]))) })?;
        while keys.next_chunk(CHECKED_RECORDS_MAX, &mut |_| ())? {}
        let mut from = self.compact_revision().max(1);
        while let Some(last) = self.changes_since(from, CHECKED_RECORDS_MAX, CHECKED_BYTES_MAX)?.pop() {
            from = last.revision + 1;
            if from > revision {
                break;
            }
        }
        Ok(())
    }

    /// Visits the keys that exist at a revision, each with its last change. The caller must rule out a compaction.
    pub(in crate::store::mvcc) fn visit_keys(&self, revision: i64, mut visit: impl FnMut(&[u8], Revision)) {
        let (all, mut after) = (KeyRange::From(Bytes::from_static(&[0])), None::<Box<[u8]>>);
        loop {
            let index = &self.shared().revisions.read().index;
            after = index.scan(
                &all,
                Direction::Ascending,
                after.as_deref(),
                revision,
                LOCKED_KEYS_MAX,
                &mut |key, state| {
                    visit(key, state.revision());
                    ControlFlow::Continue(())
                },
            );
            if after.is_none() {
                return;
            }
        }
    }

    /// Returns the number of keys at a revision, and the keys that were written last, newest first.
    pub(crate) fn newest_keys(&self, revision: i64, keys_max: usize) -> Result<(i64, Vec<Bytes>), MvccError> {
        let (mut count, mut newest) = (0, BTreeMap::new());
        self.visit_keys(revision, |key, written| {
            count += 1;
            if newest.len() < keys_max || newest.keys().next() < Some(&written) {
                newest.insert(written, Bytes::copy_from_slice(key));
            }
            if newest.len() > keys_max {
                newest.pop_first();
            }
        });
        self.shared().revisions.read().readable(revision)?;
        Ok((count, newest.into_values().rev().collect()))
    }

    /// Returns true while the store is an incomplete copy.
    pub(crate) fn has_gaps(&self) -> bool {
        self.shared().gaps_below.load(Ordering::Acquire) != 0
    }
}
