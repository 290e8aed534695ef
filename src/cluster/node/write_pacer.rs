//! Makes writes wait while this member delivers their events too late.
//!
//! A stream reports a late event only if the member, and not its client, is the reason. Up to [`LAG_TOLERATED`], that has
//! no effect. Beyond it, writes pause until the streams have caught up, but get a period of their own between two pauses.
//!
//! A pause would not help a slow processor if all waiting writes then started together. So only a few start, in their
//! order of arrival, and each one that finishes quickly allows one more in flight.

use std::{
    pin::pin,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use futures_util::FutureExt as _;
use prometheus::IntCounter;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep_until, timeout},
};

use crate::base::{error::ApiError, metrics::Metrics, sync::Mutex};

/// Events up to this age delay no write. A busy member has such delays, and Kubernetes waits 3 s for a watch.
const LAG_TOLERATED: Duration = Duration::from_millis(500);
/// Longest time for which no write starts.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A pause outlasts a late event by this part of its excess lag, because a slower member reports less often.
const HOLD_DIVISOR: u32 = 4;
/// Shortest time between two pauses. No stream can take it from the writes, however many watches it has.
const WRITE_PERIOD: Duration = Duration::from_millis(100);
/// Number of writes in flight after a pause.
const WINDOW_MIN: usize = 4;
/// While events are late, a longer write allows no further one. A larger window would only lengthen the queues.
const QUICK_WRITE_TIME: Duration = Duration::from_millis(250);
/// After this time without a late event, every write enlarges the window, and pacing ends as soon as none waits.
const RECOVERY_TIME: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct WritePacer {
    /// False if the window does not apply.
    is_pacing: AtomicBool,
    state: Mutex<Pacing>,
    /// Size of the history that streams have sent in this cycle, although the member has not made them fall behind.
    resumed_bytes: AtomicU64,
    /// One permit for each write that may start.
    starts: Semaphore,
    delayed_writes: IntCounter,
}

#[derive(Debug)]
struct Pacing {
    pause_began: Instant,
    pause_end: Instant,
    /// Earliest start of the next pause.
    cycle_end: Instant,
    /// Time of the last late event.
    late_at: Instant,
    /// Size of the late events in this cycle, in bytes.
    late_bytes: u64,
    /// Number of writes that may be in flight.
    window: usize,
    /// Number of free and used permits. It exceeds the window until the writes from before a pause have finished.
    permits: usize,
}

impl Pacing {
    fn has_recovered(&self) -> bool {
        self.late_at.elapsed() >= RECOVERY_TIME
    }
}

/// A place in the window. Keep it until the write is applied.
#[derive(Debug)]
pub(crate) struct PacedWrite<'a> {
    pacer: &'a WritePacer,
    /// `None` during the pause.
    started: Option<Instant>,
}

impl Drop for PacedWrite<'_> {
    fn drop(&mut self) {
        let mut state = self.pacer.state.lock();
        let is_quick = |started: Instant| started >= state.pause_end && started.elapsed() <= QUICK_WRITE_TIME;
        state.window += usize::from(self.started.is_some_and(is_quick) || state.has_recovered());
        state.permits -= 1;
        self.pacer.fit_permits_to_window(&mut state);
    }
}

impl WritePacer {
    pub(crate) fn new(metrics: &Metrics) -> WritePacer {
        let now = Instant::now();
        let state = Pacing {
            pause_began: now,
            pause_end: now,
            cycle_end: now,
            late_at: now,
            late_bytes: 0,
            window: 0,
            permits: 0,
        };
        WritePacer {
            is_pacing: AtomicBool::new(false),
            state: Mutex::new(state),
            resumed_bytes: AtomicU64::new(0),
            starts: Semaphore::new(0),
            delayed_writes: metrics.watch_delayed_writes.clone(),
        }
    }

    /// Records events of this age that are late because of this member. May begin a pause.
    pub(crate) fn report_late(&self, age: Duration, bytes: usize) {
        let (now, mut state) = (Instant::now(), self.state.lock());
        state.late_bytes += bytes as u64;
        state.late_at = now;
        let hold = age.saturating_sub(LAG_TOLERATED) / HOLD_DIVISOR;
        if hold.is_zero() {
            return;
        }
        if now < state.pause_end || (now >= state.cycle_end && self.try_begin_pause(&mut state, now)) {
            state.pause_end = state.pause_end.max(now + hold).min(state.pause_began + PAUSE_MAX);
            state.cycle_end = state.pause_end + WRITE_PERIOD;
        }
    }

