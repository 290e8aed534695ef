//! Folders: lists all keys with a prefix.

use std::sync::atomic::{AtomicI64, Ordering};

use axum::response::Response;
use hyper::header::CONTENT_TYPE;

use super::{
    context::{Context, SAFE_HEADERS},
    decode,
    formats::{FolderWriter, Format},
    page::{Content, page},
    problem::{Failure, REVISION_HEADER, bad_request},
    target::Target,
    time,
};
use crate::{
    api::{
        codec::{compression::Encoding, range_writer::RangeWriter},
        pipeline::range,
    },
    base::proto::etcdserverpb::{RangeRequest, ResponseHeader},
    service::NameFilter,
};

/// Number of keys on a page, unless the client sets a limit.
const LIMIT_DEFAULT: i64 = 1_000;
const LIMIT_MAX: i64 = 10_000;

/// Returns the keys of a folder or a selection: a page of entries, or all of them in another format.
pub(super) async fn list(mut context: Context<'_>, target: Target) -> Result<Response, Failure> {
    let revision = time::revision(&mut context, "revision", 1).await?.unwrap_or_default();
    let parameters = &mut context.parameters;
    let limit = parameters.number("limit", 1)?;
    let with_values = parameters.switch("values", true)?;
    let values = decode::requested(parameters, with_values)?;
    let format = parameters.text("as")?.map(|text| Format::parse(&text)).transpose()?;
    let delimiter = parameters.take("delimiter");
    let filter =
        NameFilter { contains: parameters.take("contains").unwrap_or_default(), selection: target.selection() };
    let (key, range_end) = target.range();
    let request = RangeRequest {
        revision,
        serializable: parameters.switch("stale", false)?,
        r#continue: parameters.text("continue")?.unwrap_or_default(),
        keys_only: !with_values || format == Some(Format::Keys),
        key,
        range_end,
        ..Default::default()
    };
    parameters.finish()?;
    if limit.is_some_and(|limit| limit > LIMIT_MAX) {
        return Err(bad_request(format!("The parameter 'limit' exceeds {LIMIT_MAX}.")));
    }
    if !with_values && matches!(format, Some(Format::Map | Format::Values)) {
        return Err(bad_request("?as=map and ?as=values need the values. To list only the names, use ?as=keys"));
    }
    if values.are_decoded() && format.is_some() {
        return Err(bad_request("Use either 'decode' or 'as'."));
    }
    if delimiter.is_some() && filter.selection.is_some() {
        return Err(bad_request("The parameter 'delimiter' needs one folder, and no 'match'."));
    }
    let has_patterns = filter.selection.as_ref().is_some_and(|selection| !selection.patterns().is_empty());
    let is_search = has_patterns || !filter.contains.is_empty();
    let format = format.map(|format| FolderWriter::new(format, target.prefix_bytes(), with_values, is_search));
    let content = match (delimiter, format) {
        (None, None) => Content::Entries { values, with_count: !is_search },
        (None, Some(format)) if limit.is_none() => return whole(context, request, filter, format).await,
        (None, Some(format)) => Content::Formatted(format),
        (Some(delimiter), None) if !delimiter.is_empty() => {
            Content::Level { prefix_bytes: target.prefix_bytes(), delimiter, values }
        }
        (Some(_), None) => return Err(bad_request("The parameter 'delimiter' is empty.")),
        (Some(_), Some(_)) => return Err(bad_request("Use either 'delimiter' or 'as'.")),
    };
    if matches!(content, Content::Level { .. }) && is_search {
        return Err(bad_request("Use either 'delimiter' or 'contains'."));
    }
    let request = RangeRequest { limit: limit.unwrap_or(LIMIT_DEFAULT), ..request };
    page(context, request, filter, content).await
}

/// Returns the whole folder. The response of a large folder is sent while the folder is read.
async fn whole(
    context: Context<'_>,
    request: RangeRequest,
    filter: NameFilter,
    format: FolderWriter,
) -> Result<Response, Failure> {
    let (content_type, revision) = (format.content_type(), request.revision);
    let listed_revision = AtomicI64::new(0);
    let writer = |header: ResponseHeader| {
        let revision = if revision > 0 { revision } else { header.revision };
        listed_revision.store(revision, Ordering::Relaxed);
        RangeWriter::list(header, Box::new(format.at(revision)))
    };
    let text = range::read(context.call, &request, filter, writer).await?;
    let mut response = range::respond(context.call, text, Encoding::accepted(context.headers()));
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response.headers_mut().insert(REVISION_HEADER, listed_revision.into_inner().into());
    response.headers_mut().extend(SAFE_HEADERS);
    Ok(response)
}
