//! Makes writes wait while this member delivers their events too late.
//!
//! A stream reports a late event only if the member, and not its client, is the reason. The member then alternates: for
//! one period it starts no write, and for the next one it starts a limited number at a time, in their order of arrival.
//! Writes thus keep half of the time, and none fails because of the wait.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use prometheus::IntCounter;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, sleep_until, timeout},
};

use crate::base::{memory::BATCH_BYTES_MAX, metrics::Metrics, sync::Mutex};

/// Time for which no write starts.
const PAUSE: Duration = Duration::from_millis(100);
/// Shortest time from one pause to the next.
const CYCLE: Duration = Duration::from_millis(200);
/// The number of writes stays limited for this time after the start of a pause.
const LIMITED_TIME: Duration = Duration::from_millis(400);
/// Longest wait of a write, which is well below the timeouts of clients.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Size that a small write counts as, in bytes.
const WRITE_BYTES_MIN: usize = 4 << 10;

#[derive(Debug)]
pub(crate) struct WritePacer {
    /// False if the current cycle has no pause.
    is_pacing: AtomicBool,
    cycle: Mutex<Cycle>,
    /// Size of the history that streams have sent in this cycle, although the member has not made them fall behind.
    resumed_bytes: AtomicU64,
    /// One permit for each byte of the writes in flight.
    in_flight: Semaphore,
    delayed_writes: IntCounter,
}

#[derive(Debug, Default)]
struct Cycle {
    began: Option<Instant>,
    /// Size of the late events since then, in bytes.
    late_bytes: u64,
}

impl WritePacer {
    pub(crate) fn new(metrics: &Metrics) -> WritePacer {
        WritePacer {
            is_pacing: AtomicBool::new(false),
            cycle: Mutex::default(),
            resumed_bytes: AtomicU64::new(0),
            in_flight: Semaphore::new(BATCH_BYTES_MAX),
            delayed_writes: metrics.watch_delayed_writes.clone(),
        }
    }

    /// Records events that are late because of this member. Begins a cycle if none is in progress.
    pub(crate) fn report_late(&self, bytes: usize) {
        let (now, mut cycle) = (Instant::now(), self.cycle.lock());
        cycle.late_bytes += bytes as u64;
        if cycle.began.is_some_and(|began| now < began + CYCLE) {
            return;
        }
        cycle.began = Some(now);
        // If most of the work is for clients that resume, a pause would only give them the time of the writes.
        let is_for_writes = std::mem::take(&mut cycle.late_bytes) > self.resumed_bytes.swap(0, Relaxed);
        self.is_pacing.store(is_for_writes, Relaxed);
    }

    /// Records history for a client that resumes, or that has read too slowly.
    pub(crate) fn report_resumed(&self, bytes: usize) {
        self.resumed_bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// Returns false if [`WritePacer::wait`] would return at once. Reads no clock.
    pub(crate) fn is_pacing(&self) -> bool {
        self.is_pacing.load(Relaxed)
    }

    /// Waits until a write of this size may start. Keep the permit until the write is applied.
    pub(crate) async fn wait(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        self.pause_end()?;
        self.delayed_writes.inc();
        let admitted = async {
            let permit = self.in_flight.acquire_many(bytes.clamp(WRITE_BYTES_MIN, BATCH_BYTES_MAX) as u32).await.ok();
            // A write waits for one pause only, because a throttled process may not run at all between two.
            if let Some(end) = self.pause_end().filter(|end| *end > Instant::now()) {
                sleep_until(end).await;
            }
            permit
        };
        timeout(WAIT_MAX, admitted).await.ok().flatten()
    }

    /// Returns the end of the last pause, or `None` if writes are no longer limited.
    fn pause_end(&self) -> Option<Instant> {
        let cycle = self.cycle.lock();
        let began = cycle.began.filter(|began| self.is_pacing() && began.elapsed() < LIMITED_TIME);
        self.is_pacing.store(began.is_some(), Relaxed);
        Some(began? + PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, future::join_all};
    use tokio::time::sleep;

    use super::*;

    const TICK: Duration = Duration::from_millis(1);

    /// Returns the writes that 100 writers finish in 10 s, and the longest wait. Each write takes ten ticks.
    async fn load(bytes: usize, report: impl Fn(&WritePacer)) -> (usize, Duration) {
        let (pacer, end) = (WritePacer::new(&Metrics::new()), Instant::now() + Duration::from_secs(10));
        let writer = async |_| {
            let (mut writes, mut longest) = (0, Duration::ZERO);
            while Instant::now() < end {
                let began = Instant::now();
                let _permit = pacer.wait(bytes).await;
                (writes, longest) = (writes + 1, longest.max(began.elapsed()));
                sleep(10 * TICK).await;
            }
            (writes, longest)
        };
        let stream = async {
            while Instant::now() < end {
                report(&pacer);
                sleep(TICK).await;
            }
        };
        let ((), writers) = tokio::join!(biased; stream, join_all((0..100).map(writer)));
        writers.into_iter().fold((0, Duration::ZERO), |all, one| (all.0 + one.0, all.1.max(one.1)))
    }

    #[tokio::test(start_paused = true)]
    async fn writes_keep_half_of_the_time_while_events_stay_late() {
        assert_eq!(load(100, |_| {}).await, (100_000, Duration::ZERO));
        let (writes, longest) = load(100, |pacer| pacer.report_late(1)).await;
        assert!((45_000..=55_000).contains(&writes) && longest <= PAUSE + TICK, "{writes}, {longest:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn large_writes_take_turns_and_none_waits_for_long() {
        let (writes, longest) = load(BATCH_BYTES_MAX / 10, |pacer| pacer.report_late(1)).await;
        assert!((4_500..=6_000).contains(&writes) && longest < WAIT_MAX / 4, "{writes}, {longest:?}");
        assert!(load(usize::MAX, |pacer| pacer.report_late(1)).await.1 <= WAIT_MAX + TICK);
    }

    #[tokio::test(start_paused = true)]
    async fn a_fleet_that_resumes_delays_no_write() {
        let report = |pacer: &WritePacer| {
            pacer.report_resumed(1_000);
            pacer.report_late(999);
        };
        assert_eq!(load(100, report).await, (100_000, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_ends_by_itself() {
        let pacer = WritePacer::new(&Metrics::new());
        pacer.report_late(1);
        assert!(pacer.is_pacing() && pacer.wait(1).now_or_never().is_none());
        sleep(LIMITED_TIME).await;
        assert!(matches!(pacer.wait(1).now_or_never(), Some(None)) && !pacer.is_pacing());
    }
}
