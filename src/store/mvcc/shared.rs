//! State shared by all handles, cursors and threads of a store, and consistent views of it for readers.
//!
//! Every revision in the index must be found in the file that a reader has opened, or in the recent changes. A file
//! contains every change up to the `flushed_revision` read *before* opening it, and the recent changes begin after
//! `removed_through`. Two commits between opening the file and the lookup can therefore leave a gap. In this case, the
//! reader opens the file again under the lock, which keeps commits from removing recent changes.
//!
//! Compactions do not break this rule. They commit deletions only after new reads below the compact revision are
//! refused and the index has dropped the deleted revisions. An older view of the file only contains additional
//! revisions.

use std::{
    ops::ControlFlow,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;

use super::{
    BucketWrite, KeyChange, KeyRange, KeyValueRef, LogPosition, MvccError, StoreOptions,
    backend::Backend,
    index::{Index, KeyState},
    jumps::Jumps,
    key_value::stored_key,
};
use crate::{
    base::{
        memory::{MemoryAccount, Use},
        metrics::Metrics,
        proto::{backup::StateDigest, mvccpb},
        sync::{Mutex, RwLock},
    },
    store::{
        bolt,
        mvcc::{
            backend::progress::{CompactionProgress, ReclaimStatus},
            backup::journal::Journal,
            integrity::{
                digest::{Digests, KeySums},
                faults::Faults,
                stored_sums::{StoredSums, SummedTx},
            },
            read::{
                open_reads::ReadRegistry,
                recent_changes::RecentChanges,
                values::{KeyBucket, Location},
            },
            time::stamps::{RecentStamps, Stamp},
        },
        space::{Effect, SpaceAccount},
        usage::Activity,
    },
};

/// The key index, the recent changes, and the range of revisions that can be read. A write transaction adds its changes
/// immediately, with a revision that readers cannot request yet.
#[derive(Debug)]
pub(super) struct Revisions {
    pub(super) index: Index,
    pub(super) recent: RecentChanges,
    /// Sums as of the last complete write transaction.
    pub(super) sums: KeySums,
    pub(super) stamps: RecentStamps,
    pub(super) jumps: Jumps,
    /// Revision of the last complete write transaction.
    pub(super) current: i64,
    /// Revision of the newest put; 0 if the store has none.
    pub(super) last_put: i64,
    /// Compact revision. New reads below it are refused.
    pub(super) compacted: i64,
    /// Reads in progress below this revision fail too, because their history may be deleted. Never above the compact
    /// revision.
    pub(super) deleted_below: i64,
}

impl Revisions {
    /// Creates the state of a file that was just opened, and sets its metrics.
    pub(super) fn of_file(
        (index, sums, stamps, jumps): (Index, KeySums, RecentStamps, Jumps),
        current: i64,
        last_put: i64,
        compacted: i64,
        metrics: &Metrics,
        memory: &MemoryAccount,
    ) -> Revisions {
        metrics.current_revision.set(current);
        metrics.compact_revision.set(compacted);
        let revisions = Revisions {
            index,
            sums,
            stamps,
            jumps,
            recent: RecentChanges::new(current),
            current,
            last_put,
            compacted,
            deleted_below: compacted,
        };
        revisions.publish_sizes(metrics, memory);
        revisions
    }

    /// Publishes the number of keys and their memory.
    pub(super) fn publish_sizes(&self, metrics: &Metrics, memory: &MemoryAccount) {
        let (keys, start_bytes) = self.index.live_len_and_start_bytes();
        // The index has the records of all jumps under one key without a name.
        metrics.keys_total.set(keys.cast_signed() - i64::from(self.jumps.last().is_some()));
        memory.report_stored(Use::Keys, self.index.memory_bytes(), start_bytes);
        metrics.key_memory.set(memory.stored_peak().cast_signed());
    }

    /// Returns the revision for a new read; `requested` is 0 or less for the current one.
    pub(super) fn readable(&self, requested: i64) -> Result<i64, MvccError> {
        match requested {
            ..=0 => Ok(self.current),
            _ if requested > self.current => Err(MvccError::Future { requested, current: self.current }),
            _ if requested < self.compacted => Err(MvccError::Compacted { requested, compacted: self.compacted }),
            _ => self.refuse_skipped(requested),
        }
    }

    /// Returns a revision, unless a jump has skipped it. Clients treat such a revision like a compacted one.
    pub(super) fn refuse_skipped(&self, requested: i64) -> Result<i64, MvccError> {
        self.jumps
            .over(requested)
            .map_or(Ok(requested), |jump| Err(MvccError::Compacted { requested, compacted: jump.to }))
    }

    /// Returns the revision of a read in progress, or an error if the read took too long.
    pub(super) fn still_readable(&self, revision: i64) -> Result<i64, MvccError> {
        if revision < self.deleted_below {
            return Err(MvccError::Compacted { requested: revision, compacted: self.compacted });
        }
        Ok(revision)
    }

    /// Returns true if a change must be written to the file although history below revision `compacted` is about to be
    /// deleted. Tombstones are always written, because the file may contain an older revision of the key.
    pub(super) fn must_be_written(&self, change: &KeyChange, compacted: i64) -> bool {
        let is_readable =
            || self.index.get(&change.kv.key, compacted).is_some_and(|state| state.revision() == change.revision);
        change.revision.main >= compacted || change.tombstone || is_readable()
    }

    /// Adds the newest change.
    pub(super) fn add(&mut self, state: KeyState, change: Arc<KeyChange>) {
        self.index.record(&change.kv.key, state);
        self.recent.push(change);
    }

    /// Removes the newest change.
    pub(super) fn undo(&mut self, change: &KeyChange) {
        self.index.undo(&change.kv.key);
        self.recent.pop();
    }

    pub(super) fn locate(&self, state: KeyState) -> Location {
        self.recent.get(state.revision()).map_or(Location::File(state), |change| Location::Memory(Arc::clone(change)))
    }
}

/// A callback for errors after which the store cannot continue.
pub(super) type FatalCallback = Box<dyn Fn(MvccError) + Send + Sync>;

pub(super) struct Shared {
    pub(super) revisions: RwLock<Revisions>,
    /// Main revision up to which the file contains every change. Increased after each commit, before recent changes are
    /// removed.
    pub(super) flushed_revision: AtomicI64,
    /// While a copy is incomplete, the revision below which the history has gaps; otherwise 0.
    pub(super) gaps_below: AtomicI64,
    /// `None` once the store is closed.
    pub(super) db: RwLock<Option<bolt::Db>>,
    pub(super) backend: Backend,
    /// Used only by the thread that writes the file.
    pub(super) stored_sums: Mutex<StoredSums>,
    pub(super) digests: Mutex<Digests>,
    pub(super) activity: Mutex<Activity>,
    /// Stamp of the next revision.
    pub(super) next_stamp: Mutex<Option<Stamp>>,
    /// `None` without a backup.
    pub(super) journal: Mutex<Option<Journal>>,
    pub(super) faults: Arc<Faults>,
    /// Lock and buffer of the current write transaction.
    pub(super) writer: Mutex<Vec<u8>>,
    pub(super) reads: Arc<ReadRegistry>,
    /// Progress of the compaction and of the run that reclaims space, if there are any, each with its start time by the
    /// clock of the metrics.
    pub(super) compaction: Mutex<Option<(Duration, CompactionProgress)>>,
    pub(super) reclaim: Mutex<Option<(Duration, ReclaimStatus)>>,
    /// True while writes depend on the compaction.
    pub(super) is_compaction_urgent: AtomicBool,
    /// Overhead of the pages after they were last merged, as a factor; `None` while they are being merged.
    pub(super) dense_overhead: Mutex<Option<f64>>,
    pub(super) space: Arc<SpaceAccount>,
    /// Locked while the file is measured for the account, grown or truncated.
    pub(super) resizing: Mutex<()>,
    /// Size of the pages in use after the last step of the backend thread, in bytes.
    pub(super) in_use_bytes: AtomicU64,
    pub(super) on_fatal: Mutex<Option<FatalCallback>>,
    pub(super) options: StoreOptions,
    pub(super) metrics: Metrics,
    pub(super) memory: Arc<MemoryAccount>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("flushed_revision", &self.flushed_revision).finish_non_exhaustive()
    }
}

