//! Registry of reads in progress and of the history or file pages that they need.
//!
//! A compaction refuses new reads below its revision immediately. If a read in progress still needs the history, the
//! compaction waits until the read has ended, but only for a limited time: a client that stops reading must not occupy
//! space forever. Snapshots and hashes of the file keep its pages instead, for as long as they are open.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;

use super::values::KeyBucket;
use crate::{
    base::{metrics::Time, sync::Mutex},
    store::{
        bolt,
        mvcc::{Faults, LogPosition, MvccError, Position, history_start, integrity::verify::Verifier, restore},
    },
};

/// Kind of an open read, by the data that the read protects from deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadKind {
    /// A range read, which keeps history from its revision on.
    Range,
    /// A snapshot or hash, which keeps the pages of the file.
    File,
}

/// A read in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OpenRead {
    /// Kind of the read.
    pub(crate) kind: ReadKind,
    /// Revision that the read sees.
    pub(crate) revision: i64,
    /// Time since the read was opened.
    pub(crate) age: Duration,
}

/// A summary of the reads in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OpenReads {
    /// Number of reads in progress.
    pub(crate) total: usize,
    /// Details of the oldest reads, oldest first.
    pub(crate) oldest: Vec<OpenRead>,
}

/// The registry of all reads in progress.
#[derive(Debug)]
pub(in crate::store::mvcc) struct ReadRegistry {
    time: Time,
    reads: Mutex<Registered>,
}

#[derive(Debug, Default)]
struct Registered {
    next_id: u64,
    /// Open reads by id, and therefore by age.
    by_id: BTreeMap<u64, RegisteredRead>,
}

#[derive(Debug)]
struct RegisteredRead {
    kind: ReadKind,
    revision: i64,
    started: Duration,
    /// State of a snapshot, so that the store can end it. For all other reads, the reference is dangling.
    snapshot: Weak<Mutex<SnapshotState>>,
}

/// A guard that registers a read until it is dropped.
#[derive(Debug)]
pub(in crate::store::mvcc) struct ReadGuard {
    registry: Arc<ReadRegistry>,
    id: u64,
}

impl ReadRegistry {
    pub(in crate::store::mvcc) fn new(time: Time) -> ReadRegistry {
        ReadRegistry { time, reads: Mutex::default() }
    }

    /// Registers a read. For a range read, the caller must still hold the lock under which it checked that the revision
    /// is readable.
    pub(in crate::store::mvcc) fn register(self: &Arc<Self>, kind: ReadKind, revision: i64) -> ReadGuard {
        self.register_snapshot(kind, revision, Weak::new())
    }

    fn register_snapshot(
        self: &Arc<Self>,
        kind: ReadKind,
        revision: i64,
        snapshot: Weak<Mutex<SnapshotState>>,
    ) -> ReadGuard {
        let started = self.time.now();
        let mut reads = self.reads.lock();
        let id = reads.next_id;
        reads.next_id += 1;
        reads.by_id.insert(id, RegisteredRead { kind, revision, started, snapshot });
        ReadGuard { registry: Arc::clone(self), id }
    }

    /// Returns true if a range read below `revision` is in progress.
    pub(in crate::store::mvcc) fn has_range_below(&self, revision: i64) -> bool {
        let reads = self.reads.lock();
        reads.by_id.values().any(|read| read.kind == ReadKind::Range && read.revision < revision)
    }

    /// Ends the oldest snapshot. Its reader gets an error with `kept_bytes`, the bytes of deleted data kept in the
    /// file. Returns false if no snapshot can be ended now.
    pub(in crate::store::mvcc) fn end_oldest_snapshot(&self, kept_bytes: u64) -> bool {
        let snapshots: Vec<_> = self.reads.lock().by_id.values().filter_map(|read| read.snapshot.upgrade()).collect();
        for snapshot in snapshots {
            // Skip a snapshot that is being read at this moment. A later commit can end it.
            if let Some(mut state) = snapshot.try_lock()
                && matches!(*state, SnapshotState::Open(_))
            {
                *state = SnapshotState::Ended { kept_bytes };
                return true;
            }
        }
        false
    }

    /// Returns the number of reads in progress, and the oldest `reads_max` of them.
    pub(in crate::store::mvcc) fn oldest(&self, reads_max: usize) -> OpenReads {
        let now = self.time.now();
        let reads = self.reads.lock();
        let oldest = reads.by_id.values().take(reads_max).map(|read| OpenRead {
            kind: read.kind,
            revision: read.revision,
            age: now.saturating_sub(read.started),
        });
        OpenReads { total: reads.by_id.len(), oldest: oldest.collect() }
    }
}

impl Drop for ReadGuard {
    fn drop(&mut self) {
        self.registry.reads.lock().by_id.remove(&self.id);
    }
}

/// State of a snapshot. While it is open, the file keeps all pages of its commit.
#[derive(Debug)]
enum SnapshotState {
    Open(bolt::ReadTx),
    Ended { kept_bytes: u64 },
}

