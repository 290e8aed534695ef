//! Durations and sizes with units.

use std::time::Duration;

use bytesize::ParseOptions;

/// Longest duration, about 584 years. Adding it to the current time cannot overflow.
const DURATION_MAX: Duration = Duration::from_nanos(u64::MAX);
/// Longest text for humantime, in bytes. It panics if the parts add up to exactly 2^64 s, which takes a longer text.
const DURATION_TEXT_BYTES_MAX: usize = 24;

const DURATION_EXPECTED: &str = "expected a duration such as 100ms, 30s, 1h30m or 7d";
const TOO_LONG: &str = "the duration is too long";
const SIZE_EXPECTED: &str = "expected a number of bytes, or a size such as 512KiB, 8GiB or 2GB (2G is ambiguous)";

/// Parses a duration such as `1h30m` or `1.5h`. A number without a unit means seconds.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    // Programs compute seconds with more decimals than humantime accepts.
    let duration = match plain_number(text.strip_suffix('s').unwrap_or(text)) {
        Some(seconds) => Duration::try_from_secs_f64(seconds).map_err(|_| TOO_LONG)?,
        // People write `M` for minutes, but humantime reads months.
        None if text.contains('M') || text.len() > DURATION_TEXT_BYTES_MAX => return Err(DURATION_EXPECTED.into()),
        None => humantime::parse_duration(text).map_err(|_| DURATION_EXPECTED)?,
    };
    if duration > DURATION_MAX { Err(TOO_LONG.into()) } else { Ok(duration) }
}

/// Parses a duration for a setting whose plain numbers count another unit. Such a number may exceed [`DURATION_MAX`].
pub(crate) fn parse_duration_in(plain_unit: Duration, text: &str) -> Result<Duration, String> {
    let Some(count) = plain_number(text) else { return parse_duration(text) };
    // A float would round a large whole number.
    if let Ok(whole) = text.trim().parse::<u64>() {
        let nanos = plain_unit.as_nanos() * u128::from(whole);
        return (nanos <= Duration::MAX.as_nanos()).then(|| Duration::from_nanos_u128(nanos)).ok_or(TOO_LONG.into());
    }
    Duration::try_from_secs_f64(count * plain_unit.as_secs_f64()).map_err(|_| TOO_LONG.into())
}

/// Returns true for a number without a unit, such as `30` or `1.5`.
pub(crate) fn is_plain_number(text: &str) -> bool {
    plain_number(text).is_some()
}

fn plain_number(text: &str) -> Option<f64> {
    let text = text.trim();
    let is_decimal = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    if is_decimal { text.parse().ok() } else { None }
}

/// Parses a time to live, and returns it in seconds. Rounds up, so that a key never expires early.
pub(crate) fn parse_ttl(text: &str) -> Result<i64, String> {
    let ttl = parse_duration(text)?;
    let seconds = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
    i64::try_from(seconds).ok().filter(|seconds| *seconds > 0).ok_or_else(|| "the shortest time to live is 1s".into())
}

/// Parses a size in bytes, such as `1572864`, `1.5 MiB`, `8Gi` or `2GB`. As in Kubernetes, only units with an `i` are
/// powers of 1,024. `2G` is refused, because Docker and Kubernetes read it differently.
pub(crate) fn parse_bytes<T: TryFrom<i128>>(text: &str) -> Result<T, String> {
    let bytes = text.trim().parse().ok().or_else(|| size_with_unit(text.trim()).map(i128::from));
    bytes.and_then(|bytes| T::try_from(bytes).ok()).ok_or_else(|| SIZE_EXPECTED.into())
}

