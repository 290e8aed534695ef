//! Serves the JavaScript client, so that a page needs no build. The module has no stored data, so every page may load it.

use std::sync::Arc;

use axum::{Extension, Router, routing::get};
use hyper::{
    StatusCode,
    header::{ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS},
};

use crate::{
    api::{connection::exchange::Exchange, request::access::CLIENT_MODULE_PATH as PATH, telemetry::meter::Meter},
    base::metrics::Metrics,
};

const MODULE: &str = include_str!("../../../clients/javascript/revgate.mjs");

pub(super) fn route(metrics: &Metrics) -> Router {
    let meter = Arc::new(Meter::new(PATH, metrics));
    let module = async move |Extension(exchange): Extension<Exchange>| {
        meter.record(&exchange.arrival, StatusCode::OK);
        let kind = "text/javascript; charset=utf-8";
        ([(CONTENT_TYPE, kind), (X_CONTENT_TYPE_OPTIONS, "nosniff"), (ACCESS_CONTROL_ALLOW_ORIGIN, "*")], MODULE)
    };
    Router::new().route(PATH, get(module))
}
