//! Notices that the writes of clients fail, even if no other check finds the cause.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::time::Instant;

use super::Core;
use crate::base::{error::ApiError, sync::Mutex};

/// Number of consecutive failures that are reported. An election can fail a single write.
const FAILURES_MIN: u64 = 2;
/// Time for which a failure is reported, in request timeouts. It outlasts the next attempt of a waiting client.
const REPORTED_REQUEST_TIMEOUTS: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct WriteFailures {
    /// Failures since the last successful write.
    count: AtomicU64,
    /// The last failure, with its time and the leader of that time.
    last: Mutex<Option<(ApiError, Instant, u64)>>,
}

impl Core {
    /// Records the outcome of a client's write. Errors that the client has caused do not count.
    pub(super) fn record_write(&self, error: Option<&ApiError>) {
        use ApiError::*;
        let WriteFailures { count, last } = &self.failures;
        match error {
            None if count.load(Ordering::Relaxed) > 0 => count.store(0, Ordering::Relaxed),
            // This cluster's own alarms are findings for exactly as long as they last.
            Some(NoSpace | Corrupt) if !self.alarms.list().is_empty() => {}
            Some(
                error @ (Timeout | TimeoutWaitApplied | NoLeader | TooManyRequests | NoSpace | Corrupt | Internal(_)),
            ) => {
                *last.lock() = Some((error.clone(), Instant::now(), self.leader()));
                count.fetch_add(1, Ordering::Relaxed);
            }
            _ => {}
        }
    }

    /// Returns the number of writes that have failed in a row, and the error and the age of the last one.
    pub(crate) fn failing_writes(&self) -> Option<(u64, ApiError, Duration)> {
        let (error, at, leader) = self.failures.last.lock().clone()?;
        let count = self.failures.count.load(Ordering::Relaxed);
        let is_current = at.elapsed() < REPORTED_REQUEST_TIMEOUTS * self.request_timeout && leader == self.leader();
        (count >= FAILURES_MIN && is_current).then(|| (count, error, at.elapsed()))
    }
}
