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
mod forbidden;
mod formats;
mod history;
mod hold;
mod idempotency;
mod initial;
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
mod usage;
mod value;
mod watch;
mod write;
mod write_result;

use std::sync::Arc;

use axum::{
    body::Body,
    extract::Request,
    response::{IntoResponse as _, Response},
};
use futures_util::{FutureExt as _, future::BoxFuture};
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
    connection::exchange::Exchange,
    pipeline::call::{self, Call, Step},
    request::{FrontEnd, writes},
    telemetry::meter::Meter,
};
use crate::{
    api::request::login,
    base::{error::ApiError, metrics::Metrics},
    store::usage::Scope,
};

/// Returns true if a path belongs to this API. Such a path contains a key, so it must reach the routes unchanged.
pub(crate) fn owns(path: &str) -> bool {
    is_below(path, "/kv") || is_below(path, "/lock") || path == time::REVISION_PATH || quota::owns(path)
}

/// The routes of the API. They accept every method, because the allowed methods depend on the target.
#[derive(Clone, Debug)]
pub(crate) struct Routes(Arc<[Arc<Meter>; 4]>);

impl Routes {
    pub(crate) fn new(metrics: &Metrics) -> Routes {
        let names = ["/kv/{key}", "/lock/{name}", "/quota/{prefix}", time::REVISION_PATH];
        Routes(Arc::new(names.map(|name| Arc::new(Meter::new(name, metrics)))))
    }

    /// Returns the metrics of the route for a path, or `None` if the API has no such route.
    pub(crate) fn meter(&self, path: &str) -> Option<&Arc<Meter>> {
        let [keys, locks, quotas, revision] = &*self.0;
        match path {
            _ if is_below(path, "/kv") => Some(keys),
            "/lock/" => None,
            _ if is_below(path, "/lock") => Some(locks),
            _ if quota::owns(path) => Some(quotas),
            time::REVISION_PATH => Some(revision),
            _ => None,
        }
    }
}

/// Returns true if `path` is `root`, or a path below it.
fn is_below(path: &str, root: &str) -> bool {
    path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Responds to a request for the route of `meter`.
pub(crate) fn respond(meter: &Arc<Meter>, exchange: Exchange, mut request: Request) -> BoxFuture<'static, Response> {
    if socket::is_requested(&request) {
        let meter = Arc::clone(meter);
        return Box::pin(async move { socket::upgrade(&meter, exchange, request).await });
    }
    let (kind, is_event_source) =
        (RequestKind::of(&request), event_source::is_client(request.method(), request.headers()));
    if request.headers().contains_key(COOKIE)
        && !exchange.connection.api().access.accepts_cookie(&request, is_event_source)
    {
        request.headers_mut().remove(COOKIE);
    }
    let has_password = login::has_password(request.headers());
    let call = Call::begin(FrontEnd::Kv, meter, exchange, &request);
    let fail = move |call: &Call, error: &ApiError| {
        // A request with a password gets a new token when it is repeated.
        let error = if has_password { error } else { call.own_error(error) };
        problem::of_service(error, call.advice(error), call.api(), kind).into_response()
    };
    // `map` would copy the whole future when it ends.
    let response = call::serve(call, request, handle, fail).boxed();
    if !is_event_source {
        return response;
    }
    Box::pin(response.map(|response| {
        let is_temporary = matches!(response.status(), StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT);
        if is_temporary { event_source::reconnect_later(&response) } else { response }
    }))
}

fn handle(call: &mut Call, head: Parts, body: Body) -> Step<'_, Response> {
    Box::pin(async move {
        match dispatch(call, &head, body).await {
            Ok(response) => Ok(response),
            Err(Failure::Problem(problem)) => Ok(problem.into_response()),
            Err(Failure::Service(ApiError::PermissionDenied)) => Err(forbidden::of_url(call, &head, &head.method)),
            Err(Failure::Service(error)) => Err(error),
        }
    })
}

