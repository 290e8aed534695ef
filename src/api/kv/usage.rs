//! `?usage`: the sizes of a folder and of its children.

use axum::response::Response;
use bytes::Bytes;
use hyper::header::HeaderValue;

use super::{
    context::Context,
    entry::data,
    problem::{Failure, bad_request},
};
use crate::{
    api::codec::write::{self, Array, Object},
    store::usage::Usage,
};

/// Number of listed children, unless the client sets a limit.
const LIMIT_DEFAULT: i64 = 1_000;
const LIMIT_MAX: i64 = 10_000;
/// Memory that is reserved for each child that may be listed, in bytes.
const CHILD_MEMORY_BYTES: usize = 3 << 10;

/// Returns the usage of a folder.
pub(super) async fn show(mut context: Context<'_>, prefix: Bytes) -> Result<Response, Failure> {
    let limit = context.parameters.number("limit", 1)?.unwrap_or(LIMIT_DEFAULT);
    let is_stale = context.parameters.switch("stale", false)?;
    context.parameters.finish()?;
    if limit > LIMIT_MAX {
        return Err(bad_request(format!("The parameter 'limit' exceeds {LIMIT_MAX}.")));
    }
    context.call.memory.reserve(limit as usize * CHILD_MEMORY_BYTES).await?;
    let service = &context.api.services.features.usage;
    let folder = Box::pin(service.folder(&context.call.caller, (&prefix, limit as usize), is_stale)).await?;
    let mut text = Vec::new();
    let mut object = Object::begin(&mut text);
    write::number(object.name("revision"), folder.revision);
    write_sizes(&mut object, folder.total);
    let mut children = Array::begin(object.name("children"));
    folder.children.iter().for_each(|(name, usage)| write_named(children.item(), name, *usage));
    children.end();
    let mut other = Object::begin(object.name("other"));
    write_sizes(&mut other, folder.other);
    other.end();
    write::bool(object.name("complete"), folder.is_complete);
    object.end();
    text.push(b'\n');
    Ok(context.respond(HeaderValue::from_static("application/json"), text, folder.revision))
}

/// Writes an object with the name and the sizes of a prefix or a key.
pub(super) fn write_named(out: &mut Vec<u8>, name: &[u8], usage: Usage) {
    let mut object = Object::begin(out);
    data(&mut object, ["name", "name64"], name);
    write_sizes(&mut object, usage);
    object.end();
}

fn write_sizes(object: &mut Object<'_>, Usage { keys, bytes, history_bytes }: Usage) {
    write::number(object.name("keys"), keys);
    write::number(object.name("bytes"), bytes);
    write::number(object.name("history_bytes"), history_bytes);
}
