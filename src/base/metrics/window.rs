//! Statistics of durations in the last minute, stored as a ring of 5-second intervals with a histogram each.
//!
//! A Prometheus histogram covers the whole life of a process, and only a Prometheus server can compute recent values
//! from it. These statistics work without such a server. The caller passes the current time.

use std::time::Duration;

/// Length of an interval.
const INTERVAL: Duration = Duration::from_secs(5);
/// Number of intervals: the current one, and one minute before it.
const INTERVALS: usize = 13;
/// Number of buckets for each doubling of the duration.
const STEPS_PER_OCTAVE: usize = 4;
/// Number of times that the duration doubles between four microseconds and the last bucket. The last bucket counts all
/// durations above about four minutes.
const OCTAVES: usize = 26;
const BUCKETS: usize = STEPS_PER_OCTAVE * (OCTAVES + 1);

/// Statistics of an operation in the last minute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recent {
    /// Number of runs.
    pub(crate) count: u64,
    /// Median duration. All percentiles are rounded up, by at most a quarter.
    pub(crate) p50: Duration,
    /// 90th percentile of the durations.
    pub(crate) p90: Duration,
    /// 99th percentile of the durations.
    pub(crate) p99: Duration,
    /// Longest duration.
    pub(crate) max: Duration,
    /// Duration of the current run so far; `None` if the operation is not running.
    pub(crate) running: Option<Duration>,
}

/// Durations of the last minute.
#[derive(Debug)]
pub(super) struct Window {
    intervals: Vec<Interval>,
}

#[derive(Clone, Debug)]
struct Interval {
    /// Number of the interval, counted from the clock's fixed point.
    number: u64,
    counts: [u32; BUCKETS],
    max: Duration,
}

impl Interval {
    fn new(number: u64) -> Interval {
        Interval { number, counts: [0; BUCKETS], max: Duration::ZERO }
    }
}

impl Window {
    pub(super) fn new() -> Window {
        Window { intervals: vec![Interval::new(0); INTERVALS] }
    }

    /// Records a run that took `took` and ended now.
    pub(super) fn add(&mut self, now: Duration, took: Duration) {
        let number = interval_number(now);
        let index = usize::try_from(number % INTERVALS as u64).unwrap_or(0);
        let Some(interval) = self.intervals.get_mut(index) else { return };
        if interval.number != number {
            *interval = Interval::new(number);
        }
        let count = &mut interval.counts[bucket(took)];
        *count = count.saturating_add(1);
        interval.max = interval.max.max(took);
    }

    /// Returns the statistics of the last minute and of the current interval.
    pub(super) fn recent(&self, now: Duration) -> Recent {
        let newest = interval_number(now);
        let oldest = newest.saturating_sub(INTERVALS as u64 - 1);
        let mut counts = [0u64; BUCKETS];
        let mut max = Duration::ZERO;
        for interval in self.intervals.iter().filter(|interval| (oldest..=newest).contains(&interval.number)) {
            max = max.max(interval.max);
            for (sum, count) in counts.iter_mut().zip(interval.counts) {
                *sum += u64::from(count);
            }
        }
        let count = counts.iter().sum();
        let at = |percent: u64| percentile(&counts, count, percent).min(max);
        Recent { count, p50: at(50), p90: at(90), p99: at(99), max, running: None }
    }
}

fn interval_number(now: Duration) -> u64 {
    now.as_secs() / INTERVAL.as_secs()
}

/// Returns the upper end of the bucket that contains the percentile.
fn percentile(counts: &[u64; BUCKETS], count: u64, percent: u64) -> Duration {
    let rank = (count * percent).div_ceil(100).max(1);
    let mut seen = 0;
    for (bucket, in_bucket) in counts.iter().enumerate() {
        seen += in_bucket;
        if seen >= rank {
            return upper_end(bucket);
        }
    }
    Duration::MAX
}

/// Returns the bucket of a duration. Below four microseconds, each microsecond has a bucket; above, each doubling has
/// four.
fn bucket(took: Duration) -> usize {
    let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
    if micros < STEPS_PER_OCTAVE as u64 {
        return micros as usize;
    }
    let octave = micros.ilog2() as usize - 2;
    let step = (micros >> octave) as usize - STEPS_PER_OCTAVE;
    (STEPS_PER_OCTAVE * (octave + 1) + step).min(BUCKETS - 1)
}

/// Returns the longest duration of a bucket.
fn upper_end(bucket: usize) -> Duration {
    if bucket == BUCKETS - 1 {
        return Duration::MAX;
    }
    let end = if bucket < STEPS_PER_OCTAVE {
        bucket as u64 + 1
    } else {
        let (octave, step) = (bucket / STEPS_PER_OCTAVE - 1, bucket % STEPS_PER_OCTAVE);
        ((STEPS_PER_OCTAVE + step + 1) as u64) << octave
    };
    // Durations are truncated to microseconds, so this bucket ends one nanosecond before the next one.
    Duration::from_micros(end) - Duration::from_nanos(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    #[test]
    fn each_bucket_ends_at_its_upper_end_and_covers_at_most_a_quarter() {
        for n in 0..BUCKETS - 1 {
            let end = upper_end(n);
            assert_eq!(bucket(end), n, "{end:?}");
            assert_eq!(bucket(end + Duration::from_nanos(1)), n + 1, "{end:?}");
            if n >= STEPS_PER_OCTAVE {
                let begin = upper_end(n - 1) + Duration::from_nanos(1);
                assert!(end - begin <= begin / 4, "{begin:?} to {end:?}");
            }
        }
        assert_eq!(bucket(Duration::MAX), BUCKETS - 1);
        assert!(upper_end(BUCKETS - 2) > secs(120));
    }

    #[test]
    fn percentiles_are_rounded_up_by_at_most_a_quarter() {
        let mut window = Window::new();
        for millis in 1..=1000 {
            window.add(secs(3), Duration::from_millis(millis));
        }
        let recent = window.recent(secs(3));
        assert_eq!((recent.count, recent.max), (1000, secs(1)));
        for (found, exact) in [(recent.p50, 500), (recent.p90, 900), (recent.p99, 990)] {
            let exact = Duration::from_millis(exact);
            assert!(exact <= found && found <= (exact * 5 / 4).min(secs(1)), "{found:?} for {exact:?}");
        }
    }

    #[test]
    fn a_single_value_is_every_percentile() {
        let mut window = Window::new();
        for took in [Duration::ZERO, Duration::from_micros(3), Duration::from_millis(7), secs(600)] {
            window = Window::new();
            window.add(secs(1), took);
            assert_eq!(
                window.recent(secs(1)),
                Recent { count: 1, p50: took, p90: took, p99: took, max: took, running: None }
            );
        }
        assert_eq!(window.recent(secs(1_000_000)), Recent::default());
    }

    #[test]
    fn drops_values_after_a_minute() {
        let mut window = Window::new();
        for now in 0..300 {
            window.add(secs(now), secs(1));
            let expected = (now + 1).min(60 + now % 5 + 1);
            assert_eq!(window.recent(secs(now)).count, expected, "after {now} s");
        }
        assert_eq!(window.recent(secs(299 + 59)).count, 5);
        assert_eq!(window.recent(secs(299 + 70)), Recent::default());
    }
}
