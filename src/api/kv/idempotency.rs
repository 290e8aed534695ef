//! Decodes the header `Idempotency-Key`, and the parameter for the life of its record.

use bytes::Bytes;
use hyper::header::HeaderValue;

use super::{
    context::Context,
    problem::{Failure, bad_request},
};
use crate::{
    api::request::writes::IDEMPOTENCY_KEY, base::input::parse_ttl, service::IdempotencyKey,
    store::idempotency::TTL_MAX_SECS,
};

/// Maximum length of a key without its quotes, in bytes.
const KEY_BYTES_MAX: usize = 255;
/// A parameter and no header, so that a member of 1.2 refuses the write instead of ignoring its key.
const TTL_PARAMETER: &str = "idempotency_ttl";

/// Takes the idempotency key of a write, if it has one.
pub(super) fn take(context: &mut Context<'_>) -> Result<Option<IdempotencyKey>, Failure> {
    let mut lines = context.headers().get_all(IDEMPOTENCY_KEY).into_iter();
    let Some(line) = lines.next() else {
        if context.parameters.contains(TTL_PARAMETER) {
            return Err(bad_request(format!("The parameter '{TTL_PARAMETER}' needs the header Idempotency-Key.")));
        }
        return Ok(None);
    };
    let key = parse(line).filter(|_| lines.next().is_none()).ok_or_else(|| {
        bad_request(format!("Idempotency-Key needs one random value of 1 to {KEY_BYTES_MAX} bytes, such as a UUID."))
    })?;
    let ttl_secs = context.parameters.parsed(TTL_PARAMETER, |text| {
        let secs = u32::try_from(parse_ttl(text)?).ok().filter(|secs| (1..=TTL_MAX_SECS).contains(secs));
        secs.ok_or_else(|| format!("expected 1 to {TTL_MAX_SECS} seconds"))
    })?;
    Ok(Some(context.api.services.kv.idempotency_key(key, ttl_secs.unwrap_or(TTL_MAX_SECS))))
}

/// Returns a bare key, or the content of a quoted one, as in RFC 9651.
fn parse(line: &HeaderValue) -> Option<Bytes> {
    let text = line.as_bytes().trim_ascii();
    let key = match text.strip_prefix(b"\"") {
        Some(quoted) => unescape(quoted.strip_suffix(b"\"")?)?,
        None => text.to_vec(),
    };
    // Scripts with an empty variable would all share one key.
    (!key.trim_ascii().is_empty() && key.len() <= KEY_BYTES_MAX).then(|| key.into())
}

fn unescape(quoted: &[u8]) -> Option<Vec<u8>> {
    let (mut bytes, mut key) = (quoted.iter().copied(), Vec::with_capacity(quoted.len()));
    while let Some(byte) = bytes.next() {
        key.push(match byte {
            b'\\' => bytes.next().filter(|escaped| matches!(escaped, b'"' | b'\\'))?,
            b'"' => return None,
            byte => byte,
        });
    }
    Some(key)
}
