//! Measures how long a worker thread keeps its tasks waiting.
//!
//! A timer runs on the thread while a stream is late. If it expires late, the thread was busy, was throttled, or waited
//! for a processor. It then could not react to a client either.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::FutureExt as _;
use tokio::{runtime::Handle, time::sleep};

use crate::base::sync::Mutex;

/// The timer sleeps for the resolution of the runtime's timers.
const SLEEP: Duration = Duration::from_millis(1);
/// Time that the last [`TICKS_KEPT`] ticks take on an idle thread, because the runtime rounds each sleep up.
const IDLE_TICKS_TIME: Duration = Duration::from_millis(7);
/// A task that is woken together with the timer runs within this number of ticks.
const TICKS_KEPT: usize = 3;
/// The timer stops if no stream has asked for this time.
const UNUSED_TIME_MAX: Duration = Duration::from_secs(1);

/// The responsiveness of one worker thread.
#[derive(Debug)]
pub(crate) struct Responsiveness {
    runtime: Handle,
    /// `None` while the timer does not run.
    timer: Mutex<Option<Timer>>,
}

#[derive(Debug)]
struct Timer {
    /// Oldest first.
    ticks: [Instant; TICKS_KEPT],
    asked_at: Instant,
}

/// The state of a worker thread at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// Number of times that the thread has run out of work.
    pub(crate) idle_count: u64,
    /// Time of the oldest recent tick. A task that runs now was not ready before it.
    pub(crate) since: Instant,
}

impl Sample {
    /// Returns the part of the time between two samples in which a task has waited for the thread, and not for its
    /// client. `self` was taken at `now`.
    pub(crate) fn delay_after(self, earlier: Sample, now: Instant) -> Duration {
        let recent = now.saturating_duration_since(self.since);
        if self.idle_count == earlier.idle_count { recent } else { recent.saturating_sub(IDLE_TICKS_TIME) }
    }
}

impl Responsiveness {
    /// Creates the measurement for a runtime with one worker thread.
    pub(crate) fn new(runtime: Handle) -> Arc<Responsiveness> {
        Arc::new(Responsiveness { runtime, timer: Mutex::default() })
    }

    /// Returns the current state, and keeps the timer running.
    pub(crate) fn sample(self: &Arc<Self>, now: Instant) -> Sample {
        let mut timer = self.timer.lock();
        let timer = timer.get_or_insert_with(|| {
            self.runtime.spawn(Arc::clone(self).tick().boxed());
            Timer { ticks: [now; TICKS_KEPT], asked_at: now }
        });
        timer.asked_at = now;
        Sample { idle_count: self.runtime.metrics().worker_park_count(0), since: timer.ticks[0] }
    }

    async fn tick(self: Arc<Self>) {
        loop {
            sleep(SLEEP).await;
            let (now, mut running) = (Instant::now(), self.timer.lock());
            running.take_if(|timer| now.saturating_duration_since(timer.asked_at) > UNUSED_TIME_MAX);
            let Some(timer) = &mut *running else { return };
            timer.ticks.rotate_left(1);
            timer.ticks[TICKS_KEPT - 1] = now;
        }
    }
}
