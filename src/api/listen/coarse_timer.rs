//! A cheap timer for the time limit on the headers of HTTP/1.1 requests.
//!
//! hyper starts that limit again after each response. With a precise timer, each request would read the clock, add a
//! timer to the runtime, and remove it again.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use hyper::rt::{Sleep, Timer};
use tokio::time::{Interval, MissedTickBehavior, interval_at};

use crate::base::sync::Mutex;

/// Number of ticks in the limit.
const TICKS_PER_LIMIT: u32 = 10;

/// A timer that counts the ticks of one interval. It serves one sleep at a time, which may last one tick too long.
pub(crate) struct CoarseTimer {
    /// The constant result of [`Timer::now`]. hyper uses it only to compute a deadline.
    origin: Instant,
    period: Duration,
    interval: Arc<Mutex<Interval>>,
}

impl CoarseTimer {
    /// Creates a timer for sleeps of `limit`.
    pub(crate) fn new(limit: Duration) -> CoarseTimer {
        let (now, period) = (tokio::time::Instant::now(), limit / TICKS_PER_LIMIT);
        let mut interval = interval_at(now + period, period);
        // Ticks that passed during a long request must not shorten the next sleep.
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        CoarseTimer { origin: now.into_std(), period, interval: Arc::new(Mutex::new(interval)) }
    }
}

impl Timer for CoarseTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        // The first tick can come at once.
        let remaining = 1 + duration.as_nanos().div_ceil(self.period.as_nanos());
        Box::pin(Ticks { interval: Arc::clone(&self.interval), remaining })
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(deadline - self.origin)
    }

    fn now(&self) -> Instant {
        self.origin
    }
}

/// Waits for a number of ticks.
struct Ticks {
    interval: Arc<Mutex<Interval>>,
    remaining: u128,
}

impl Future for Ticks {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        while self.remaining > 0 {
            ready!(self.interval.lock().poll_tick(context));
            self.remaining -= 1;
        }
        Poll::Ready(())
    }
}

impl Sleep for Ticks {}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::time::{Instant, sleep};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(300);

    #[tokio::test(start_paused = true)]
    async fn a_sleep_lasts_its_limit_whatever_came_before() {
        crate::base::clock::watchdog::arm();
        let timer = CoarseTimer::new(LIMIT);
        for pause_secs in [0, 1, 29, 30, 31, 299, 10_000] {
            // hyper drops a sleep when the headers arrive.
            assert_eq!(timer.sleep_until(timer.now() + LIMIT).now_or_never(), None);
            sleep(Duration::from_secs(pause_secs)).await;
            let began = Instant::now();
            timer.sleep_until(timer.now() + LIMIT).await;
            let took = began.elapsed();
            assert!((LIMIT..=LIMIT * 11 / 10).contains(&took), "{took:?} after a request of {pause_secs} s");
        }
    }
}
