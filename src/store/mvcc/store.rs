//! The handle of the store: opening, closing, and all calls of the apply loop and of readers.

use std::{
    cell::Cell,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::Instant,
};

use bytes::Bytes;

use super::{
    BucketWrite, Callback, ChangeSet, CompactionProgress, FileSnapshot, KeyHistory, KeyRange, KeysHash, LogPosition,
    MvccError, OpenReads, RangeCursor, RangeQuery, ReadKind, ReclaimStatus, Replacement, Restored, Selection,
    StoreOptions, WriteTxn,
    backend::{Backend, Stop},
    compaction, restore,
    shared::{FatalCallback, Revisions, Shared},
};
use crate::{
    base::{
        background::BackgroundThread,
        memory::MemoryAccount,
        metrics::Metrics,
        proto::mvccpb,
        sync::{Mutex, RwLock},
    },
    store::{
        bolt,
        disk::Disk,
        mvcc::{
            backend::thread::BackendThread,
            compaction::obsolete::ObsoleteRecords,
            integrity::{faults::Faults, hash},
            read::{change_history, open_reads::ReadRegistry, read_view},
            restore::{
                arriving_keys::ArrivingKeys,
                index_file::IndexFile,
                key_scan::IndexMemory,
                saved_index::{self, ClosedStore},
            },
            time::stamps::{self, RecentStamps},
        },
        space::SpaceAccount,
    },
};

/// The multi-version key-value store. Clones are cheap and refer to the same store.
///
/// Any thread may read. Only the apply loop may call the methods that write (`write`, `stage`, `end_entry`, `compact`).
/// Dropping the last clone without [`close`](Store::close) does not write pending changes to the file. These changes
/// are then only in the log.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    handle: Arc<Handle>,
}

#[derive(Debug)]
struct Handle {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<Result<ObsoleteRecords, MvccError>>>>,
}

impl Store {
    /// Opens a store: reads the file, builds the key index, resumes an unfinished compaction and starts the backend
    /// thread. Damaged values do not prevent this, but reading them fails.
    /// Takes the key index from a file if a clean stop has saved it there.
    pub(crate) fn open(
        db: bolt::Db,
        index: Option<&IndexFile<'_>>,
        options: StoreOptions,
        metrics: &Metrics,
    ) -> Result<(Store, Restored), MvccError> {
        let (memory, space) = (MemoryAccount::of_process(), SpaceAccount::new(metrics));
        let mut obsolete = ObsoleteRecords::default();
        // A file that etcd has written has no valid checksums. A new file has no records.
        let mut is_verified =
            db.read()?.is_sealed() || restore::newest_revision(&db.read()?).is_ok_and(|newest| newest == 1);
        let contents = restore::open_known(&db, IndexMemory::Start(memory.shares()), &mut |wanted| {
            let (keys, verified, saved) = saved_index::load(index?, &wanted)?;
            (obsolete, is_verified) = (saved, false);
            Some((keys, verified))
        })?;
        let position = contents.restored.position;
        let shared = Arc::new(Shared {
            revisions: RwLock::new(Revisions::of_file(
                (contents.index, contents.key_sums, RecentStamps::of_file(&db), contents.jumps),
                contents.current_revision,
                contents.last_put,
                contents.compact_revision,
                metrics,
                &memory,
            )),
            flushed_revision: AtomicI64::new(contents.current_revision),
            gaps_below: AtomicI64::new(0),
            db: RwLock::new(Some(db.clone())),
            backend: Backend::new(
                position,
                &options,
                metrics.unwritten_bytes.clone(),
                Arc::clone(&memory),
                Arc::clone(&space),
            ),
            stored_sums: Mutex::new(contents.stored_sums),
            digests: Mutex::new(contents.digests),
            faults: Arc::new(Faults::new(metrics.damaged.clone(), is_verified)),
            activity: Mutex::default(),
            next_stamp: Mutex::default(),
            journal: Mutex::default(),
            writer: Mutex::default(),
            reads: Arc::new(ReadRegistry::new(metrics.time.clone())),
            compaction: Mutex::new(None),
            reclaim: Mutex::new(None),
            is_compaction_urgent: AtomicBool::new(false),
            dense_overhead: Mutex::new(Some(1.0)),
            space,
            resizing: Mutex::default(),
            in_use_bytes: AtomicU64::new(0),
            on_fatal: Mutex::new(None),
            options,
            metrics: metrics.clone(),
            memory,
        });
        shared.publish_file_metrics(&db);
        db.release_pages()?;
        shared.measure_space()?;
        shared.record_digest(position);
        if let Some(damage) = contents.damage.or(stamps::verify(&db.read()?).err()) {
            shared.faults.note(damage);
        }
        let no_thread = |error| MvccError::Thread(Arc::new(error));
        let helper = BackgroundThread::start("compaction").map_err(no_thread)?;
        let worker = BackendThread::new(Arc::clone(&shared), db, helper, (contents.unfinished_compaction, obsolete));
        let thread = thread::Builder::new().name("backend".to_owned()).spawn(|| worker.run());
        let thread = Mutex::new(Some(thread.map_err(no_thread)?));
        Ok((Store { handle: Arc::new(Handle { shared, thread }) }, contents.restored))
    }