    /// Returns false if most of the work is for clients that resume. A pause would only give them the time of the writes.
    fn try_begin_pause(&self, state: &mut Pacing, now: Instant) -> bool {
        state.cycle_end = now + WRITE_PERIOD;
        if std::mem::take(&mut state.late_bytes) <= self.resumed_bytes.swap(0, Relaxed) {
            return false;
        }
        state.pause_began = now;
        state.window = WINDOW_MIN;
        self.fit_permits_to_window(state);
        self.is_pacing.store(true, Relaxed);
        true
    }

    fn fit_permits_to_window(&self, state: &mut Pacing) {
        if state.permits > state.window {
            state.permits -= self.starts.forget_permits(state.permits - state.window);
        } else {
            self.starts.add_permits(state.window - state.permits);
            state.permits = state.window;
        }
    }

    /// Records history for a client that resumes, or that has read too slowly.
    pub(crate) fn report_resumed(&self, bytes: usize) {
        self.resumed_bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// Returns true if a write must call [`WritePacer::wait`]. Reads no clock.
    pub(crate) fn is_pacing(&self) -> bool {
        self.is_pacing.load(Relaxed)
    }

    /// Waits until a write may start. Fails after `wait_max`, because an overdue write would increase the lag.
    pub(crate) async fn wait(&self, wait_max: Duration) -> Result<Option<PacedWrite<'_>>, ApiError> {
        if self.try_end_pacing() {
            return Ok(None);
        }
        let mut turn = pin!(self.take_place());
        if let Some(write) = turn.as_mut().now_or_never() {
            return Ok(write);
        }
        self.delayed_writes.inc();
        timeout(wait_max, turn).await.map_err(|_| ApiError::TooManyRequests)
    }

