//! Delays a log entry briefly while many clients write, so that more requests share its sync.
//!
//! Clients often write again right after a response. How many of the recent writers an entry waits for depends on the
//! measured time of a sync:
//!
//! - If a sync is fast, the processors are the limit. The entry waits for half of the writers, and the other half prepare
//!   their requests during its sync.
//! - If a sync is slow, the disk is the limit. The entry waits for all writers, for at most the time of one sync.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use crate::base::memory::BATCH_BYTES_MAX;

/// Longest wait for half of the writers. Timer rounding can add up to 1 ms.
const HALF_DELAY_MAX: Duration = Duration::from_millis(1);
/// Minimum number of concurrent writes for waiting for half of them.
const HALF_CONCURRENCY_MIN: usize = 16;
/// The wait for half of the writers ends once their requests have this size, in bytes.
const HALF_BYTES_MAX: usize = 32 * 1024;
/// Minimum number of concurrent writes for waiting for all of them.
const CONCURRENCY_MIN: usize = 8;
/// From this time on, a sync is slow.
const SLOW_SYNC_MIN: Duration = Duration::from_millis(2);
/// Longer syncs count as this time, which bounds the delay. Writers that pause for longer are no longer recent.
const SYNC_TIME_MAX: Duration = Duration::from_millis(10);
/// The average time of a sync follows about this many entries.
const AVERAGED_SYNCS: u32 = 8;
/// Each completed entry lowers the estimated concurrency by `1 / DECAY_DIVISOR` of its value, rounded up.
const DECAY_DIVISOR: usize = 64;
/// Bounds for the number of entries after a futile wait for all writers, before the next attempt.
const BACKOFF_ENTRIES_MIN: u32 = 4;
const BACKOFF_ENTRIES_MAX: u32 = 512;

/// Number and size of the requests that wait for the next entry.
#[derive(Clone, Copy, Debug)]
pub(in crate::cluster::consensus) struct Backlog {
    pub(in crate::cluster::consensus) requests: usize,
    pub(in crate::cluster::consensus) bytes: usize,
}

impl Backlog {
    fn reaches(self, wanted: Backlog) -> bool {
        self.requests >= wanted.requests || self.bytes >= wanted.bytes
    }
}

/// A handle that ends a delay early. The threads that add requests check the backlog themselves, so that the Raft
/// thread does not wake up for each request.
#[derive(Debug, Default)]
pub(in crate::cluster::consensus) struct Trigger {
    /// Number of requests that ends the current delay, or 0 if there is no delay.
    wanted_requests: AtomicUsize,
    wanted_bytes: AtomicUsize,
    fired: Notify,
}

impl Trigger {
    /// Ends the current delay if enough requests are waiting.
    pub(super) fn request_added(self: &Arc<Self>, backlog: Backlog) {
        // If these loads miss a new delay, the next request or the deadline ends that delay.
        let requests = self.wanted_requests.load(Ordering::Relaxed);
        if requests > 0 && backlog.reaches(Backlog { requests, bytes: self.wanted_bytes.load(Ordering::Relaxed) }) {
            self.wanted_requests.store(0, Ordering::Relaxed);
            // Notify from a new task, so that the connection first submits its other requests. Notifying directly split
            // them over two entries, and cost 7 % more CPU time per put.
            let trigger = Arc::clone(self);
            tokio::spawn(async move { trigger.fired.notify_one() });
        }
    }
}

/// The state of the proposer before an entry.
#[derive(Clone, Copy, Debug)]
pub(in crate::cluster::consensus) struct Pipeline {
    pub(in crate::cluster::consensus) is_sole_voter: bool,
    /// True if no entry is in flight.
    pub(in crate::cluster::consensus) is_empty: bool,
}

/// Decides how long the next entry waits, based on recent concurrency and on the time of a sync.
#[derive(Debug, Default)]
pub(in crate::cluster::consensus) struct CommitDelay {
    trigger: Arc<Trigger>,
    /// Recent maximum of the number of concurrent writes.
    concurrency: usize,
    /// Moving average of the time of a sync.
    sync_time: Duration,
    /// Time at which the last entry of concurrent writers has completed.
    completed_at: Option<Instant>,
    /// Number of entries that do not wait for all writers after the next futile wait.
    backoff_entries: u32,
    /// Number of entries until the next attempt to wait for all writers.
    skipped_entries: u32,
    /// End of the current delay.
    deadline: Option<Instant>,
}

