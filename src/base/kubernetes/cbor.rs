//! Reads CBOR as Kubernetes writes it: texts are byte strings, and binary data has the tag for base64.

use minicbor::{Decoder, data::Type};
use serde_json::{Map, Value};

use super::{
    limits::{Budget, DecodeError, descend},
    scalars,
};

/// The tag that marks a document as CBOR.
pub(super) const PREFIX: &[u8] = b"\xd9\xd9\xf7";
const BASE64_TAG: u64 = 22;
const INVALID: DecodeError = DecodeError::Damaged("invalid CBOR");

impl From<minicbor::decode::Error> for DecodeError {
    fn from(_: minicbor::decode::Error) -> Self {
        INVALID
    }
}

pub(super) fn decode(bytes: &[u8], depth: usize, budget: &mut Budget) -> Result<Value, DecodeError> {
    let mut input = Decoder::new(bytes);
    let value = item(&mut input, depth, budget)?;
    if input.position() == bytes.len() { Ok(value) } else { Err(INVALID) }
}

fn item(input: &mut Decoder<'_>, depth: usize, budget: &mut Budget) -> Result<Value, DecodeError> {
    let mut is_binary = false;
    while input.datatype()? == Type::Tag {
        is_binary = input.tag()?.as_u64() == BASE64_TAG;
    }
    Ok(match input.datatype()? {
        Type::Null => input.null().map(|()| Value::Null)?,
        Type::Bool => input.bool()?.into(),
        Type::U8 | Type::U16 | Type::U32 | Type::U64 => input.u64()?.into(),
        Type::I8 | Type::I16 | Type::I32 | Type::I64 => input.i64()?.into(),
        Type::F16 => scalars::double(half(input)?)?,
        Type::F32 | Type::F64 => scalars::double(input.f64()?)?,
        Type::Bytes | Type::BytesIndef if is_binary => budget.base64(&string(input)?)?,
        Type::Bytes | Type::BytesIndef | Type::String | Type::StringIndef => budget.text(&string(input)?, depth)?,
        Type::Array | Type::ArrayIndef => {
            let (depth, mut left, mut list) = (descend(depth)?, input.array()?, Vec::new());
            while has_next(input, &mut left)? {
                let value = item(input, depth, budget)?;
                budget.push(&mut list, value, depth)?;
            }
            list.into()
        }
        Type::Map | Type::MapIndef => {
            let (depth, mut left, mut map) = (descend(depth)?, input.map()?, Map::new());
            while has_next(input, &mut left)? {
                let (key, value) = (string(input)?, item(input, depth, budget)?);
                budget.insert(&mut map, &String::from_utf8_lossy(&key), value, depth)?;
            }
            map.into()
        }
        _ => return Err(INVALID),
    })
}

/// Returns true if a list or a map has another item. `left` is `None` if a marker ends it.
fn has_next(input: &mut Decoder<'_>, left: &mut Option<u64>) -> Result<bool, DecodeError> {
    match left {
        Some(0) => return Ok(false),
        Some(count) => *count -= 1,
        None if input.datatype()? == Type::Break => {
            input.set_position(input.position() + 1);
            return Ok(false);
        }
        None => {}
    }
    Ok(true)
}

fn string(input: &mut Decoder<'_>) -> Result<Vec<u8>, DecodeError> {
    let mut bytes = Vec::new();
    if matches!(input.datatype()?, Type::Bytes | Type::BytesIndef) {
        input.bytes_iter()?.try_for_each(|part| part.map(|part| bytes.extend_from_slice(part)))?;
    } else {
        input.str_iter()?.try_for_each(|part| part.map(|part| bytes.extend_from_slice(part.as_bytes())))?;
    }
    Ok(bytes)
}

/// Reads a float of 16 bits. For this, `minicbor` would need several more crates.
fn half(input: &mut Decoder<'_>) -> Result<f64, DecodeError> {
    let Some(&[_, high, low, ..]) = input.input().get(input.position()..) else { return Err(INVALID) };
    input.set_position(input.position() + 3);
    let fraction = f64::from(u16::from_be_bytes([high & 3, low]));
    let magnitude = match i32::from(high >> 2 & 31) {
        0 => fraction * 2f64.powi(-24),
        31 => f64::NAN,
        exponent => (1024.0 + fraction) * 2f64.powi(exponent - 25),
    };
    Ok(if high < 0x80 { magnitude } else { -magnitude })
}
