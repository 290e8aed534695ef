//! Delays a log entry briefly while many clients write, so that more requests share its sync.
//!
//! Clients often write again right after a response. An entry therefore waits until half of the recently active writers
//! have submitted a request. The other half prepare their requests during the sync. With 64 clients over gRPC, this
//! saves 10 to 12 % of the CPU time per put, at the same throughput and p99 latency.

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

/// Longest delay of an entry. Timer rounding can add up to 1 ms.
const DELAY_MAX: Duration = Duration::from_millis(1);
/// Minimum number of concurrent writes for delaying an entry.
const CONCURRENCY_MIN: usize = 16;
/// Entries are not delayed once their requests have this size, in bytes.
const DELAYED_BYTES_MAX: usize = 32 * 1024;
/// Each completed entry lowers the estimated concurrency by `1 / DECAY_DIVISOR` of its value, rounded up.
const DECAY_DIVISOR: usize = 64;

/// Number and size of the requests that wait for the next entry.
#[derive(Clone, Copy, Debug)]
pub(in crate::cluster::consensus) struct Backlog {
    pub(in crate::cluster::consensus) requests: usize,
    pub(in crate::cluster::consensus) bytes: usize,
}

impl Backlog {
    fn fills_entry(self, wanted_requests: usize) -> bool {
        self.requests >= wanted_requests || self.bytes >= DELAYED_BYTES_MAX
    }
}

/// A handle that ends a delay early. The threads that add requests check the backlog themselves, so that the Raft
/// thread does not wake up for each request.
#[derive(Debug, Default)]
pub(in crate::cluster::consensus) struct Trigger {
    /// Number of requests that ends the current delay, or 0 if there is no delay.
    wanted_requests: AtomicUsize,
    fired: Notify,
}

impl Trigger {
    /// Ends the current delay if enough requests are waiting.
    pub(super) fn request_added(self: &Arc<Self>, backlog: Backlog) {
        // If this load misses a new delay, the next request or the deadline ends that delay.
        let wanted_requests = self.wanted_requests.load(Ordering::Relaxed);
        if wanted_requests > 0 && backlog.fills_entry(wanted_requests) {
            self.wanted_requests.store(0, Ordering::Relaxed);
            // Notify from a new task, so that the connection first submits its other requests. Notifying directly split
            // them over two entries, and cost 7 % more CPU time per put.
            let trigger = Arc::clone(self);
            tokio::spawn(async move { trigger.fired.notify_one() });
        }
    }
}

/// Decides how long the next entry waits, based on recent concurrency.
#[derive(Debug, Default)]
pub(in crate::cluster::consensus) struct CommitDelay {
    trigger: Arc<Trigger>,
    /// Recent maximum of the number of concurrent writes.
    concurrency: usize,
    /// End of the current delay.
    deadline: Option<Instant>,
}

impl CommitDelay {
    pub(in crate::cluster::consensus) fn trigger(&self) -> Arc<Trigger> {
        Arc::clone(&self.trigger)
    }

    /// Records the number of concurrent writes when an entry completes.
    pub(in crate::cluster::consensus) fn observe(&mut self, writes: usize) {
        self.concurrency = writes.max(self.concurrency - self.concurrency.div_ceil(DECAY_DIVISOR));
    }

    /// Waits until the next entry is due. Cancel safe: the next call continues the same delay.
    pub(in crate::cluster::consensus) async fn wait(&mut self, backlog: impl Fn() -> Backlog) {
        let wanted_requests = self.concurrency / 2;
        while self.concurrency >= CONCURRENCY_MIN && !backlog().fills_entry(wanted_requests) {
            self.trigger.wanted_requests.store(wanted_requests, Ordering::Relaxed);
            let deadline = *self.deadline.get_or_insert_with(|| Instant::now() + DELAY_MAX);
            if timeout_at(deadline, self.trigger.fired.notified()).await.is_err() {
                // The expected requests did not arrive. Lower the estimate, so that later entries do not wait for them.
                self.concurrency = self.concurrency.min(backlog().requests.saturating_mul(2));
                break;
            }
        }
        self.trigger.wanted_requests.store(0, Ordering::Relaxed);
        self.deadline = None;
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, pin::pin};

    use futures_util::{FutureExt as _, poll};

    use super::*;

    fn after(writes: usize) -> CommitDelay {
        let mut delay = CommitDelay::default();
        delay.observe(writes);
        delay
    }

    fn small(requests: usize) -> Backlog {
        Backlog { requests, bytes: requests }
    }

    fn is_due(delay: &mut CommitDelay, backlog: Backlog) -> bool {
        delay.wait(|| backlog).now_or_never().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn does_not_delay_a_few_clients_or_large_requests() {
        crate::base::clock::watchdog::arm();
        assert!(is_due(&mut after(CONCURRENCY_MIN - 1), small(1)));
        assert!(!is_due(&mut after(CONCURRENCY_MIN), small(1)));
        assert!(is_due(&mut after(64), Backlog { requests: 1, bytes: DELAYED_BYTES_MAX }));
    }

    #[tokio::test(start_paused = true)]
    async fn enough_requests_end_the_delay_before_its_deadline() {
        crate::base::clock::watchdog::arm();
        let (mut delay, began, requests) = (after(64), Instant::now(), Cell::new(1));
        let trigger = delay.trigger();
        let mut waiting = pin!(delay.wait(|| small(requests.get())));
        while requests.get() < 32 {
            assert!(poll!(&mut waiting).is_pending());
            requests.set(requests.get() + 1);
            trigger.request_added(small(requests.get()));
        }
        waiting.await;
        assert_eq!(began.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_wait_keeps_its_deadline() {
        crate::base::clock::watchdog::arm();
        let mut delay = after(64);
        assert!(!is_due(&mut delay, small(1)));
        tokio::time::advance(DELAY_MAX).await;
        assert!(is_due(&mut delay, small(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_client_waits_only_once_after_a_burst() {
        crate::base::clock::watchdog::arm();
        let (mut delay, began) = (after(10_000), Instant::now());
        delay.wait(|| small(1)).await;
        assert_eq!(began.elapsed(), DELAY_MAX);
        assert!(is_due(&mut delay, small(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_estimate_follows_a_falling_load() {
        crate::base::clock::watchdog::arm();
        let mut delay = after(64);
        assert!(!is_due(&mut delay, small(10)));
        (0..64).for_each(|_| delay.observe(20));
        assert!(is_due(&mut delay, small(10)));
    }
}
