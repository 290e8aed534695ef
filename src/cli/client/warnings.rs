//! Limits the warnings about failed attempts.

use tokio::time::Instant;

use super::error::ClientError;
use crate::cli::output::WARNING_INTERVAL;

/// Maximum number of different causes that are logged in one interval.
const CAUSES_MAX: usize = 16;

/// Admits a new cause at once, and a lasting one once in each interval. Members that fail in turns have several causes.
#[derive(Debug, Default)]
pub(in crate::cli) struct Warnings {
    logged: Vec<(String, Instant)>,
}

impl Warnings {
    /// Returns true if the caller must log this error now.
    pub(in crate::cli) fn is_due(&mut self, error: &ClientError) -> bool {
        let cause = match error {
            // The page of a proxy can contain the time.
            ClientError::Refused { status, .. } if !error.is_from_store() => status.to_string(),
            error => error.to_string(),
        };
        self.logged.retain(|(_, time)| time.elapsed() < WARNING_INTERVAL);
        let is_due = self.logged.len() < CAUSES_MAX && self.logged.iter().all(|(logged, _)| *logged != cause);
        self.logged.extend(is_due.then(|| (cause, Instant::now())));
        is_due
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_new_cause_is_logged_at_once_and_a_lasting_one_each_minute() {
        let (mut warnings, mut logged) = (Warnings::default(), Vec::new());
        for second in 0..130 {
            let status = if second < 10 || second % 2 == 0 { 404 } else { 502 };
            if warnings.is_due(&ClientError::Refused { status, message: format!("failed at {second}") }) {
                logged.push((second, status));
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(logged, [(0, 404), (11, 502), (60, 404), (71, 502), (120, 404)]);
    }
}
