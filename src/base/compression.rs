//! Fast compression of log entries, snapshots and the saved key index, as frames of zstd.
//!
//! Each frame has its plain size and a checksum. Data that does not shrink stays as it is, and costs only a sample.

use std::io;

use zstd::{
    bulk,
    zstd_safe::{CParameter, get_frame_content_size},
};

const LEVEL: i32 = 1;
/// A match reaches back `2 ^ WINDOW_LOG` bytes at most. This bounds the memory of a compressor.
const WINDOW_LOG: u32 = 17;
/// Upper bound for the memory of a [`Compressor`], in bytes.
pub(crate) const COMPRESSOR_BYTES: u64 = 640 << 10;
/// A frame must save at least this part of the plain size.
const SAVING_DIVISOR: usize = 8;
const FRAME_MAGIC: [u8; 4] = [0x28, 0xB5, 0x2F, 0xFD];
const SAMPLE_BYTES: usize = 256;
/// A sample of random bytes has about 162 different values, and one of text has less than 100.
const SAMPLE_VALUES_MAX: usize = 140;

/// Returns false if a sample shows that the data is encrypted or compressed.
pub(crate) fn may_shrink(plain: &[u8]) -> bool {
    // An even step could meet the same field of each record or page.
    let step = (plain.len() / SAMPLE_BYTES).saturating_sub(1) | 1;
    let mut is_seen = [false; 256];
    for byte in plain.iter().step_by(step).take(SAMPLE_BYTES) {
        is_seen[usize::from(*byte)] = true;
    }
    is_seen.into_iter().filter(|is_seen| *is_seen).count() <= SAMPLE_VALUES_MAX
}

/// Returns true if the bytes begin like a frame.
pub(crate) fn is_frame(bytes: &[u8]) -> bool {
    bytes.starts_with(&FRAME_MAGIC)
}

/// Returns false if no frame begins anywhere in the bytes.
pub(crate) fn may_contain_frame(bytes: &[u8]) -> bool {
    memchr::memchr_iter(FRAME_MAGIC[0], bytes).any(|at| is_frame(&bytes[at..]))
}

/// Returns the plain size that a frame declares. Fails if it exceeds `bytes_max`.
pub(crate) fn plain_bytes(frame: &[u8], bytes_max: usize) -> io::Result<usize> {
    let invalid = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
    let declared = get_frame_content_size(frame).ok().flatten();
    let declared = declared.ok_or_else(|| invalid("compressed data has an invalid header".into()))?;
    let bytes = usize::try_from(declared).ok().filter(|bytes| *bytes <= bytes_max);
    bytes.ok_or_else(|| invalid(format!("compressed data has {declared} bytes, but at most {bytes_max} are allowed")))
}

/// The state of the compression, which is allocated at its first use.
#[derive(Default)]
pub(crate) struct Compressor(Option<bulk::Compressor<'static>>);

impl Compressor {
    /// Returns a frame, or `None` if it would save too little.
    pub(crate) fn compress(&mut self, plain: &[u8]) -> Option<Vec<u8>> {
        let context = match &mut self.0 {
            Some(context) => context,
            empty => empty.insert(new_context().ok()?),
        };
        // The compression fails as soon as the frame exceeds this capacity.
        let mut frame = Vec::with_capacity(plain.len() - plain.len() / SAVING_DIVISOR);
        context.compress_to_buffer(plain, &mut frame).ok()?;
        Some(frame)
    }
}

fn new_context() -> io::Result<bulk::Compressor<'static>> {
    let mut context = bulk::Compressor::new(LEVEL)?;
    context.set_parameter(CParameter::WindowLog(WINDOW_LOG))?;
    context.include_checksum(true)?;
    Ok(context)
}

/// The state of the decompression, which is allocated at its first use.
#[derive(Default)]
pub(crate) struct Decompressor(Option<bulk::Decompressor<'static>>);

impl Decompressor {
    /// Returns the content of a frame. Fails if the frame is damaged, or has more than `bytes_max` plain bytes.
    pub(crate) fn decompress(&mut self, frame: &[u8], bytes_max: usize) -> io::Result<Vec<u8>> {
        let mut plain = Vec::with_capacity(plain_bytes(frame, bytes_max)?);
        let context = match &mut self.0 {
            Some(context) => context,
            empty => empty.insert(bulk::Decompressor::new()?),
        };
        let damaged =
            |error| io::Error::new(io::ErrorKind::InvalidData, format!("compressed data is damaged: {error}"));
        context.decompress_to_buffer(frame, &mut plain).map_err(damaged)?;
        Ok(plain)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::iter::repeat_with;

    use super::*;

    fn text(bytes: usize) -> Vec<u8> {
        let lines = (0_u64..).flat_map(|n| format!("\"uid\":\"{:x}\",", n.wrapping_mul(0x9E37_79B9)).into_bytes());
        lines.take(bytes).collect()
    }

    #[test]
    fn text_shrinks_and_random_bytes_do_not() {
        let (mut rng, mut compressor) = (fastrand::Rng::with_seed(1), Compressor::default());
        for bytes in [2_048, 4_096, 15_000, 1 << 20] {
            let (plain, random) = (text(bytes), Vec::from_iter(repeat_with(|| rng.u8(..)).take(bytes)));
            assert!(may_shrink(&plain) && !may_shrink(&random), "{bytes}");
            assert_eq!(compressor.compress(&random), None);
            let frame = compressor.compress(&plain).unwrap();
            assert!(is_frame(&frame) && frame.len() < bytes / 2, "{bytes}");
            assert_eq!(Decompressor::default().decompress(&frame, bytes).unwrap(), plain);
        }
        assert!(compressor.0.unwrap().context_mut().sizeof() as u64 <= COMPRESSOR_BYTES);
    }

    #[test]
    fn a_frame_cannot_exceed_its_bound() {
        let frame = Compressor::default().compress(&[0; 100_000]).unwrap();
        let mut decompressor = Decompressor::default();
        assert!(decompressor.decompress(&frame, 99_999).unwrap_err().to_string().contains("at most 99999"));
        assert!(decompressor.decompress(&frame.repeat(2), usize::MAX).is_err(), "a second frame has no declared space");
        let without_size = zstd::stream::encode_all(&[0; 1 << 20][..], LEVEL).unwrap();
        assert!(decompressor.decompress(&without_size, usize::MAX).is_err());
    }

    #[test]
    fn a_damaged_frame_never_yields_other_data() {
        let plain = text(3_000);
        let (frame, mut decompressor) = (Compressor::default().compress(&plain).unwrap(), Decompressor::default());
        for bit in 0..frame.len() * 8 {
            let mut damaged = frame.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(decompressor.decompress(&damaged, 1 << 20).ok().is_none_or(|found| found == plain), "bit {bit}");
            assert!(decompressor.decompress(&frame[..bit / 8], 1 << 20).is_err());
        }
    }
}