impl CommitDelay {
    pub(in crate::cluster::consensus) fn trigger(&self) -> Arc<Trigger> {
        Arc::clone(&self.trigger)
    }

    /// Records the number of concurrent writes and the time of the last sync when an entry completes.
    pub(in crate::cluster::consensus) fn observe(&mut self, writes: usize, sync_time: Duration) {
        self.concurrency = writes.max(self.concurrency - self.concurrency.div_ceil(DECAY_DIVISOR));
        self.sync_time = (self.sync_time * (AVERAGED_SYNCS - 1) + sync_time.min(SYNC_TIME_MAX)) / AVERAGED_SYNCS;
        self.skipped_entries = self.skipped_entries.saturating_sub(1);
        self.completed_at = (self.concurrency >= CONCURRENCY_MIN).then(Instant::now);
        if self.waits_for_all() {
            // The writers of this entry can return only from now on.
            self.deadline = None;
        }
    }

    fn waits_for_all(&self) -> bool {
        self.sync_time >= SLOW_SYNC_MIN && self.skipped_entries == 0
    }

    /// Waits until the next entry is due. Cancel safe: the next call continues the same delay.
    pub(in crate::cluster::consensus) async fn wait(&mut self, pipeline: Pipeline, backlog: impl Fn() -> Backlog) {
        if pipeline.is_empty && self.completed_at.is_some_and(|at| at.elapsed() > SYNC_TIME_MAX) {
            self.concurrency = 0;
        }
        if self.concurrency >= CONCURRENCY_MIN && self.waits_for_all() {
            self.wait_for_all(pipeline, backlog).await;
        } else if self.concurrency >= HALF_CONCURRENCY_MIN && pipeline.is_sole_voter {
            // In a cluster, half of the requests already accumulate during replication.
            let wanted = Backlog { requests: self.concurrency / 2, bytes: HALF_BYTES_MAX };
            self.collect(wanted, HALF_DELAY_MAX, backlog).await;
        }
        self.trigger.wanted_requests.store(0, Ordering::Relaxed);
        self.deadline = None;
    }

    /// Writers that do not wait for their responses never all return, and would only be delayed. So each futile wait
    /// doubles the number of entries before the next attempt.
    async fn wait_for_all(&mut self, pipeline: Pipeline, backlog: impl Fn() -> Backlog) {
        let wanted = Backlog { requests: self.concurrency, bytes: BATCH_BYTES_MAX };
        // An entry in flight may need the rest of one sync and a whole second one. Its end restarts the delay.
        let limit = if pipeline.is_empty { self.sync_time } else { 3 * self.sync_time };
        let found = self.collect(wanted, limit, backlog).await;
        // A few late writers do not make a wait futile.
        if found.reaches(Backlog { requests: wanted.requests - wanted.requests / 4, ..wanted }) {
            self.backoff_entries /= 2;
        } else {
            self.backoff_entries = (2 * self.backoff_entries).clamp(BACKOFF_ENTRIES_MIN, BACKOFF_ENTRIES_MAX);
            self.skipped_entries = self.backoff_entries;
        }
    }

    /// Waits for a backlog, for at most `limit`. Returns the backlog at the end.
    async fn collect(&mut self, wanted: Backlog, limit: Duration, backlog: impl Fn() -> Backlog) -> Backlog {
        loop {
            self.trigger.wanted_bytes.store(wanted.bytes, Ordering::Relaxed);
            self.trigger.wanted_requests.store(wanted.requests, Ordering::Relaxed);
            let found = backlog();
            if found.reaches(wanted) {
                return found;
            }
            let deadline = *self.deadline.get_or_insert_with(|| Instant::now() + limit);
            if timeout_at(deadline, self.trigger.fired.notified()).await.is_err() {
                // The expected requests did not arrive. Lower the estimate, so that later entries do not wait for them.
                let found = backlog();
                self.concurrency = self.concurrency.min(found.requests.saturating_mul(2));
                return found;
            }
        }
    }
}

#[cfg(test)]
mod tests;
