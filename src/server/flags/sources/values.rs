//! Values as Go, YAML and templates write them, and as `config print` shows them.

use std::{any::TypeId, time::Duration};

use clap::Arg;

use super::names::long_name;
use crate::{base::input::is_plain_number, server::flags::follow::HIDDEN_PASSWORD};

/// Flags for which an empty value is a value, which overrides other sources.
const MAY_BE_EMPTY: [&str; 10] = [
    "console-title",
    "cors",
    "distributed-tracing-address",
    "force-new-cluster",
    "host-whitelist",
    "initial-cluster-token",
    "listen-metrics-urls",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    // Its parser refuses it: a template that lacks the password must not start an open store.
    "root-password",
];

/// Returns true if a value stands for "not set": a template had nothing to insert, or only the commas of a list.
pub(super) fn is_unset(name: &str, value: &str) -> bool {
    // A list of allowed names that has lost its names must not allow everybody. Its parser refuses it.
    let is_filler = |character: char| character.is_whitespace() || (character == ',' && !name.contains("-allowed-"));
    !MAY_BE_EMPTY.contains(&name) && value.chars().all(is_filler)
}

/// Returns the decimal digits of a whole number in another notation, if the flag takes numbers.
pub(super) fn in_decimal(flag: &Arg, value: &str) -> Option<String> {
    let parsed = flag.get_value_parser().type_id();
    let types = [TypeId::of::<u8>(), TypeId::of::<u32>(), TypeId::of::<u64>(), TypeId::of::<usize>()];
    let takes_numbers = types.into_iter().chain([TypeId::of::<i64>(), TypeId::of::<Duration>()]).any(|id| parsed == id)
        || long_name(flag) == "auto-compaction-retention";
    takes_numbers.then(|| whole_number(value)).flatten().map(|number| number.to_string())
}

/// Parses `0x10`, `0o20`, `0b10000`, `1_000`, `16.0` or `1.6e+01`.
fn whole_number(text: &str) -> Option<u128> {
    let text = text.trim().replace('_', "").to_ascii_lowercase();
    for (prefix, radix) in [("0x", 16), ("0o", 8), ("0b", 2)] {
        if let Some(digits) = text.strip_prefix(prefix) {
            return u128::from_str_radix(digits, radix).ok();
        }
    }
    let (mantissa, exponent) = text.split_once('e').map_or((&*text, None), |(left, right)| (left, Some(right)));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    // `3.000` could mean 3,000.
    if exponent.is_none() && fraction.len() == 3 {
        return None;
    }
    let fraction = fraction.trim_end_matches('0');
    let exponent = exponent.map_or(Ok(0), str::parse::<u32>).ok()?.checked_sub(fraction.len().try_into().ok()?)?;
    format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(10_u128.checked_pow(exponent)?)
}

/// Returns a value for `config print`. A duration gets its unit, so that it means the same in every source.
pub(super) fn shown(flag: &Arg, value: &str) -> String {
    if has_value_name(flag, "DURATION") && is_plain_number(value) && value != "0" {
        return format!("{}s", value.trim());
    }
    let hidden = match long_name(flag) {
        "follow" => value.rsplit_once('@').map(|(_, rest)| format!("…@{rest}")),
        "follow-user" => value.split_once(':').map(|(name, _)| format!("{name}:{HIDDEN_PASSWORD}")),
        "follow-password" | "root-password" => Some(HIDDEN_PASSWORD.to_owned()),
        _ => None,
    };
    hidden.unwrap_or_else(|| without_password(value))
}

pub(super) fn has_value_name(flag: &Arg, name: &str) -> bool {
    flag.get_value_names().unwrap_or_default().iter().any(|own| own.as_str() == name)
}

/// Removes the passwords from all URLs in a setting.
fn without_password(value: &str) -> String {
    let hide = |url: &str| {
        let hidden = || {
            let (scheme, rest) = url.split_once("://")?;
            let end = rest.find('/').unwrap_or(rest.len());
            let at = rest.get(..end)?.rfind('@')?;
            Some(format!("{scheme}://…{}", rest.get(at..)?))
        };
        hidden().unwrap_or_else(|| url.to_owned())
    };
    value.split(',').map(hide).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_whole_numbers_in_the_notations_of_go_and_yaml() {
        for text in ["10000", "+10000", "10_000", "0x2710", "0o23420", "1e4", "1E+04", "10000.0", "0.1e5", "1.000e4"] {
            assert_eq!(whole_number(text), Some(10_000), "{text}");
        }
        assert_eq!(whole_number("8.589934592e+09"), Some(8 << 30));
        for text in ["", ".", "e", "1.5", "3.000", "1.25e1", "1e-1", "1e99", "-1", "0x", "5s", "8Gi"] {
            assert_eq!(whole_number(text), None, "{text}");
        }
    }

    #[test]
    fn hides_the_passwords_of_flags() {
        for (name, value, expected) in [
            ("follow", "http://a:1,http://b:2", "http://a:1,http://b:2"),
            ("follow", "http://root:a,/b@c:1", "…@c:1"),
            ("follow-user", "root", "root"),
            ("follow-user", "root:a:b", "root:(hidden)"),
            ("follow-password", "a", "(hidden)"),
            ("root-password", "a", "(hidden)"),
        ] {
            assert_eq!(shown(&Arg::new(name).long(name), value), expected);
        }
    }

    #[test]
    fn hides_passwords_in_urls() {
        assert_eq!(without_password("http://a:b@c:1,https://d/e@f"), "http://…@c:1,https://d/e@f");
        assert_eq!(without_password("plain"), "plain");
    }
}
