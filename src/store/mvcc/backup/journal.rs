//! The source of a backup: the newest changes as records, in memory.
//!
//! The history cannot serve alone, because it lacks the changes without a revision, and a compaction may remove it at
//! any time. Every member keeps a journal, so that a new leader can continue where the old one has stopped. The journal
//! never waits for its reader: it drops the oldest entries.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::tables;
use crate::{
    base::proto::{
        backup::{Content, RevisionRecord, StateDigest, TablesRecord},
        mvccpb::KeyValue,
    },
    store::{
        bolt,
        mvcc::{BucketWrite, KeyChange, MvccError, restore, time::stamps},
    },
};

/// Memory of an entry beside its records, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 128;
/// Size up to which the buffer of the open entry is kept, in bytes.
const KEPT_BUFFER_BYTES_MAX: usize = 4 << 20;

/// A state of the store: the tables after a log entry, and the keys at a revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) index: u64,
    /// The revision after that entry, or an earlier one.
    pub(crate) revision: i64,
    /// Time of the revision in milliseconds since the Unix epoch, or 0. It tells apart two pasts with the same numbers.
    pub(crate) millis: u64,
}

impl Position {
    pub(crate) fn of_file(tx: &bolt::ReadTx) -> Result<Position, MvccError> {
        let revision = restore::newest_revision(tx)?;
        let run = stamps::record_from(tx, revision)?.into_iter().find(|run| (run.first..=run.last).contains(&revision));
        Ok(Position { index: restore::position(tx)?.index, revision, millis: run.map_or(0, |run| run.stamp.millis) })
    }

    /// Returns true if this state includes all changes of the other one.
    pub(crate) fn covers(self, other: Position) -> bool {
        self.index >= other.index && self.revision >= other.revision
    }

    /// Returns the state that has the changes of both.
    pub(crate) fn merged(self, other: Position) -> Position {
        Position { index: self.index.max(other.index), ..if other.revision > self.revision { other } else { self } }
    }
}

/// The records that lead from one position to another.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) from: Position,
    pub(crate) to: Position,
    pub(crate) records: Vec<Bytes>,
    /// True if the store had no later changes.
    pub(crate) is_newest: bool,
    /// The state at `to`, if the journal reaches back to it.
    pub(crate) digest: Option<StateDigest>,
}

#[derive(Debug)]
struct JournalEntry {
    after: Position,
    digest: StateDigest,
    /// Size of the records of this and all earlier entries.
    total_bytes: u64,
    records: Bytes,
}

#[derive(Debug)]
pub(in crate::store::mvcc) struct Journal {
    /// Never empty. The first entry only marks the beginning.
    entries: VecDeque<JournalEntry>,
    bytes: usize,
    bytes_max: usize,
    /// Records of the entry in progress; `None` if they exceed the limit.
    open: Option<Vec<u8>>,
    current: Position,
    total_bytes: u64,
}

impl Journal {
    pub(in crate::store::mvcc) fn new(position: Position, digest: StateDigest, bytes_max: usize) -> Journal {
        let entries = [JournalEntry { after: position, digest, total_bytes: 0, records: Bytes::new() }].into();
        Journal { entries, bytes: 0, bytes_max, open: Some(Vec::new()), current: position, total_bytes: 0 }
    }

    /// Begins again after the store has switched to another file. Verification reports a file that cannot be read.
    pub(in crate::store::mvcc) fn restart(&mut self, db: &bolt::Db, digest: StateDigest) {
        let position = db.read().ok().and_then(|tx| Position::of_file(&tx).ok());
        *self = Journal::new(position.unwrap_or(self.current), digest, self.bytes_max);
        self.open = position.map(|_| Vec::new());
    }

    /// Adds a revision. `bytes` is the size of its changes.
    pub(in crate::store::mvcc) fn add_revision(
        &mut self,
        changes: &[Arc<KeyChange>],
        bytes: u64,
        stamp: Option<(u64, &str)>,
    ) {
        let revision = changes.first().map_or(self.current.revision, |change| change.revision.main);
        self.current = Position { revision, millis: stamp.map_or(0, |(millis, _)| millis), ..self.current };
        self.open.take_if(|open| open.len() as u64 + bytes > self.bytes_max as u64);
        if let Some(open) = &mut self.open {
            revision_record(revision, changes, stamp).append_to(open);
        }
    }

