//! The plain HTTP API: every key has a URL, and values are raw bytes.
//!
//! `/kv/app/name` is the key `app/name`, and `/kv/app/` is the folder of all keys that start with `app/`. The API uses
//! the same services as `/v3`, so revisions, permissions and limits are the same.

mod changes;
mod conditions;
mod content_type;
mod context;
mod decode;
pub(crate) mod entry;
pub(crate) mod event_source;
mod events;
mod folder;
mod formats;
mod history;
mod hold;
mod lock;
mod page;
mod parameters;
mod problem;
mod quota;
mod resume;
mod socket;
mod target;
mod time;
mod txn;
pub(crate) mod txn_result;
mod update;
mod usage;
mod value;
mod watch;

use std::sync::Arc;

use axum::{
    Extension, Router,
    body::Body,
    extract::Request,
    response::{IntoResponse as _, Response},
    routing::any,
};
use hyper::{
    Method, StatusCode,
    header::{ALLOW, COOKIE, HeaderValue},
    http::request::Parts,
};

use self::{
    context::Context,
    parameters::Parameters,
    problem::{Failure, RequestKind},
    target::Target,
};
use super::{
    connection::{exchange::Exchange, state::Api},
    pipeline::call::{self, Call},
    request::{FrontEnd, writes},
    telemetry::meter::Meter,
};
use crate::{api::request::login, error::ApiError, usage::Scope};

/// Returns true if a path belongs to this API. Such a path contains a key, so it must reach the routes unchanged.
pub(crate) fn owns(path: &str) -> bool {
    let names_keys = matches!(path, "/kv" | "/lock") || path.starts_with("/kv/") || path.starts_with("/lock/");
    names_keys || path == time::REVISION_PATH || quota::owns(path)
}

/// Returns the routes of the API. They accept every method, because the allowed methods depend on the target.
pub(crate) fn routes(api: &Arc<Api>) -> Router {
    let route = |name| {
        let meter = Arc::new(Meter::new(name, &api.metrics));
        any(move |Extension(exchange): Extension<Exchange>, request: Request| {
            respond(Arc::clone(&meter), exchange, request)
        })
    };
    let (keys, quotas) = (route("/kv/{key}"), route("/quota/{prefix}"));
    Router::new()
        .route("/kv", keys.clone())
        .route("/kv/", keys.clone())
        .route("/kv/{*key}", keys)
        .route("/lock/{*name}", route("/lock/{name}"))
        .route("/lock", route("/lock/{name}"))
        .route(quota::PATH, quotas.clone())
        .route("/quota/", quotas.clone())
        .route("/quota/{*prefix}", quotas)
        .route(time::REVISION_PATH, route(time::REVISION_PATH))
}

async fn respond(meter: Arc<Meter>, exchange: Exchange, mut request: Request) -> Response {
    if socket::is_requested(&request) {
        return Box::pin(socket::upgrade(&meter, exchange, request)).await;
    }
    let (kind, is_event_source) =
        (RequestKind::of(&request), event_source::is_client(request.method(), request.headers()));
    if request.headers().contains_key(COOKIE)
        && !exchange.connection.api().access.accepts_cookie(&request, is_event_source)
    {
        request.headers_mut().remove(COOKIE);
    }
    let has_password = login::has_password(request.headers());
    let call = Call::begin(FrontEnd::Kv, &meter, exchange, &request);
    let fail = |call: &Call, error: &ApiError| {
        // A request with a password gets a new token when it is repeated.
        let error = if has_password { error } else { call.own_error(error) };
        problem::of_service(error, call.advice(error), call.api(), kind).into_response()
    };
    let response = call::serve(call, request, |call, head, body| Box::pin(handle(call, head, body)), fail).await;
    let is_temporary = matches!(response.status(), StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT);
    if is_temporary && is_event_source { event_source::reconnect_later(&response) } else { response }
}