    async fn take_place(&self) -> Option<PacedWrite<'_>> {
        self.starts.acquire().await.ok()?.forget();
        let mut write = PacedWrite { pacer: self, started: None };
        // A write waits for one pause only, because a throttled process may not run at all between two.
        let pause_began = self.state.lock().pause_began;
        while let Some(end) = self.end_of_pause(pause_began) {
            sleep_until(end).await;
        }
        write.started = Some(Instant::now());
        Some(write)
    }

    /// Returns `None` if the pause that began at this time is over.
    fn end_of_pause(&self, began: Instant) -> Option<Instant> {
        let state = self.state.lock();
        (state.pause_began == began && Instant::now() < state.pause_end).then_some(state.pause_end)
    }

    /// Returns false while writes wait, because they would all start together.
    fn try_end_pacing(&self) -> bool {
        let state = self.state.lock();
        let has_ended = state.has_recovered() && self.starts.available_permits() > 0;
        if has_ended {
            self.is_pacing.store(false, Relaxed);
        }
        has_ended
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::cell::{Cell, RefCell};

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const TICK: Duration = Duration::from_millis(1);
    const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
    const FAR_BEHIND: Duration = Duration::from_secs(60);
    /// Kubernetes fails a list whose watch is further behind.
    const LIST_TIMEOUT: Duration = Duration::from_secs(3);

    async fn start(pacer: &WritePacer) -> Result<Option<PacedWrite<'_>>, ApiError> {
        if pacer.is_pacing() { pacer.wait(REQUEST_TIMEOUT).await } else { Ok(None) }
    }

    /// Returns the writes that 100 writers finish in 10 s, and the longest wait. Each write takes ten ticks.
    async fn load(report: impl Fn(&WritePacer)) -> (usize, Duration) {
        let (pacer, end) = (WritePacer::new(&Metrics::new()), Instant::now() + Duration::from_secs(10));
        let writer = async |_| {
            let (mut writes, mut longest) = (0, Duration::ZERO);
            while Instant::now() < end {
                let began = Instant::now();
                let _write = start(&pacer).await.unwrap();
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

    /// Runs 300 writers, which begin one after the other, for 30 s on one processor. A write takes one turn of the
    /// processor, and its event takes `turns_per_event`. Returns the greatest age of an event, and the busy share of the time.
    async fn overload(turn: Duration, turns_per_event: u32) -> (Duration, f64) {
        let (pacer, began, duration) = (WritePacer::new(&Metrics::new()), Instant::now(), Duration::from_secs(30));
        let (processor, log) = (tokio::sync::Mutex::new(()), tokio::sync::Mutex::new(()));
        let (applied, mut events) = tokio::sync::mpsc::unbounded_channel();
        let (age_max, busy) = (Cell::new(Duration::ZERO), Cell::new(Duration::ZERO));
        let work = async || {
            let _processor = processor.lock().await;
            sleep(turn).await;
            busy.set(busy.get() + turn);
        };
        let writer = async |number: u32| {
            sleep(number * turn).await;
            loop {
                let Ok(_write) = start(&pacer).await else { continue };
                let _log = log.lock().await;
                work().await;
                applied.send(Instant::now()).unwrap();
            }
        };
        let stream = async {
            while let Some(applied_at) = events.recv().await {
                for _ in 0..turns_per_event {
                    work().await;
                }
                age_max.set(age_max.get().max(applied_at.elapsed()));
                if applied_at.elapsed() > Duration::from_millis(100) {
                    pacer.report_late(applied_at.elapsed(), 1);
                }
            }
        };
        timeout(duration, async { tokio::join!(biased; stream, join_all((0..300).map(writer))) }).await.unwrap_err();
        (age_max.get(), busy.get().div_duration_f64(began.elapsed()))
    }

    #[tokio::test(start_paused = true)]
    async fn watches_stay_current_on_any_processor_and_it_stays_busy() {
        for (turn, turns_per_event) in [(2 * TICK, 2), (10 * TICK, 2), (10 * TICK, 3), (50 * TICK, 2)] {
            let (age_max, busy_share) = overload(turn, turns_per_event).await;
            assert!(
                age_max < LIST_TIMEOUT && busy_share > 0.8,
                "{turn:?}, {turns_per_event}: {age_max:?}, {busy_share}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_tolerated_lag_delays_no_write() {
        assert_eq!(load(|_| {}).await, (100_000, Duration::ZERO));
        let report = |pacer: &WritePacer| {
            pacer.report_late(LAG_TOLERATED, 1);
            assert!(!pacer.is_pacing());
        };
        assert_eq!(load(report).await, (100_000, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn writes_return_to_their_full_rate_after_one_pause() {
        let age = Cell::new(LAG_TOLERATED + 200 * TICK);
        let (writes, longest) = load(|pacer| pacer.report_late(age.replace(LAG_TOLERATED), 1)).await;
        assert!(writes >= 99_000 && longest <= 100 * TICK, "{writes}, {longest:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn writes_go_on_between_the_pauses_of_a_stream_that_never_catches_up() {
        let (writes, longest) = load(|pacer| pacer.report_late(FAR_BEHIND, 1)).await;
        assert!((4_000..=10_000).contains(&writes) && longest <= PAUSE_MAX + WRITE_PERIOD, "{writes}, {longest:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_fleet_that_resumes_delays_no_write() {
        let report = |pacer: &WritePacer| {
            pacer.report_resumed(1_000);
            pacer.report_late(FAR_BEHIND, 999);
        };
        assert_eq!(load(report).await, (100_000, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn an_overdue_write_fails_and_a_canceled_one_frees_its_place() {
        let pacer = WritePacer::new(&Metrics::new());
        pacer.report_late(FAR_BEHIND, 1);
        let refused = join_all((0..10).map(|_| pacer.wait(TICK))).await;
        assert!(refused.iter().all(|outcome| matches!(outcome, Err(ApiError::TooManyRequests))));
        assert_eq!(pacer.delayed_writes.get(), 10);
        let started = join_all((0..10).map(|_| pacer.wait(PAUSE_MAX))).await;
        assert_eq!(started.iter().flatten().count(), WINDOW_MIN);
    }

    #[tokio::test(start_paused = true)]
    async fn pacing_ends_gradually_even_on_a_slow_disk() {
        let (pacer, starts) = (WritePacer::new(&Metrics::new()), RefCell::new(Vec::new()));
        pacer.report_late(FAR_BEHIND, 1);
        let write = async |_| {
            let _write = start(&pacer).await.unwrap();
            starts.borrow_mut().push(Instant::now());
            sleep(2 * QUICK_WRITE_TIME).await;
        };
        join_all((0..128).map(write)).await;
        assert_eq!(Vec::from_iter(starts.take().chunk_by(PartialEq::eq).map(<[_]>::len)), [4, 4, 8, 16, 32, 64]);
        assert!(matches!(start(&pacer).now_or_never(), Some(Ok(None))) && !pacer.is_pacing());
    }
}
