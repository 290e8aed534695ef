//! Decides when the files are written, and when the program is reloaded.

use std::time::Duration;

use tokio::time::{self, Instant};

use super::{reload_error::ReloadError, staleness::Staleness};
use crate::{cli::client::CommandError, net::Backoff};

/// Minimum time between two versions of the files. A busy folder gets fewer versions than revisions.
const WRITE_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Time before a failed write is repeated.
const WRITE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Changes that never pause postpone a reload by at most this many delays.
const DELAYS_MAX: u32 = 10;
/// Pauses between attempts to reach the URL of a reload.
const RELOAD_RETRIES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// Time between two checks if a process is old enough for its signal.
const AGE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct WriteTimer {
    is_needed: bool,
    allowed_at: Instant,
    /// The error of the last write.
    failure: Staleness,
}

impl WriteTimer {
    /// Returns a timer that is due.
    pub(super) fn new() -> WriteTimer {
        let failure = Staleness::new("keeping the previous files, trying again");
        WriteTimer { is_needed: true, allowed_at: Instant::now(), failure }
    }

    pub(super) fn note_change(&mut self) {
        self.is_needed = true;
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.is_needed.then_some(self.allowed_at)
    }

    /// Runs a write, and plans another one if it fails. Returns true if the files have changed.
    pub(super) fn run(&mut self, write: impl FnOnce() -> Result<bool, CommandError>) -> bool {
        let (began, written) = (Instant::now(), write());
        let error = written.as_ref().err().map(ToString::to_string);
        // A failed write may have swapped the files before its error.
        let has_changed = written.is_ok_and(|has_changed| has_changed || self.failure.due().is_some());
        // A large folder leaves at least half of the time to read the changes.
        let pause = if error.is_some() { WRITE_RETRY_INTERVAL } else { began.elapsed().max(WRITE_INTERVAL_MIN) };
        (self.is_needed, self.allowed_at) = (error.is_some(), Instant::now() + pause);
        self.failure.set(error);
        self.failure.warn_if_due();
        has_changed
    }
}

pub(super) struct ReloadTimer {
    delay: Duration,
    /// Time of the planned reload, and the time to which further changes can postpone it.
    planned: Option<(Instant, Instant)>,
    retries: Backoff,
    /// The error of the last reload.
    pub(super) failure: Staleness,
    /// The process for which the reload waits.
    postponement: Staleness,
}

impl ReloadTimer {
    pub(super) fn new(delay: Duration) -> ReloadTimer {
        let (failure, postponement) = (Staleness::new("reload failed"), Staleness::new("reload postponed"));
        ReloadTimer { delay, planned: None, retries: RELOAD_RETRIES, failure, postponement }
    }

    /// Plans a reload, or postpones the planned one.
    pub(super) fn note_change(&mut self) {
        let now = Instant::now();
        let latest = self.planned.map_or(now + self.delay * DELAYS_MAX, |(_, latest)| latest);
        self.planned = Some((latest.min(now + self.delay), latest));
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.planned.map(|(due, _)| due)
    }

    pub(super) fn note_start(&mut self) {
        self.planned = None;
    }

    /// Returns the time of the next attempt, or `None` if only a change leads to one.
    pub(super) fn retry_time(&mut self, error: &ReloadError) -> Option<Instant> {
        let pause = match error {
            ReloadError::Unreachable(_) => self.retries.next_pause(),
            ReloadError::TooYoung { .. } => AGE_CHECK_INTERVAL,
            ReloadError::NotRunning(_) | ReloadError::Failed(_) => return None,
        };
        Some(Instant::now() + pause)
    }

    /// Logs the error of an attempt, unless it is that of the previous one.
    pub(super) fn report(&mut self, error: Option<&ReloadError>) {
        let text = error.map(ToString::to_string);
        let is_postponed = matches!(error, Some(ReloadError::TooYoung { .. }));
        self.postponement.set(text.clone().filter(|_| is_postponed));
        self.failure.set(text.filter(|_| !is_postponed));
    }

    /// Logs a failure, and plans another attempt if that can help. Returns true if the current files need no further
    /// reload.
    pub(super) fn note_result(&mut self, result: &Result<(), ReloadError>) -> bool {
        if let Some(retry_at) = result.as_ref().err().and_then(|error| self.retry_time(error)) {
            self.planned.get_or_insert((retry_at, retry_at));
        } else {
            // Each change gets its own warning.
            self.failure.set(None);
            self.retries = RELOAD_RETRIES;
        }
        self.report(result.as_ref().err());
        let is_done = matches!(result, Ok(()) | Err(ReloadError::NotRunning(_)));
        if is_done {
            self.failure.set(None);
        }
        is_done && self.planned.is_none()
    }
}

/// Waits until a time, or forever.
pub(super) async fn at(time: Option<Instant>) {
    match time {
        Some(time) => time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_burst_causes_one_reload_and_endless_changes_cannot_prevent_it() {
        let delay = Duration::from_secs(1);
        for (changes, expected) in [(1, vec![1_000]), (20, vec![6_700]), (40, vec![10_000, 12_700])] {
            let (mut timer, began, mut reloads) = (ReloadTimer::new(delay), Instant::now(), Vec::new());
            let mut times = (0..changes).map(|number| began + delay * 3 * number / 10).peekable();
            while times.peek().is_some() || timer.due().is_some() {
                tokio::select! {
                    () = at(times.peek().copied()) => {
                        times.next();
                        timer.note_change();
                    }
                    () = at(timer.due()) => {
                        timer.note_start();
                        reloads.push(began.elapsed().as_millis());
                    }
                }
            }
            assert_eq!(reloads, expected);
        }
    }
}
