//! `GET /debug/watchers`: the watch streams of this member, those with the largest lag first.
//!
//! The response is text, or JSON with `?format=json`. It names users and their addresses, so it requires the role
//! `root` if authentication is enabled. Listeners for metrics need no user for this route.

use std::sync::Arc;

use axum::{
    Json,
    extract::{RawQuery, State},
    response::{IntoResponse as _, Response},
};
use hyper::StatusCode;
use serde::Serialize;

use super::values;
use crate::{
    api::{codec::reply, connection::state::Api, operator::observer::Observer},
    base::error::ApiError,
    store::watch::{HubReport, StreamReport},
};

/// Number of streams in a report if the query sets no `limit`. Limits above `STREAMS_MAX` are lowered to it.
const STREAMS_DEFAULT: usize = 100;
const STREAMS_MAX: usize = 10_000;

/// Responds to `GET /debug/watchers`.
pub(super) async fn watchers(
    State(api): State<Arc<Api>>,
    observer: Observer,
    RawQuery(query): RawQuery,
) -> Result<Response, ApiError> {
    let query = query.unwrap_or_default();
    let limit = values(&query, "limit").first().map_or(Ok(STREAMS_DEFAULT), |limit| limit.parse());
    let limit = limit.map_err(|_| ApiError::Malformed("limit is not a number".into()))?;
    let report = api.services.watch.report(observer.caller()?, limit.min(STREAMS_MAX)).await?;
    if values(&query, "format").iter().any(|format| format == "json") {
        return Ok(Json(json(&report)).into_response());
    }
    Ok(reply::text(StatusCode::OK, text(&report)))
}

fn json(report: &HubReport) -> impl Serialize {
    let streams = report.streams.iter().map(|stream| {
        object! {
            stream: stream.number,
            peer: peer(stream),
            user: &stream.client.user,
            age_seconds: stream.age.as_secs(),
            watches: stream.watches,
            lagging: stream.lagging,
            lag_revisions: stream.lag_revisions,
            queued_deliveries: stream.queued_deliveries,
            queued_bytes: stream.queued_bytes,
        }
    });
    object! {
        // A string, like all 64-bit numbers in the JSON API.
        revision: report.revision.to_string(),
        streams_total: report.streams_total,
        streams: Vec::from_iter(streams),
    }
}

fn text(report: &HubReport) -> String {
    let mut text = format!(
        "revision {}, {} of {} watch streams, those that lag most first\n\n\
         {:>10} {:<24} {:<16} {:>8} {:>8} {:>8} {:>12} {:>10} {:>12}\n",
        report.revision,
        report.streams.len(),
        report.streams_total,
        "stream",
        "peer",
        "user",
        "age s",
        "watches",
        "lagging",
        "lag revs",
        "queued",
        "queued bytes"
    );
    for stream in &report.streams {
        text += &format!(
            "{:>10} {:<24} {:<16} {:>8} {:>8} {:>8} {:>12} {:>10} {:>12}\n",
            stream.number,
            peer(stream),
            stream.client.user.escape_debug().to_string(),
            stream.age.as_secs(),
            stream.watches,
            stream.lagging,
            stream.lag_revisions,
            stream.queued_deliveries,
            stream.queued_bytes
        );
    }
    text
}

/// Returns the address of the client, or `member` for the member's own streams, which serve locks and elections.
pub(super) fn peer(stream: &StreamReport) -> String {
    stream.client.peer.map_or_else(|| "member".to_owned(), |peer| peer.to_string())
}
