//! Compresses responses with the content coding that the client prefers.
//!
//! Small responses and streams of JSON lines are sent uncompressed. In a stream, an encoder would hold back events.

use std::{
    io::{self, Write as _},
    sync::Arc,
};

use axum::{body::Body, response::Response};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap, StatusCode, Version,
    header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, ETAG, HeaderValue, VARY},
};

use super::headers::{items, set_text};
use crate::{
    api::listen::{
        budget::{Account, Grant, attach, uncounted_bytes_max},
        panics::spawn_blocking,
    },
    base::error::ApiError,
};

/// Smallest response that is compressed, in bytes.
const ENCODED_BYTES_MIN: usize = 1_024;
/// Largest response that is compressed on the connection's own thread, in bytes.
const INLINE_BYTES_MAX: usize = 16 * 1024;
/// Higher levels save little on keys and values in base64.
const ZSTD_LEVEL: i32 = 1;

/// A content coding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Identity,
    Gzip,
    Zstd,
}

impl Encoding {
    /// Returns the supported coding with the highest weight in `Accept-Encoding`. At equal weight, zstd wins. Malformed
    /// entries are ignored.
    pub(crate) fn accepted(headers: &HeaderMap) -> Encoding {
        let (mut zstd, mut gzip, mut any) = (None, None, None);
        for (coding, weight) in items(headers, ACCEPT_ENCODING, b",").filter_map(weighted) {
            match coding {
                _ if coding.eq_ignore_ascii_case("zstd") => zstd = Some(weight),
                _ if coding.eq_ignore_ascii_case("gzip") || coding.eq_ignore_ascii_case("x-gzip") => {
                    gzip = Some(weight)
                }
                "*" => any = Some(weight),
                _ => {}
            }
        }
        let (zstd, gzip) = (zstd.or(any).unwrap_or(0.0), gzip.or(any).unwrap_or(0.0));
        match (zstd > 0.0, gzip > 0.0) {
            (true, _) if zstd >= gzip => Encoding::Zstd,
            (_, true) => Encoding::Gzip,
            _ => Encoding::Identity,
        }
    }

    /// Returns the name of the coding in `Content-Encoding`, or `None` for `Identity`.
    pub(crate) fn name(self) -> Option<HeaderValue> {
        match self {
            Encoding::Identity => None,
            Encoding::Gzip => Some(HeaderValue::from_static("gzip")),
            Encoding::Zstd => Some(HeaderValue::from_static("zstd")),
        }
    }

    /// Returns the memory that an encoder of this coding needs, in bytes.
    pub(crate) fn memory_bytes(self) -> usize {
        match self {
            Encoding::Identity => 0,
            Encoding::Gzip => 512 << 10,
            Encoding::Zstd => 1536 << 10,
        }
    }

    /// Encodes a whole response.
    pub(crate) fn whole(self, plain: &[u8]) -> io::Result<Vec<u8>> {
        Encoder::new(self)?.encode(plain.to_vec(), true)
    }
}

/// Returns true if a response is too small to be compressed, or a stream.
pub(crate) fn is_small(response: &Response) -> bool {
    response.body().size_hint().exact().is_none_or(|bytes| bytes < ENCODED_BYTES_MIN as u64)
}

/// Memory for the body of a response, in the extensions of the response.
#[derive(Clone)]
pub(crate) struct Reserved(pub(crate) Arc<Grant>);

/// Marks the response to a probe or a scrape, which must not wait for the memory of other clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SkipsQueue;

/// Compresses a complete response, unless it is small. A large body holds memory until the client has read it.
pub(crate) async fn encode(
    mut response: Response,
    (encoding, version): (Encoding, Version),
    account: &Account,
) -> Result<Response, ApiError> {
    let grant = response.extensions_mut().remove().and_then(|Reserved(grant)| Arc::into_inner(grant));
    if is_small(&response) {
        describe_omitted_body(&mut response, encoding);
        return Ok(response);
    }
    // Boxed to keep the future of every request small.
    Box::pin(encode_large(response, (encoding, version), grant, account)).await
}

