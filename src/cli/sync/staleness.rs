//! Warns for as long as the files are not right, or their program has not reloaded them.

use tokio::time::Instant;

use crate::cli::output::{WARNING_INTERVAL, terminal};

/// One reason for stale files. Logs a changed cause at once, and repeats a lasting one.
#[derive(Debug)]
pub(super) struct Staleness {
    message: &'static str,
    /// The cause, and the time of its next warning.
    cause: Option<(String, Instant)>,
}

impl Staleness {
    pub(super) fn new(message: &'static str) -> Staleness {
        Staleness { message, cause: None }
    }

    pub(super) fn set(&mut self, cause: Option<String>) {
        if cause.as_ref() != self.cause.as_ref().map(|(known, _)| known) {
            self.cause = cause.map(|cause| (cause, Instant::now()));
            self.warn_if_due();
        }
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.cause.as_ref().map(|(_, due)| *due)
    }

    pub(super) fn warn_if_due(&mut self) {
        if let Some((cause, due)) = self.cause.as_mut().filter(|(_, due)| *due <= Instant::now()) {
            tracing::warn!(error = %terminal::line(cause), "{}", self.message);
            *due = Instant::now() + WARNING_INTERVAL;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_changed_cause_or_a_minute_leads_to_a_warning() {
        let (mut staleness, began) = (Staleness::new("stale"), Instant::now());
        let mut step = async |cause: Option<&str>| {
            staleness.set(cause.map(str::to_owned));
            staleness.warn_if_due();
            tokio::time::sleep(WARNING_INTERVAL / 2).await;
            staleness.due().map(|due| (due - began).as_secs())
        };
        for (cause, next_warning) in [("a", 60), ("a", 60), ("a", 120), ("b", 150)] {
            assert_eq!(step(Some(cause)).await, Some(next_warning));
        }
        assert_eq!(step(None).await, None);
    }
}
