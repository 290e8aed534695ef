//! Quotas of prefixes: `GET /quota` lists them, `PUT /quota/{prefix}` sets one, and `DELETE` removes it.

use std::collections::BTreeMap;

use axum::{body::Body, response::Response};
use bytes::Bytes;
use hyper::{
    Method, StatusCode,
    header::{ALLOW, HeaderValue},
};
use serde::de::IgnoredAny;

use super::{
    conditions,
    context::Context,
    entry::data,
    problem::{self, Failure, bad_request},
    target::decode_name,
    usage::write_named,
    write_result::Deleted,
};
use crate::{
    api::codec::write::{self, Array, Object},
    base::error::ApiError,
    features::usage::QuotaStatus,
    store::usage::Quota,
};

/// Path of the list of all quotas.
pub(super) const PATH: &str = "/quota";
const METHODS: &str = "GET, HEAD, PUT, DELETE";
const UNCONDITIONAL: &str = "A quota has no revision.";

/// Returns true if a path names quotas.
pub(super) fn owns(path: &str) -> bool {
    super::is_below(path, PATH)
}

pub(super) async fn dispatch(mut context: Context<'_>, body: Body) -> Result<Response, Failure> {
    let prefix = context.head.uri.path().strip_prefix("/quota/").map(decode_name).transpose()?;
    let prefix = prefix.or_else(|| context.parameters.take("prefix"));
    match (context.method(), prefix) {
        (&Method::GET, prefix) => list(context, prefix.unwrap_or_default()).await,
        (&Method::PUT, Some(prefix)) => set(context, prefix, body).await,
        (&Method::DELETE, Some(prefix)) => remove(context, prefix, body).await,
        (_, Some(_)) => Err(problem::method_not_allowed(METHODS)),
        (_, None) => Err(problem::method_not_allowed("GET, HEAD")),
    }
}

async fn list(mut context: Context<'_>, prefix: Bytes) -> Result<Response, Failure> {
    let is_stale = context.parameters.switch("stale", false)?;
    context.parameters.finish()?;
    let services = &context.api.services;
    let quotas = services.features.usage.quotas(&context.call.caller, &prefix, is_stale).await?;
    let (revision, mut text) = (services.kv.revision(), Vec::new());
    let mut object = Object::begin(&mut text);
    write::number(object.name("revision"), revision);
    let mut array = Array::begin(object.name("quotas"));
    quotas.into_iter().for_each(|status| write_status(array.item(), &status, &[]));
    array.end();
    object.end();
    text.push(b'\n');
    context.call.memory.reserve(text.len()).await?;
    let allowed = if services.features.usage.may_change_quotas(&context.call.caller) { METHODS } else { "GET, HEAD" };
    let mut response = context.respond(HeaderValue::from_static("application/json"), text, revision);
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    Ok(response)
}

async fn set(mut context: Context<'_>, prefix: Bytes, body: Body) -> Result<Response, Failure> {
    context.parameters.finish()?;
    conditions::refuse(context.headers(), UNCONDITIONAL)?;
    let body = context.read_body(body).await?;
    let json = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&body).trim_ascii_start();
    // serde would take an array as the fields in order.
    let quota = match json.first() {
        Some(b'{') => serde_json::from_slice::<Quota>(json).map_err(|error| error.to_string()),
        _ => Err("expected a JSON object".to_owned()),
    };
    let quota = quota.map_err(|error| {
        bad_request(format!(
            "The quota is invalid: {error:.300}. Send, for example, {{\"keys\":1000,\"bytes\":5000000}}."
        ))
    })?;
    let (services, caller) = (&context.api.services, context.call.caller.clone());
    let status = context.call.run(services.features.usage.set_quota(&caller, prefix, quota)).await?;
    let mut text = Vec::new();
    let named: BTreeMap<String, IgnoredAny> = serde_json::from_slice(json).unwrap_or_default();
    write_status(&mut text, &status, &Vec::from_iter(named.keys().map(String::as_str)));
    text.push(b'\n');
    Ok(context.respond(HeaderValue::from_static("application/json"), text, services.kv.revision()))
}

async fn remove(mut context: Context<'_>, prefix: Bytes, body: Body) -> Result<Response, Failure> {
    context.parameters.finish()?;
    conditions::refuse(context.headers(), UNCONDITIONAL)?;
    context.refuse_body(body).await?;
    let (services, caller) = (&context.api.services, context.call.caller.clone());
    match context.call.run(services.features.usage.change(&caller, prefix.clone(), None)).await {
        Err(ApiError::NoSuchPath(_)) => return Err(problem::no_quota(&prefix)),
        outcome => outcome?,
    }
    let revision = services.kv.revision();
    context.json(StatusCode::OK, &Deleted { revision, deleted: 1 }, revision)
}

/// Writes a quota. A missing limit is `null` if the request has `named` it, which confirms its removal.
fn write_status(out: &mut Vec<u8>, status: &QuotaStatus, named: &[&str]) {
    let QuotaStatus { prefix, quota, used, violations, is_complete } = status;
    let Quota { keys, bytes, writes_per_second, bytes_per_second, each_child, report_only } = *quota;
    let mut object = Object::begin(out);
    data(&mut object, ["prefix", "prefix64"], prefix);
    let names = ["keys", "bytes", "writes_per_second", "bytes_per_second"];
    for (name, limit) in names.into_iter().zip([keys, bytes, writes_per_second, bytes_per_second]) {
        match limit {
            Some(limit) => write::number(object.name(name), limit),
            None if named.contains(&name) => object.name(name).extend_from_slice(b"null"),
            None => {}
        }
    }
    write::bool(object.name("each_child"), each_child);
    write::bool(object.name("report_only"), report_only);
    if let Some((name, usage)) = used {
        write_named(object.name("used"), name, *usage);
    }
    if let Some(violations) = violations {
        write::number(object.name("violations"), *violations);
    }
    if !is_complete {
        write::bool(object.name("complete"), false);
    }
    object.end();
}
