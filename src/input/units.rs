//! Durations and sizes with units.

use std::time::Duration;

const SECOND: u128 = 1_000_000_000;
/// Units of durations, in nanoseconds.
const DURATION_UNITS: [(&str, u128); 11] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", SECOND),
    ("sec", SECOND),
    ("m", 60 * SECOND),
    ("min", 60 * SECOND),
    ("h", 3_600 * SECOND),
    ("d", 86_400 * SECOND),
];
/// First letters of the units of sizes, in ascending order.
const SIZE_PREFIXES: [char; 4] = ['k', 'm', 'g', 't'];
/// Digits after the decimal point that count. Later ones are worth less than a nanosecond or a byte.
const FRACTION_DIGITS_MAX: usize = 18;

const DURATION_EXPECTED: &str = "expected a duration such as 100ms, 30s, 1h30m or 7d";
const SIZE_EXPECTED: &str = "expected a number of bytes, or a size such as 512KiB, 64MiB or 8GiB";

/// Parses a duration as in Go, such as `1h30m` or `1.5h`. Also accepts days, and spaces around units. A number without
/// a unit means seconds.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    parse_nanos(Duration::from_secs(1), text)
}

/// Parses a duration as [`parse_duration`] does, for a setting whose plain numbers count another unit. Such a
/// whole number may exceed the limit for durations with units.
pub(crate) fn parse_duration_in(plain_unit: Duration, text: &str) -> Result<Duration, String> {
    let Ok(count) = text.trim().parse::<u64>() else { return parse_nanos(plain_unit, text) };
    let nanos = plain_unit.as_nanos().saturating_mul(count.into());
    let seconds = u64::try_from(nanos / SECOND).map_err(|_| "the duration is too long")?;
    Ok(Duration::new(seconds, (nanos % SECOND) as u32))
}

fn parse_nanos(plain_unit: Duration, text: &str) -> Result<Duration, String> {
    let text = text.trim();
    let text = text.strip_prefix('+').unwrap_or(text);
    let (mut rest, mut nanos) = (text, 0_u128);
    loop {
        let (number, after) = split_number(rest);
        let (unit, after) = after.split_at(after.find(is_in_number).unwrap_or(after.len()));
        let unit_nanos = match DURATION_UNITS.iter().find(|(name, _)| *name == unit.trim()) {
            Some((_, unit_nanos)) => *unit_nanos,
            None if number == text => plain_unit.as_nanos(),
            None => return Err(DURATION_EXPECTED.into()),
        };
        nanos = nanos.saturating_add(scaled(number, unit_nanos).ok_or(DURATION_EXPECTED)?);
        rest = after;
        if rest.is_empty() {
            // The limit is about 584 years, so adding the duration to the current time cannot overflow.
            return u64::try_from(nanos).map(Duration::from_nanos).map_err(|_| "the duration is too long".into());
        }
    }
}

/// Parses a time to live, and returns it in seconds. Rounds up, so that a key never expires early.
pub(crate) fn parse_ttl(text: &str) -> Result<i64, String> {
    let seconds = parse_duration(text)?.as_nanos().div_ceil(SECOND);
    i64::try_from(seconds).ok().filter(|seconds| *seconds > 0).ok_or_else(|| "the shortest time to live is 1s".into())
}

/// Parses a size in bytes, such as `1572864`, `1.5 MiB`, `8Gi` or `2GB`. As in Kubernetes, only units with an `i` are
/// powers of 1,024.
pub(crate) fn parse_bytes<T: TryFrom<i128>>(text: &str) -> Result<T, String> {
    let text = text.trim();
    let (sign, text) = text.strip_prefix('-').map_or((1, text.strip_prefix('+').unwrap_or(text)), |text| (-1, text));
    let (number, unit) = split_number(text);
    let unit = unit.trim_start().to_ascii_lowercase();
    let unit_bytes = unit_bytes(&unit)?;
    // Without a unit, `1.500` could mean 1,500.
    if unit_bytes == 1 && number.contains('.') {
        return Err(SIZE_EXPECTED.into());
    }
    let bytes = scaled(number, unit_bytes).and_then(|bytes| i128::try_from(bytes).ok());
    bytes.and_then(|bytes| T::try_from(sign * bytes).ok()).ok_or_else(|| SIZE_EXPECTED.into())
}