async fn handle(call: &mut Call, head: Parts, body: Body) -> Result<Response, ApiError> {
    match dispatch(call, &head, body).await {
        Ok(response) => Ok(response),
        Err(Failure::Problem(problem)) => Ok(problem.into_response()),
        Err(Failure::Service(error)) => Err(error),
    }
}

async fn dispatch(call: &mut Call, head: &Parts, body: Body) -> Result<Response, Failure> {
    let mut parameters = Parameters::parse(head.uri.query().unwrap_or_default())?;
    let (is_revision, is_quota) = (head.uri.path() == time::REVISION_PATH, quota::owns(head.uri.path()));
    let target = (!is_revision && !is_quota)
        .then(|| Target::parse(&head.method, head.uri.path(), &mut parameters))
        .transpose()?;
    if !matches!(head.method, Method::PUT | Method::DELETE | Method::POST) {
        call.request_received(0)?;
    } else if let Some((name, advice)) = writes::unsupported_header(&head.method, &head.headers) {
        return Err(problem::unsupported_header(name, advice));
    }
    let connection = Arc::clone(&call.connection);
    let mut context = Context { call, api: connection.api(), head, parameters, resolved_revision: None };
    if is_quota {
        return Box::pin(quota::dispatch(context, body)).await;
    }
    let Some(target) = target else { return time::show(context).await };
    if matches!(target, Target::Key(_) | Target::Folder(_))
        && *context.method() == Method::GET
        && let Some(format) = watch::requested(&mut context)?
    {
        return watch::watch(context, target.range(), format).await;
    }
    let allowed = allowed_methods(&context, &target);
    let mut response = match (target, context.method()) {
        (Target::Key(_), &Method::GET) if context.parameters.is_on("usage") => {
            Err(problem::bad_request("Only a folder has a usage: end the path with /, or use /kv?prefix=PREFIX&usage."))
        }
        (Target::Key(key), &Method::GET) => value::get(context, key).await,
        (Target::Key(key), &Method::PUT) => value::put(context, key, body).await,
        (Target::Key(key), &Method::DELETE) => value::delete(context, key, body).await,
        (Target::Key(key), &Method::POST) => update::post(context, key, body).await,
        (Target::Key(_), _) => Err(problem::method_not_allowed("GET, HEAD, PUT, DELETE, POST")),
        (Target::Folder(prefix), &Method::GET) => match context.parameters.switch("usage", false)? {
            true => Box::pin(usage::show(context, prefix)).await,
            false => folder::list(context, prefix).await,
        },
        (Target::Folder(prefix), &Method::DELETE) => folder::delete(context, prefix, body).await,
        (Target::Folder(_), _) => Err(problem::method_not_allowed("GET, HEAD, DELETE")),
        (Target::Transaction, _) => txn::execute(context, body).await,
        (Target::Lock(name), &Method::GET) => lock::show(context, name).await,
        (Target::Lock(name), &Method::PUT) => lock::acquire(context, name, body).await,
        (Target::Lock(name), &Method::DELETE) => lock::release(context, name, body).await,
        (Target::Lock(_), _) => {
            Err(problem::with_renewal_advice(problem::method_not_allowed("GET, HEAD, PUT, DELETE")))
        }
    }?;
    response.headers_mut().extend(allowed.map(|methods| (ALLOW, methods)));
    Ok(response)
}

/// Returns the methods that the client of a read may use on its key or folder.
fn allowed_methods(context: &Context<'_>, target: &Target) -> Option<HeaderValue> {
    let (scope, methods) = match (target, context.method()) {
        (Target::Key(key), &Method::GET) => (Scope::Key(key), "GET, HEAD, PUT, DELETE, POST"),
        (Target::Folder(prefix), &Method::GET) => (Scope::Prefix(prefix), "GET, HEAD, DELETE"),
        _ => return None,
    };
    let may_write = context.api.services.features.usage.may_write(&context.call.caller, scope);
    Some(HeaderValue::from_static(if may_write { methods } else { "GET, HEAD" }))
}
