//! Splits a protobuf message into its fields, without a schema and without copying.

use super::limits::DecodeError;

const TRUNCATED: DecodeError = DecodeError::Damaged("a protobuf field is incomplete");
pub(super) const WRONG_TYPE: DecodeError = DecodeError::Damaged("a protobuf field has the wrong type");
const FIELD_NUMBER_MAX: u64 = (1 << 29) - 1;

/// The content of one field.
#[derive(Clone, Copy)]
pub(super) enum Wire<'a> {
    Varint(u64),
    Fixed64(u64),
    Fixed32(u32),
    Bytes(&'a [u8]),
}

impl<'a> Wire<'a> {
    pub(super) fn varint(self) -> Result<u64, DecodeError> {
        if let Self::Varint(value) = self { Ok(value) } else { Err(WRONG_TYPE) }
    }

    pub(super) fn bytes(self) -> Result<&'a [u8], DecodeError> {
        if let Self::Bytes(bytes) = self { Ok(bytes) } else { Err(WRONG_TYPE) }
    }
}

/// Returns the numbers and contents of the fields. An error is the last item.
pub(super) fn fields(mut message: &[u8]) -> impl Iterator<Item = Result<(u64, Wire<'_>), DecodeError>> {
    std::iter::from_fn(move || (!message.is_empty()).then(|| take_field(&mut message).inspect_err(|_| message = &[])))
}

/// Returns the last field with this number.
pub(super) fn find(message: &[u8], number: u64) -> Result<Option<Wire<'_>>, DecodeError> {
    fields(message).try_fold(None, |last, field| field.map(|(found, wire)| (found == number).then_some(wire).or(last)))
}

pub(super) fn find_bytes(message: &[u8], number: u64) -> Result<&[u8], DecodeError> {
    find(message, number)?.map_or(Ok(&[]), Wire::bytes)
}

pub(super) fn find_integer(message: &[u8], number: u64) -> Result<i64, DecodeError> {
    find(message, number)?.map_or(Ok(0), Wire::varint).map(u64::cast_signed)
}

fn take_field<'a>(input: &mut &'a [u8]) -> Result<(u64, Wire<'a>), DecodeError> {
    let tag = take_varint(input)?;
    if !(1..=FIELD_NUMBER_MAX).contains(&(tag >> 3)) {
        return Err(DecodeError::Damaged("a protobuf field has an invalid number"));
    }
    let wire = match tag & 7 {
        0 => Wire::Varint(take_varint(input)?),
        1 => Wire::Fixed64(u64::from_le_bytes(take_array(input)?)),
        2 => {
            let length = usize::try_from(take_varint(input)?).map_err(|_| TRUNCATED)?;
            Wire::Bytes(input.split_off(..length).ok_or(TRUNCATED)?)
        }
        5 => Wire::Fixed32(u32::from_le_bytes(take_array(input)?)),
        _ => return Err(WRONG_TYPE),
    };
    Ok((tag >> 3, wire))
}

pub(super) fn take_varint(input: &mut &[u8]) -> Result<u64, DecodeError> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let [byte] = take_array(input)?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(DecodeError::Damaged("a protobuf number is too long"))
}

fn take_array<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], DecodeError> {
    let (array, rest) = input.split_first_chunk().ok_or(TRUNCATED)?;
    *input = rest;
    Ok(*array)
}
