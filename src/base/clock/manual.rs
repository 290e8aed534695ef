//! A clock for tests.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use super::Clock;

/// A clock that only moves when [`advance`](ManualClock::advance) is called.
#[derive(Debug, Default)]
pub(crate) struct ManualClock {
    now_nanos: AtomicU64,
}

impl ManualClock {
    /// Moves the clock forward.
    pub(crate) fn advance(&self, by: Duration) {
        self.now_nanos.fetch_add(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX), Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn monotonic(&self) -> Duration {
        Duration::from_nanos(self.now_nanos.load(Ordering::SeqCst))
    }

    fn unix_time(&self) -> Duration {
        self.monotonic()
    }
}
