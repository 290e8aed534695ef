//! Reads the value of one key, or waits for its change.

use std::{convert::Infallible, time::Duration};

use axum::{body::Body, response::Response};
use bytes::Bytes;
use futures_util::stream;
use hyper::{
    StatusCode,
    header::{HeaderName, HeaderValue},
};
use tokio::time::Instant;

use super::{
    changes::WatchedKeys,
    conditions, content_type,
    context::{Context, forbid_storing, set_etag},
    decode,
    entry::{Values, write_stamped_entry},
    events::{EventFormat, EventWriter},
    history,
    parameters::WAIT_MAX,
    problem::{Failure, bad_request, not_found},
    time,
};
use crate::{
    api::{
        codec::compression::{self, OmitsLargeBody},
        pipeline::watch::Watcher,
        request::options::preferences,
    },
    base::{input::parse_duration, proto::etcdserverpb::RangeRequest},
};

const LEASE_HEADER: HeaderName = HeaderName::from_static("revgate-lease");

/// Returns the value of a key, or its entry.
pub(super) async fn get(mut context: Context<'_>, key: Bytes) -> Result<Response, Failure> {
    if context.parameters.switch("history", false)? {
        return Box::pin(history::get(context, key)).await;
    }
    let revision = time::revision(&mut context, "revision", 1).await?.unwrap_or_default();
    let serializable = context.parameters.switch("stale", false)?;
    let as_entry = context.parameters.switch("meta", false)?;
    let requested_type = context.parameters.text("type")?.map(|text| content_type::parse(&text)).transpose()?;
    let deadline = wait_requested(&mut context)?.map(|wait| Instant::now() + wait);
    let values = decode::requested(&mut context.parameters, true)?;
    context.parameters.finish()?;
    if values.are_decoded() && requested_type.is_some() {
        return Err(bad_request("Use either 'decode' or 'type'."));
    }

    let request = RangeRequest { key, revision, serializable, ..Default::default() };
    let (store_revision, kv, is_known) = loop {
        let (store_revision, found) = context.read_key(&request).await?;
        let known_revision = found.as_ref().map(|kv| conditions::is_known(context.headers(), kv.mod_revision));
        let is_known = known_revision.transpose()?.unwrap_or(false);
        // A client that sends `If-None-Match` waits for a change. Without the header, it waits until the key exists.
        let has_news = if conditions::names_known(context.headers())? { !is_known } else { found.is_some() };
        if !has_news && let Some(deadline) = deadline.filter(|deadline| Instant::now() < *deadline) {
            // A client that waits must not hold memory.
            drop(found);
            context.call.memory.release();
            Box::pin(wait_for_change(&mut context, &request, store_revision, deadline)).await?;
            continue;
        }
        break (store_revision, found.ok_or_else(|| not_found(&request.key).read_at(store_revision))?, is_known);
    };
    conditions::check_read(context.headers(), &kv.key, kv.mod_revision)
        .map_err(|failure| failure.read_at(store_revision))?;
    let stamp = as_entry.then(|| context.api.services.kv.stamps().of_version(&kv.key, kv.mod_revision)).flatten();
    let decoded = match values {
        Values::Decoded { show_secrets } => {
            let text = Box::pin(decode::key(context.call, kv.clone(), stamp.clone(), show_secrets, as_entry)).await;
            text.map_err(|failure| failure.read_at(store_revision))?
        }
        _ => None,
    };
    let mut response = if let Some(text) = decoded {
        context.respond(HeaderValue::from_static("application/json"), text, store_revision)
    } else if as_entry {
        let mut entry = Vec::new();
        write_stamped_entry(&mut entry, (&kv).into(), Values::Raw, stamp);
        entry.push(b'\n');
        context.respond(HeaderValue::from_static("application/json"), entry, store_revision)
    } else {
        let content_type = requested_type.unwrap_or_else(|| content_type::of_value(&kv.key, &kv.value));
        context.respond(content_type, kv.value, store_revision)
    };
    set_etag(&mut response, kv.mod_revision)?;
    if is_known {
        set_not_modified(&mut response);
    }
    if deadline.is_some() {
        forbid_storing(&mut response);
    }
    if kv.lease != 0 {
        response.headers_mut().insert(LEASE_HEADER, kv.lease.into());
    }
    Ok(response)
}

/// Turns a response into status 304.
fn set_not_modified(response: &mut Response) {
    if !compression::is_small(response) {
        response.extensions_mut().insert(OmitsLargeBody);
    }
    *response.status_mut() = StatusCode::NOT_MODIFIED;
    // For an empty body, axum would announce the length 0, which a cache could apply to its stored value.
    *response.body_mut() = Body::from_stream(stream::empty::<Result<Bytes, Infallible>>());
}

/// Returns the maximum time to wait for a change, from the parameter `wait` or the header `Prefer`.
fn wait_requested(context: &mut Context<'_>) -> Result<Option<Duration>, Failure> {
    if let Some(wait) = context.parameters.wait()? {
        return Ok(Some(wait));
    }
    let wait =
        preferences(context.headers()).find_map(|preference| parse_duration(preference.strip_prefix("wait=")?).ok());
    Ok(wait.map(|wait| wait.min(WAIT_MAX)))
}

/// Waits for a change of the key after a revision, until the deadline.
async fn wait_for_change(
    context: &mut Context<'_>,
    read: &RangeRequest,
    revision: i64,
    deadline: Instant,
) -> Result<(), Failure> {
    let (watcher, writer) = (
        Watcher::of(context.call)?,
        EventWriter { format: EventFormat::Lines, values: Values::Omitted, with_time: false },
    );
    let mut keys = WatchedKeys {
        watcher,
        writer,
        key: read.key.clone(),
        range_end: Bytes::new(),
        selection: None,
        with_previous: false,
        is_stale: read.serializable,
        reserved: None,
    };
    let mut changes = keys.changes_after(revision).await?;
    context.wait(changes.wait(deadline)).await?;
    Ok(())
}
