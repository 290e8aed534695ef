//! One key: reads, writes and deletes its value.

use std::{convert::Infallible, time::Duration};

use axum::{body::Body, response::Response};
use bytes::Bytes;
use futures_util::stream;
use hyper::{
    StatusCode,
    header::{HeaderName, HeaderValue},
};
use serde::Serialize;
use tokio::time::Instant;

use super::{
    changes::WatchedKeys,
    conditions::{self, Condition, Conditions},
    content_type,
    context::{Context, forbid_storing, set_etag},
    decode,
    entry::{Values, write_entry},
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
    input::parse_duration,
    member::wrong_outcome,
    proto::{
        etcdserverpb::{
            DeleteRangeRequest, PutRequest, RangeRequest, ResponseHeader, TxnRequest, TxnResponse, request_op::Request,
        },
        revgatepb::Extension,
    },
    service::{
        new_lease,
        simple_txn::{first_entry, operation},
    },
};

const LEASE_HEADER: HeaderName = HeaderName::from_static("revgate-lease");

/// Response to a write.
#[derive(Debug, Default, Serialize)]
pub(super) struct Written {
    revision: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    /// TTL of the lease, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<i64>,
}

impl Written {
    pub(super) fn deleted(revision: i64, deleted: i64) -> Written {
        Written { revision, deleted: Some(deleted), ..Written::default() }
    }
}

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
    let decoded = match values {
        Values::Decoded { show_secrets } => Box::pin(decode::key(context.call, kv.clone(), show_secrets, as_entry))
            .await
            .map_err(|failure| failure.read_at(store_revision))?,
        _ => None,
    };
    let mut response = if let Some(text) = decoded {
        context.respond(HeaderValue::from_static("application/json"), text, store_revision)
    } else if as_entry {
        let mut entry = Vec::new();
        write_entry(&mut entry, (&kv).into(), true);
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

/// Sets the value of a key to the request body.
pub(super) async fn put(mut context: Context<'_>, key: Bytes, body: Body) -> Result<Response, Failure> {
    let leases = &context.api.services.lease;
    let lease = context.parameters.parsed("lease", |text| match leases.resolve(text.parse()?)? {
        0 => Err("no lease has the ID 0".into()),
        lease => Ok(lease),
    })?;
    let ttl = context.parameters.ttl()?;
    context.parameters.finish()?;
    if lease.is_some() && ttl.is_some() {
        return Err(bad_request("Use either 'lease' or 'ttl'."));
    }
    let conditions = Conditions::for_write(context.headers())?;
    let value = context.read_body(body).await?;

    let mut extension = ttl.map(new_lease).map_or_else(Extension::default, Extension::with_lease);
    let lease = lease.or(extension.leases.first().map(|lease| lease.id)).unwrap_or_default();
    let put = PutRequest { key: key.clone(), value, lease, ..Default::default() };
    context.call.record.put(&put);
    let is_unconditional = conditions.all().is_empty();
    let (header, condition) = if is_unconditional && ttl.is_none() {
        (context.call.execute(put).await?.header, None)
    } else if is_unconditional && context.api.services.core.has_extensions() {
        let caller = context.call.caller.clone();
        let put = Box::pin(context.api.services.kv.extended_put(&caller, put, &mut extension));
        (context.call.run(put).await?.header, None)
    } else {
        let put = Request::RequestPut(put);
        let write = Box::pin(write_if(&mut context, &conditions, key.clone(), put, &mut extension));
        let (response, condition) = write.await?;
        (response.header, condition)
    };
    let revision = revision_of(header);
    let is_new = match condition {
        None => context.api.services.kv.was_created(&key, revision),
        Some(condition) => condition == Condition::Missing,
    };
    let granted = extension.leases.first();
    let (lease, ttl) = granted.map(|lease| (lease.id.to_string(), lease.ttl_secs)).unzip();
    written(context, Written { revision, lease, ttl, deleted: None }, is_new)
}

fn written(context: Context<'_>, written: Written, is_new: bool) -> Result<Response, Failure> {
    let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
    let revision = written.revision;
    let mut response = context.json(status, &written, revision)?;
    set_etag(&mut response, revision)?;
    Ok(response)
}

/// Deletes a key. A missing key is an error only if `If-Match` requires the key.
pub(super) async fn delete(mut context: Context<'_>, key: Bytes, body: Body) -> Result<Response, Failure> {
    if context.parameters.contains("recursive") {
        return Err(bad_request("?recursive deletes a folder, whose name ends with a slash: /kv/FOLDER/?recursive"));
    }
    context.parameters.finish()?;
    let conditions = Conditions::for_write(context.headers())?;
    context.refuse_body(body).await?;
    let delete = DeleteRangeRequest { key: key.clone(), ..Default::default() };
    context.call.record.delete_range(&delete);
    let (header, deleted) = if conditions.all().is_empty() {
        let response = context.call.execute(delete).await?;
        (response.header, response.deleted)
    } else {
        let delete = Request::RequestDeleteRange(delete);
        let (response, condition) = write_if(&mut context, &conditions, key, delete, &mut Extension::default()).await?;
        (response.header, i64::from(condition != Some(Condition::Missing)))
    };
    let revision = revision_of(header);
    context.json(StatusCode::OK, &Written::deleted(revision, deleted), revision)
}

/// Executes a write in a txn, unless all conditions fail for the key. Also returns the condition that has held.
pub(super) async fn write_if(
    context: &mut Context<'_>,
    conditions: &Conditions,
    key: Bytes,
    write: Request,
    extension: &mut Extension,
) -> Result<(TxnResponse, Option<Condition>), Failure> {
    let mut condition = conditions.all().first().copied();
    // All compares of a txn must hold, so each txn tries one condition. A failed txn returns the current revision.
    for _ in 0..=2 * conditions.all().len() {
        let mut txn = TxnRequest { success: vec![operation(write.clone())], ..Default::default() };
        if let Some(condition) = condition {
            let current = RangeRequest { key: key.clone(), keys_only: true, ..Default::default() };
            txn.compare = vec![condition.compare(key.clone())];
            txn.failure = vec![operation(Request::RequestRange(current))];
        }
        let response = context.execute_txn(txn, extension).await?;
        if response.succeeded {
            return Ok((response, condition));
        }
        let found = response.responses.first().and_then(first_entry);
        condition = conditions.check(&key, found.map_or(0, |kv| kv.mod_revision))?;
    }
    // A key never returns to a revision, and is missing at most once between two of them. So the loop has enough tries.
    Err(wrong_outcome("conditional write").into())
}

pub(super) fn revision_of(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
