//! Defragmentation: reclaims unused space of the file. This module decides when a run starts, and how long it pauses
//! between steps. The `bolt` module moves the pages; its `ReclaimLimits` set the size of a step.
//!
//! A run starts when a client requests a defragmentation, when the free share of the file is above its limit and no
//! compaction is running, when the disk is full after a compaction, or when the end of the file is unused and there were
//! no writes for a while. It works in small steps, so no other work waits for long. Background runs, for which no client
//! waits, are slow. A run ends early if open read transactions block it for too long. The next run then reclaims the
//! pages that they kept. No run gives up the space that the account needs.

use std::time::{Duration, Instant};

use super::progress::ReclaimStatus;
use crate::store::{
    bolt::{self, BoltError, Db, Reclaim, ReclaimLimits},
    mvcc::{MvccError, ReclaimOptions, buckets, shared::Shared},
};

/// Free space left by a requested run, in percent of the space in use.
const REQUESTED_KEPT_PERCENT: u64 = 1;
/// A step on a full disk moves at most this part of the reserve, because it frees its old pages only afterwards.
const STEP_RESERVE_DIVISOR: u64 = 4;
/// Maximum number of pages that a background run writes for each page that it saves.
const BACKGROUND_MERGED_PER_SAVED_MAX: usize = 8;
/// Pause after a step, as (multiple of the duration of the step, minimum). Background runs pause longer than requested
/// runs.
const REQUESTED_PAUSE: (u32, Duration) = (1, Duration::from_millis(1));
const BACKGROUND_PAUSE: (u32, Duration) = (9, Duration::from_millis(10));
/// Pause after a step that is blocked by open read transactions.
const BLOCKED_PAUSE: Duration = Duration::from_millis(10);
/// Maximum time that a run waits for open read transactions.
const BLOCKED_MAX: Duration = Duration::from_secs(2);
/// Minimum time between a run and the next background run.
const BACKGROUND_INTERVAL: Duration = Duration::from_secs(30);
/// Additional time before the next background run if a run failed.
const INTERVAL_AFTER_ERROR: Duration = Duration::from_secs(600);
/// The unused end of the file is cut off after this time without a commit, if it has at least `UNUSED_END_BYTES_MIN`
/// bytes beyond the reserve and its step of growth.
const STORE_IDLE_MIN: Duration = Duration::from_secs(10);
const UNUSED_END_BYTES_MIN: u64 = 1 << 20;

/// Reason for a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    Requested,
    DiskFull,
    FreeShare,
    Idle,
}

pub(in crate::store::mvcc) struct Reclaimer {
    run: Option<Run>,
    /// Earliest start of the next background run.
    background_at: Instant,
    /// Time at which the unused end of the file is cut off, unless something is committed before.
    idle_at: Option<Instant>,
    /// Earliest start of a run for a full disk; `None` if no compaction has freed pages since the last one.
    disk_full_at: Option<Instant>,
}

struct Run {
    reason: Reason,
    reclaim: Reclaim,
    /// Start time by the clock of the metrics.
    started: Duration,
    step_at: Instant,
    blocked_since: Option<Instant>,
    size_before_bytes: u64,
    pages_moved: u64,
    reclaimed_bytes: u64,
}

impl Reclaimer {
    pub(in crate::store::mvcc) fn new() -> Reclaimer {
        let now = Instant::now();
        Reclaimer { run: None, background_at: now, idle_at: Some(now + STORE_IDLE_MIN), disk_full_at: Some(now) }
    }

    /// Returns the time of the next step, or of the next start of a run.
    pub(in crate::store::mvcc) fn due_at(&self) -> Option<Instant> {
        self.run.as_ref().map_or(self.idle_at, |run| Some(run.step_at))
    }

