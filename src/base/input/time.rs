//! Points in time, as people write them and as responses show them.

use std::time::Duration;

use chrono::{DateTime, Datelike as _, SecondsFormat};

use super::units::parse_duration;

const TIME_EXPECTED: &str = "expected a time such as 2026-12-25T09:30:00Z, or a duration before now such as -10m";
const ZONE_EXPECTED: &str = "A time needs its zone as Z, UTC or an offset such as +01:00";
/// Formats for chrono. It reads no names of zones, so these are replaced with their offsets first.
const TIME_FORMATS: [&str; 14] = [
    // RFC 3339, also without seconds.
    "%Y-%m-%dT%H:%M:%S%.f %#z",
    "%Y-%m-%d %H:%M:%S%.f %#z",
    "%Y-%m-%dT%H:%M %#z",
    "%Y-%m-%d %H:%M %#z",
    // `date` in the English locales, and RFC 2822.
    "%a %b %e %H:%M:%S %#z %Y",
    "%a %b %e %I:%M:%S %p %#z %Y",
    "%a %e %b %H:%M:%S %#z %Y",
    "%a %e %b %Y %H:%M:%S %#z",
    "%a %e %b %Y %I:%M:%S %p %#z",
    "@%s%.f",
    // The logs of Go programs, web servers, systemd and git.
    "%Y/%m/%d %H:%M:%S%.f %#z",
    "%d/%b/%Y:%H:%M:%S %#z",
    "%a %Y-%m-%d %H:%M:%S %#z",
    "%a %b %e %H:%M:%S %Y %z",
];

/// Names of zones that have one meaning in the tz database, by offset.
const ZONES: [(&str, &[&str]); 12] = [
    ("-0700", &["MST", "PDT"]),
    ("-0600", &["MDT"]),
    ("-0500", &["EST"]),
    ("-0400", &["EDT"]),
    ("+0000", &["UTC", "GMT", "WET"]),
    ("+0100", &["CET", "BST", "WEST"]),
    ("+0200", &["CEST", "EET"]),
    ("+0300", &["EEST", "MSK"]),
    ("+0800", &["HKT"]),
    ("+0900", &["JST", "KST"]),
    ("+1000", &["AEST"]),
    ("+1100", &["AEDT"]),
];

/// Parses a time with a zone, `@` with seconds since the Unix epoch, or a negative duration that counts from `now`.
/// Returns the time since the Unix epoch; an earlier time counts as the epoch.
pub(crate) fn parse_time(text: &str, now: Duration) -> Result<Duration, String> {
    let text = text.trim();
    let time = match text.strip_prefix('-') {
        Some(duration) => parse_duration(duration).ok().map(|ago| now.saturating_sub(ago)),
        None => parse_date(text).or_else(|| parse_date(&with_plus_sign(text)?)),
    };
    time.ok_or_else(|| format!("{TIME_EXPECTED}. {ZONE_EXPECTED}"))
}

/// Restores the plus sign of an offset. In a query, it arrives as a space unless the client encodes it.
fn with_plus_sign(text: &str) -> Option<String> {
    text.rsplit_once(' ').filter(|(_, zone)| zone.len() >= 4).map(|(time, zone)| format!("{time}+{zone}"))
}

/// Returns the time since the Unix epoch, in whole milliseconds.
fn parse_date(text: &str) -> Option<Duration> {
    let text = text.to_ascii_uppercase().replace(", ", " ").replace(',', ".");
    let mut words = Vec::from_iter(text.split_whitespace());
    // Go prints the name of the zone after its offset.
    if let [.., offset, name] = words[..]
        && offset.starts_with(['+', '-'])
        && name.chars().all(char::is_alphabetic)
    {
        words.pop();
    }
    let with_offset = |word: &str| match ZONES.iter().find(|(_, names)| names.contains(&word)) {
        Some((offset, _)) => (*offset).to_owned(),
        // Without its minutes, an offset would take the next number for them.
        None if word.len() == 3 && word.starts_with(['+', '-']) => format!("{word}00"),
        None => word.to_owned(),
    };
    let text = Vec::from_iter(words.into_iter().map(with_offset)).join(" ");
    let time = TIME_FORMATS.iter().find_map(|format| DateTime::parse_from_str(&text, format).ok())?;
    let millis = time.timestamp_millis().try_into().unwrap_or(0);
    // A year of two digits would select the empty store. Milliseconds after `@` give a year of five digits.
    (1_000..=9_999).contains(&time.year()).then(|| Duration::from_millis(millis))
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
            "@1798191000",
            "@1798191000.0004",
            "2026-12-25T09:30Z",
            "2026-12-25 09:30 UTC",
            "2026-12-25T09:30:00+0000",
            "2026-12-25T10:30:00 0100",
            "2026-12-25 10:30:00+01",
            "2026-12-25T09:30:00,000000000+00:00",
            "2026-12-25 09:30:00 +0000 UTC",
            "2026-12-25 10:30:00.000 +0100 CET",
            "Fri Dec 25 09:30:00 UTC 2026",
            "Fri Dec 25 09:30:00 AM UTC 2026",
            "Fri, 25 Dec 2026 10:30:00 +0100",
            "Fri, 25 Dec 2026 09:30:00 GMT",
            "Fri 2026-12-25 09:30:00 UTC",
            "25/Dec/2026:09:30:00 +0000",
            "Fri Dec 25 10:30:00 CET 2026",
            "Fri Dec 25 06:30:00 -03 2026",
            "Fri Dec 25 09:30:00 2026 +0000",
            "Fri 25 Dec 09:30:00 GMT 2026",
            "Fri 25 Dec 2026 04:30:00 AM EST",
            "2026/12/25 09:30:00 +0000",
        ] {
            assert_eq!(parse(text).as_deref(), Ok("2026-12-25T09:30:00.000Z"), "{text}");
        }
        assert_eq!(parse("@1798191000.001").as_deref(), Ok("2026-12-25T09:30:00.001Z"));
        assert_eq!(["-1w", "-2w1d"].map(parse), ["-7d", "-15d"].map(parse));
        for text in ["1969-01-01T00:00:00Z", "-30000d"] {
            assert_eq!(parse(text).as_deref(), Ok("1970-01-01T00:00:00.000Z"), "{text}");
        }
        for text in [
            "",
            "-",
            "10m",
            "--10m",
            "-10M",
            "7",
            "2026-12-25",
            "2026-12-25T09:30:00",
            "2026-13-25T09:30:00Z",
            "2026-12-25 09:30",
            "2026-12-25 09:30:00",
            "26-12-25 09:30Z",
            "Fri Dec 25 09:30:00 CST 2026",
            "Fri Dec 25 09:30:00 2026",
            "2026-12-25 09:30 UTC+1",
            "@",
            "@1h",
            "@-1",
            "@99999999999999999999",
            "@1798191000000",
        ] {
            assert!(parse(text).is_err_and(|error| error.starts_with(TIME_EXPECTED)), "{text}");
        }
    }
}