async fn encode_large(
    response: Response,
    (encoding, version): (Encoding, Version),
    mut grant: Option<Grant>,
    account: &Account,
) -> Result<Response, ApiError> {
    let (mut head, body) = response.into_parts();
    let mut body = body.collect().await.map_err(|error| ApiError::Internal(error.to_string()))?.to_bytes();
    vary_by_encoding(&mut head.headers);
    if let Some(name) = encoding.name()
        && let Some(encoded) = encode_whole(body.clone(), encoding).await
    {
        head.headers.insert(CONTENT_ENCODING, name);
        weaken_tag(&mut head.headers);
        // axum announced the length of the plain text.
        head.headers.remove(CONTENT_LENGTH);
        body = encoded;
    }
    if grant.is_none() && body.len() > uncounted_bytes_max(version) {
        // One such response at a time bounds the memory of a connection that does not read.
        let skips_queue = head.extensions.get::<SkipsQueue>().is_some() && !account.connection().has_transfer();
        if skips_queue && let Some(transfer) = account.connection().begin_transfer(body.len() as u64) {
            return Ok(Response::from_parts(head, Body::from(attach(body, transfer))));
        }
        grant = Some(account.take(body.len()).await?);
    }
    if let Some(grant) = grant {
        body = grant.attach_response(body, account);
    }
    Ok(Response::from_parts(head, Body::from(body)))
}

/// Marks a response with status 304 whose omitted body is large enough to be compressed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OmitsLargeBody;

/// Gives a response with status 304 the headers that it would have with its body (RFC 9110, section 15.4.5).
fn describe_omitted_body(response: &mut Response, encoding: Encoding) {
    if response.status() == StatusCode::NOT_MODIFIED && response.extensions().get::<OmitsLargeBody>().is_some() {
        vary_by_encoding(response.headers_mut());
        if encoding.name().is_some() {
            weaken_tag(response.headers_mut());
        }
    }
}

/// Adds `Vary: accept-encoding`, unless the response has it.
fn vary_by_encoding(headers: &mut HeaderMap) {
    let mut names = headers.get_all(VARY).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    if !names.any(|name| name.trim_ascii().eq_ignore_ascii_case(b"accept-encoding")) {
        headers.append(VARY, HeaderValue::from_static("accept-encoding"));
    }
}

/// Makes the `ETag` of a compressed response weak. A strong tag identifies the exact bytes (RFC 9110, section 8.8.3).
fn weaken_tag(headers: &mut HeaderMap) {
    if let Some(tag) = headers.get(ETAG).filter(|tag| tag.as_bytes().starts_with(b"\"")) {
        let weak = format!("W/{}", String::from_utf8_lossy(tag.as_bytes()));
        set_text(headers, ETAG, &weak);
    }
}

/// Encodes a whole body. Returns `None` if that fails: the body is then sent uncompressed.
async fn encode_whole(plain: Bytes, encoding: Encoding) -> Option<Bytes> {
    let encoded = if plain.len() <= INLINE_BYTES_MAX {
        encoding.whole(&plain)
    } else {
        spawn_blocking(move || encoding.whole(&plain)).await.ok()?
    };
    encoded
        .map(Bytes::from)
        .map_err(|error| tracing::warn!(%error, "failed to compress a response, sending it as it is"))
        .ok()
}

/// Parses an item of `Accept-Encoding`. For `gzip;q=0.5`, returns `("gzip", 0.5)`.
fn weighted(item: &str) -> Option<(&str, f32)> {
    let mut parts = item.split(';').map(str::trim);
    let coding = parts.next().filter(|coding| !coding.is_empty())?;
    let mut weight = 1.0;
    for parameter in parts {
        if let Some((_, value)) = parameter.split_once('=').filter(|(name, _)| name.trim().eq_ignore_ascii_case("q")) {
            weight = value.trim().parse().ok().filter(|weight| (0.0..=1.0).contains(weight))?;
        }
    }
    Some((coding, weight))
}

