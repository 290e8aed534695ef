//! Points in time, as people write them and as responses show them.

use std::time::Duration;

use chrono::{DateTime, SecondsFormat};

use super::units::parse_duration;

const TIME_EXPECTED: &str = "expected a time such as 2026-12-25T09:30:00Z, or a duration before now such as -10m";

/// Parses a time in the format of RFC 3339, or a negative duration that counts from `now`. Returns the time since the
/// Unix epoch; an earlier time counts as the epoch.
pub(crate) fn parse_time(text: &str, now: Duration) -> Result<Duration, String> {
    let text = text.trim();
    if let Some(duration) = text.strip_prefix(['-', '−']) {
        return parse_duration(duration).map(|ago| now.saturating_sub(ago)).map_err(|_| TIME_EXPECTED.into());
    }
    // In a query, the plus sign of a zone arrives as a space unless the client encodes it.
    let with_plus = text.rsplit_once(' ').map(|(time, zone)| format!("{time}+{zone}")).unwrap_or_default();
    let time = DateTime::parse_from_rfc3339(text).or_else(|_| DateTime::parse_from_rfc3339(&with_plus));
    let millis = time.map_err(|_| TIME_EXPECTED)?.timestamp_millis();
    Ok(Duration::from_millis(millis.try_into().unwrap_or(0)))
}

/// Formats milliseconds since the Unix epoch according to RFC 3339, in UTC.
pub(crate) fn format_time(millis: u64) -> String {
    let time = i64::try_from(millis).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_times_with_a_zone_and_durations_before_now() {
        let now = Duration::from_secs(1_798_191_600);
        let parse = |text| parse_time(text, now).map(|time| format_time(time.as_millis() as u64));
        for text in [
            "2026-12-25T09:30:00Z",
            "2026-12-25t09:30:00.0009z",
            "2026-12-25 09:30:00Z",
            "2026-12-25T10:30:00+01:00",
            "2026-12-25T10:30:00 01:00",
            "2026-12-25 10:30:00 01:00",
            " 2026-12-25T04:30:00-05:00\n",
            "-10m",
            "-600",
        ] {
            assert_eq!(parse(text).as_deref(), Ok("2026-12-25T09:30:00.000Z"), "{text}");
        }
        for text in ["1969-01-01T00:00:00Z", "-30000d"] {
            assert_eq!(parse(text).as_deref(), Ok("1970-01-01T00:00:00.000Z"), "{text}");
        }
        for text in ["", "-", "10m", "--10m", "7", "2026-12-25", "2026-12-25T09:30:00", "2026-13-25T09:30:00Z"] {
            assert_eq!(parse(text), Err(TIME_EXPECTED.into()), "{text}");
        }
    }
}
