//! Reads integers with all 64 bits, both alphabets of base64, and enums by name or number.
//!
//! The rules are those of protojson, Go's implementation of the proto3 JSON mapping.

use bytes::Bytes;

use super::scan::{Ignored, JsonError, Kind, Scanner, number_length};

/// If a malformed text has at most this many bytes, the error suggests its base64 encoding.
const HINT_BYTES_MAX: usize = 100;
/// Number of decimal digits in the largest 64-bit integer.
const INTEGER_DIGITS_MAX: usize = 20;

impl Scanner<'_> {
    /// Reads an integer. `type_name` is its type in error messages.
    pub(crate) fn integer<T: TryFrom<i128>>(&mut self, type_name: &str) -> Result<T, JsonError> {
        let start = self.offset();
        let value = match self.peek()? {
            Kind::String => integer(&self.string()?),
            Kind::Number => integer(self.number()?),
            _ => None,
        };
        value
            .and_then(|value| T::try_from(value).ok())
            .ok_or_else(|| self.error_at(start, format!("expected an integer ({type_name})")))
    }

    /// Reads bytes from a string in base64.
    pub(crate) fn bytes(&mut self) -> Result<Bytes, JsonError> {
        let start = self.offset();
        let text = self.string()?;
        let malformed = || {
            if text.len() > HINT_BYTES_MAX {
                return self.error_at(start, "malformed base64");
            }
            let encoded = base64_simd::STANDARD.encode_to_string(text.as_bytes());
            self.error_at(start, format!("malformed base64 (keys and values are base64: did you mean {encoded:?}?)"))
        };
        base64_decode(&text).map(Bytes::from).ok_or_else(malformed)
    }

    /// Reads the value of an enum. Returns `None` for an unknown name, which leaves the field unset. Unknown numbers
    /// are kept.
    pub(crate) fn enumeration(&mut self, number_of: impl Fn(&str) -> Option<i32>) -> Result<Option<i32>, JsonError> {
        let start = self.offset();
        match self.peek()? {
            Kind::String => {
                let name = self.string()?;
                let number = number_of(&name);
                if number.is_none() {
                    self.ignore(Ignored::EnumName, &name);
                }
                Ok(number)
            }
            Kind::Number => self.integer("enum").map(Some),
            _ => Err(self.error_at(start, "expected an enum's name or number")),
        }
    }
}

/// Returns the value of a JSON number, if it is an integer that can fit into 64 bits. `1.0` and `1e3` are integers.
fn integer(text: &str) -> Option<i128> {
    if text.len() < INTEGER_DIGITS_MAX
        && let Ok(value) = text.parse::<i64>()
        && number_length(text.as_bytes()) == Some(text.len())
    {
        return Some(value.into());
    }
    if number_length(text.as_bytes()) != Some(text.len()) {
        return None;
    }
    let (negative, text) = text.strip_prefix('-').map_or((false, text), |rest| (true, rest));
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{whole}{fraction}");
    let significant = digits.trim_start_matches('0');
    let trimmed = significant.trim_end_matches('0');
    if trimmed.is_empty() {
        return Some(0);
    }
    // If the exponent exceeds 64 bits, the value is out of range: no request has enough digits to compensate for it.
    let exponent: i64 = exponent.parse().ok()?;
    let zeros = i64::try_from(significant.len() - trimmed.len()).ok()?;
    let scale = exponent.checked_sub(i64::try_from(fraction.len()).ok()?)?.checked_add(zeros)?;
    let scale = usize::try_from(scale).ok()?;
    if trimmed.len().checked_add(scale)? > INTEGER_DIGITS_MAX {
        return None;
    }
    let magnitude: i128 = format!("{trimmed}{:0<scale$}", "").parse().ok()?;
    Some(if negative { -magnitude } else { magnitude })
}

/// Decodes base64 as protojson does: standard or URL-safe alphabet, padded or not.
fn base64_decode(text: &str) -> Option<Vec<u8>> {
    base64_simd::STANDARD.decode_to_vec(text).ok().or_else(|| base64_decode_lenient(text))
}

/// Decodes every text that protojson accepts, one byte at a time. A text uses one alphabet, and its padding is complete
/// or absent. Leftover bits can have any value. Line breaks are ignored, because the command `base64` inserts them.
fn base64_decode_lenient(text: &str) -> Option<Vec<u8>> {
    let whole = text.replace(['\r', '\n'], "");
    let text = whole.as_str();
    let url_safe = text.contains(['-', '_']);
    let data = text.strip_suffix("==").or_else(|| text.strip_suffix('=')).unwrap_or(text);
    if (data.len() != text.len() && !text.len().is_multiple_of(4)) || data.len() % 4 == 1 {
        return None;
    }
    let mut decoded = Vec::with_capacity(data.len() / 4 * 3 + 2);
    let (mut bits, mut bits_held) = (0_u32, 0);
    for byte in data.bytes() {
        let six = match (byte, url_safe) {
            (b'A'..=b'Z', _) => byte - b'A',
            (b'a'..=b'z', _) => byte - b'a' + 26,
            (b'0'..=b'9', _) => byte - b'0' + 52,
            (b'+', false) | (b'-', true) => 62,
            (b'/', false) | (b'_', true) => 63,
            _ => return None,
        };
        bits = (bits << 6) | u32::from(six);
        bits_held += 6;
        if bits_held >= 8 {
            bits_held -= 8;
            decoded.push((bits >> bits_held) as u8);
        }
    }
    Some(decoded)
}
