//! Endpoints for operators: versions, health, metrics, debugging, the move from etcd, and the OpenAPI document.

/// Returns a value that serializes as an object with these fields. Unlike `json!`, it keeps their order.
macro_rules! object {
    ($($name:ident: $value:expr),* $(,)?) => {{
        #[allow(non_camel_case_types, reason = "each field has a type parameter with its own name")]
        let object = {
            #[derive(serde::Serialize)]
            struct Object<$($name),*> { $($name: $name),* }
            Object { $($name: $value),* }
        };
        object
    }};
}

pub(super) mod cluster;
pub(super) mod commands;
mod debug;
pub(super) mod memory;
mod observer;
mod pipeline;
mod usage;

use std::sync::Arc;

use axum::{
    Extension, Json, Router,
    extract::{Path, RawQuery, Request, State},
    middleware::{self, Next},
    response::Response,
    routing::{MethodRouter, get},
};
use bytes::Bytes;
use hyper::{StatusCode, header::HeaderValue};

use self::observer::Observer;
use super::{
    codec::{compression::SkipsQueue, reply, write},
    connection::{exchange::Exchange, state::Api},
    telemetry::meter::Meter,
};
use crate::{base::error::ApiError, cluster::node::Caller, features::follow::MigrationStatus, service::Check};

/// The OpenAPI document. It is generated from the .proto files, see `api/tests/openapi`.
pub(crate) const OPENAPI_DOCUMENT: &str = include_str!("../../../openapi/revgate.json");

const LIVE_CHECKS: [&str; 1] = ["serializable_read"];
const READY_CHECKS: [&str; 5] =
    ["data_corruption", "serializable_read", "linearizable_read", "non_learner", "disk_space"];

/// Returns the routes that every listener serves. They accept only GET and HEAD.
pub(crate) fn routes(api: &Arc<Api>) -> Router {
    let mut routes = Router::new();
    let endpoints: [(&[&str], MethodRouter<Arc<Api>>); 10] = [
        (&["/version"], get(version)),
        (&["/health"], get(health)),
        (&["/metrics"], get(metrics)),
        (&["/livez", "/livez/{check}"], get(live)),
        (&["/readyz", "/readyz/{check}"], get(ready)),
        (&["/debug/watchers"], get(debug::watchers)),
        (&["/debug/pipeline"], get(pipeline::pipeline)),
        (&["/debug/cluster"], get(cluster::cluster)),
        (&["/debug/usage"], get(usage::usage)),
        (&["/migration"], get(migration)),
    ];
    for (paths, endpoint) in endpoints {
        let endpoint = counted(api, paths[0], endpoint);
        routes = paths.iter().fold(routes, |routes, path| routes.route(path, endpoint.clone()));
    }
    routes.with_state(Arc::clone(api))
}

pub(crate) fn document_route(api: &Arc<Api>) -> Router {
    let document = async || {
        let document = Bytes::from_static(OPENAPI_DOCUMENT.as_bytes());
        reply::whole(StatusCode::OK, HeaderValue::from_static("application/json"), document)
    };
    let path = "/openapi.json";
    Router::new().route(path, counted(api, path, get(document))).with_state(Arc::clone(api))
}

/// Refuses methods other than GET and HEAD, counts requests under `path`, and lets them skip the queue for memory.
fn counted(api: &Arc<Api>, path: &'static str, endpoint: MethodRouter<Arc<Api>>) -> MethodRouter<Arc<Api>> {
    let refuse = async || reply::text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    let meter = Arc::new(Meter::new(path, &api.metrics));
    endpoint.fallback(refuse).layer(middleware::from_fn_with_state(meter, count))
}

async fn count(
    State(meter): State<Arc<Meter>>,
    Extension(Exchange { arrival, .. }): Extension<Exchange>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = next.run(request).await;
    response.extensions_mut().insert(SkipsQueue);
    meter.record(&arrival, response.status());
    response
}

async fn version(State(api): State<Arc<Api>>) -> Response {
    let versions = api.services.maintenance.versions();
    let mut body = Vec::new();
    let mut object = write::Object::begin(&mut body);
    object.string("etcdserver", &versions.server);
    object.string("etcdcluster", &versions.cluster);
    object.string("storage", &versions.storage);
    object.end();
    reply::json(StatusCode::OK, body)
}