    /// Returns true if a requested run is in progress.
    pub(in crate::store::mvcc) fn is_requested(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.reason == Reason::Requested)
    }

    /// Starts a requested run. It replaces a background run.
    pub(in crate::store::mvcc) fn start_requested(&mut self, shared: &Shared, db: &Db) {
        shared.metrics.defrag_inflight.set(1);
        self.start(Reason::Requested, Reclaim::new(limits(REQUESTED_KEPT_PERCENT, shared)), shared, db);
    }

    /// Starts a run if it can gain space on a full disk. The log, and long values, cannot use scattered free pages. It
    /// replaces a background run.
    pub(in crate::store::mvcc) fn start_on_full_disk(&mut self, shared: &Shared, db: &Db) {
        if self.run.as_ref().is_some_and(|run| run.reason != Reason::FreeShare) {
            return;
        }
        if self.disk_full_at.take_if(|at| *at <= Instant::now()).is_some() {
            self.start(Reason::DiskFull, Reclaim::new(limits(0, shared)), shared, db);
        } else if self.run.is_none() && has_large_unused_end(shared, db) {
            self.idle_at = Some(Instant::now());
        }
    }

    pub(in crate::store::mvcc) fn after_compaction(&mut self) {
        self.disk_full_at = Some(Instant::now());
    }

    /// Starts a background run if the free share of the file is too large. Must be called after every commit. Does
    /// nothing during a compaction, because a run would move pages that the compaction is about to free.
    pub(in crate::store::mvcc) fn after_commit(&mut self, shared: &Shared, db: &Db, is_compacting: bool) {
        let now = Instant::now();
        self.idle_at = cut_at(shared, db, now + STORE_IDLE_MIN);
        let ReclaimOptions { free_percent, free_bytes } = shared.options.reclaim;
        if self.run.is_some() || is_compacting || free_percent == 0 || now < self.background_at {
            return;
        }
        let size = db.size_bytes();
        let free = size.saturating_sub(db.size_in_use_bytes() + shared.space.data(|data| data.needed_bytes()));
        if free > free_bytes && u128::from(free) * 100 > u128::from(size) * u128::from(free_percent) {
            let merged_per_saved_max = BACKGROUND_MERGED_PER_SAVED_MAX;
            let limits = ReclaimLimits { merged_per_saved_max, ..limits(free_percent / 2, shared) };
            self.start(Reason::FreeShare, Reclaim::new(limits), shared, db);
        }
    }

    /// Does the next step of the current run, or starts a run that is due. Returns the result of the run if it has
    /// ended. An outer error is fatal.
    pub(in crate::store::mvcc) fn step(
        &mut self,
        shared: &Shared,
        db: &Db,
    ) -> Result<Option<Result<(), MvccError>>, MvccError> {
        let Some(run) = &mut self.run else {
            self.idle_at = None;
            if has_large_unused_end(shared, db) {
                self.start(Reason::Idle, Reclaim::truncate_only(limits(0, shared)), shared, db);
            }
            return Ok(None);
        };
        let outcome = run.step(shared, db);
        *shared.reclaim.lock() = Some((run.started, run.progress()));
        shared.publish_file_metrics(db);
        let result = match outcome {
            Ok(false) => return Ok(None),
            Ok(true) => Ok(()),
            Err(error @ (BoltError::Io { .. } | BoltError::Poisoned { .. })) => return Err(error.into()),
            // The disk is full, or a page is invalid. The step had no effect.
            Err(error) => Err(MvccError::from(error)),
        };
        self.end(shared, db, &result);
        Ok(Some(result))
    }

    fn start(&mut self, reason: Reason, reclaim: Reclaim, shared: &Shared, db: &Db) {
        let size_before_bytes = db.size_bytes();
        tracing::info!(?reason, size_before_bytes, in_use_bytes = db.size_in_use_bytes(), "reclaiming unused space");
        let run = Run {
            reason,
            reclaim,
            started: shared.metrics.time.now(),
            step_at: Instant::now(),
            blocked_since: None,
            size_before_bytes,
            pages_moved: 0,
            reclaimed_bytes: 0,
        };
        *shared.reclaim.lock() = Some((run.started, run.progress()));
        self.run = Some(run);
    }

    fn end(&mut self, shared: &Shared, db: &Db, result: &Result<(), MvccError>) {
        let Some(run) = self.run.take() else { return };
        *shared.reclaim.lock() = None;
        self.background_at = Instant::now() + BACKGROUND_INTERVAL;
        self.idle_at = cut_at(shared, db, self.background_at);
        let Run { reason, size_before_bytes, pages_moved, .. } = run;
        let (size_bytes, took) = (db.size_bytes(), shared.metrics.time.now().saturating_sub(run.started));
        match result {
            Ok(()) if run.blocked_since.is_some() => {
                self.disk_full_at.get_or_insert(Instant::now() + BLOCKED_MAX);
                tracing::warn!(
                    ?reason,
                    size_before_bytes,
                    size_bytes,
                    pages_moved,
                    ?took,
                    "stopped reclaiming space: open reads still need it"
                );
            }
            Ok(()) => {
                tracing::info!(?reason, size_before_bytes, size_bytes, pages_moved, ?took, "unused space reclaimed");
            }
            Err(error) => {
                self.background_at += INTERVAL_AFTER_ERROR;
                tracing::warn!(?reason, %error, "failed to reclaim unused space");
            }
        }
        if reason == Reason::Requested {
            shared.metrics.defrag_inflight.set(0);
            shared.metrics.backend_defrag_duration.observe(took.as_secs_f64());
        }
    }
}

