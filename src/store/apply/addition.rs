//! Adds to the number in a value.

use crate::base::error::ApiError;

/// Returns the value of a key after an addition. A missing key counts as 0.
pub(crate) fn sum(key: &[u8], value: Option<&[u8]>, amount: i64) -> Result<String, ApiError> {
    let name = || key.escape_ascii().to_string();
    let parse = |value| str::from_utf8(value).ok()?.trim().parse::<i64>().ok();
    let number = value.map_or(Some(0), parse).ok_or_else(|| ApiError::NotANumber(name()))?;
    Ok(number.checked_add(amount).ok_or_else(|| ApiError::Overflow(name()))?.to_string())
}