    /// Returns the revision of the newest visible change; 1 for a new store.
    pub(crate) fn revision(&self) -> i64 {
        self.shared().revisions.read().current
    }

    /// Returns the revision of the last compaction, or -1 if there was none. Reads below it fail.
    pub(crate) fn compact_revision(&self) -> i64 {
        self.shared().revisions.read().compacted
    }

    /// Returns the maximum number of keys that a read has to check. Callers use it to estimate the duration and the
    /// memory of a read.
    pub(crate) fn scanned_keys_max(&self, query: &RangeQuery) -> u64 {
        let (known, live) = self.known_and_live_keys(&query.range);
        // A read also has to skip deleted keys that still have history.
        let skipped = if query.revision > 0 { known - live } else { super::skipped_keys_max(known, live) };
        query.returned_keys_max().map_or(live, |returned| returned.min(live)) + skipped
    }

    /// Returns the number of keys in a range that have history, deleted ones included, and the number of keys that
    /// exist now. A range of a single key always counts as one existing key. Reads a number of index nodes proportional
    /// to the height of the index.
    pub(crate) fn known_and_live_keys(&self, range: &KeyRange) -> (u64, u64) {
        match range {
            KeyRange::Single(_) => (1, 1),
            _ => self.shared().revisions.read().index.known_and_live(range),
        }
    }

    /// Returns the approximate memory that the next start needs for all keys, revisions and leases, in bytes.
    pub(crate) fn key_memory_bytes(&self) -> u64 {
        self.memory().stored_peak()
    }

    /// Returns the account of the member's memory. The store holds it, because all other parts of a member open later.
    pub(crate) fn memory(&self) -> &Arc<MemoryAccount> {
        &self.shared().memory
    }

    /// Returns the account of the member's disk space.
    pub(crate) fn space(&self) -> &Arc<SpaceAccount> {
        &self.shared().space
    }

    /// Returns the sizes of a range at the newest revision.
    pub(crate) fn usage_of(&self, range: &KeyRange) -> crate::store::usage::Usage {
        if range.is_empty() { Default::default() } else { self.shared().revisions.read().index.usage(range.bounds()) }
    }

    /// Returns an upper bound for the total length of the keys that exist in a range, in bytes.
    pub(crate) fn live_name_bytes_max(&self, range: &KeyRange) -> u64 {
        self.shared().revisions.read().index.live_name_bytes_max(range)
    }

    /// Returns up to `versions_max` stored versions of a key, newest first. Stops after `bytes_max` bytes of values.
    /// Only versions below the revision `before` count.
    pub(crate) fn history(
        &self,
        key: &[u8],
        before: i64,
        versions_max: usize,
        bytes_max: usize,
    ) -> Result<KeyHistory, MvccError> {
        read_view::history(self.shared(), key, before, versions_max, bytes_max)
    }

    /// Returns true if the key was created at this revision.
    pub(crate) fn was_created(&self, key: &[u8], revision: i64) -> bool {
        let state = self.shared().revisions.read().index.get(key, revision);
        state.is_some_and(|state| state.created == revision)
    }

    /// Returns the revision of the last change of a key, if the key exists. Does not read its value.
    pub(crate) fn mod_revision(&self, key: &[u8]) -> Option<i64> {
        let revisions = self.shared().revisions.read();
        revisions.index.get(key, revisions.current).map(|state| state.revision().main)
    }

    /// Returns the size of the key's current value in bytes; 0 if the key does not exist.
    pub(crate) fn value_bytes(&self, key: &[u8]) -> Result<u64, MvccError> {
        Ok(self.get(key, 0)?.map_or(0, |kv| kv.value.len() as u64))
    }

    /// Opens a range read. Fails for compacted and future revisions.
    pub(crate) fn range(&self, query: &RangeQuery) -> Result<RangeCursor, MvccError> {
        self.select(query, None)
    }

