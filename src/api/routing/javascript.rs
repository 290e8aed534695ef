//! Serves the JavaScript client, so that a page needs no build. The module has no stored data, and needs no login.

use std::sync::Arc;

use axum::{Extension, Router, routing::get};
use hyper::{
    StatusCode,
    header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS},
};

use crate::{
    api::{connection::exchange::Exchange, telemetry::meter::Meter},
    metrics::Metrics,
};

const PATH: &str = "/revgate.mjs";
const MODULE: &str = include_str!("../../../clients/javascript/revgate.mjs");

pub(super) fn route(metrics: &Metrics) -> Router {
    let meter = Arc::new(Meter::new(PATH, metrics));
    let module = async move |Extension(exchange): Extension<Exchange>| {
        meter.record(&exchange.arrival, StatusCode::OK);
        ([(CONTENT_TYPE, "text/javascript; charset=utf-8"), (X_CONTENT_TYPE_OPTIONS, "nosniff")], MODULE)
    };
    Router::new().route(PATH, get(module))
}
