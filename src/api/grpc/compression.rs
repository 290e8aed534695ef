//! Decompresses gRPC requests. Responses are never compressed, which the protocol allows.

use std::io::{self, Read as _, Write};

use flate2::bufread::MultiGzDecoder;
use hyper::{HeaderMap, header::HeaderName};

use crate::base::error::ApiError;

static ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
/// Value of the header `grpc-accept-encoding`.
pub(super) const ACCEPTED_ENCODINGS: &str = "identity,gzip";

/// The compression of those messages of a call whose compression flag is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Compression {
    Identity,
    Gzip,
}

impl Compression {
    /// Reads the header `grpc-encoding`.
    pub(super) fn of(headers: &HeaderMap) -> Result<Compression, ApiError> {
        match headers.get(&ENCODING).map(|value| value.as_bytes()) {
            None | Some(b"") => Ok(Compression::Identity),
            Some(name) if name.eq_ignore_ascii_case(b"identity") => Ok(Compression::Identity),
            Some(name) if name.eq_ignore_ascii_case(b"gzip") => Ok(Compression::Gzip),
            Some(name) => Err(ApiError::Unimplemented(format!(
                "grpc: Decompressor is not installed for grpc-encoding \"{}\"",
                name[..name.len().min(100)].escape_ascii()
            ))),
        }
    }

    /// Decompresses a message whose `flag` is not 0 into `out`. Returns its size, which is at most `bytes_max`.
    pub(super) fn inflate(
        self,
        flag: u8,
        message: &[u8],
        bytes_max: usize,
        out: &mut impl Write,
    ) -> Result<usize, ApiError> {
        let malformed = |what: &str| ApiError::Malformed(format!("malformed request: {what}"));
        if flag != 1 {
            return Err(malformed("the compression flag of the message is neither 0 nor 1"));
        }
        if self == Compression::Identity {
            return Err(malformed("the message is compressed, but `grpc-encoding: gzip` is missing"));
        }
        let max = bytes_max as u64;
        match io::copy(&mut MultiGzDecoder::new(message).take(max.saturating_add(1)), out) {
            Ok(received) if received > max => Err(ApiError::MessageTooLarge { received, max }),
            Ok(received) => Ok(received as usize),
            Err(error) => Err(malformed(&format!("failed to decompress the message: {error}"))),
        }
    }
}
