//! Limits the rate of log lines that clients cause.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum number of lines in one period.
const LINES_MAX: usize = 20;

/// A limit of one line for each key in a period, so that a client that retries does not hide others.
#[derive(Debug)]
pub(crate) struct LogLimit<K> {
    period: Duration,
    window: Mutex<Window<K>>,
}

#[derive(Debug)]
struct Window<K> {
    begun: Instant,
    logged: Vec<K>,
    /// Events since the last line.
    omitted: u64,
}

impl<K: PartialEq> LogLimit<K> {
    pub(crate) fn new(period: Duration) -> LogLimit<K> {
        LogLimit { period, window: Mutex::new(Window { begun: Instant::now(), logged: Vec::new(), omitted: 0 }) }
    }

    /// Returns the number of events since the last line, if this event gets a line.
    pub(crate) fn admit(&self, key: K) -> Option<u64> {
        let mut window = self.window.lock();
        if window.begun.elapsed() >= self.period {
            window.begun = Instant::now();
            window.logged.clear();
        }
        if window.logged.len() < LINES_MAX && !window.logged.contains(&key) {
            window.logged.push(key);
            return Some(std::mem::take(&mut window.omitted));
        }
        window.omitted += 1;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn logs_each_key_once_in_a_period_up_to_a_limit() {
        let limit = LogLimit::new(Duration::from_secs(10));
        assert_eq!([0, 0, -1].map(|key| limit.admit(key)), [Some(0), None, Some(1)]);
        let logged = (1..=100).filter_map(|key| limit.admit(key)).count();
        assert_eq!(logged, LINES_MAX - 2);
        tokio::time::advance(limit.period).await;
        assert_eq!(limit.admit(0), Some(100 - logged as u64));
    }
}
