//! The history of a key: every version that is still stored.

use std::sync::Arc;

use axum::response::Response;
use bytes::Bytes;
use hyper::header::HeaderValue;

use super::{
    context::Context,
    decode::{self, Batch},
    entry::{Values, write_fields, write_key, write_stamp},
    page::{query_with_token, set_link},
    problem::{Failure, not_found},
};
use crate::{
    api::codec::write::{self, Array, Object},
    base::{error::ApiError, kubernetes::plain_bytes, task::pool::run_blocking},
    store::mvcc::{KeyHistory, StampReader},
};

/// Maximum number of versions on a page.
const VERSIONS_MAX: i64 = 1_000;
/// A page ends when its values reach this size, in bytes. The last value may exceed the limit. Each version repeats
/// the key, so the same limit applies to all copies of the key together.
const HISTORY_BYTES_MAX: usize = 1 << 20;
/// Memory that is reserved for a history, in bytes: for its values, and for the text of the response.
const HISTORY_MEMORY_BYTES: usize = 4 << 20;

/// Returns a page of the stored versions of a key, newest first.
pub(super) async fn get(mut context: Context<'_>, key: Bytes) -> Result<Response, Failure> {
    let limit = context.parameters.number("limit", 1)?.unwrap_or(VERSIONS_MAX).min(VERSIONS_MAX);
    let with_values = context.parameters.switch("values", true)?;
    let values = decode::requested(&mut context.parameters, with_values)?;
    // The token of a page is the revision of the last version on the previous page.
    let before = context.parameters.number("continue", 1)?;
    context.parameters.finish()?;
    context.call.memory.reserve(HISTORY_MEMORY_BYTES).await?;
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let kv = &context.api.services.kv;
    let mut history =
        kv.history(&context.call.caller, key.clone(), before.unwrap_or(i64::MAX), limit, HISTORY_BYTES_MAX).await?;
    if history.versions.is_empty() {
        let is_compacted = before.is_some() && history.compact_revision > 0;
        return Err(if is_compacted { ApiError::Compacted.into() } else { not_found(&key).read_at(history.revision) });
    }
    let (revision, query) = (history.revision, context.head.uri.query().unwrap_or_default());
    let (text, next) = if values.are_decoded() {
        let batch =
            Batch::of(history.versions.iter().map(|(_, kv)| kv.as_ref().map_or(0, |kv| plain_bytes(&kv.value))));
        history.more |= batch.entries < history.versions.len();
        history.versions.truncate(batch.entries);
        let decode_bytes = decode::memory_bytes(batch.largest_bytes);
        context.call.memory.reserve(HISTORY_MEMORY_BYTES.saturating_add(decode_bytes)).await?;
        let (connection, query) = (Arc::clone(&context.call.connection), query.to_owned());
        let write = move || Ok(write_page(&key, &history, values, connection.api().services.kv.stamps(), &query));
        run_blocking((), write).await?
    } else {
        write_page(&key, &history, values, kv.stamps(), query)
    };
    let mut response = context.respond(HeaderValue::from_static("application/json"), text, revision);
    set_link(&mut response, next, true)?;
    Ok(response)
}

/// Returns the text of a page, and the query of the next one. A page with decoded values can end early.
fn write_page(
    key: &[u8],
    history: &KeyHistory,
    values: Values,
    mut stamps: StampReader<'_>,
    query: &str,
) -> (Vec<u8>, Option<String>) {
    let mut text = Vec::new();
    let mut object = Object::begin(&mut text);
    write::number(object.name("revision"), history.revision);
    write::number(object.name("compact_revision"), history.compact_revision.max(0));
    let mut versions = Array::begin(object.name("history"));
    let mut written = 0;
    for (revision, version) in &history.versions {
        let out = versions.item();
        let mut entry = Object::begin(out);
        match version {
            Some(kv) => write_fields(&mut entry, kv.into(), values),
            None => {
                write_key(&mut entry, key);
                write::number(entry.name("revision"), *revision);
                write::bool(entry.name("deleted"), true);
            }
        }
        write_stamp(&mut entry, stamps.of_version(key, *revision));
        entry.end();
        written += 1;
        if values.are_decoded() && out.len() >= HISTORY_BYTES_MAX {
            break;
        }
    }
    versions.end();
    let last = history.versions[..written].last().filter(|_| history.more || written < history.versions.len());
    let next = last.map(|(revision, _)| query_with_token(query, revision));
    if let Some(next) = &next {
        write::bool(object.name("more"), true);
        write::string(object.name("next"), next);
    }
    object.end();
    text.push(b'\n');
    (text, next)
}
