//! The JSON forms that Go gives to floats, times and durations.

use chrono::{DateTime, SecondsFormat};
use serde_json::{Number, Value};

use super::{limits::DecodeError, wire};

/// Go's zero time, the start of the year 1, in seconds since 1970.
const ZERO_TIME: i64 = -62_135_596_800;

/// Returns a float. Go prints whole numbers without a fraction.
pub(super) fn double(value: f64) -> Result<Value, DecodeError> {
    if value.fract() == 0.0 && value.abs() <= 2f64.powi(53) {
        return Ok((value as i64).into());
    }
    Number::from_f64(value).map(Value::Number).ok_or(DecodeError::Damaged("a number is not finite"))
}

/// Formats a message of seconds and nanoseconds. Returns `None` for the zero time.
pub(super) fn time(message: &[u8], precision: SecondsFormat) -> Result<Option<String>, DecodeError> {
    let (seconds, nanoseconds) = (wire::find_integer(message, 1)?, wire::find_integer(message, 2)?);
    if message.is_empty() || (seconds, nanoseconds) == (ZERO_TIME, 0) {
        return Ok(None);
    }
    let time = u32::try_from(nanoseconds).ok().and_then(|nanoseconds| DateTime::from_timestamp(seconds, nanoseconds));
    Ok(Some(time.ok_or(DecodeError::Damaged("a time is out of range"))?.to_rfc3339_opts(precision, true)))
}

/// Formats a duration, for example as `1h0m3.25s` or `1.5ms`.
pub(super) fn duration(nanoseconds: i64) -> String {
    const MINUTE: u64 = 60_000_000_000;
    let (sign, length) = (if nanoseconds < 0 { "-" } else { "" }, nanoseconds.unsigned_abs());
    let (digits, unit) = match length {
        0 => (0, "s"),
        1..1_000 => (0, "ns"),
        1_000..1_000_000 => (3, "µs"),
        1_000_000..1_000_000_000 => (6, "ms"),
        _ => (9, "s"),
    };
    let (minutes, rest, scale) = (length / MINUTE, length % MINUTE, 10u64.pow(digits));
    let number = format!("{}.{:02$}", rest / scale, rest % scale, digits as usize);
    let number = number.trim_end_matches('0').trim_end_matches('.');
    match minutes {
        0 => format!("{sign}{number}{unit}"),
        1..60 => format!("{sign}{minutes}m{number}s"),
        _ => format!("{sign}{}h{}m{number}s", minutes / 60, minutes % 60),
    }
}
