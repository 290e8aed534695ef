//! Formats durations and sizes for people.

use std::time::Duration;

/// Formats a duration for people, with about three digits.
pub(crate) fn format_duration(duration: Duration) -> String {
    let secs = duration.as_secs_f64();
    match secs {
        _ if secs >= 100.0 => format!("{secs:.0} s"),
        _ if secs >= 1.0 => format!("{secs:.1} s"),
        _ if secs >= 0.001 => format!("{:.1} ms", secs * 1e3),
        _ => format!("{:.0} us", secs * 1e6),
    }
}

/// Formats a size in bytes for people.
pub(crate) fn format_bytes(bytes: u64) -> String {
    match bytes {
        0..1_024 => format!("{bytes} B"),
        1_024..1_048_576 => format!("{:.1} KiB", bytes as f64 / 1_024.0),
        _ => format!("{:.1} MiB", bytes as f64 / 1_048_576.0),
    }
}

/// Formats a time in seconds for people, rounded down to one unit.
pub(crate) fn format_age(secs: u64) -> String {
    match secs {
        0..120 => format!("{secs} s"),
        120..7_200 => format!("{} min", secs / 60),
        7_200..172_800 => format!("{} h", secs / 3_600),
        _ => format!("{} days", secs / 86_400),
    }
}
