//! The backend thread, which writes applied log entries to the file and runs compactions. No other thread writes the
//! file, except for a low-priority helper thread, which deletes compacted revisions while this thread waits for it.
//!
//! A failed write or sync is fatal: the content of the file is unknown, so nothing is retried, every later call fails
//! and the member stops. The only exception is a full disk or a file at its size limit, which the `bolt` module reports
//! before it changes anything. Applied changes then stay in memory and in the log, and the thread retries the commit
//! after a pause.
//!
//! A follower may apply an entry before its own write-ahead log holds it durably. A commit therefore waits for the log:
//! after a crash, the file must not be ahead of the log.

use std::{
    iter,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use super::{
    Flush, Pending, Stop,
    allocation::is_disk_full,
    commit_queue::{CompactionRequest, EntryGroup},
    reclaim::Reclaimer,
};
use crate::{
    base::background::BackgroundThread,
    store::{
        bolt,
        mvcc::{
            Callback, KeyChange, MvccError, Replacement, buckets,
            compaction::{Compaction, obsolete::ObsoleteRecords},
            integrity::stored_sums::SummedTx,
            shared::{Revisions, Shared},
            time::stamps::{self, RecentStamps},
        },
    },
};

/// A compaction pauses as long as its last step took, but at most for this time. The configured pause may be longer.
const STEP_PAUSE_MAX: Duration = Duration::from_millis(100);
/// Longest pause before the next attempt on a full disk.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(100);
/// Size of a commit that fits into the last part of the reserve, in bytes. A larger commit leaves that much.
const UNCHECKED_BYTES_MAX: u64 = 256 << 10;

pub(in crate::store::mvcc) struct BackendThread {
    shared: Arc<Shared>,
    db: bolt::Db,
    /// Error of the last commit and time of the next attempt. Set while the disk is too full for a commit.
    postponed: Option<(MvccError, Instant)>,
    compaction: Option<Compaction>,
    /// Requests that wait for the end of the compaction.
    next_compaction: Option<CompactionRequest>,
    /// Earliest time of the next step of the compaction, if the apply loop waits for it.
    awaited_compact_at: Instant,
    compact_at: Instant,
    /// True if the last step of the compaction has failed on a full disk.
    is_compaction_paused: bool,
    obsolete: ObsoleteRecords,
    /// Low-priority thread for the deletions of compactions.
    helper: BackgroundThread,
    reclaimer: Reclaimer,
    /// Time of the next attempt to allocate the disk reserve; `None` if the reserve is complete.
    reserve_at: Option<Instant>,
    /// Buffer for the encoded values of a commit.
    encoded: Vec<u8>,
}

enum Work {
    Commit,
    Compact,
    AllocateReserve,
    FreeSpace,
    Reclaim,
    StartDefragment,
    Replace(Box<Replacement>, Callback),
    Stop(Stop),
}

impl BackendThread {
    /// Creates the thread's state. `unfinished` is the revision of a compaction that, according to the file, was
    /// scheduled but not finished. `obsolete` has the records that it has already removed from the index.
    pub(in crate::store::mvcc) fn new(
        shared: Arc<Shared>,
        db: bolt::Db,
        helper: BackgroundThread,
        (unfinished, obsolete): (Option<i64>, ObsoleteRecords),
    ) -> BackendThread {
        shared.backend.debt.reset(shared.revisions.read().compacted, unfinished.is_some());
        let unfinished = unfinished.map(|revision| CompactionRequest::new(revision, None));
        BackendThread {
            compaction: unfinished.map(|request| Compaction::new(request, &shared)),
            reclaimer: Reclaimer::new(),
            shared,
            db,
            postponed: None,
            next_compaction: None,
            awaited_compact_at: Instant::now(),
            compact_at: Instant::now(),
            is_compaction_paused: false,
            obsolete,
            helper,
            reserve_at: Some(Instant::now()),
            encoded: Vec::new(),
        }
    }

    /// Runs until the store is closed or a fatal error occurs. Returns the records that are still to be deleted.
    pub(in crate::store::mvcc) fn run(mut self) -> Result<ObsoleteRecords, MvccError> {
        let outcome = self.work_until_stopped();
        if let Err(error) = &outcome {
            tracing::error!(%error, "fatal: backend thread failed");
            self.shared.backend.fail(self.shared.faults.note(error.clone()));
        }
        self.shared.backend.debt.publish(true);
        self.refuse_callbacks(outcome.as_ref().err().unwrap_or(&MvccError::Closed));
        if let (Err(error), Some(callback)) = (&outcome, &*self.shared.on_fatal.lock()) {
            callback(error.clone());
        }
        outcome.map(|()| self.obsolete)
    }

    fn work_until_stopped(&mut self) -> Result<(), MvccError> {
        loop {
            match self.wait_for_work() {
                Work::Commit => self.commit()?,
                Work::Compact => self.compact()?,
                Work::AllocateReserve => self.allocate_reserve()?,
                Work::FreeSpace => self.free_space()?,
                Work::Reclaim => self.reclaim()?,
                Work::StartDefragment => self.reclaimer.start_requested(&self.shared, &self.db),
                Work::Replace(replacement, done) => self.replace(*replacement, done),
                Work::Stop(Stop::Immediately) => return Ok(()),
                Work::Stop(Stop::AfterCommit) => return self.close(),
            }
            self.shared.backend.debt.publish(self.postponed.is_some() || self.is_compaction_paused);
        }
    }

    /// Waits until work is due, and returns the work with the earliest time. Each kind of work pauses after a step, so
    /// no other kind is delayed forever.
    fn wait_for_work(&self) -> Work {
        let backend = &self.shared.backend;
        let mut pending = backend.pending.lock();
        loop {
            if let Some(stop) = pending.stop {
                return Work::Stop(stop);
            }
            if let Some((replacement, done)) = pending.replacement.take() {
                return Work::Replace(replacement, done);
            }
            if !pending.defragments.is_empty() && !self.reclaimer.is_requested() {
                return Work::StartDefragment;
            }
            let compact_at =
                if self.shared.backend.debt.is_awaited() { self.awaited_compact_at } else { self.compact_at };
            let due = [
                (self.commit_at(&pending), Work::Commit),
                (self.compaction.as_ref().map(|_| compact_at), Work::Compact),
                (self.reserve_at, Work::AllocateReserve),
                (pending.free_space_at, Work::FreeSpace),
                (self.reclaimer.due_at(), Work::Reclaim),
            ];
            match due.into_iter().filter_map(|(at, work)| Some((at?, work))).min_by_key(|(at, _)| *at) {
                Some((at, work)) if at <= Instant::now() => return work,
                later => backend.sleep(&mut pending, later.map(|(at, _)| at)),
            }
        }
    }

    /// Returns the time of the next commit.
    fn commit_at(&self, pending: &Pending) -> Option<Instant> {
        if let Some((_, retry_at)) = self.postponed {
            return Some(retry_at);
        }
        let since = pending.queue.since();
        if !pending.flushes.is_empty() || pending.resume.is_some() || self.shared.backend.is_urgent(pending) {
            return Some(since.unwrap_or_else(Instant::now));
        }
        since.map(|since| since + self.shared.options.commit_interval)
    }

    fn retry_pause(&self) -> Duration {
        self.shared.options.commit_interval.min(RETRY_PAUSE_MAX)
    }

    /// Writes the oldest log entries in one transaction, up to the limit in bytes.
    fn commit(&mut self) -> Result<(), MvccError> {
        let outcome = self.commit_oldest();
        let resume = self.shared.backend.pending.lock().resume.take();
        if let Some(resume) = resume {
            resume();
        }
        outcome
    }

    fn commit_oldest(&mut self) -> Result<(), MvccError> {
        let mut pending = self.shared.backend.pending.lock();
        if self.postponed.is_some() && pending.queue.since().is_some() {
            drop(pending);
            return self.commit_on_full_disk();
        }
        let groups = pending.queue.take(self.shared.backend.commit_bytes_max());
        drop(pending);
        self.commit_if_allocated(groups)
    }

    /// Writes groups unless they would take the pages that compactions need. Their claims have allocated the space,
    /// except in a file that a power cut or an earlier release has left on a full disk.
    fn commit_if_allocated(&mut self, groups: Vec<EntryGroup>) -> Result<(), MvccError> {
        let bytes: u64 = groups.iter().map(|group| group.writes.bytes()).sum();
        if bytes < UNCHECKED_BYTES_MAX {
            return self.commit_groups(groups, None);
        }
        match self.db.ensure_free_bytes(bytes + UNCHECKED_BYTES_MAX) {
            Ok(()) => self.commit_groups(groups, None),
            Err(error) => self.put_back(groups, error),
        }
    }

    /// Writes as little as possible. If a compaction is waiting, writes only the changes that the compaction would
    /// keep. If there is no compaction or these changes do not fit, tries a small commit of the oldest log entries.
    fn commit_on_full_disk(&mut self) -> Result<(), MvccError> {
        let compacted = self.shared.backend.pending.lock().queue.take_compacted();
        let requests = compacted.iter().filter_map(|group| group.writes.compaction.as_ref());
        if let Some(revision) = requests.map(|request| request.revision).max() {
            // Reads in progress below this revision would miss the changes that are left out, so they must fail as
            // compacted.
            let mut revisions = self.shared.revisions.write();
            revisions.deleted_below = revisions.deleted_below.max(revision);
            drop(revisions);
            self.obsolete.allow_omitted_below(revision);
            self.commit_groups(compacted, Some(revision))?;
            if self.postponed.is_none() {
                return Ok(());
            }
        }
        let oldest = self.shared.backend.pending.lock().queue.take(0);
        self.commit_if_allocated(oldest)
    }

    /// Puts groups back into the queue after a failed write. If the disk is full, the next commit tries again. Any
    /// other error is fatal.
    fn put_back(&mut self, groups: Vec<EntryGroup>, error: bolt::BoltError) -> Result<(), MvccError> {
        self.shared.backend.pending.lock().queue.put_back(groups);
        if !is_disk_full(&error) {
            return Err(error.into());
        }
        self.shared.space.data(|data| {
            data.refused(error.to_string());
            data.is_stalled = true;
        });
        let retry_at = Instant::now() + self.retry_pause();
        self.reserve_at = Some(retry_at);
        self.postponed = Some((error.into(), retry_at));
        Ok(())
    }

    /// Writes groups in one transaction, without the values that a compaction at revision `compacted` would delete.
    fn commit_groups(&mut self, groups: Vec<EntryGroup>, compacted: Option<i64>) -> Result<(), MvccError> {
        self.postponed = None;
        let Some(last) = groups.last() else {
            self.shared.space.data(|data| data.is_stalled = false);
            self.answer_flushes();
            return Ok(());
        };
        let (position, revision) = (last.position, last.revision);
        if !self.shared.backend.wait_for_log(position.index) {
            self.shared.backend.pending.lock().queue.put_back(groups);
            return Ok(());
        }
        let commits = self.shared.metrics.backend_commit.clone();
        let running = commits.begin();
        let flushed_revision = self.shared.flushed_revision.load(Ordering::Acquire);
        let stats = match self.write_groups(&groups, last, flushed_revision, compacted) {
            Ok(stats) => stats,
            Err(error) => return self.put_back(groups, error),
        };
        // The account must learn of the used pages before it drops the changes.
        self.db.release_pages()?;
        self.shared.measure_space()?;
        self.shared.space.data(|data| data.is_stalled = false);
        {
            // The quota counts the unwritten bytes plus the bytes in use. Update the unwritten bytes first: otherwise
            // the bytes of this commit would count twice for a moment, and could raise an alarm. Between the two
            // updates, these bytes do not count at all. Hold the lock until then, so that few changes can be applied in
            // the meantime.
            let mut pending = self.shared.backend.pending.lock();
            pending.queue.committed();
            self.shared.backend.report_unwritten(&pending);
            self.shared.publish_file_metrics(&self.db);
        }
        running.end();
        let metrics = &self.shared.metrics;
        metrics.backend_written_bytes.inc_by(stats.bytes_written);
        metrics.backend_commit_spill_duration.observe(stats.spill.as_secs_f64());
        metrics.backend_commit_write_duration.observe(stats.write.as_secs_f64());
        self.shared.flushed_revision.store(revision, Ordering::Release);
        // Remove only the changes of earlier commits. Readers that opened the file before this commit still need the
        // others.
        let mut revisions = self.shared.revisions.write();
        let removed = revisions.recent.remove_through(flushed_revision);
        revisions.stamps.remove_through(revision);
        drop(revisions);
        drop(removed);
        self.shared.backend.pending.lock().durable = position;
        for request in groups.into_iter().filter_map(|group| group.writes.compaction) {
            CompactionRequest::merge(&mut self.next_compaction, request);
        }
        self.after_commit();
        self.answer_flushes();
        self.allocate_reserve()
    }

    fn write_groups(
        &mut self,
        groups: &[EntryGroup],
        last: &EntryGroup,
        flushed_revision: i64,
        compacted: Option<i64>,
    ) -> Result<bolt::CommitStats, bolt::BoltError> {
        let changes: Vec<Arc<KeyChange>> = {
            let revisions = self.shared.revisions.read();
            let changes = revisions.recent.between(flushed_revision + 1, last.revision);
            let is_needed = |change: &&Arc<KeyChange>| {
                compacted.is_none_or(|compacted| revisions.must_be_written(change, compacted))
            };
            changes.filter(is_needed).map(Arc::clone).collect()
        };
        let mut tx = SummedTx::begin(&self.db)?;
        tx.fill_pages()?;
        for change in &changes {
            self.encoded.clear();
            change.encode(&mut self.encoded);
            tx.add_record((change.revision, change.tombstone), &(&change.kv).into(), &self.encoded)?;
        }
        let runs = self.shared.revisions.read().stamps.through(last.revision);
        stamps::write(&mut tx, &runs)?;
        let mut writes = Vec::from_iter(groups.iter().rev().flat_map(|group| &group.writes.buckets));
        // The sort is stable, so the newest write of each key comes first, and stays.
        writes.sort_by_key(|(name, _)| *name);
        writes.dedup_by_key(|(name, _)| *name);
        if writes.iter().any(|((bucket, _), _)| *bucket == buckets::IDEMPOTENCY) {
            tx.append_to(buckets::IDEMPOTENCY)?;
        }
        for ((bucket, key), value) in writes {
            tx.write(bucket, key, value.as_deref())?;
        }
        tx.write(buckets::META, buckets::CONSISTENT_INDEX, Some(&last.position.index.to_be_bytes()))?;
        tx.write(buckets::META, buckets::TERM, Some(&last.position.term.to_be_bytes()))?;
        self.shared.commit(tx)
    }

    /// Switches to another file.
    fn replace(&mut self, mut replacement: Replacement, done: Callback) {
        let Shared { revisions, backend, metrics, memory, .. } = &*self.shared;
        let mut revisions = revisions.write();
        if !replacement.is_indexed() {
            replacement.index_in_place_of(&mut revisions.index);
        }
        let Replacement { db, contents, .. } = replacement;
        let (position, revision) = (contents.restored.position, contents.current_revision);
        // Freeing the old index and the old file takes long, so this happens after the call of `done`.
        let _old = {
            let old_db = self.shared.db.write().replace(db.clone());
            self.shared.flushed_revision.store(revision, Ordering::Release);
            let new = Revisions::of_file(
                (contents.index, contents.key_sums, RecentStamps::of_file(&db), contents.jumps),
                revision,
                contents.last_put,
                contents.compact_revision,
                metrics,
                memory,
            );
            (std::mem::replace(&mut *revisions, new), old_db)
        };
        drop(revisions);
        *self.shared.stored_sums.lock() = contents.stored_sums;
        *self.shared.digests.lock() = contents.digests;
        self.shared.record_digest(position);
        if let Some(journal) = &mut *self.shared.journal.lock() {
            journal.restart(&db, self.shared.state_digest());
        }
        // An error can be ignored here, because the reserve is allocated next.
        drop(db.release_pages().and_then(|_| self.shared.measure_space()));
        self.shared.space.data(|data| data.is_stalled = false);
        let mut pending = backend.pending.lock();
        let mut requests = pending.skip_to(position);
        backend.report_unwritten(&pending);
        drop(pending);
        requests.extend(self.compaction.take().map(|compaction| compaction.request));
        requests.extend(contents.unfinished_compaction.map(|revision| CompactionRequest::new(revision, None)));
        requests.into_iter().for_each(|request| CompactionRequest::merge(&mut self.next_compaction, request));
        if let Some(request) = &mut self.next_compaction {
            request.revision = contents.compact_revision;
        }
        self.shared.backend.debt.reset(contents.compact_revision, self.next_compaction.is_some());
        self.is_compaction_paused = false;
        self.shared.publish_file_metrics(&db);
        *self.shared.reclaim.lock() = None;
        (self.reclaimer, self.postponed, self.reserve_at) = (Reclaimer::new(), None, Some(Instant::now()));
        (self.db, self.obsolete) = (db, ObsoleteRecords::default());
        self.after_commit();
        self.answer_flushes();
        done(Ok(position));
    }

    /// Does one short step of the compaction.
    fn compact(&mut self) -> Result<(), MvccError> {
        let Some(compaction) = &mut self.compaction else { return Ok(()) };
        let started = Instant::now();
        let (has_written, revision) = (compaction.is_writing(), compaction.request.revision);
        let outcome = compaction.step(&self.shared, &self.db, &self.helper, &mut self.obsolete);
        // Pause at least as long as the step took, to use no more than half of a processor and half of the disk's
        // syncs. The duration includes waiting for a processor on the low-priority thread, so it is capped.
        // An urgent compaction omits that pause, because writes are waiting for it.
        let is_urgent = self.shared.is_compaction_urgent.load(Ordering::Relaxed);
        let took = if is_urgent { Duration::ZERO } else { started.elapsed().min(STEP_PAUSE_MAX) };
        self.is_compaction_paused = matches!(&outcome, Err(MvccError::Bolt(error)) if is_disk_full(error));
        // Only a wait for reads or for disk space delays the apply loop.
        let needed_pause = match outcome {
            Ok(Some(pause)) if !has_written => pause,
            _ if self.is_compaction_paused => self.retry_pause(),
            _ => Duration::ZERO,
        };
        let pause = match outcome {
            Ok(Some(pause)) => pause.max(took),
            Ok(None) => {
                self.reclaimer.after_compaction();
                let position = self.shared.backend.durable();
                let callbacks = self.compaction.take().map(|compaction| compaction.request.callbacks);
                callbacks.into_iter().flatten().for_each(|done| done(Ok(position)));
                Duration::ZERO
            }
            Err(MvccError::Bolt(error)) if is_disk_full(&error) => {
                tracing::warn!(%error, "disk full: compaction paused until space is available");
                self.retry_pause()
            }
            // The other keys can still be served. The next compaction, or the next start, tries again.
            Err(error) if error.is_damage() => {
                let error = self.shared.faults.note(error);
                tracing::warn!(%error, "gave up a compaction");
                let callbacks = self.compaction.take().map(|compaction| compaction.request.callbacks);
                callbacks.into_iter().flatten().for_each(|done| done(Err(error.clone())));
                Duration::ZERO
            }
            Err(error) => return Err(error),
        };
        let now = Instant::now();
        (self.awaited_compact_at, self.compact_at) = (now + needed_pause, now + pause);
        if self.compaction.is_none() {
            self.shared.backend.debt.end(revision);
        }
        if has_written {
            self.allocate_reserve()?;
        }
        self.after_commit();
        Ok(())
    }

    /// Starts the next compaction and a background defragmentation if they are due. Ends the oldest snapshot if
    /// snapshots keep too much deleted data: a client that stops reading must not fill the disk or use up the quota of
    /// other clients.
    fn after_commit(&mut self) {
        if self.compaction.is_none() {
            self.compaction = self.next_compaction.take().map(|request| Compaction::new(request, &self.shared));
        }
        self.publish_compaction();
        self.reclaimer.after_commit(&self.shared, &self.db, self.compaction.is_some());
        let kept_bytes = self.db.pending_bytes();
        if kept_bytes > self.shared.options.snapshot_kept_bytes_max && self.shared.reads.end_oldest_snapshot(kept_bytes)
        {
            tracing::warn!(kept_bytes, "ended a snapshot that was read too slowly and kept deleted data in the file");
        }
    }

    fn publish_compaction(&self) {
        let metrics = &self.shared.metrics;
        let waiting = self.next_compaction.as_ref().map_or(0, |request| request.count);
        let progress = self.compaction.as_ref().map(|compaction| (compaction.started, compaction.progress(waiting)));
        metrics.compaction_running.set(i64::from(progress.is_some()));
        let before = std::mem::replace(&mut *self.shared.compaction.lock(), progress);
        match (before, progress) {
            (_, Some((_, progress))) => {
                metrics.compaction_target_revision.set(progress.target_revision);
                metrics.compaction_done_revision.set(progress.done_revision);
            }
            (Some((_, ended)), None) => metrics.compaction_done_revision.set(ended.target_revision),
            (None, None) => {}
        }
    }

    /// Does one short step to reclaim unused space. Answers all waiting callers at the end of a requested run.
    fn reclaim(&mut self) -> Result<(), MvccError> {
        let is_requested = self.reclaimer.is_requested();
        let result = self.reclaimer.step(&self.shared, &self.db)?;
        self.allocate_reserve()?;
        if let Some(result) = result.filter(|_| is_requested) {
            let mut pending = self.shared.backend.pending.lock();
            let result = result.map(|()| pending.durable);
            let callbacks = std::mem::take(&mut pending.defragments);
            drop(pending);
            callbacks.into_iter().for_each(|done| done(result.clone()));
        }
        Ok(())
    }

    /// Allocates the reserve, so that a full disk is noticed before a write is refused.
    fn allocate_reserve(&mut self) -> Result<(), MvccError> {
        self.db.release_pages()?;
        self.shared.report_keys();
        let is_complete = self.shared.allocate_space()?;
        self.reserve_at = (!is_complete).then(|| Instant::now() + self.retry_pause());
        Ok(self.db.sync_length()?)
    }

    /// Frees what the file can free by itself on a full disk. A commit replaces estimates by real sizes.
    fn free_space(&mut self) -> Result<(), MvccError> {
        self.shared.backend.pending.lock().free_space_at = None;
        self.commit()?;
        self.allocate_reserve()?;
        if self.compaction.is_none() {
            self.reclaimer.start_on_full_disk(&self.shared, &self.db);
        }
        Ok(())
    }

    /// Calls the callbacks of all flushes whose log entries are in the file.
    fn answer_flushes(&self) {
        let mut pending = self.shared.backend.pending.lock();
        let durable = pending.durable;
        let answered: Vec<Flush> = pending.flushes.extract_if(.., |flush| flush.position <= durable).collect();
        drop(pending);
        answered.into_iter().for_each(|flush| (flush.done)(Ok(durable)));
    }

    /// Writes all pending changes that are durable in the log, and closes the file. This stores the list of free pages,
    /// so that the next start does not have to search for them.
    fn close(&mut self) -> Result<(), MvccError> {
        self.postponed = None;
        let discarded: Vec<_> = self.shared.backend.pending.lock().discard_undurable().collect();
        discarded.into_iter().flat_map(|request| request.callbacks).for_each(|done| done(Err(MvccError::Closed)));
        while self.shared.backend.pending.lock().queue.since().is_some() {
            self.commit()?;
            if let Some((error, _)) = self.postponed.take() {
                return Err(error);
            }
        }
        let is_summed = self.shared.stored_sums.lock().is_written();
        let summed =
            if is_summed { Ok(()) } else { SummedTx::begin(&self.db).and_then(|tx| self.shared.commit(tx)).map(drop) };
        match summed.and_then(|()| self.db.clone().close()) {
            Err(error) if is_disk_full(&error) => {
                tracing::warn!(%error, "disk full: cannot write the list of free pages, the next start rebuilds it");
                Ok(())
            }
            closed => Ok(closed?),
        }
    }

    fn refuse_callbacks(&mut self, error: &MvccError) {
        let mut pending = self.shared.backend.pending.lock();
        // From now on, requests are refused immediately.
        pending.stop.get_or_insert(Stop::Immediately);
        let resume = pending.resume.take();
        let mut callbacks: Vec<Callback> = pending.flushes.drain(..).map(|flush| flush.done).collect();
        callbacks.append(&mut pending.defragments);
        callbacks.extend(pending.replacement.take().map(|(_, done)| done));
        let in_progress = self.compaction.take().map(|compaction| compaction.request);
        let requests = iter::once(in_progress).chain([self.next_compaction.take(), pending.open.compaction.take()]);
        callbacks.extend(requests.flatten().chain(pending.queue.take_compactions()).flat_map(|r| r.callbacks));
        drop(pending);
        callbacks.into_iter().for_each(|done| done(Err(error.clone())));
        if let Some(resume) = resume {
            resume();
        }
    }
}