    /// Like [`Store::range`], for the keys of a selection in ascending order.
    pub(crate) fn select(
        &self,
        query: &RangeQuery,
        selection: Option<Arc<Selection>>,
    ) -> Result<RangeCursor, MvccError> {
        RangeCursor::open(self.shared(), query, selection, None, self.memory().shares().sorted_values())
    }

    /// Returns the state of a key at a revision; 0 for the current one.
    pub(crate) fn get(&self, key: &[u8], revision: i64) -> Result<Option<mvccpb::KeyValue>, MvccError> {
        self.shared().get(key, |revisions| revisions.readable(revision))
    }

    /// Like [`Store::get`], for a client: counts as a range, and also returns the revision of the store at the lookup.
    pub(crate) fn read_key(&self, key: &[u8], revision: i64) -> Result<(i64, Option<mvccpb::KeyValue>), MvccError> {
        let current = Cell::new(0);
        let found = self.shared().get(key, |revisions| {
            current.set(revisions.current);
            revisions.readable(revision)
        })?;
        self.shared().metrics.range_total.inc();
        Ok((current.get(), found))
    }

    /// Returns the changes from main revision `from` on, in order. Stops when `revisions_max` or `bytes_max` is
    /// reached, but returns at least one revision if there is one. Reads from memory if possible, and otherwise from
    /// the file.
    ///
    /// # Errors
    ///
    /// Returns [`MvccError::Compacted`] if `from` is below the compact revision. The changes of the compact revision
    /// itself are still complete.
    pub(crate) fn changes_since(
        &self,
        from: i64,
        revisions_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<ChangeSet>, MvccError> {
        change_history::changes_since(self.shared(), from, revisions_max, bytes_max)
    }

    /// Begins a write transaction. Only the apply loop may call this method.
    pub(crate) fn write(&self) -> WriteTxn<'_> {
        WriteTxn::begin(self.shared())
    }

    /// Adds writes to other buckets to the log entry in progress. Only the apply loop may call this method.
    pub(crate) fn stage(&self, writes: Vec<BucketWrite>) {
        let mut digests = self.shared().digests.lock();
        writes.iter().for_each(|write| digests.write(write.bucket, &write.key, write.value.as_deref()));
        drop(digests);
        self.shared().add_to_journal(&writes);
        self.shared().backend.stage(writes);
    }

    /// Ends a log entry. The backend thread later writes all changes since the last call in one commit, together with
    /// `position` as the consistent index. Does not wait for the disk. Only the apply loop may call this method.
    pub(crate) fn end_entry(&self, position: LogPosition) {
        if let Some(journal) = &mut *self.shared().journal.lock() {
            journal.end_entry(position.index, self.shared().state_digest());
        }
        self.shared().backend.end_entry(position, self.shared().record_digest(position));
    }

    /// Returns the index of the last log entry, and the digest of the whole state after it.
    pub(crate) fn newest_digest(&self) -> (u64, u64) {
        self.shared().digests.lock().newest()
    }

    /// Returns the digest of the whole state after a recent log entry.
    pub(crate) fn digest_at(&self, index: u64) -> Option<u64> {
        self.shared().digests.lock().at(index)
    }

    /// Compacts history below `revision`. New reads below it fail immediately, and the deletions follow later. Calls
    /// `done` when they are complete and durable. Only the apply loop may call this method, before the `end_entry` of
    /// the same log entry.
    pub(crate) fn compact(&self, revision: i64, done: Option<Callback>) -> Result<(), MvccError> {
        compaction::request(self.shared(), revision, done)
    }

    /// Asks the backend thread to commit all complete log entries now. `done` gets the position that is then durable.
    /// After `close` or a failure, calls `done` with an error on the caller's thread.
    pub(crate) fn flush(&self, done: Callback) {
        self.shared().backend.flush(done);
    }

    /// Asks the backend thread to reclaim unused space of the file. Calls `done` when the result is durable, or with
    /// the error if the run failed. A failed run loses no data.
    ///
    /// Concurrent requests share one run. Reads and writes continue, because the thread works in small steps and
    /// handles them in between.
    pub(crate) fn defragment(&self, done: Callback) {
        self.shared().backend.defragment(done);
    }

    /// Hashes the key history up to a revision; 0 for the current one. Takes time proportional to the size of the
    /// history, and holds no lock for long.
    ///
    /// # Errors
    ///
    /// Returns [`MvccError::Busy`] if new compactions kept interrupting the hash.
    pub(crate) fn hash_keys(&self, revision: i64) -> Result<KeysHash, MvccError> {
        let started = Instant::now();
        let _guard = self.shared().reads.register(ReadKind::File, self.revision());
        let hash = hash::keys(self.shared(), revision)?;
        self.shared().metrics.hash_rev_duration.observe(started.elapsed().as_secs_f64());
        Ok(hash)
    }