impl Run {
    /// Returns true if the run has ended.
    fn step(&mut self, shared: &Shared, db: &Db) -> Result<bool, BoltError> {
        let started = Instant::now();
        let step = self.step_within_account(shared, db)?;
        let now = Instant::now();
        self.pages_moved += step.pages_moved;
        self.reclaimed_bytes += step.bytes_truncated;
        shared.metrics.reclaim_pages_moved.inc_by(step.pages_moved);
        shared.metrics.reclaim_bytes_given_back.inc_by(step.bytes_truncated);
        let is_blocked = step.progress == bolt::ReclaimProgress::Blocked;
        self.blocked_since = is_blocked.then(|| self.blocked_since.unwrap_or(now));
        let (factor, pause_min) = match self.reason {
            Reason::Requested | Reason::DiskFull => REQUESTED_PAUSE,
            Reason::FreeShare | Reason::Idle => BACKGROUND_PAUSE,
        };
        self.step_at = now + if is_blocked { BLOCKED_PAUSE } else { ((now - started) * factor).max(pause_min) };
        Ok(match self.blocked_since {
            Some(since) => now - since >= BLOCKED_MAX,
            None => step.progress != bolt::ReclaimProgress::More,
        })
    }

    fn step_within_account(&mut self, shared: &Shared, db: &Db) -> Result<bolt::ReclaimStep, BoltError> {
        if self.reclaim.is_truncating() {
            if matches!(self.reason, Reason::DiskFull | Reason::Idle) && !shared.space.may_shrink_file() {
                // The commits of this phase still turn the free pages at the end into the unused end.
                self.reclaim.keep_end(db.size_bytes());
                return db.reclaim_step(&mut self.reclaim);
            }
            let _resizing = shared.resizing.lock();
            self.reclaim.keep_end(shared.space.data(|data| data.release_end()));
            return db.reclaim_step(&mut self.reclaim);
        }
        // A moved page stays in use while a read needs it, so its copy would come out of the reserve.
        let has_space = shared.space.data(|data| data.writable_bytes() >= ReclaimLimits::default().step_bytes_max);
        if !has_space && db.release_pages()? {
            return Ok(bolt::ReclaimProgress::Blocked.into());
        }
        db.reclaim_step(&mut self.reclaim)
    }

    /// Returns the progress, with an `age` of zero.
    fn progress(&self) -> ReclaimStatus {
        ReclaimStatus {
            is_requested: self.reason == Reason::Requested,
            is_blocked: self.blocked_since.is_some(),
            pages_moved: self.pages_moved,
            reclaimed_bytes: self.reclaimed_bytes,
            age: Duration::ZERO,
        }
    }
}

/// Returns `at` if the unused end of the file is large enough to be cut off then.
fn cut_at(shared: &Shared, db: &Db, at: Instant) -> Option<Instant> {
    has_large_unused_end(shared, db).then_some(at)
}

fn has_large_unused_end(shared: &Shared, db: &Db) -> bool {
    let kept_bytes = shared.space.data(|data| data.needed_bytes() + data.step_bytes());
    db.unused_end_bytes() >= UNUSED_END_BYTES_MIN + kept_bytes && shared.space.may_shrink_file()
}

fn limits(kept_free_percent: u64, shared: &Shared) -> ReclaimLimits {
    let mut limits = ReclaimLimits { kept_free_percent, fill: buckets::KEY_FILL, ..ReclaimLimits::default() };
    if let Some(reserve_bytes) = shared.space.data(|data| data.is_near_reserve().then(|| data.reserve_bytes())) {
        limits.step_bytes_max = limits.step_bytes_max.min(reserve_bytes / STEP_RESERVE_DIVISOR);
    }
    limits
}