    /// Moves to a revision without its records. The journal begins again after the entry in progress.
    pub(in crate::store::mvcc) fn skip_to(&mut self, revision: i64) {
        self.current = Position { revision, millis: 0, ..self.current };
        self.open = None;
    }

    pub(in crate::store::mvcc) fn add_writes(&mut self, writes: &[BucketWrite], millis: u64) {
        let rows = writes.iter().filter_map(|BucketWrite { bucket, key, value }| {
            Some(tables::row(tables::table_of(bucket, key)?, key.clone(), value.clone()))
        });
        let record = TablesRecord { index: self.current.index + 1, millis, rows: rows.collect(), ..Default::default() };
        if let Some(open) = self.open.as_mut().filter(|_| !record.rows.is_empty()) {
            Content::Tables(record).append_to(open);
        }
    }

    pub(in crate::store::mvcc) fn end_entry(&mut self, index: u64, digest: StateDigest) {
        self.current.index = index;
        let Some(open) = &mut self.open else {
            *self = Journal::new(self.current, digest, self.bytes_max);
            return;
        };
        let records = Bytes::copy_from_slice(open);
        open.clear();
        open.shrink_to(KEPT_BUFFER_BYTES_MAX);
        self.bytes += records.len() + ENTRY_OVERHEAD_BYTES;
        self.total_bytes += records.len() as u64;
        self.entries.push_back(JournalEntry { after: self.current, digest, total_bytes: self.total_bytes, records });
        while self.bytes > self.bytes_max {
            self.entries.pop_front();
            self.bytes -= std::mem::take(&mut self.entries[0].records).len() + ENTRY_OVERHEAD_BYTES;
        }
    }

    /// Sets the maximum size, which applies from the next entry on. Returns the current size. Both are in bytes.
    pub(in crate::store::mvcc) fn limit(&mut self, bytes_max: usize) -> usize {
        self.bytes_max = bytes_max;
        self.bytes
    }

    pub(in crate::store::mvcc) fn end(&self) -> Position {
        self.entries[self.entries.len() - 1].after
    }

    pub(in crate::store::mvcc) fn bytes_after(&self, position: Position) -> Option<u64> {
        Some(self.total_bytes - self.entries[self.find(position)?].total_bytes)
    }

    pub(in crate::store::mvcc) fn digest_at(&self, position: Position) -> Option<StateDigest> {
        Some(self.entries[self.find(position)?].digest)
    }

    /// Returns the place of the entry after which the store had this position.
    fn find(&self, position: Position) -> Option<usize> {
        self.entries.binary_search_by_key(&position, |entry| entry.after).ok()
    }

    /// Returns the entries after a position, up to the one that reaches `bytes_max`.
    pub(in crate::store::mvcc) fn batch_after(&self, from: Position, bytes_max: usize) -> Option<Batch> {
        let first = self.find(from)?;
        let limit = self.entries[first].total_bytes + bytes_max as u64;
        let last = self.entries.partition_point(|entry| entry.total_bytes < limit).min(self.entries.len() - 1);
        let records = self.entries.range(first + 1..=last).map(|entry| entry.records.clone()).collect();
        Some(Batch {
            from,
            to: self.entries[last].after,
            digest: Some(self.entries[last].digest),
            records,
            is_newest: last + 1 == self.entries.len(),
        })
    }
}

pub(in crate::store::mvcc) fn revision_record(
    revision: i64,
    changes: &[Arc<KeyChange>],
    stamp: Option<(u64, &str)>,
) -> Content {
    let pairs = changes.iter().map(|change| match change.tombstone {
        true => KeyValue { key: change.kv.key.clone(), ..KeyValue::default() },
        false => change.kv.clone(),
    });
    let (millis, user) = stamp.unwrap_or_default();
    Content::Revision(RevisionRecord { revision, millis, user: user.into(), pairs: pairs.collect() })
}
