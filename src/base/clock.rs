//! Source of time for leases and timers. They use a [`Clock`] and never the system's clock directly, so that tests can
//! control the time.

#[cfg(test)]
mod manual;
mod timekeeper;
#[cfg(test)]
pub(crate) mod watchdog;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

#[cfg(test)]
pub(crate) use self::manual::ManualClock;
pub(crate) use self::timekeeper::{DOUBT_MILLIS_MAX, Reading, SourcedTime, TimeSource, Timekeeper, Witness};

/// A source of time.
pub(crate) trait Clock: Send + Sync + 'static {
    /// Returns the time since an arbitrary fixed point. It never decreases.
    fn monotonic(&self) -> Duration;
    /// Returns the time since the Unix epoch, according to the system's clock.
    fn unix_time(&self) -> Duration;
}

/// The system's clocks.
#[derive(Debug)]
pub(crate) struct SystemClock {
    start: Instant,
}

impl SystemClock {
    /// Creates a clock that starts at zero now.
    pub(crate) fn new() -> Self {
        Self { start: Instant::now() }
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }

    fn unix_time(&self) -> Duration {
        // A system clock before 1970 reads as the epoch. Ids made from it stay unique because of their random part.
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }
}
