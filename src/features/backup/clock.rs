//! The clock of a bucket, as its responses show it.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use crate::base::{clock::Reading, sync::Mutex};

/// Dates have whole seconds, and storage servers are often synchronized less closely than members.
const TOLERANCE_MILLIS: u64 = 4_000;
/// A slower response says too little about the clock.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(4);

/// The time in the last response, and the moments of its request and its arrival. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct BucketClock(Arc<Mutex<Option<(u64, Instant, Instant)>>>);

impl BucketClock {
    pub(super) fn record(&self, unix_millis: i64, sent: Instant) {
        if sent.elapsed() < ROUND_TRIP_MAX {
            *self.0.lock() = Some((unix_millis.try_into().unwrap_or(0), sent, Instant::now()));
        }
    }

    pub(super) fn read(&self) -> Option<Reading> {
        let (millis, sent, arrived) = (*self.0.lock())?;
        let reading = Reading::of_response(millis, sent.elapsed(), arrived.elapsed());
        Some(Reading { error_millis: reading.error_millis + TOLERANCE_MILLIS, ..reading })
    }

    /// Like [`BucketClock::read`], but returns each response once.
    pub(super) fn take(&self) -> Option<Reading> {
        self.read().inspect(|_| *self.0.lock() = None)
    }
}
