//! Limits on the size and the depth of a value, and on the memory of its decoded form.
//!
//! Two bytes of input can describe a map that occupies hundreds of bytes. The decoders therefore build every part of
//! their result through a [`Budget`].

use serde_json::{Map, Value};

/// Size of the largest value that is decoded. The API server accepts requests of up to 3 MiB.
pub(crate) const DECODED_VALUE_BYTES_MAX: usize = 4 << 20;

/// Maximum nesting. The margin to the 128 levels of `serde_json` lets a client read an object inside a response.
pub(super) const DEPTH_MAX: usize = 100;

const MEMORY_BYTES_MIN: usize = 128 << 10;
const MEMORY_BYTES_PER_BYTE: usize = 128;
const MEMORY_BYTES_MAX: usize = 128 << 20;
/// Memory outside the budget: the field lists of the messages in use, and the resource version.
const UNCOUNTED_BYTES: usize = 64 << 10;

// Upper bounds, with the unused capacity of the collection and the text of a number.
const FIRST_ENTRY_BYTES: usize = 704;
const ENTRY_BYTES: usize = 192;
const FIRST_ELEMENT_BYTES: usize = 192;
const ELEMENT_BYTES: usize = 112;
const ALLOCATION_BYTES: usize = 32;
const INDENT_BYTES: usize = 2;

/// The reason why a value cannot be decoded. The text never contains a part of the object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("the object is damaged: {0}")]
    Damaged(&'static str),
    #[error("the object is too large to decode: the limit is {} MiB", DECODED_VALUE_BYTES_MAX >> 20)]
    TooLarge,
    #[error("the object is too large to decode: it has too many parts for its size")]
    TooManyParts,
    #[error("the object is too deep to decode: the limit is {DEPTH_MAX} levels")]
    TooDeep,
    #[error("the object is compressed with the unknown algorithm {0}")]
    UnknownCompression(u8),
}

/// Returns a bound on the memory for decoding a value of this size, including the JSON text of the result.
pub(crate) fn memory_bytes_max(value_bytes: usize) -> usize {
    value_bytes.saturating_mul(MEMORY_BYTES_PER_BYTE).saturating_add(MEMORY_BYTES_MIN).min(MEMORY_BYTES_MAX)
}

/// Returns the depth of the values in a list or a map that is at `depth`.
pub(super) fn descend(depth: usize) -> Result<usize, DecodeError> {
    if depth < DEPTH_MAX { Ok(depth + 1) } else { Err(DecodeError::TooDeep) }
}

/// The memory that is left for one decoded value and its text.
pub(super) struct Budget {
    bytes_left: usize,
}

impl Budget {
    pub(super) fn for_value(value_bytes: usize) -> Self {
        // A parser may hold one more copy of a string, in a buffer that grows by doubling.
        let buffer_bytes = value_bytes.saturating_mul(3);
        Self { bytes_left: (memory_bytes_max(value_bytes) - UNCOUNTED_BYTES).saturating_sub(buffer_bytes) }
    }

    fn spend(&mut self, bytes: usize) -> Result<(), DecodeError> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(DecodeError::TooManyParts)?;
        Ok(())
    }

    /// Copies a text. The cost includes its escapes in JSON, and the indentation of its lines in YAML.
    pub(super) fn string(&mut self, text: &str, depth: usize) -> Result<String, DecodeError> {
        let printed_bytes = text.bytes().map(|byte| match byte {
            b'\n' => 2 + depth,
            b'"' | b'\\' => 2,
            ..0x20 | 0x7f => 6,
            _ => 1,
        });
        self.spend(ALLOCATION_BYTES + text.len() + 2 * printed_bytes.sum::<usize>())?;
        Ok(text.to_owned())
    }

    /// Like `string`, for a value. Invalid UTF-8 becomes replacement characters, as in Go's JSON.
    pub(super) fn text(&mut self, bytes: &[u8], depth: usize) -> Result<Value, DecodeError> {
        self.string(&String::from_utf8_lossy(bytes), depth).map(Value::String)
    }

    pub(super) fn base64(&mut self, bytes: &[u8]) -> Result<Value, DecodeError> {
        self.spend(ALLOCATION_BYTES + 3 * base64_simd::STANDARD.encoded_length(bytes.len()))?;
        Ok(base64_simd::STANDARD.encode_to_string(bytes).into())
    }

    pub(super) fn push(&mut self, list: &mut Vec<Value>, value: Value, depth: usize) -> Result<(), DecodeError> {
        self.spend(if list.is_empty() { FIRST_ELEMENT_BYTES } else { ELEMENT_BYTES } + INDENT_BYTES * depth)?;
        list.push(value);
        Ok(())
    }

    pub(super) fn insert(
        &mut self,
        map: &mut Map<String, Value>,
        key: &str,
        value: Value,
        depth: usize,
    ) -> Result<(), DecodeError> {
        self.spend(if map.is_empty() { FIRST_ENTRY_BYTES } else { ENTRY_BYTES } + INDENT_BYTES * depth)?;
        map.insert(self.string(key, depth)?, value);
        Ok(())
    }
}
