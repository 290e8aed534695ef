//! Decides when the files are written, and when the program is reloaded.

use std::time::Duration;

use tokio::time::{self, Instant};

use super::reload::ReloadError;
use crate::{
    cli::{client::CommandError, output::terminal},
    client::Backoff,
};

/// Minimum time between two versions of the files. A busy folder gets fewer versions than revisions.
const WRITE_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Time before a failed write is repeated.
const WRITE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Changes that never pause postpone a reload by at most this many delays.
const DELAYS_MAX: u32 = 10;
/// Pauses between attempts to reach the URL of a reload.
const RELOAD_RETRIES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

pub(super) struct WriteTimer {
    is_needed: bool,
    allowed_at: Instant,
    /// The error of the last write, which is logged only once.
    last_error: Option<String>,
}

impl WriteTimer {
    /// Returns a timer that is due.
    pub(super) fn new() -> WriteTimer {
        WriteTimer { is_needed: true, allowed_at: Instant::now(), last_error: None }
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
        if let Some(error) = error.as_ref().filter(|error| self.last_error.as_ref() != Some(error)) {
            tracing::warn!(error = %terminal::line(error), "keeping the previous files, trying again");
        }
        // A failed write may have swapped the files before its error.
        let has_changed = written.is_ok_and(|has_changed| has_changed || self.last_error.is_some());
        // A large folder leaves at least half of the time to read the changes.
        let pause = if error.is_some() { WRITE_RETRY_INTERVAL } else { began.elapsed().max(WRITE_INTERVAL_MIN) };
        *self = WriteTimer { is_needed: error.is_some(), allowed_at: Instant::now() + pause, last_error: error };
        has_changed
    }
}

pub(super) struct ReloadTimer {
    delay: Duration,
    /// Time of the planned reload, and the time to which further changes can postpone it.
    planned: Option<(Instant, Instant)>,
    retries: Backoff,
}

impl ReloadTimer {
    pub(super) fn new(delay: Duration) -> ReloadTimer {
        ReloadTimer { delay, planned: None, retries: RELOAD_RETRIES }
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

    /// Logs a failure, and plans another attempt for a URL. Returns true if the current files need no further reload.
    pub(super) fn note_result(&mut self, result: Result<(), ReloadError>) -> bool {
        if let Err(error) = &result {
            tracing::warn!(%error, "reload failed");
        }
        if let Err(ReloadError::Unreachable(_)) = result {
            let retry_at = Instant::now() + self.retries.next_pause();
            self.planned.get_or_insert((retry_at, retry_at));
        } else {
            self.retries = RELOAD_RETRIES;
        }
        self.planned.is_none() && matches!(result, Ok(()) | Err(ReloadError::NotRunning(_)))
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
