//! Middleware around all routes: rules for browsers, canonical paths, compression.
//!
//! The middleware rewrites paths, so it must run before the routing. An axum layer runs after the routing, unless a
//! second router wraps the first one, which cost 6 % more CPU time per get.

use std::{
    convert::Infallible,
    future::{Future, Ready, ready},
    sync::Arc,
    time::SystemTime,
};

use axum::{
    Router,
    body::Body,
    extract::Request,
    response::{IntoResponse as _, Response},
    routing::future::RouteFuture,
};
use futures_util::future::Either;
use hyper::{
    Method, StatusCode, Uri, Version,
    body::Incoming,
    header::{CACHE_CONTROL, DATE, HeaderMap, HeaderValue, LOCATION, SEC_WEBSOCKET_VERSION},
};
use tower::Service as _;

use super::{
    console,
    exchange::{Exchange, ResponseBody},
    grpc,
    json::{
        encoding::{self, Encoding, compress},
        reply,
    },
    operator,
    plain::{self, event_source},
    request::access::refuse_host_headers,
    request::credentials,
    request::path::{self, Target},
    server::{connections::Connection, listener::Serves},
    telemetry::meter::Arrival,
    websocket,
};
use crate::error::ApiError;

/// Prefixes of API paths. Only responses to these paths count in the metric of sent bytes.
const API_PREFIXES: [&str; 2] = ["/v3", "/etcdserverpb."];

/// Responds to a request of a connection.
///
/// The request is routed before the future is returned. A future that routes the request would hold several copies of
/// it, which made puts over 512 connections 10 % slower.
pub(crate) fn respond(
    mut routes: Router,
    connection: Arc<Connection>,
    request: hyper::Request<Incoming>,
) -> impl Future<Output = Result<hyper::Response<ResponseBody>, Infallible>> {
    let is_http2 = request.version() == Version::HTTP_2;
    // Acquire the permit here and not in the future: thousands of requests can arrive before the first future is
    // polled.
    let permit = is_http2.then(|| Arc::clone(&connection.api().http2_requests).try_acquire_owned()).transpose();
    let unknown_token = unknown_token(&connection, request.headers()).filter(|_| permit.is_ok());
    let (mut routed, is_api, permit) = match permit {
        Ok(permit) => {
            let is_api = API_PREFIXES.iter().any(|prefix| request.uri().path().starts_with(prefix));
            (route(&mut routes, &connection, request), is_api, permit)
        }
        Err(_) if grpc::is_grpc(&request) => {
            (Routed::refused(grpc::refuse(request.uri().path(), &ApiError::TooManyRequests), None), false, None)
        }
        Err(_) if plain::owns(request.uri().path()) && event_source::is_client(request.method(), request.headers()) => {
            (reconnect_later(&connection, request.headers()), false, None)
        }
        Err(_) => (Routed::refused(ApiError::TooManyRequests.into_response(), None), false, None),
    };
    async move {
        // The handler does not start before its future is polled.
        if let Some(token) = &unknown_token {
            Box::pin(connection.api().services.auth.look_up(token)).await;
        }
        let (mut head, body) = routed.response(&connection).await.into_parts();
        if !(is_http2 && grpc::has_content_type(&head.headers)) {
            // Without this header, a cache may reuse an old health report or error.
            head.headers.entry(CACHE_CONTROL).or_insert(const { HeaderValue::from_static("no-store") });
            if is_http2 {
                add_date(&mut head.headers);
            }
        }
        let body = ResponseBody::new(body, &mut head.extensions, is_api, (connection, permit));
        Ok(hyper::Response::from_parts(head, body))
    }
}

/// Refuses an `EventSource` in such a way that it reconnects.
fn reconnect_later(connection: &Connection, headers: &HeaderMap) -> Routed {
    let origins = connection.api().access.origins(true);
    let mut response = event_source::reconnect_later();
    origins.allow(origins.allowed(headers), response.headers_mut());
    Routed::refused(response, None)
}

/// Adds the header `Date` to an HTTP/2 response. hyper would also add it to gRPC responses, which do not need it.
fn add_date(headers: &mut HeaderMap) {
    let now = httpdate::fmt_http_date(SystemTime::now());
    headers.insert(DATE, HeaderValue::try_from(now).expect("a date is ASCII text"));
}

/// Returns the token of a request if only other members can tell whether it is valid.
fn unknown_token(connection: &Connection, headers: &HeaderMap) -> Option<String> {
    let services = &connection.api().services;
    if !services.has_peers() {
        return None;
    }
    let is_socket = headers.contains_key(SEC_WEBSOCKET_VERSION);
    let caller = if is_socket { credentials::of_socket(headers, None) } else { credentials::of_request(headers, None) };
    let token = caller.token.or_else(|| credentials::of_grpc(headers, None).token)?;
    (credentials::without_scheme(&token, "Basic ").is_none() && services.auth.needs_lookup(&token)).then_some(token)
}

/// A request that was passed to its route or refused.
struct Routed {
    answer: Either<RouteFuture<Infallible>, Ready<Result<Response, Infallible>>>,
    /// Changes to the response. `None` to send it unchanged.
    rules: Option<ResponseRules>,
}

/// Changes to a response, derived from its request.
struct ResponseRules {
    /// CORS rule. `None` on a listener for metrics, which no browser page uses.
    origin: Option<OriginRule>,
    encoding: Encoding,
    version: Version,
}

