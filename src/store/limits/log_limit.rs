//! Limits the rate of log lines that clients cause.

use std::time::{Duration, Instant};

use crate::base::sync::Mutex;

/// Default number of lines in one period.
const LINES_MAX: usize = 20;

/// A limit of lines for each key in a period, so that a client that retries does not hide others.
#[derive(Debug)]
pub(crate) struct LogLimit<K> {
    period: Duration,
    key_lines_max: usize,
    lines_max: usize,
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
    /// Allows one line for each key.
    pub(crate) fn new(period: Duration) -> LogLimit<K> {
        LogLimit::with_lines(period, 1, LINES_MAX)
    }

    pub(crate) fn with_lines(period: Duration, key_lines_max: usize, lines_max: usize) -> LogLimit<K> {
        let window = Mutex::new(Window { begun: Instant::now(), logged: Vec::new(), omitted: 0 });
        LogLimit { period, key_lines_max, lines_max, window }
    }

    /// Returns the number of events since the last line, if this event gets a line.
    pub(crate) fn admit(&self, key: K) -> Option<u64> {
        let mut window = self.window.lock();
        if window.begun.elapsed() >= self.period {
            window.begun = Instant::now();
            window.logged.clear();
        }
        let key_lines = window.logged.iter().filter(|logged| **logged == key).count();
        if window.logged.len() < self.lines_max && key_lines < self.key_lines_max {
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

    #[test]
    fn logs_each_key_once_in_a_period_up_to_a_limit() {
        let limit = LogLimit::new(Duration::from_secs(3_600));
        assert_eq!([0, 0, -1].map(|key| limit.admit(key)), [Some(0), None, Some(1)]);
        let logged = (1..=100).filter_map(|key| limit.admit(key)).count();
        assert_eq!(logged, LINES_MAX - 2);
        let limit = LogLimit { period: Duration::ZERO, ..limit };
        assert_eq!(limit.admit(0), Some(100 - logged as u64));
    }
}
