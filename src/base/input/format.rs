//! Formats durations and sizes for people.

use std::time::Duration;

use bytesize::ByteSize;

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

/// Formats a size in bytes for people, with a binary unit.
pub(crate) fn format_bytes(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_a_size_in_its_largest_unit() {
        let sizes = [1_023, 1_536, (1 << 20) - 1, 8 << 30, u64::MAX];
        assert_eq!(sizes.map(format_bytes), ["1023 B", "1.5 KiB", "1.0 MiB", "8.0 GiB", "16.0 EiB"]);
    }
}