impl ResponseRules {
    /// Derives all rules except the CORS rule from a request.
    fn of(request: &Request) -> ResponseRules {
        ResponseRules { origin: None, encoding: Encoding::accepted(request.headers()), version: request.version() }
    }
}

/// Headers for CORS.
struct OriginRule {
    /// Value of `Access-Control-Allow-Origin`, or `None` if pages of other origins may not read the response.
    allowed: Option<HeaderValue>,
    /// True if the path belongs to the plain API.
    is_plain: bool,
}

impl Routed {
    fn refused(refusal: Response, rules: Option<ResponseRules>) -> Routed {
        Routed { answer: Either::Right(ready(Ok(refusal))), rules }
    }

    async fn response(&mut self, connection: &Connection) -> Response {
        let mut response = match (&mut self.answer).await {
            Ok(response) => response,
            Err(infallible) => match infallible {},
        };
        let Some(ResponseRules { origin, encoding, version }) = self.rules.take() else { return response };
        if let Some(OriginRule { allowed, is_plain }) = origin {
            connection.api().access.origins(is_plain).allow(allowed, response.headers_mut());
            if is_plain {
                plain::allow_headers(response.headers_mut());
            }
        }
        if encoding::is_small(&response) {
            encoding::describe_omitted_body(&mut response, encoding);
            return response;
        }
        let compressed = Box::pin(compress(response, (encoding, version), connection.account())).await;
        compressed.unwrap_or_else(ApiError::into_response)
    }
}

fn route(routes: &mut Router, connection: &Arc<Connection>, request: hyper::Request<Incoming>) -> Routed {
    let arrival = Arrival::of(request.method());
    connection.note_request(arrival.at());
    let mut request = request.map(Body::new);
    request.extensions_mut().insert(Exchange { connection: Arc::clone(connection), arrival });
    let refuse = |refusal: Response, rules| {
        connection.api().other_requests.record(&arrival, refusal.status());
        Routed::refused(refusal, rules)
    };
    match connection.serves() {
        Serves::Everything => for_clients(routes, connection, request, refuse),
        Serves::Metrics => for_metrics(routes, request, refuse),
    }
}

/// Routes a request on a listener for clients.
fn for_clients(
    routes: &mut Router,
    connection: &Connection,
    mut request: Request,
    refuse: impl FnOnce(Response, Option<ResponseRules>) -> Routed,
) -> Routed {
    if grpc::is_grpc(&request) {
        return Routed { answer: Either::Left(routes.call(request)), rules: None };
    }
    let access = &connection.api().access;
    let can_write = websocket::wants_upgrade(&request)
        || !matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
    let is_plain = plain::owns(request.uri().path());
    let origins = access.origins(is_plain);
    let refusal = refuse_host_headers(&request)
        .or_else(|| access.refuse_host(connection.is_tls(), &request))
        .or_else(|| origins.refuse(can_write, &request));
    if let Some(refusal) = refusal {
        return refuse(refusal, None);
    }
    let rules = ResponseRules {
        origin: Some(OriginRule { allowed: origins.allowed(request.headers()), is_plain }),
        ..ResponseRules::of(&request)
    };
    let refusal =
        if request.method() == Method::OPTIONS { Some(Response::new(Body::empty())) } else { canonical(&mut request) };
    match refusal {
        Some(refusal) => refuse(refusal, Some(rules)),
        None => Routed { answer: Either::Left(routes.call(request)), rules: Some(rules) },
    }
}

/// Routes a request on a listener for metrics. Checks neither host names nor origins: probes use the address of a pod,
/// and no browser page uses these listeners.
fn for_metrics(
    routes: &mut Router,
    mut request: Request,
    refuse: impl FnOnce(Response, Option<ResponseRules>) -> Routed,
) -> Routed {
    let refusal = refuse_host_headers(&request)
        .or_else(|| canonical(&mut request).map(|_| ApiError::NoSuchPath(String::new()).into_response()));
    if let Some(refusal) = refusal {
        return refuse(refusal, None);
    }
    let rules = ResponseRules::of(&request);
    Routed { answer: Either::Left(routes.call(request)), rules: Some(rules) }
}

/// Rewrites the path of a request to its canonical form. Returns a response if the path is malformed, or if the client
/// must be redirected.
fn canonical(request: &mut Request) -> Option<Response> {
    if plain::owns(request.uri().path()) || console::owns(request.uri().path()) {
        return None;
    }
    match path::resolve(request.uri()) {
        Target::Route(None) => None,
        Target::Route(Some(path)) => {
            let uri = Uri::try_from(path).ok()?;
            // Refuse a rewritten path of the plain API: the origin rules were chosen for the original path.
            if plain::owns(uri.path()) {
                return Some(operator::not_found());
            }
            *request.uri_mut() = uri;
            None
        }
        Target::Redirect(location) => {
            let mut response = StatusCode::TEMPORARY_REDIRECT.into_response();
            let location = HeaderValue::from_str(&location).expect("a location is percent-encoded");
            response.headers_mut().insert(LOCATION, location);
            Some(response)
        }
        Target::Malformed => Some(reply::text(StatusCode::BAD_REQUEST, "400 Bad Request")),
    }
}
