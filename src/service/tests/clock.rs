//! Simulated clocks. Each machine has its own wall clock.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::base::clock::Clock;

pub(crate) struct Clocks {
    start: Instant,
    /// Time by which all wall clocks were set forward.
    pub(crate) step: Mutex<Duration>,
    /// Time by which the wall clock of a machine is further ahead.
    pub(crate) skews: Mutex<BTreeMap<u64, Duration>>,
    /// A deliberate defect: the monotonic clocks follow the wall clocks.
    follows_wall_clock: bool,
}

struct MachineClock(Arc<Clocks>, u64);

impl Clocks {
    pub(crate) fn new(follows_wall_clock: bool) -> Arc<Clocks> {
        Arc::new(Clocks { start: Instant::now(), step: Mutex::default(), skews: Mutex::default(), follows_wall_clock })
    }

    pub(crate) fn of(self: &Arc<Self>, id: u64) -> Arc<dyn Clock> {
        Arc::new(MachineClock(Arc::clone(self), id))
    }

    /// Returns the time of a wall clock without skew.
    pub(crate) fn unix_time(&self) -> Duration {
        self.start.elapsed() + *self.step.lock()
    }
}

impl Clock for MachineClock {
    fn monotonic(&self) -> Duration {
        if self.0.follows_wall_clock { self.unix_time() } else { self.0.start.elapsed() }
    }

    fn unix_time(&self) -> Duration {
        self.0.unix_time() + self.0.skews.lock().get(&self.1).copied().unwrap_or_default()
    }
}
