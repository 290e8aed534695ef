//! The plain HTTP API: every key has a URL, and values are raw bytes.
//!
//! `/kv/app/name` is the key `app/name`, and `/kv/app/` is the folder of all keys that start with `app/`. The API uses
//! the same services as `/v3`, so revisions, permissions and limits are the same.

mod changes;
mod conditions;
mod content_type;
mod context;
mod entry;
pub(crate) mod event_source;
mod events;
mod folder;
mod formats;
mod history;
mod lock;
mod page;
mod parameters;
mod problem;
mod start;
mod target;
mod txn;
mod update;
mod value;
mod watch;

use std::sync::Arc;

use axum::{
    Extension, Router,
    body::Body,
    extract::Request,
    response::{IntoResponse as _, Response},
    routing::{any, get},
};
use hyper::{
    Method, StatusCode,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, HeaderMap,
        HeaderValue,
    },
    http::request::Parts,
};

use self::{context::Context, parameters::Parameters, problem::Failure, target::Target};
use super::{
    exchange::Exchange,
    json::call::within,
    request::{options::CallOptions, writes},
    state::Api,
    telemetry::{
        meter::{Call, Meter},
        record::CallRecord,
    },
};

/// Returns true if a path belongs to this API. Such a path contains a key, so it must reach the routes unchanged.
pub(crate) fn owns(path: &str) -> bool {
    path == "/kv" || path.starts_with("/kv/") || path.starts_with("/lock/")
}

/// Lets web pages of other origins send conditions and read revisions, if `headers` already allow the origin.
pub(crate) fn allow_headers(headers: &mut HeaderMap) {
    const ALLOWED: &str = "accept, content-type, authorization, if-match, if-none-match, prefer";
    if headers.contains_key(ACCESS_CONTROL_ALLOW_ORIGIN) {
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static(ALLOWED));
        let exposed = HeaderValue::from_static("etag, link, revgate-lease, revgate-revision");
        headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
    }
}

/// Returns the routes of the API. They accept every method, because the allowed methods depend on the target.
pub(crate) fn routes(api: &Arc<Api>) -> Router {
    let route = |name| {
        let meter = Arc::new(Meter::new(name, &api.metrics));
        any(move |Extension(exchange): Extension<Exchange>, request: Request| {
            respond(Arc::clone(&meter), exchange, request)
        })
    };
    let keys = route("/kv/{key}");
    let start = Arc::new(Meter::new("/", &api.metrics));
    Router::new()
        .route(
            "/",
            get(async move |Extension(exchange): Extension<Exchange>, request: Request| {
                let response = start::respond(&exchange, &request);
                start.record(&exchange.arrival, response.status());
                response
            }),
        )
        .route("/kv", keys.clone())
        .route("/kv/", keys.clone())
        .route("/kv/{*key}", keys)
        .route("/lock/{*name}", route("/lock/{name}"))
}

async fn respond(meter: Arc<Meter>, exchange: Exchange, request: Request) -> Response {
    let api = Arc::clone(exchange.connection.api());
    let call = meter.start(exchange.arrival);
    let (head, body) = request.into_parts();
    let mut record = api.call_log.begin(call.route(), call.arrived_at());
    record.join_trace(&head.headers);
    let mut call = Some(call);
    // Boxed, because the future of every request is moved with its connection.
    let response = match Box::pin(handle(&exchange, &head, body, (&mut record, &mut call))).await {
        Ok(response) => {
            record.set_result(Ok(0));
            response
        }
        Err(failure) => {
            record.set_result(failure.api_error().map_or(Ok(0), Err));
            failure.into_problem(&api, &head).into_response()
        }
    };
    // A streamed response completes its call itself.
    if let Some(mut call) = call {
        call.complete(response.status(), None);
    }
    let is_temporary = matches!(response.status(), StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT);
    if is_temporary && event_source::is_client(&head.method, &head.headers) {
        return event_source::reconnect_later();
    }
    response
}

async fn handle(
    exchange: &Exchange,
    head: &Parts,
    body: Body,
    observed: (&mut CallRecord<'_>, &mut Option<Call>),
) -> Result<Response, Failure> {
    let api = exchange.connection.api();
    let CallOptions { timeout, requires_leader } = CallOptions::of_json(api, &head.headers)?;
    let remaining = timeout.map(|timeout| timeout.saturating_sub(exchange.arrival.at().elapsed()));
    let mut parameters = Parameters::parse(head.uri.query().unwrap_or_default())?;
    let target = Target::parse(&head.method, head.uri.path(), &mut parameters)?;
    if matches!(head.method, Method::PUT | Method::DELETE | Method::POST)
        && let Some((name, advice)) = writes::unsupported_header(&head.method, &head.headers)
    {
        return Err(problem::unsupported_header(name, advice));
    }
    let mut context = Context::new(
        &exchange.connection,
        head,
        parameters,
        CallOptions { timeout: remaining, requires_leader },
        observed,
    )?;
    within(remaining, async {
        api.logins.log_in(&api.services.auth, &head.headers, &mut context.caller).await?;
        dispatch(context, target, body).await
    })
    .await
}

async fn dispatch(mut context: Context<'_, '_>, target: Target, body: Body) -> Result<Response, Failure> {
    if matches!(target, Target::Key(_) | Target::Folder(_))
        && *context.method() == Method::GET
        && let Some(format) = watch::requested(&mut context)?
    {
        return watch::watch(context, target.range(), format).await;
    }
    match (target, context.method()) {
        (Target::Key(key), &Method::GET | &Method::HEAD) => value::get(context, key).await,
        (Target::Key(key), &Method::PUT) => value::put(context, key, body).await,
        (Target::Key(key), &Method::DELETE) => value::delete(context, key, body).await,
        (Target::Key(key), &Method::POST) => update::post(context, key, body).await,
        (Target::Key(_), _) => Err(problem::method_not_allowed("GET, HEAD, PUT, DELETE, POST")),
        (Target::Folder(prefix), &Method::GET | &Method::HEAD) => folder::list(context, prefix).await,
        (Target::Folder(prefix), &Method::DELETE) => folder::delete(context, prefix, body).await,
        (Target::Folder(_), _) => Err(problem::method_not_allowed("GET, HEAD, DELETE")),
        (Target::Transaction, _) => txn::execute(context, body).await,
        (Target::Lock(name), &Method::GET | &Method::HEAD) => lock::show(context, name).await,
        (Target::Lock(name), &Method::PUT) => lock::acquire(context, name, body).await,
        (Target::Lock(name), &Method::DELETE) => lock::release(context, name, body).await,
        (Target::Lock(_), _) => Err(problem::method_not_allowed("GET, HEAD, PUT, DELETE")),
    }
}