/// An encoder for a response that is produced in pieces.
pub(crate) enum Encoder {
    Identity,
    Gzip(GzEncoder<Vec<u8>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
}

impl Encoder {
    pub(crate) fn new(encoding: Encoding) -> io::Result<Encoder> {
        Ok(match encoding {
            Encoding::Identity => Encoder::Identity,
            Encoding::Gzip => Encoder::Gzip(GzEncoder::new(Vec::new(), Compression::fast())),
            Encoding::Zstd => Encoder::Zstd(zstd::stream::write::Encoder::new(Vec::new(), ZSTD_LEVEL)?),
        })
    }

    /// Encodes a piece. Returns an empty vector while the encoder buffers its input.
    pub(crate) fn encode(&mut self, plain: Vec<u8>, is_last: bool) -> io::Result<Vec<u8>> {
        match self {
            Encoder::Identity => Ok(plain),
            Encoder::Gzip(encoder) => {
                encoder.write_all(&plain)?;
                if is_last {
                    encoder.try_finish()?;
                }
                Ok(std::mem::take(encoder.get_mut()))
            }
            Encoder::Zstd(encoder) => {
                encoder.write_all(&plain)?;
                if is_last {
                    encoder.do_finish()?;
                }
                Ok(std::mem::take(encoder.get_mut()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::io::Read as _;

    use super::*;

    fn accepted(field: &str) -> Encoding {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_str(field).unwrap());
        Encoding::accepted(&headers)
    }

    #[test]
    fn selects_the_supported_coding_with_the_highest_weight() {
        let cases = [
            ("", Encoding::Identity),
            ("identity", Encoding::Identity),
            ("br, deflate", Encoding::Identity),
            ("gzip", Encoding::Gzip),
            ("x-gzip", Encoding::Gzip),
            ("GZIP", Encoding::Gzip),
            ("gzip, deflate, br, zstd", Encoding::Zstd),
            ("zstd;q=0.5, gzip;q=0.8", Encoding::Gzip),
            ("zstd;q=0, gzip", Encoding::Gzip),
            ("gzip;q=0", Encoding::Identity),
            ("*", Encoding::Zstd),
            ("*;q=0.1, zstd;q=0", Encoding::Gzip),
            ("gzip;q=2", Encoding::Identity),
            ("gzip;q=x", Encoding::Identity),
            (" , ;q=1, gzip ; q = 0.3", Encoding::Gzip),
        ];
        for (field, expected) in cases {
            assert_eq!(accepted(field), expected, "{field:?}");
        }
        assert_eq!(Encoding::accepted(&HeaderMap::new()), Encoding::Identity);
    }

    #[test]
    fn encodes_pieces_that_decode_to_their_input() {
        let pieces: Vec<Vec<u8>> = (0..20u8).map(|number| vec![number; 10_000]).collect();
        for encoding in [Encoding::Identity, Encoding::Gzip, Encoding::Zstd] {
            let mut encoder = Encoder::new(encoding).unwrap();
            let mut encoded = Vec::new();
            for (at, piece) in pieces.iter().enumerate() {
                encoded.extend(encoder.encode(piece.clone(), at + 1 == pieces.len()).unwrap());
            }
            let mut decoded = Vec::new();
            match encoding {
                Encoding::Identity => decoded = encoded,
                Encoding::Gzip => _ = flate2::read::GzDecoder::new(&encoded[..]).read_to_end(&mut decoded).unwrap(),
                Encoding::Zstd => decoded = zstd::stream::decode_all(&encoded[..]).unwrap(),
            }
            assert_eq!(decoded, pieces.concat());
        }
    }
}
