//! Adds to the number in a value.

use crate::error::{ApiError, Reason};

/// Returns the value of a key after an addition. A missing key counts as 0.
pub(crate) fn sum(key: &[u8], value: Option<&[u8]>, amount: i64) -> Result<String, ApiError> {
    let refused =
        |reason: Reason| ApiError::Malformed(format!("The value of '{}' {}", key.escape_ascii(), reason.text()));
    let parse = |value| str::from_utf8(value).ok()?.trim().parse::<i64>().ok();
    let number = value.map_or(Some(0), parse).ok_or_else(|| refused(Reason::NotANumber))?;
    Ok(number.checked_add(amount).ok_or_else(|| refused(Reason::Overflow))?.to_string())
}