/// Returns the number of bytes in a unit, whose name is in lower case.
fn unit_bytes(unit: &str) -> Result<u128, String> {
    if matches!(unit, "" | "b" | "bytes") {
        return Ok(1);
    }
    // Helm writes large numbers with an exponent: 8.589934592e+09.
    if let Some(exponent) = unit.strip_prefix("e+") {
        return exponent.parse().ok().and_then(|exponent| 10_u128.checked_pow(exponent)).ok_or(SIZE_EXPECTED.into());
    }
    let mut powers = SIZE_PREFIXES.into_iter().zip(1..);
    match powers.find_map(|(prefix, power)| Some((unit.strip_prefix(prefix)?, power))) {
        Some(("i" | "ib", power)) => Ok(1024_u128.pow(power)),
        Some(("b", power)) => Ok(1000_u128.pow(power)),
        Some(("", _)) => {
            let prefix = unit.to_ascii_uppercase();
            Err(format!("the unit {prefix} is ambiguous: write {prefix}iB for powers of 1,024, or {prefix}B for 1,000"))
        }
        _ => Err(SIZE_EXPECTED.into()),
    }
}

fn is_in_number(character: char) -> bool {
    character.is_ascii_digit() || character == '.'
}

/// Splits a text after the number at its beginning.
fn split_number(text: &str) -> (&str, &str) {
    text.split_at(text.find(|character| !is_in_number(character)).unwrap_or(text.len()))
}

/// Multiplies a decimal number by a unit, without the rounding errors of floating point. Saturates on overflow.
fn scaled(number: &str, unit: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() && fraction.is_empty() || fraction.contains('.') {
        return None;
    }
    let value = |digits: &str| {
        digits.bytes().fold(0_u128, |value, digit| value.saturating_mul(10).saturating_add(u128::from(digit - b'0')))
    };
    let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS_MAX)];
    let part = value(fraction).saturating_mul(unit) / 10_u128.pow(fraction.len() as u32);
    Some(value(whole).saturating_mul(unit).saturating_add(part))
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
            ("100ms", Duration::from_millis(100)),
            ("1h30m", Duration::from_secs(5400)),
            ("1 h 30 min", Duration::from_secs(5400)),
            ("1.5h", Duration::from_secs(5400)),
            (".5s", Duration::from_millis(500)),
            ("0.3 s\r", Duration::from_millis(300)),
            ("2m3s4ms", Duration::from_millis(123_004)),
            ("10us", Duration::from_micros(10)),
            ("10µs", Duration::from_micros(10)),
            ("500ns", Duration::from_nanos(500)),
            ("1d12h", Duration::from_secs(129_600)),
        ] {
            assert_eq!(parse_duration(text), Ok(expected), "{text}");
        }
        for text in ["", "1w", "1M", "-1s", "s", "1h30", "1 30", "1..5s", "1,5s", "1e400h", "99999999999999999h"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_setting_can_count_plain_numbers_in_another_unit() {
        let millisecond = Duration::from_millis(1);
        assert_eq!(parse_duration_in(millisecond, "100"), Ok(Duration::from_millis(100)));
        assert_eq!(parse_duration_in(millisecond, "2s"), Ok(Duration::from_secs(2)));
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
            ("8.589934592e+09", 8 << 30),
            ("-1", -1),
            ("512 B", 512),
            ("1KiB", 1024),
            ("1.5 MiB", 1_572_864),
            ("8gib", 8 << 30),
            ("8Gi", 8 << 30),
            ("20 kB", 20_000),
            ("2GB", 2_000_000_000),
        ] {
            assert_eq!(parse_bytes::<i64>(text), Ok(expected), "{text}");
        }
        for text in ["", "GiB", "1.500", "1,500", "8XB", "9999999TiB", "1e+99"] {
            assert!(parse_bytes::<i64>(text).is_err_and(|error| error.contains("8GiB")), "{text}");
        }
        assert!(parse_bytes::<i64>("8G").is_err_and(|error| error.contains("GiB")));
        assert!(parse_bytes::<u64>("-1").is_err());
    }
}
