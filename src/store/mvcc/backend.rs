//! Connects the apply loop and clients to the backend thread: stores the writes and callbacks that wait for a commit.
//!
//! No function in this module waits for the disk.

pub(super) mod allocation;
pub(super) mod commit_queue;
pub(super) mod pressure;
pub(super) mod progress;
pub(super) mod reclaim;
pub(super) mod replacement;
pub(super) mod thread;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Instant,
};

use prometheus::IntGauge;

use self::commit_queue::{CommitQueue, CompactionRequest, PendingWrites};
use super::{BucketWrite, Callback, LogPosition, MvccError, Replacement, StoreOptions};
use crate::{
    base::{
        memory::MemoryAccount,
        sync::{Condvar, Mutex, MutexGuard},
    },
    store::{
        mvcc::compaction::debt::CompactionDebt,
        space::{Effect, SpaceAccount},
    },
};

/// A commit starts when `1 / URGENT_SHARE` of its maximum size waits, so that a long interval takes no more memory.
const URGENT_SHARE: u64 = 4;
/// Maximum number of waiting defragmentation requests.
const DEFRAGMENTS_WAITING_MAX: usize = 64;

/// State shared by the apply loop and the backend thread.
pub(super) struct Backend {
    pub(super) pending: Mutex<Pending>,
    pub(super) debt: CompactionDebt,
    /// Wakes the backend thread.
    wake: Condvar,
    has_failed: AtomicBool,
    unwritten_bytes: AtomicU64,
    unwritten_gauge: IntGauge,
    commit_ops_max: usize,
    commit_bytes_max: u64,
    memory: Arc<MemoryAccount>,
    space: Arc<SpaceAccount>,
}

pub(super) struct Pending {
    /// Writes of the log entry in progress.
    pub(super) open: PendingWrites,
    /// Complete log entries that are not in the file yet.
    pub(super) queue: CommitQueue,
    /// Position of the last complete log entry.
    last_position: LogPosition,
    /// Position of the last log entry in the file.
    pub(super) durable: LogPosition,
    /// Index of the last log entry that the write-ahead log holds durably. The file must not contain later entries.
    durable_log_index: u64,
    /// True while the backend thread waits for the write-ahead log.
    awaits_log: bool,
    pub(super) flushes: Vec<Flush>,
    /// Callback that resumes the apply loop after the next commit; `None` if the loop is not waiting.
    pub(super) resume: Option<Box<dyn FnOnce() + Send>>,
    /// Time of a request to free disk space that the backend thread has not begun.
    pub(super) free_space_at: Option<Instant>,
    /// Callers that wait for a defragmentation.
    pub(super) defragments: Vec<Callback>,
    pub(super) replacement: Option<(Box<Replacement>, Callback)>,
    pub(super) stop: Option<Stop>,
    failure: Option<MvccError>,
    /// True while the backend thread has work. `None` unless callers wait for the thread, as in simulations.
    #[cfg(test)]
    pub(super) is_working: Option<bool>,
}

/// A caller waiting until the file contains the log entry at `position`.
pub(super) struct Flush {
    pub(super) position: LogPosition,
    pub(super) done: Callback,
}

/// Mode in which the backend thread stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// Write all pending changes first.
    AfterCommit,
    Immediately,
}

impl Pending {
    fn new(durable: LogPosition) -> Pending {
        Pending {
            open: PendingWrites::default(),
            queue: CommitQueue::default(),
            last_position: durable,
            durable,
            durable_log_index: u64::MAX,
            awaits_log: false,
            flushes: Vec::new(),
            resume: None,
            free_space_at: None,
            defragments: Vec::new(),
            replacement: None,
            stop: None,
            failure: None,
            #[cfg(test)]
            is_working: None,
        }
    }

    /// Removes the entries that the write-ahead log does not hold durably. Returns their compactions.
    pub(super) fn discard_undurable(&mut self) -> impl Iterator<Item = CompactionRequest> {
        self.queue.discard_after(self.durable_log_index)
    }

