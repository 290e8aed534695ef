//! The time of the rates: monotonic time, which runs faster while a member catches up.
//!
//! Only the distances between the times of log entries count, so the difference between two wall clocks has no effect.

use std::time::Duration;

use crate::base::{clock::SourcedTime, sync::Mutex};

/// Step back at which the times of an earlier release count as those of another clock, in milliseconds.
const STEP_BACK_MILLIS_MIN: u64 = 1_000;

#[derive(Debug, Default)]
pub(crate) struct RateClock(Mutex<Pace>);

#[derive(Debug, Default)]
struct Pace {
    /// Time by which entries have advanced more than the monotonic clock.
    skipped: Duration,
    /// The last entry, and the smallest lead of the monotonic clock over the times of its source, in milliseconds.
    last: Option<(SourcedTime, i128)>,
}

impl RateClock {
    pub(super) fn now(&self, monotonic: Duration) -> Duration {
        monotonic.saturating_add(self.0.lock().skipped)
    }

    /// Returns the time at which the writes of a log entry count.
    pub(crate) fn time_of(&self, entry: Option<SourcedTime>, monotonic: Duration) -> Option<Duration> {
        let Some(entry) = entry else { return Some(self.now(monotonic)) };
        let (mut pace, lead) = (self.0.lock(), monotonic.as_millis().cast_signed() - i128::from(entry.millis));
        let continues = |(last, _): &(SourcedTime, i128)| {
            last.source.id == entry.source.id && last.millis.saturating_sub(entry.millis) < STEP_BACK_MILLIS_MIN
        };
        let smallest = pace.last.filter(continues).map_or(lead, |(_, smallest)| smallest);
        let duration = |millis: i128| Duration::from_millis(millis.clamp(0, u32::MAX.into()) as u64);
        pace.skipped = pace.skipped.saturating_add(duration(smallest - lead));
        pace.last = Some((entry, smallest.min(lead)));
        monotonic.saturating_add(pace.skipped).checked_sub(duration(lead - smallest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::TimeSource;

    /// Returns the age of an entry, and the time of the clock, in seconds.
    fn apply(clock: &RateClock, id: u32, entry_secs: u64, monotonic_secs: u64) -> (u64, u64) {
        let entry = SourcedTime { millis: entry_secs * 1_000, source: TimeSource { id, ..TimeSource::default() } };
        let monotonic = Duration::from_secs(monotonic_secs);
        let at = clock.time_of(Some(entry), monotonic).unwrap_or_default();
        ((clock.now(monotonic) - at).as_secs(), clock.now(monotonic).as_secs())
    }

    #[test]
    fn the_clock_of_a_new_leader_has_no_effect() {
        let clock = RateClock::default();
        assert_eq!([(1, 5_000), (2, 10), (3, 90_000)].map(|(id, secs)| apply(&clock, id, secs, 7)), [(0, 7); 3]);
    }

    #[test]
    fn old_entries_keep_their_distances() {
        let clock = RateClock::default();
        assert_eq!([100, 130].map(|secs| apply(&clock, 1, secs, 1)), [(0, 1), (0, 31)], "after a start");
        assert_eq!([140, 190].map(|secs| apply(&clock, 1, secs, 61)), [(50, 91), (0, 91)], "after a partition");
    }
}
