//! Clock that measures durations: the system's monotonic clock, or a clock that a test controls.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

/// A clock that returns the time since a fixed point. Cheap to clone; all clones have the same fixed point.
#[derive(Clone)]
pub(crate) struct Time {
    now: Arc<dyn Fn() -> Duration + Send + Sync>,
}

impl Time {
    /// Creates a clock that reads the time with `now`, which must never decrease.
    pub(crate) fn new(now: impl Fn() -> Duration + Send + Sync + 'static) -> Time {
        Time { now: Arc::new(now) }
    }

    /// Creates a clock from the system's monotonic clock. Its fixed point is now.
    pub(crate) fn system() -> Time {
        let start = Instant::now();
        Time::new(move || start.elapsed())
    }

    /// Returns the time since the fixed point.
    pub(crate) fn now(&self) -> Duration {
        (self.now)()
    }
}

impl fmt::Debug for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Time").finish_non_exhaustive()
    }
}