    /// Discards all entries, because a new file contains the entries up to `position`. Returns their compactions.
    pub(super) fn skip_to(&mut self, position: LogPosition) -> Vec<CompactionRequest> {
        (self.last_position, self.durable) = (position, position);
        std::mem::take(&mut self.queue).take_compactions().collect()
    }

    /// Returns the error for new requests if the thread has failed or is stopping.
    fn refusal(&self) -> Option<MvccError> {
        self.failure.clone().or(self.stop.map(|_| MvccError::Closed))
    }
}

impl Backend {
    pub(super) fn new(
        durable: LogPosition,
        options: &StoreOptions,
        unwritten_gauge: IntGauge,
        memory: Arc<MemoryAccount>,
        space: Arc<SpaceAccount>,
    ) -> Backend {
        Backend {
            pending: Mutex::new(Pending::new(durable)),
            debt: CompactionDebt::default(),
            wake: Condvar::new(),
            has_failed: AtomicBool::new(false),
            unwritten_bytes: AtomicU64::new(0),
            unwritten_gauge,
            commit_ops_max: options.commit_ops_max,
            commit_bytes_max: options.commit_bytes_max,
            memory,
            space,
        }
    }

    /// Returns the maximum size of a commit, in bytes.
    pub(super) fn commit_bytes_max(&self) -> u64 {
        self.commit_bytes_max.min(self.memory.shares().unwritten())
    }

    /// Wakes the backend thread.
    pub(super) fn wake(&self, pending: MutexGuard<'_, Pending>) {
        #[cfg(test)]
        if pending.is_working.is_some() {
            let mut pending = pending;
            pending.is_working = Some(true);
            self.wake.notify_all();
            return self
                .wake
                .wait_while(&mut pending, |pending| pending.is_working == Some(true) && pending.refusal().is_none());
        }
        drop(pending);
        self.wake.notify_all();
    }

    /// Blocks the backend thread until it is woken, or until the deadline.
    pub(super) fn sleep(&self, pending: &mut MutexGuard<'_, Pending>, deadline: Option<Instant>) {
        #[cfg(test)]
        if let Some(is_working) = &mut pending.is_working {
            *is_working = false;
            self.wake.notify_all();
        }
        match deadline {
            Some(deadline) => _ = self.wake.wait_until(pending, deadline),
            None => self.wake.wait(pending),
        }
    }

    /// Returns an error if the backend thread has failed.
    pub(super) fn check_usable(&self) -> Result<(), MvccError> {
        if !self.has_failed.load(Ordering::Acquire) {
            return Ok(());
        }
        Err(self.pending.lock().failure.clone().unwrap_or(MvccError::Closed))
    }

    /// Counts changes of keys in the log entry in progress.
    pub(super) fn count_changes(&self, count: usize, bytes: u64, effect: Effect) {
        let mut pending = self.pending.lock();
        pending.open.count_changes(count, bytes, effect);
        self.publish_unwritten(&pending);
    }

    /// Adds writes to the log entry in progress.
    pub(super) fn stage(&self, writes: Vec<BucketWrite>) {
        let mut pending = self.pending.lock();
        writes.into_iter().for_each(|write| pending.open.write(write));
        self.publish_unwritten(&pending);
    }

    /// Adds a compaction to the log entry in progress.
    pub(super) fn compact(&self, request: CompactionRequest) {
        let mut pending = self.pending.lock();
        if let Some(error) = pending.refusal() {
            drop(pending);
            return request.callbacks.into_iter().for_each(|done| done(Err(error.clone())));
        }
        CompactionRequest::merge(&mut pending.open.compaction, request);
    }

    /// Completes the log entry in progress and queues it for the next commit.
    pub(super) fn end_entry(&self, position: LogPosition, revision: i64) {
        let mut pending = self.pending.lock();
        let before = (pending.queue.since().is_some(), self.is_urgent(&pending));
        let entry = std::mem::take(&mut pending.open);
        pending.queue.push(entry, position, revision, self.commit_bytes_max());
        pending.last_position = position;
        self.report_unwritten(&pending);
        // The thread sleeps until the commit interval is over. Wake it only if a new interval starts or the commit
        // became urgent.
        if before != (true, self.is_urgent(&pending)) {
            self.wake(pending);
        }
    }

