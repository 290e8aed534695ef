//! Finds the fields of an encoded message without decoding them.

use prost::encoding::{WireType, decode_key, decode_varint};

/// Returns the length of the first protobuf field if it is whole.
pub(crate) fn field_length(bytes: &[u8]) -> Option<usize> {
    let mut rest = bytes;
    let content = match decode_key(&mut rest).ok()?.1 {
        WireType::Varint => decode_varint(&mut rest).map(|_| 0).ok()?,
        WireType::LengthDelimited => decode_varint(&mut rest).ok()?.try_into().ok()?,
        WireType::ThirtyTwoBit => 4,
        WireType::SixtyFourBit => 8,
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    Some(bytes.len() - rest.len().checked_sub(content)?)
}

/// Splits off a message that follows its length. Returns the message and the remaining bytes.
pub(crate) fn split_delimited(mut bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = decode_varint(&mut bytes).ok()?.try_into().ok()?;
    bytes.split_at_checked(length)
}
