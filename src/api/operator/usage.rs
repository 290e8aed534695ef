//! `GET /debug/usage`: the recent writes by prefix and by user, and the growth of the store.

use std::sync::Arc;

use axum::{
    Json,
    extract::State,
    response::{IntoResponse as _, Response},
};

use super::observer::Observer;
use crate::{
    api::connection::state::Api,
    base::error::ApiError,
    features::usage::UsageReport,
    store::usage::{WriteCounts, Writer},
};

pub(super) async fn usage(State(api): State<Arc<Api>>, observer: Observer) -> Result<Response, ApiError> {
    if observer.lacks_names() {
        return Err(ApiError::Forbidden("this report names keys: request it at a URL for clients".into()));
    }
    let UsageReport { window, activity, used_bytes, quota_bytes, sizes, .. } =
        api.services.features.usage.report(observer.caller()?)?;
    let text = crate::store::usage::name_text;
    let row = |writer: Option<Writer<'_>>, WriteCounts { writes, bytes }| {
        object! {
            prefix: writer.map(|writer| text(writer.group)),
            user: writer.map(|writer| text(writer.user)),
            writes_per_second: writes as f64 / window.as_secs_f64(),
            bytes_per_second: bytes as f64 / window.as_secs_f64(),
            last_key: writer.map(|writer| text(writer.last_key)),
        }
    };
    let writers = activity.writers().into_iter().map(|writer| row(Some(writer), writer.counts));
    let other = (activity.other.writes > 0).then(|| row(None, activity.other));
    let prefixes = sizes.sample.groups.iter().zip(&sizes.forecast.rates).map(|((name, usage), rate)| {
        object! {
            prefix: text(name),
            keys: usage.keys,
            bytes: usage.bytes,
            history_bytes: usage.history_bytes,
            growth_bytes_per_second: *rate,
        }
    });
    let report = object! {
        window_seconds: window.as_secs_f64(),
        used_bytes: used_bytes,
        quota_bytes: quota_bytes,
        full_in_seconds: sizes.forecast.full_in_secs,
        growing_prefix: sizes.forecast.growing.as_ref().map(|(name, _)| text(name)),
        advice: sizes.forecast.advice(),
        writers: Vec::from_iter(writers.chain(other)),
        prefixes: Vec::from_iter(prefixes),
    };
    Ok(Json(report).into_response())
}
