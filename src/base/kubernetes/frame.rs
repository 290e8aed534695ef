//! Unpacks the frame in which the API server stores a compressed object (KEP-6264).
//!
//! A frame has the prefix, a byte for the algorithm, and the CRC32C of all its other bytes. The rest is the plain
//! object, or its size as a varint and a raw DEFLATE stream.

use std::borrow::Cow;

use crc32c::{crc32c, crc32c_append};
use flate2::{Decompress, FlushDecompress, Status};

use super::{
    limits::{DECODED_VALUE_BYTES_MAX, DecodeError},
    wire,
};

pub(super) const PREFIX: &[u8] = b"\0k8s";
const STORED: u8 = 0;
const DEFLATE: u8 = 1;

struct Frame<'a> {
    algorithm: u8,
    checksum: u32,
    body: &'a [u8],
}

impl Frame<'_> {
    fn parse(value: &[u8]) -> Option<Frame<'_>> {
        let (&algorithm, rest) = value.strip_prefix(PREFIX)?.split_first()?;
        let (checksum, body) = rest.split_first_chunk()?;
        Some(Frame { algorithm, checksum: u32::from_le_bytes(*checksum), body })
    }

    fn is_intact(&self) -> bool {
        let head = crc32c_append(crc32c(PREFIX), &[self.algorithm]);
        crc32c_append(head, self.body) == self.checksum
    }
}

/// Returns the size of a value or of its inflated content, whichever is larger, without inflating it. The memory and
/// the work of decoding depend on this size.
pub(crate) fn plain_bytes(value: &[u8]) -> usize {
    let deflated = Frame::parse(value).filter(|frame| frame.algorithm == DEFLATE);
    let declared = deflated.and_then(|frame| split_size(frame.body).ok());
    declared.map_or(0, |(bytes, _)| bytes).max(value.len())
}

/// Returns the content of a frame.
pub(super) fn unpack(value: &[u8]) -> Result<Cow<'_, [u8]>, DecodeError> {
    let frame = Frame::parse(value).ok_or(DecodeError::Damaged("its compression frame is incomplete"))?;
    if !frame.is_intact() {
        return Err(DecodeError::Damaged("its compression frame has a wrong checksum"));
    }
    match frame.algorithm {
        STORED => Ok(frame.body.into()),
        DEFLATE => inflate(frame.body).map(Cow::from),
        unknown => Err(DecodeError::UnknownCompression(unknown)),
    }
}

/// Returns the plain size that the body of a frame declares, and its stream.
fn split_size(mut body: &[u8]) -> Result<(usize, &[u8]), DecodeError> {
    let bytes = wire::take_varint(&mut body).map_err(|_| DecodeError::Damaged("its compression frame has no size"))?;
    let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes <= DECODED_VALUE_BYTES_MAX);
    Ok((bytes.ok_or(DecodeError::TooLarge)?, body))
}

fn inflate(body: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let (bytes, stream) = split_size(body)?;
    // The inflater stops at the capacity. One more byte reveals a stream that is too long.
    let mut plain = Vec::with_capacity(bytes + 1);
    match Decompress::new(false).decompress_vec(stream, &mut plain, FlushDecompress::Finish) {
        Ok(Status::StreamEnd) if plain.len() == bytes => Ok(plain),
        Ok(_) => Err(DecodeError::Damaged("its compressed data does not have the declared size")),
        Err(_) => Err(DecodeError::Damaged("its compressed data is invalid")),
    }
}