fn size_with_unit(text: &str) -> Option<u64> {
    // bytesize would read `1.500 B` as one byte, but it could mean 1,500.
    if text.contains('.') && is_plain_number(text.trim_end_matches(['B', 'b'])) {
        return None;
    }
    let bytes = ParseOptions::default().reject_short_units().parse(text).ok()?.as_u64();
    // bytesize saturates.
    (bytes < u64::MAX).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations() {
        for (text, expected) in [
            ("0", Duration::ZERO),
            ("0s", Duration::ZERO),
            ("30", Duration::from_secs(30)),
            ("30s", Duration::from_secs(30)),
            ("100ms", Duration::from_millis(100)),
            ("10m", Duration::from_mins(10)),
            ("1h30m", Duration::from_mins(90)),
            ("1 h 30 min", Duration::from_mins(90)),
            ("1.5h", Duration::from_mins(90)),
            ("1h0m0s", Duration::from_hours(1)),
            ("7d", Duration::from_hours(7 * 24)),
            ("1d12h", Duration::from_hours(36)),
            ("2w1d", Duration::from_hours(15 * 24)),
            (".5s", Duration::from_millis(500)),
            ("0.3 s\r", Duration::from_millis(300)),
            ("0.30000000000000004s", Duration::from_millis(300)),
            ("29.999", Duration::from_millis(29_999)),
            ("2m3s4ms", Duration::from_millis(123_004)),
            ("10us", Duration::from_micros(10)),
            ("10µs", Duration::from_micros(10)),
            ("500ns", Duration::from_nanos(500)),
            // The longest duration of Go.
            ("2562047h47m16.854775807s", Duration::from_nanos(i64::MAX as u64)),
        ] {
            assert_eq!(parse_duration(text), Ok(expected), "{text}");
        }
        for text in ["", "1M", "1h30M", "-1s", "s", ".", "1h30", "1 30", "1..5s", "1,5s", "1e3", "inf", "NaNs"] {
            assert_eq!(parse_duration(text), Err(DURATION_EXPECTED.into()), "{text}");
        }
    }

    #[test]
    fn refuses_huge_durations_without_a_panic() {
        for text in [
            "585y",
            "18446744074",
            "99999999999999999h",
            "18446744073709551615s1000ms",
            "18446744073709551615.5s0.5s",
            "213503982334601d7h15s1000ms",
            &"9".repeat(1_000),
        ] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_setting_can_count_plain_numbers_in_another_unit() {
        let (millisecond, hour) = (Duration::from_millis(1), Duration::from_hours(1));
        for millis in 0..=60_000 {
            assert_eq!(parse_duration_in(millisecond, &millis.to_string()), Ok(Duration::from_millis(millis)));
        }
        assert_eq!(parse_duration_in(millisecond, "2s"), Ok(Duration::from_secs(2)));
        assert_eq!(parse_duration_in(hour, "0.1"), Ok(Duration::from_mins(6)));
        assert_eq!(parse_duration_in(hour, "10000000"), Ok(Duration::from_hours(10_000_000)));
    }

    #[test]
    fn rounds_a_time_to_live_up_and_refuses_zero() {
        assert_eq!(["30", "1.5s", "1ms", "1d"].map(parse_ttl), [Ok(30), Ok(2), Ok(1), Ok(86_400)]);
        assert!(["0", "0s", "-1", ""].map(parse_ttl).iter().all(Result::is_err));
    }

    #[test]
    fn parses_sizes() {
        for (text, expected) in [
            ("0", 0),
            ("8589934592", 8 << 30),
            ("-1", -1),
            ("512B", 512),
            ("512 B", 512),
            ("1KiB", 1024),
            ("1.5 MiB", 1_572_864),
            ("0.1KiB", 102),
            ("64MiB\r", 64 << 20),
            ("8gib", 8 << 30),
            ("8Gi", 8 << 30),
            ("1Ti", 1 << 40),
            ("20 kB", 20_000),
            ("2GB", 2_000_000_000),
        ] {
            assert_eq!(parse_bytes::<i64>(text), Ok(expected), "{text}");
        }
        for text in ["", "GiB", "2G", "1.500", "1.500 B", "1,500", "8XB", "-1", "99999999TiB", "18446744073709551616"] {
            assert_eq!(parse_bytes::<u64>(text), Err(SIZE_EXPECTED.into()), "{text}");
        }
    }
}