    /// Hashes the whole file as of the last commit. Call [`flush`](Store::flush) first to include all changes. Takes
    /// time proportional to the size of the file.
    pub(crate) fn hash_file(&self) -> Result<u32, MvccError> {
        let started = Instant::now();
        let _guard = self.shared().reads.register(ReadKind::File, self.revision());
        let hash = hash::file(&self.shared().read_file()?)?;
        self.shared().metrics.hash_duration.observe(started.elapsed().as_secs_f64());
        Ok(hash)
    }

    /// Opens a snapshot of the file as of the last commit. Call [`flush`](Store::flush) first to include all changes.
    /// An open snapshot keeps deleted data in the file, so the file can grow. If snapshots keep more than
    /// [`StoreOptions::snapshot_kept_bytes_max`], the store ends the oldest one.
    pub(crate) fn snapshot(&self) -> Result<FileSnapshot, MvccError> {
        let revision = self.shared().flushed_revision.load(Ordering::Acquire);
        let shared = self.shared();
        Ok(FileSnapshot::new(shared.read_file()?, &shared.reads, Arc::clone(&shared.faults), revision))
    }

    /// Returns the number of reads in progress, and the oldest `reads_max` of them.
    pub(crate) fn open_reads(&self, reads_max: usize) -> OpenReads {
        self.shared().reads.oldest(reads_max)
    }

    /// Returns the progress of the current compaction, if there is one.
    pub(crate) fn compaction(&self) -> Option<CompactionProgress> {
        let (started, progress) = (*self.shared().compaction.lock())?;
        Some(CompactionProgress { age: self.shared().metrics.time.now().saturating_sub(started), ..progress })
    }

    /// Returns the progress of the run that reclaims unused space, if there is one.
    pub(crate) fn reclaim(&self) -> Option<ReclaimStatus> {
        let (started, progress) = (*self.shared().reclaim.lock())?;
        Some(ReclaimStatus { age: self.shared().metrics.time.now().saturating_sub(started), ..progress })
    }

    /// Returns the position of the last log entry that is durable in the file.
    pub(crate) fn durable_position(&self) -> LogPosition {
        self.shared().backend.durable()
    }

    /// Sets the index of the last log entry that the write-ahead log holds durably. Later entries are not written to
    /// the file, because a crash could remove them from the log. If this method is never called, all entries may be
    /// written.
    pub(crate) fn set_durable_log_index(&self, index: u64) {
        self.shared().backend.set_durable_log_index(index);
    }

    /// Returns all pairs of a bucket as of the last commit. Only suitable for small buckets, such as leases, alarms and
    /// members.
    pub(crate) fn bucket_pairs(&self, bucket: &[u8]) -> Result<Vec<(Bytes, Bytes)>, MvccError> {
        restore::bucket_pairs(&self.shared().read_file()?, bucket)
    }

    /// Like [`Store::bucket_pairs`], without copies.
    pub(crate) fn visit_pairs(&self, bucket: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), MvccError> {
        restore::visit_pairs(&self.shared().read_file()?, bucket, visit)
    }

    /// Returns the path of the file.
    pub(crate) fn path(&self) -> Result<PathBuf, MvccError> {
        Ok(self.shared().db()?.path().to_owned())
    }

    /// Opens a file for [`replace`](Self::replace). Takes time proportional to the size of the file.
    /// Does not read the records that were collected while the file arrived.
    pub(crate) fn open_replacement(
        &self,
        disk: &dyn Disk,
        path: &Path,
        arrived: Option<ArrivingKeys>,
    ) -> Result<Replacement, MvccError> {
        let db = self.shared().db()?.open_replacement(disk, path, &|id| arrived.as_ref()?.leaf_pages(id))?;
        Replacement::load(db, self.memory(), arrived)
    }

    /// Asks the backend thread to switch to another file, and to discard all unwritten changes. Only the apply loop may
    /// call this method, and it must apply no entry until `done` is called.
    pub(crate) fn replace(&self, replacement: Replacement, done: Callback) {
        self.shared().backend.replace(replacement, done);
    }

