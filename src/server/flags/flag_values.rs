//! Lists and durations in the flags of `serve`. The parsers of `input` read durations. This module decides what a plain
//! number means.

use std::time::Duration;

use crate::base::input::{is_plain_number, parse_duration, parse_duration_in};

/// Smallest plain number that is refused as a number of seconds. It equals 11 days, but 1 ms in etcd's nanoseconds.
const PLAIN_SECONDS_REFUSED: Duration = Duration::from_secs(1_000_000);

/// Returns the items of a comma-separated list. Loops in templates leave empty items, which are skipped.
pub(crate) fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Parses a duration whose plain numbers are seconds.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    match parse_duration(text) {
        Ok(duration) if duration < PLAIN_SECONDS_REFUSED => Ok(duration),
        _ if is_plain_number(text) => Err("the number could mean seconds or nanoseconds: add the unit s or ns".into()),
        parsed => parsed,
    }
}

/// Parses a duration that needs a unit unless it is 0, because a wrong guess could not be undone.
pub(super) fn duration_with_unit(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        duration if is_plain_number(text) && !duration.is_zero() => Err("add a unit, as in 24h".into()),
        duration => Ok(duration),
    }
}

/// Parses a duration whose plain numbers are milliseconds, and returns it in milliseconds.
pub(super) fn milliseconds(text: &str) -> Result<u64, String> {
    whole(Duration::from_millis(1), "milliseconds", text)
}

/// Parses a duration whose plain numbers are seconds, and returns it in seconds.
pub(crate) fn seconds(text: &str) -> Result<u64, String> {
    whole(Duration::from_secs(1), "seconds", text)
}

fn whole(unit: Duration, unit_name: &str, text: &str) -> Result<u64, String> {
    let nanos = parse_duration_in(unit, text)?.as_nanos();
    // Without a unit, `3.000` could mean 3,000.
    let is_whole = nanos.is_multiple_of(unit.as_nanos()) && !(is_plain_number(text) && text.contains('.'));
    let count = u64::try_from(nanos / unit.as_nanos()).ok().filter(|_| is_whole);
    count.ok_or_else(|| format!("expected a whole number of {unit_name}"))
}