    /// Returns true if a commit should start before the commit interval is over.
    pub(super) fn is_urgent(&self, pending: &Pending) -> bool {
        pending.queue.is_urgent(self.commit_ops_max, self.commit_bytes_max() / URGENT_SHARE)
    }

    /// Updates the number of unwritten bytes.
    fn publish_unwritten(&self, pending: &Pending) {
        let bytes = pending.open.bytes() + pending.queue.unwritten_bytes();
        self.unwritten_bytes.store(bytes, Ordering::Relaxed);
        self.unwritten_gauge.set(bytes as i64);
    }

    /// Updates the number of unwritten bytes, and reports the complete entries to the account. The entry in progress
    /// still has its claim.
    pub(super) fn report_unwritten(&self, pending: &Pending) {
        self.publish_unwritten(pending);
        self.space.data(|data| data.unwritten = pending.queue.unwritten_effect());
    }

    /// Returns the size of all applied changes that are not in the file yet, in bytes.
    pub(super) fn unwritten_bytes(&self) -> u64 {
        self.unwritten_bytes.load(Ordering::Relaxed)
    }

    /// Calls `resume` after the next commit. If no commit can succeed now, returns false and never calls `resume`. The
    /// apply loop must then continue without waiting, because deletes and compactions free space on a full disk.
    pub(super) fn resume_after_commit(&self, resume: Box<dyn FnOnce() + Send>) -> bool {
        let mut pending = self.pending.lock();
        if self.space.data(|data| data.is_stalled) || pending.refusal().is_some() {
            return false;
        }
        pending.resume = Some(resume);
        self.wake(pending);
        true
    }

    pub(super) fn flush(&self, done: Callback) {
        let mut pending = self.pending.lock();
        if let Some(error) = pending.refusal() {
            drop(pending);
            return done(Err(error));
        }
        let position = pending.last_position;
        pending.flushes.push(Flush { position, done });
        self.wake(pending);
    }

    pub(super) fn free_space(&self) {
        let mut pending = self.pending.lock();
        pending.free_space_at.get_or_insert_with(Instant::now);
        self.wake(pending);
    }

    pub(super) fn defragment(&self, done: Callback) {
        let mut pending = self.pending.lock();
        let busy = (pending.defragments.len() >= DEFRAGMENTS_WAITING_MAX).then_some(MvccError::Busy);
        if let Some(error) = pending.refusal().or(busy) {
            drop(pending);
            return done(Err(error));
        }
        pending.defragments.push(done);
        self.wake(pending);
    }

    pub(super) fn replace(&self, replacement: Replacement, done: Callback) {
        let mut pending = self.pending.lock();
        if let Some(error) = pending.refusal() {
            drop(pending);
            return done(Err(error));
        }
        pending.replacement = Some((Box::new(replacement), done));
        self.wake(pending);
    }

    /// Sets the index of the last log entry that the write-ahead log holds durably.
    pub(super) fn set_durable_log_index(&self, index: u64) {
        let mut pending = self.pending.lock();
        pending.durable_log_index = index;
        if pending.awaits_log {
            self.wake(pending);
        }
    }

    /// Waits until the write-ahead log holds the entry at `index` durably. Returns false if the store stops first.
    pub(super) fn wait_for_log(&self, index: u64) -> bool {
        let mut pending = self.pending.lock();
        pending.awaits_log = true;
        while pending.durable_log_index < index && pending.stop.is_none() {
            self.sleep(&mut pending, None);
        }
        pending.awaits_log = false;
        pending.durable_log_index >= index
    }

    pub(super) fn durable(&self) -> LogPosition {
        self.pending.lock().durable
    }

    pub(super) fn stop(&self, stop: Stop) {
        self.pending.lock().stop.get_or_insert(stop);
        self.wake.notify_all();
    }

    /// Refuses all later calls with this error.
    pub(super) fn fail(&self, error: MvccError) {
        self.pending.lock().failure = Some(error);
        self.has_failed.store(true, Ordering::Release);
        self.wake.notify_all();
    }
}
