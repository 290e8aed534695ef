//! Measures how long work has waited without progress.

use std::time::Duration;

use tokio::time::Instant;

/// An index that must advance while there is work.
pub(in crate::cluster::consensus) struct Stall {
    index: u64,
    since: Instant,
}

impl Stall {
    pub(in crate::cluster::consensus) fn new() -> Stall {
        Stall { index: 0, since: Instant::now() }
    }

    /// Returns the time for which work has waited without progress.
    pub(in crate::cluster::consensus) fn measure(&mut self, index: u64, has_work: bool) -> Duration {
        if index != self.index || !has_work {
            *self = Stall { index, since: Instant::now() };
        }
        self.since.elapsed()
    }
}
