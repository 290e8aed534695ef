//! Properties of the parsers for the fuzz targets. Each function panics if its property does not hold.

mod request;
mod socket;

use std::{sync::Arc, time::Duration};

use hyper::{HeaderMap, header::HeaderValue};

pub use self::{request::request, socket::socket};
use super::{
    codec::{mapping::REWRITERS, split::Splitter},
    request::{credentials, options},
};
use crate::{
    base::{clock::SystemClock, error::Code},
    store::auth::JwtTokens,
};

/// Reads a text as a message of the type that the first byte selects. If the text is accepted, the message must be the
/// same after it was written and read again.
pub fn request_body(data: &[u8]) {
    let Some((choice, text)) = data.split_first() else { return };
    let (_, rewrite) = REWRITERS[usize::from(*choice) % REWRITERS.len()];
    let Ok(written) = rewrite(text) else { return };
    let again = rewrite(&written).expect("a written message can be read");
    assert_eq!(String::from_utf8_lossy(&again), String::from_utf8_lossy(&written));
}

/// Divides a stream into pieces. The splitter must find the same values, or fail with the same error, as in the whole
/// stream. The first byte selects the division and the limit for values.
pub fn request_stream(data: &[u8]) {
    let Some((choice, stream)) = data.split_first() else { return };
    let bytes_max = if choice & 1 == 0 { 32 } else { 1 << 20 };
    let mut pieces = Vec::new();
    let (mut rest, mut step) = (stream, usize::from(*choice) + 1);
    while !rest.is_empty() {
        step = (step * 5 + 3) % 17;
        let (piece, after) = rest.split_at(step.min(rest.len()));
        pieces.push(piece);
        rest = after;
    }
    let (whole, cut) = (values(&[stream], bytes_max), values(&pieces, bytes_max));
    assert_eq!(whole, cut, "{}", String::from_utf8_lossy(stream));
}

/// Returns the values of a stream, and the error that ended it.
fn values(pieces: &[&[u8]], bytes_max: usize) -> (Vec<Vec<u8>>, Option<Code>) {
    let mut splitter = Splitter::new(bytes_max);
    let mut values = Vec::new();
    for (piece, ended) in pieces.iter().map(|piece| (*piece, false)).chain([(&[][..], true)]) {
        splitter.push(piece);
        loop {
            match splitter.next_value(ended) {
                Ok(Some(value)) => values.push(value.to_vec()),
                Ok(None) => break,
                Err(error) => return (values, Some(error.code())),
            }
        }
    }
    (values, None)
}

/// Reads credentials and a timeout from headers, whose values are separated by newlines in `data`. Each token that is
/// found must be part of a header, and must fail the verification, because the fuzzer does not know the signing key.
pub fn headers(data: &[u8]) {
    thread_local! {
        static TOKENS: JwtTokens = JwtTokens::new(
            Arc::new(SystemClock::new()), "HS256", None, Some(b"a secret of the fuzz targets' own"), Duration::from_secs(60),
        ).expect("a secret of any length will do");
    }
    let names = ["authorization", "grpc-timeout", "cookie", "sec-websocket-protocol", "grpc-metadata-token"];
    let mut headers = HeaderMap::new();
    for (name, value) in names.into_iter().zip(data.split(|byte| *byte == b'\n')) {
        if let Ok(value) = HeaderValue::from_bytes(value)
            && !value.is_empty()
        {
            headers.insert(name, value);
        }
    }
    for caller in [credentials::of_request(&headers, None), credentials::of_socket(&headers, None)] {
        let Some(token) = caller.token else { continue };
        assert_eq!(token, token.trim());
        // An unreadable header gives an empty token.
        let sent = token.is_empty()
            || headers.values().any(|value| String::from_utf8_lossy(value.as_bytes()).contains(&token));
        assert!(sent, "{token:?} of {headers:?}");
        TOKENS.with(|tokens| assert!(tokens.identify_any(&token).is_err(), "{token:?}"));
    }
    match options::client_timeout(&headers) {
        // The header may be present without a deadline: an empty value and 0 set none.
        Ok(timeout) => assert!(timeout.is_none() || headers.contains_key("grpc-timeout")),
        Err(error) => assert_eq!(error.code(), Code::InvalidArgument),
    }
}

/// Reads the bytes as frames of another member.
pub fn frames(data: &[u8]) {
    super::peer::frame::fuzz(data);
}

/// Reads the bytes as the commands of a log entry, which may be compressed.
pub fn entry(data: &[u8]) {
    crate::cluster::consensus::compressed_commands::fuzz(data);
}
