//! The history of a key: every version that is still stored.

use axum::response::Response;
use bytes::Bytes;
use hyper::header::HeaderValue;

use super::{
    context::Context,
    entry::{write_entry, write_key},
    page::{query_with_token, set_link},
    problem::{Failure, not_found},
};
use crate::{
    api::json::write::{self, Array, Object},
    error::ApiError,
};

/// Maximum number of versions on a page.
const VERSIONS_MAX: i64 = 1_000;
/// A page ends when its values reach this size, in bytes. The last value may exceed the limit. Each version repeats
/// the key, so the same limit applies to all copies of the key together.
const HISTORY_BYTES_MAX: usize = 1 << 20;
/// Memory that is reserved for a history, in bytes: for its values, and for the text of the response.
const MEMORY_BYTES: usize = 4 << 20;

/// Returns a page of the stored versions of a key, newest first.
pub(super) async fn get(mut context: Context<'_, '_>, key: Bytes) -> Result<Response, Failure> {
    let limit = context.parameters.number("limit", 1)?.unwrap_or(VERSIONS_MAX).min(VERSIONS_MAX);
    let with_values = context.parameters.switch("values", true)?;
    // The token of a page is the revision of the last version on the previous page.
    let before = context.parameters.number("continue", 1)?;
    context.parameters.finish()?;
    context.memory.reserve(MEMORY_BYTES).await?;
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let kv = &context.api().services.kv;
    let history =
        kv.history_before(&context.caller, key.clone(), before.unwrap_or(i64::MAX), limit, HISTORY_BYTES_MAX).await?;
    if history.versions.is_empty() {
        let is_compacted = before.is_some() && history.compact_revision > 0;
        return Err(if is_compacted { ApiError::Compacted.into() } else { not_found(&key) });
    }
    let mut text = Vec::new();
    let mut object = Object::begin(&mut text);
    write::number(object.name("revision"), history.revision);
    write::number(object.name("compact_revision"), history.compact_revision.max(0));
    let mut versions = Array::begin(object.name("history"));
    for (revision, version) in &history.versions {
        match version {
            Some(kv) => write_entry(versions.item(), kv.into(), with_values),
            None => {
                let mut deletion = Object::begin(versions.item());
                write_key(&mut deletion, &key);
                write::number(deletion.name("revision"), *revision);
                write::bool(deletion.name("deleted"), true);
                deletion.end();
            }
        }
    }
    versions.end();
    let last = history.versions.last().filter(|_| history.more);
    let next = last.map(|(revision, _)| query_with_token(context.head.uri.query().unwrap_or_default(), revision));
    if let Some(next) = &next {
        write::bool(object.name("more"), true);
        write::string(object.name("next"), next);
    }
    object.end();
    text.push(b'\n');
    let mut response = context.respond(HeaderValue::from_static("application/json"), text, history.revision);
    set_link(&mut response, next, true);
    Ok(response)
}