async fn health(State(api): State<Arc<Api>>, RawQuery(query): RawQuery) -> Response {
    let query = query.unwrap_or_default();
    let serializable = values(&query, "serializable").iter().any(|value| value == "true");
    let reason = api.services.health.health(&values(&query, "exclude"), serializable).await.err();
    let healthy = if reason.is_none() { "true" } else { "false" };
    let status = if reason.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let mut body = Vec::new();
    let mut object = write::Object::begin(&mut body);
    object.string("health", healthy);
    write::string(object.name("reason"), reason.as_deref().unwrap_or_default());
    object.end();
    body.push(b'\n');
    reply::text(status, body)
}

async fn metrics(State(api): State<Arc<Api>>, observer: Observer) -> Response {
    api.services.status.measure_memory();
    match api.metrics.render().and_then(|text| Ok([text, observer.usage_metrics()?].concat())) {
        Ok(text) => {
            let content_type = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
            reply::whole(StatusCode::OK, content_type, Bytes::from(text))
        }
        Err(error) => reply::text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

async fn migration(State(api): State<Arc<Api>>, observer: Observer) -> Result<Json<MigrationStatus>, ApiError> {
    let (migration, anybody) = (&api.services.features.migration, Caller::default());
    migration.status(if migration.is_status_public() { &anybody } else { observer.caller()? }).map(Json)
}

async fn live(State(api): State<Arc<Api>>, check: Option<Path<String>>, RawQuery(query): RawQuery) -> Response {
    let query = query.unwrap_or_default();
    let Some(excluded) = excluded(&LIVE_CHECKS, check.as_deref(), &query) else { return reply::not_found() };
    report(&api.services.health.live_checks(&excluded).await, is_verbose(&query))
}

async fn ready(State(api): State<Arc<Api>>, check: Option<Path<String>>, RawQuery(query): RawQuery) -> Response {
    let query = query.unwrap_or_default();
    let Some(excluded) = excluded(&READY_CHECKS, check.as_deref(), &query) else { return reply::not_found() };
    report(&api.services.health.ready_checks(&excluded, check.is_some()).await, is_verbose(&query))
}

/// Returns the names of the checks to skip. With `only`, these are all other checks; without it, those that the query
/// excludes. Returns `None` if `only` is not a known check.
fn excluded(known: &[&str], only: Option<&String>, query: &str) -> Option<Vec<String>> {
    let Some(only) = only else { return Some(values(query, "exclude")) };
    known
        .contains(&only.as_str())
        .then(|| known.iter().filter(|name| *name != only).map(|name| (*name).into()).collect())
}

fn is_verbose(query: &str) -> bool {
    query.split('&').any(|pair| pair == "verbose" || pair.starts_with("verbose="))
}

fn report(checks: &[Check], verbose: bool) -> Response {
    let healthy = checks.iter().all(|check| check.failure.is_none());
    let mut text = String::new();
    if verbose || !healthy {
        for check in checks {
            text += &match &check.failure {
                None => format!("[+]{} ok\n", check.name),
                Some(failure) => format!("[-]{} failed: {failure}\n", check.name),
            };
        }
    }
    if !healthy {
        text.push('\n');
        return reply::text(StatusCode::SERVICE_UNAVAILABLE, text);
    }
    text += "ok\n";
    reply::text(StatusCode::OK, text)
}

/// Returns all values of a query parameter. The parameters of these endpoints need no percent-decoding.
fn values(query: &str, name: &str) -> Vec<String> {
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.filter(|(key, _)| *key == name).map(|(_, value)| value.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use http_body_util::BodyExt as _;

    use super::*;

    async fn body_of(reply: Response) -> (u16, String) {
        let status = reply.status().as_u16();
        let bytes = reply.into_body().collect().await.expect("an answer's body cannot fail").to_bytes();
        (status, String::from_utf8(bytes.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn reports_checks_like_etcd() {
        crate::base::clock::watchdog::arm();
        let good = Check { name: "serializable_read", failure: None };
        let bad = Check { name: "linearizable_read", failure: Some("etcdserver: no leader".into()) };
        assert_eq!(body_of(report(std::slice::from_ref(&good), false)).await, (200, "ok\n".into()));
        assert_eq!(
            body_of(report(std::slice::from_ref(&good), true)).await,
            (200, "[+]serializable_read ok\nok\n".into())
        );
        let (status, text) = body_of(report(&[good, bad], false)).await;
        assert_eq!(status, 503);
        assert_eq!(text, "[+]serializable_read ok\n[-]linearizable_read failed: etcdserver: no leader\n\n");
    }

    #[test]
    fn returns_all_values_of_a_query_parameter() {
        assert_eq!(values("exclude=NOSPACE&verbose&exclude=CORRUPT", "exclude"), ["NOSPACE", "CORRUPT"]);
        assert!(values("", "exclude").is_empty());
    }
}