impl Shared {
    /// Returns the file, or an error if the store is closed.
    pub(super) fn db(&self) -> Result<bolt::Db, MvccError> {
        self.db.read().clone().ok_or(MvccError::Closed)
    }

    /// Opens a read transaction on the last commit of the file.
    pub(super) fn read_file(&self) -> Result<bolt::ReadTx, MvccError> {
        self.backend.check_usable()?;
        Ok(self.db.read().as_ref().ok_or(MvccError::Closed)?.read()?)
    }

    /// Opens the file and calls `find` with the revisions. Every change that `find` locates is then in memory or in the
    /// returned view of the file.
    pub(super) fn view<T>(
        &self,
        find: impl FnOnce(&Revisions) -> Result<T, MvccError>,
    ) -> Result<(bolt::ReadTx, T), MvccError> {
        let flushed_revision = self.flushed_revision.load(Ordering::Acquire);
        let mut tx = self.read_file()?;
        let revisions = self.revisions.read();
        if revisions.recent.removed_through() > flushed_revision {
            tx = self.read_file()?;
        }
        let found = find(&revisions)?;
        Ok((tx, found))
    }

    /// Returns the state of a key at the revision that `at` returns, or `None` if the key did not exist.
    pub(super) fn get(
        &self,
        key: &[u8],
        at: impl Fn(&Revisions) -> Result<i64, MvccError>,
    ) -> Result<Option<mvccpb::KeyValue>, MvccError> {
        self.backend.check_usable()?;
        let find = |revisions: &Revisions| -> Result<Option<Location>, MvccError> {
            let state = revisions.index.get(key, at(revisions)?);
            Ok(state.map(|state| revisions.locate(state)))
        };
        let location = find(&self.revisions.read())?;
        let state = match location {
            Some(Location::Memory(change)) => return Ok(Some(change.kv.clone())),
            Some(Location::File(state)) => state,
            _ => return Ok(None),
        };
        if let Ok(Some(kv)) = KeyBucket::open(&self.read_file()?).and_then(|bucket| bucket.get(state)) {
            return Ok(Some(kv.to_owned()));
        }
        // The pair is damaged, or a compaction has deleted it since the lookup. Repeat the lookup with the file opened
        // first.
        let (tx, location) = self.view(find)?;
        let mut found = None;
        self.visit(&tx, location.as_slice(), &mut |kv: KeyValueRef<'_>| {
            found = Some(kv.to_owned());
            ControlFlow::Continue(())
        })?;
        Ok(found)
    }

    /// Visits pairs as [`KeyBucket::visit`] does, and records damage.
    pub(super) fn visit(
        &self,
        tx: &bolt::ReadTx,
        locations: &[Location],
        visit: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<usize, MvccError> {
        let visited = KeyBucket::open(tx).and_then(|bucket| bucket.visit(locations, visit));
        visited.map_err(|error| self.faults.note(self.with_key(tx, error)))
    }

    /// Adds the key of a damaged record to an error, if the index confirms the key.
    #[cold]
    fn with_key(&self, tx: &bolt::ReadTx, error: MvccError) -> MvccError {
        let MvccError::DamagedRecord { revision, .. } = &error else { return error };
        let stored = KeyBucket::open(tx).ok().and_then(|bucket| bucket.cursor().seek(&revision.encode()).ok()?);
        let key = stored.and_then(|(_, encoded)| stored_key(*revision, encoded).ok());
        match key.filter(|key| self.revisions.read().index.contains(key, *revision)) {
            Some(key) => error.with_key(key),
            None => error,
        }
    }

    /// Commits a transaction of the thread that writes the file.
    pub(super) fn commit(&self, tx: SummedTx<'_>) -> Result<bolt::CommitStats, bolt::BoltError> {
        tx.commit(&mut self.stored_sums.lock(), self.space.data(|data| data.full_reason().is_none()))
    }

    /// Adds writes of the log entry in progress to the journal, if there is one.
    pub(super) fn add_to_journal(&self, writes: &[BucketWrite]) {
        let millis = self.next_stamp.lock().as_ref().map_or(0, |stamp| stamp.millis);
        if let Some(journal) = &mut *self.journal.lock() {
            journal.add_writes(writes, millis);
        }
    }

    /// Returns the digest for a backup. It is valid only between two log entries.
    pub(super) fn state_digest(&self) -> StateDigest {
        let keys = self.revisions.read().sums.live;
        StateDigest { keys, tables: self.digests.lock().tables_sum }
    }

    /// Records the digest of the state after a log entry, and returns the revision.
    pub(super) fn record_digest(&self, position: LogPosition) -> i64 {
        let revisions = self.revisions.read();
        self.digests.lock().end_entry(position, [revisions.current, revisions.compacted], &revisions.sums);
        revisions.current
    }

    /// Reports the number of keys to the account, whose reserve must hold a part of their tombstones.
    pub(super) fn report_keys(&self) {
        let (all, revisions) = (KeyRange::From(Bytes::new()), self.revisions.read());
        let (keys, name_bytes) = (revisions.index.known_and_live(&all).1, revisions.index.live_name_bytes_max(&all));
        drop(revisions);
        self.space.data(|data| data.tombstones = Effect::of_tombstones(keys, name_bytes));
    }

    /// Updates the metrics about the size and the open read transactions of the file.
    pub(super) fn publish_file_metrics(&self, db: &bolt::Db) {
        self.metrics.db_total_size.set(db.size_bytes() as i64);
        self.in_use_bytes.store(db.size_in_use_bytes(), Ordering::Relaxed);
        self.metrics.db_total_size_in_use.set(db.size_in_use_bytes() as i64);
        self.metrics.db_open_read_transactions.set(db.open_reads() as i64);
    }
}