    /// Returns the space used by the store, in bytes: the bytes in use in the file after the last step of the backend
    /// thread, and applied bytes that are not in the file yet. Takes only two atomic loads, so it is cheap enough for
    /// every request.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.shared().in_use_bytes.load(Ordering::Relaxed).saturating_add(self.unwritten_bytes())
    }

    /// Returns the number of applied bytes that are not in the file yet. The store accepts any amount, so the apply
    /// loop must wait while [`needs_commit`](Self::needs_commit) returns true.
    pub(crate) fn unwritten_bytes(&self) -> u64 {
        self.shared().backend.unwritten_bytes()
    }

    /// Returns true if the apply loop should wait for a commit before it applies more changes.
    pub(crate) fn needs_commit(&self) -> bool {
        self.unwritten_bytes() > self.shared().options.unwritten_bytes_max.min(self.memory().shares().unwritten())
    }

    /// Starts a commit now, and calls `resume` after the next commit. If no commit can succeed, returns false and never
    /// calls `resume`. The apply loop must then continue without waiting, because deletes and compactions free space on
    /// a full disk. Only the apply loop may call this method.
    pub(crate) fn resume_after_commit(&self, resume: Box<dyn FnOnce() + Send>) -> bool {
        self.shared().backend.resume_after_commit(resume)
    }

    /// Returns the space available to commits when it was last measured, in bytes. Includes the space by which the file
    /// can grow.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.space().data(|data| data.free_bytes())
    }

    /// Measures and returns the space available to commits now, in bytes. Queries the file system.
    pub(crate) fn measure_free_bytes(&self) -> u64 {
        // After an error, the last measurement stays.
        drop(self.shared().measure_space());
        self.free_bytes()
    }

    /// Returns the size of the file as of the last commit, in bytes; 0 if the store is closed.
    pub(crate) fn db_size_bytes(&self) -> u64 {
        self.shared().db().map_or(0, |db| db.size_bytes())
    }

    /// Returns the size of the file without its free pages as of the last commit, in bytes; 0 if the store is closed.
    pub(crate) fn db_size_in_use_bytes(&self) -> u64 {
        self.shared().db().map_or(0, |db| db.size_in_use_bytes())
    }

    /// Sets the callback for fatal errors of the backend thread, such as a failed fsync or a damaged page. Must be
    /// called once, before the store is used. The member must stop after such an error.
    pub(crate) fn on_fatal(&self, callback: FatalCallback) {
        let mut slot = self.shared().on_fatal.lock();
        match self.shared().backend.check_usable() {
            Ok(()) => *slot = Some(callback),
            // The thread failed before the callback was set.
            Err(error) => callback(error),
        }
    }

    /// Commits all pending changes, stops the backend thread and closes the file.
    pub(crate) fn close(&self) -> Result<(), MvccError> {
        self.handle.shut(Stop::AfterCommit).map(drop)
    }

    /// Like [`Store::close`], but keeps the file open until the key index is saved. Returns `None` if the store was
    /// already closed.
    pub(crate) fn close_for_index(&self) -> Result<Option<ClosedStore>, MvccError> {
        let closed = self.handle.shut(Stop::AfterCommit)?;
        Ok(closed.map(|(db, obsolete)| ClosedStore { shared: Arc::clone(self.shared()), db, obsolete }))
    }

    /// Makes each call wait until the backend thread has done the requested work, so that simulations are repeatable.
    #[cfg(test)]
    pub(crate) fn run_in_lockstep(&self) {
        self.shared().backend.pending.lock().is_working = Some(false);
    }

    /// Closes the file without a commit.
    pub(crate) fn crash(&self) -> Result<(), MvccError> {
        self.handle.shut(Stop::Immediately).map(drop)
    }

    pub(super) fn shared(&self) -> &Arc<Shared> {
        &self.handle.shared
    }
}

impl Handle {
    /// Stops the backend thread. The first call returns the file, and the records that a compaction must still delete.
    fn shut(&self, how: Stop) -> Result<Option<(bolt::Db, ObsoleteRecords)>, MvccError> {
        self.shared.backend.stop(how);
        let thread = self.thread.lock().take();
        // If a callback drops the last handle, this is the backend thread itself, which cannot join itself.
        let outcome = match thread.filter(|thread| thread.thread().id() != thread::current().id()) {
            Some(thread) => match thread.join() {
                Ok(outcome) => outcome.map(Some),
                Err(_) if thread::panicking() => Err(MvccError::Closed),
                Err(panic) => std::panic::resume_unwind(panic),
            },
            None => Ok(None),
        };
        let db = self.shared.db.write().take();
        Ok(db.zip(outcome?))
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        // Changes that are not in the file are still in the log, and the thread has already reported any failure.
        let _ = self.shut(Stop::Immediately);
    }
}