async fn dispatch(call: &mut Call, head: &Parts, body: Body) -> Result<Response, Failure> {
    let mut parameters = Parameters::parse(head.uri.query().unwrap_or_default())?;
    let (is_revision, is_quota) = (head.uri.path() == time::REVISION_PATH, quota::owns(head.uri.path()));
    let target = (!is_revision && !is_quota)
        .then(|| Target::parse(&head.method, head.uri.path(), &mut parameters))
        .transpose()?;
    if !matches!(head.method, Method::PUT | Method::DELETE | Method::POST) {
        call.request_has_no_body()?;
    } else if let Some((name, advice)) = writes::unsupported_header(&head.method, &head.headers) {
        return Err(problem::unsupported_header(name, advice));
    } else if !is_below(head.uri.path(), "/kv") {
        writes::refuse_idempotency_key(&head.headers)?;
    }
    let connection = Arc::clone(&call.connection);
    let mut context = Context { call, api: connection.api(), head, parameters, resolved_revision: None };
    // Rare handlers are boxed to keep the future of a get or a put small.
    if is_quota {
        return Box::pin(quota::dispatch(context, body)).await;
    }
    let Some(target) = target else { return Box::pin(time::show(context)).await };
    if matches!(target, Target::Key(_) | Target::Folder(_) | Target::Selection { .. })
        && *context.method() == Method::GET
        && let Some(format) = watch::requested(&mut context)?
    {
        return Box::pin(watch::watch(context, target, format)).await;
    }
    let allowed = allowed_methods(&context, &target);
    let mut response = match (target, context.method()) {
        (Target::Key(_), &Method::GET) if context.parameters.is_on("usage") => {
            Err(problem::bad_request("Only a folder has a usage: end the path with /, or use /kv?prefix=PREFIX&usage."))
        }
        (Target::Key(key), &Method::GET) => value::get(context, key).await,
        (Target::Key(key), &Method::PUT) => write::put(context, key, body).await,
        (Target::Key(key), &Method::DELETE) => write::delete(context, key, body).await,
        (Target::Key(key), &Method::POST) => Box::pin(write::post(context, key, body)).await,
        (Target::Key(_), _) => Err(problem::method_not_allowed("GET, HEAD, PUT, DELETE, POST")),
        (Target::Folder(prefix), &Method::GET) => match context.parameters.switch("usage", false)? {
            true => Box::pin(usage::show(context, prefix)).await,
            false => Box::pin(folder::list(context, Target::Folder(prefix))).await,
        },
        (Target::Folder(prefix), &Method::DELETE) => Box::pin(write::delete_folder(context, prefix, body)).await,
        (Target::Folder(_), _) => Err(problem::method_not_allowed("GET, HEAD, DELETE")),
        (target @ Target::Selection { .. }, _) => Box::pin(folder::list(context, target)).await,
        (Target::Transaction, _) => Box::pin(txn::execute(context, body)).await,
        (Target::Lock(name), &Method::GET) => Box::pin(lock::show(context, name)).await,
        (Target::Lock(name), &Method::PUT) => Box::pin(lock::acquire(context, name, body)).await,
        (Target::Lock(name), &Method::DELETE) => Box::pin(lock::release(context, name, body)).await,
        (Target::Lock(_), _) => {
            Err(problem::with_renewal_advice(problem::method_not_allowed("GET, HEAD, PUT, DELETE")))
        }
    }?;
    if let Some(methods) = allowed {
        response.headers_mut().insert(ALLOW, methods);
    }
    Ok(response)
}

/// Returns the methods that the client of a read may use on its key or folder.
fn allowed_methods(context: &Context<'_>, target: &Target) -> Option<HeaderValue> {
    let (scope, methods) = match (target, context.method()) {
        (Target::Key(key), &Method::GET) => (Scope::Key(key), "GET, HEAD, PUT, DELETE, POST"),
        (Target::Folder(prefix), &Method::GET) => (Scope::Prefix(prefix), "GET, HEAD, DELETE"),
        (Target::Selection { .. }, _) => return Some(HeaderValue::from_static("GET, HEAD")),
        _ => return None,
    };
    let may_write = context.api.services.features.usage.may_write(&context.call.caller, scope);
    Some(HeaderValue::from_static(if may_write { methods } else { "GET, HEAD" }))
}