/// A snapshot of the file as of one commit. The store can end a snapshot that keeps too much deleted data in the file.
#[derive(Debug)]
pub(crate) struct FileSnapshot {
    state: Arc<Mutex<SnapshotState>>,
    size_bytes: u64,
    /// The verification, and the number of bytes by which it is ahead of the reads.
    verification: Mutex<(Verifier, u64)>,
    faults: Arc<Faults>,
    _guard: ReadGuard,
}

impl FileSnapshot {
    pub(in crate::store::mvcc) fn new(
        tx: bolt::ReadTx,
        registry: &Arc<ReadRegistry>,
        faults: Arc<Faults>,
        revision: i64,
    ) -> FileSnapshot {
        let size_bytes = tx.snapshot_bytes();
        let state = Arc::new(Mutex::new(SnapshotState::Open(tx)));
        let guard = registry.register_snapshot(ReadKind::File, revision, Arc::downgrade(&state));
        FileSnapshot { state, size_bytes, verification: Mutex::default(), faults, _guard: guard }
    }

    /// Returns the length of the snapshot in bytes.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Reads the snapshot from `offset` on into `buf`. Returns the number of bytes read, which is less than the length
    /// of `buf` only at the end.
    ///
    /// # Errors
    ///
    /// Returns [`MvccError::SnapshotEnded`] if the store ended the snapshot. If the file is damaged, one of the reads
    /// fails, at the latest the one that reaches the end.
    pub(crate) fn read(&self, offset: u64, buf: &mut [u8]) -> Result<usize, MvccError> {
        let is_last = offset.saturating_add(buf.len() as u64) >= self.size_bytes;
        self.with_tx(|tx| {
            let (verifier, ahead) = &mut *self.verification.lock();
            if is_last || *ahead < buf.len() as u64 {
                let bytes_min = if is_last { u64::MAX } else { buf.len() as u64 };
                *ahead += verifier.step(tx, bytes_min)?;
            }
            *ahead = ahead.saturating_sub(buf.len() as u64);
            Ok(tx.read_snapshot(offset, buf)?)
        })
    }

    /// Returns the leaves of bucket `key`.
    pub(crate) fn key_leaves(&self) -> Result<bolt::LeafPages, MvccError> {
        self.with_tx(|tx| Ok(KeyBucket::open(tx)?.tree().leaf_pages()?))
    }

    /// Returns the known faults of the store.
    pub(crate) fn faults(&self) -> &Faults {
        &self.faults
    }

    /// Returns the position of the last log entry in the snapshot.
    pub(crate) fn position(&self) -> Result<LogPosition, MvccError> {
        self.with_tx(restore::position)
    }

    /// Returns the position of the snapshot, and the oldest revision and time of its history.
    pub(crate) fn extent(&self) -> Result<(Position, (i64, Option<u64>)), MvccError> {
        self.with_tx(|tx| Ok((Position::of_file(tx)?, history_start(tx)?)))
    }

    /// Returns all pairs of a small bucket.
    pub(crate) fn bucket_pairs(&self, bucket: &[u8]) -> Result<Vec<(Bytes, Bytes)>, MvccError> {
        self.with_tx(|tx| restore::bucket_pairs(tx, bucket))
    }

    fn with_tx<T>(&self, read: impl FnOnce(&bolt::ReadTx) -> Result<T, MvccError>) -> Result<T, MvccError> {
        match &*self.state.lock() {
            SnapshotState::Open(tx) => read(tx).map_err(|error| self.faults.note(error)),
            SnapshotState::Ended { kept_bytes } => Err(MvccError::SnapshotEnded { kept_bytes: *kept_bytes }),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::base::clock::{Clock, ManualClock};

    use super::*;

    #[test]
    fn lists_the_oldest_reads_and_only_range_reads_keep_history() {
        let clock = Arc::new(ManualClock::default());
        let now = Arc::clone(&clock);
        let registry = Arc::new(ReadRegistry::new(Time::new(move || now.monotonic())));
        let range = registry.register(ReadKind::Range, 9);
        clock.advance(Duration::from_secs(2));
        let file = registry.register(ReadKind::File, 3);
        clock.advance(Duration::from_secs(1));
        assert!(registry.has_range_below(10) && !registry.has_range_below(9), "a snapshot needs no history");

        let secs = Duration::from_secs;
        let oldest = OpenRead { kind: ReadKind::Range, revision: 9, age: secs(3) };
        assert_eq!(registry.oldest(1), OpenReads { total: 2, oldest: vec![oldest] });
        drop(range);
        let left = OpenRead { kind: ReadKind::File, revision: 3, age: secs(1) };
        assert_eq!(registry.oldest(9), OpenReads { total: 1, oldest: vec![left] });
        assert!(!registry.has_range_below(10));
        drop(file);
        assert_eq!(registry.oldest(9), OpenReads::default());
    }
}
