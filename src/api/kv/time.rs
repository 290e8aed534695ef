//! Reads at a time: the parameter `at`, and `GET /revision`.

use axum::response::Response;
use hyper::{Method, StatusCode, header::HeaderName};
use serde::Serialize;

use super::{
    context::Context,
    problem::{self, Failure, bad_request},
};
use crate::{
    base::{
        error::ApiError,
        input::{format_time, parse_time},
    },
    store::members::LINEAGE_HEADER,
};

/// Path that converts a time to a revision.
pub(super) const REVISION_PATH: &str = "/revision";

#[derive(Debug, Serialize)]
struct Resolved {
    revision: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    precision_seconds: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    clock_jump: Option<[String; 2]>,
}

/// Returns the revision at a time, or the current one.
pub(super) async fn show(mut context: Context<'_>) -> Result<Response, Failure> {
    if context.method() != Method::GET {
        return Err(problem::method_not_allowed("GET, HEAD"));
    }
    let (at, is_stale) = (take_time(&mut context)?, context.parameters.switch("stale", false)?);
    context.parameters.finish()?;
    let kv = &context.api.services.kv;
    let revision = kv.revision_at(&context.call.caller, at, is_stale).await?;
    let time = kv.stamps().of(revision).map(|stamp| format_time(stamp.millis));
    let doubt = at.map(|millis| kv.doubt_at(millis, revision)).unwrap_or_default();
    let (precision_seconds, clock_jump) =
        (Some(doubt.secs).filter(|secs| *secs > 0), doubt.jump.map(|times| times.map(format_time)));
    let resolved = Resolved { revision, time, precision_seconds, clock_jump };
    let mut response = context.json(StatusCode::OK, &resolved, kv.revision())?;
    response
        .headers_mut()
        .extend(kv.lineage().map(|lineage| (HeaderName::from_static(LINEAGE_HEADER), lineage.into())));
    Ok(response)
}

/// Takes the parameter with this name, which contains a revision of at least `min`, or else the parameter `at`.
pub(super) async fn revision(context: &mut Context<'_>, name: &'static str, min: i64) -> Result<Option<i64>, Failure> {
    let (revision, at) = (context.parameters.number(name, min)?, take_time(context)?);
    if at.is_none() {
        return Ok(revision);
    }
    if revision.is_some() {
        return Err(bad_request(format!("Use either '{name}' or 'at'.")));
    }
    let is_stale = context.parameters.is_on("stale");
    let revision = Box::pin(context.api.services.kv.revision_at(&context.call.caller, at, is_stale)).await?;
    context.resolved_revision = Some(revision);
    Ok(Some(revision))
}

/// Takes the parameter `at`. Returns milliseconds since the Unix epoch.
fn take_time(context: &mut Context<'_>) -> Result<Option<u64>, Failure> {
    let kv = &context.api.services.kv;
    Ok(context.parameters.parsed("at", |text| parse_time(text, kv.unix_time()))?.map(|time| time.as_millis() as u64))
}

/// Returns true if a failure says that the history no longer reaches a time.
pub(super) fn is_compacted(failure: &Failure) -> bool {
    matches!(failure, Failure::Service(ApiError::Compacted))
}
