//! Earlier changes for watches that have fallen behind. A result contains either all changes of a revision or none.

use std::sync::{Arc, atomic::Ordering};

use super::values::KeyBucket;
use crate::store::{
    bolt,
    mvcc::{
        ChangeSet, KeyChange, KeyValueRef, MvccError, Revision,
        integrity::checksum,
        shared::{Revisions, Shared},
    },
};

/// Reads the changes from main revision `from` on. Uses recent changes if they reach back that far, and the file
/// otherwise.
pub(in crate::store::mvcc) fn changes_since(
    shared: &Shared,
    mut from: i64,
    revisions_max: usize,
    bytes_max: usize,
) -> Result<Vec<ChangeSet>, MvccError> {
    shared.backend.check_usable()?;
    loop {
        let mut collector = Collector { sets: Vec::new(), changes: Vec::new(), bytes: 0, revisions_max, bytes_max };
        let revisions = shared.revisions.read();
        check_has_history(shared, &revisions, from)?;
        if from > revisions.recent.removed_through() {
            for change in revisions.recent.between(from, revisions.current) {
                if !collector.add(change.revision.main, || Ok(Arc::clone(change)))? {
                    break;
                }
            }
            drop(revisions);
            return Ok(collector.finish());
        }
        drop(revisions);
        let flushed_revision = shared.flushed_revision.load(Ordering::Acquire);
        let tx = shared.read_file()?;
        // A compaction refuses new reads before it deletes anything. If `from` is still accepted now, the opened file
        // contains all changes from there on.
        check_has_history(shared, &shared.revisions.read(), from)?;
        let (last, sum) =
            scan(&tx, from, flushed_revision, &mut collector).map_err(|error| shared.faults.note(error))?;
        let revisions = shared.revisions.read();
        check_has_history(shared, &revisions, from)?;
        // Unlike the checksums of the single records, the sum also shows if one is missing.
        if revisions.sums.changes(from, last) != sum {
            let what = format!("the changes from there to revision {last} do not match their checksum");
            return Err(shared.faults.note(MvccError::damaged(Revision { main: from, sub: 0 }, what)));
        }
        drop(revisions);
        let sets = collector.finish();
        if !sets.is_empty() {
            return Ok(sets);
        }
        from = flushed_revision + 1;
    }
}

fn check_has_history(shared: &Shared, revisions: &Revisions, requested: i64) -> Result<(), MvccError> {
    let compacted = match shared.gaps_below.load(Ordering::Acquire) {
        0 => revisions.compacted,
        gaps_below => gaps_below.max(revisions.compacted),
    };
    if requested < compacted { Err(MvccError::Compacted { requested, compacted }) } else { Ok(()) }
}

/// Collects changes from the file. Returns the main revision up to which it has read them, and their sum.
fn scan(tx: &bolt::ReadTx, from: i64, through: i64, collector: &mut Collector) -> Result<(i64, u32), MvccError> {
    let (mut cursor, mut sum) = (KeyBucket::open(tx)?.cursor(), 0_u32);
    let mut pair = cursor.seek(&Revision { main: from.max(0), sub: 0 }.encode())?;
    while let Some((name, encoded)) = pair {
        let (revision, tombstone) = Revision::decode(name).ok_or_else(|| MvccError::misnamed(name))?;
        let decode = || {
            let kv = KeyValueRef::decode_at(revision, encoded)?.to_owned();
            let deletion = tombstone.then(|| KeyChange::deletion(revision, kv.key.clone()));
            Ok(Arc::new(deletion.unwrap_or(KeyChange { revision, tombstone, kv })))
        };
        if revision.main > through {
            break;
        }
        if !collector.add(revision.main, decode)? {
            return Ok((revision.main - 1, sum));
        }
        sum = sum.wrapping_add(checksum::term(revision, checksum::of_record(encoded)) as u32);
        pair = cursor.next()?;
    }
    Ok((through, sum))
}

/// Collects complete revisions, up to a number of revisions and bytes.
struct Collector {
    sets: Vec<ChangeSet>,
    /// Changes of the last revision.
    changes: Vec<Arc<KeyChange>>,
    bytes: usize,
    revisions_max: usize,
    bytes_max: usize,
}

impl Collector {
    /// Adds a change of main revision `main`. Returns false and adds nothing if the change would begin a new revision
    /// after a limit was reached.
    fn add(
        &mut self,
        main: i64,
        change: impl FnOnce() -> Result<Arc<KeyChange>, MvccError>,
    ) -> Result<bool, MvccError> {
        if self.changes.last().is_some_and(|last| last.revision.main != main) {
            self.end_revision();
            if self.sets.len() >= self.revisions_max || self.bytes >= self.bytes_max {
                return Ok(false);
            }
        }
        let change = change()?;
        self.bytes = self.bytes.saturating_add(change.cost_bytes());
        self.changes.push(change);
        Ok(true)
    }

    fn end_revision(&mut self) {
        if let Some(last) = self.changes.last() {
            let revision = last.revision.main;
            self.sets.push(ChangeSet { revision, changes: std::mem::take(&mut self.changes).into() });
        }
    }

    fn finish(mut self) -> Vec<ChangeSet> {
        self.end_revision();
        self.sets
    }
}
