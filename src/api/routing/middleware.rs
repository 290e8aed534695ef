//! Middleware around all routes: rules for browsers, canonical paths, compression.
//!
//! The middleware rewrites paths, so it must run before the routing. An axum layer runs after the routing, unless a
//! second router wraps the first one, which cost 6 % more CPU time per get.

use std::{convert::Infallible, future::ready, sync::Arc};

use axum::{
    Router,
    body::Body,
    extract::Request,
    response::{IntoResponse as _, Response},
};
use futures_util::future::Either;
use hyper::{
    Method, StatusCode, Uri, Version,
    body::Incoming,
    header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER, SEC_WEBSOCKET_VERSION},
};
use tower::Service as _;

use crate::{
    api::{
        codec::{
            compression::{self, Encoding},
            reply,
        },
        connection::{
            connections::Connection,
            exchange::{Exchange, RequestSlot, ResponseBody},
        },
        console, grpc, kv,
        net::listener::Serves,
        request::{
            access::{Origins, refuse_host_headers},
            cors, head,
            path::{self, Target},
        },
        telemetry::meter::Arrival,
        websocket,
    },
    client::body::CompleteBody,
    error::ApiError,
    limits::{self, Client, LimitKind},
};

/// Prefixes of the paths of RPCs. Only responses to RPCs and to `/kv` count in the metric of sent bytes.
const API_PREFIXES: [&str; 2] = ["/v3", "/etcdserverpb."];

/// Prefixes of the paths for operators that etcd does not have.
const OWN_PREFIXES: [&str; 3] = ["/debug/", "/migration", "/upgrade/"];
/// Statuses after which waiting helps.
const TEMPORARY: [StatusCode; 4] =
    [StatusCode::LOCKED, StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT];

/// Responds to a request of a connection.
pub(crate) fn respond(
    mut routes: Router,
    connection: Arc<Connection>,
    request: hyper::Request<Incoming>,
) -> impl Future<Output = Result<hyper::Response<ResponseBody>, Infallible>> {
    let (arrival, version) = (Arrival::of(request.method()), request.version());
    connection.note_request(arrival.at());
    let mut request = CompleteBody::of_request(request).map(Body::new);
    // Taken here and not in the future: thousands of requests can arrive before the first future is polled.
    let slot = if version == Version::HTTP_2 { RequestSlot::take(&connection) } else { RequestSlot::Unneeded };
    request.extensions_mut().insert(Exchange { connection: Arc::clone(&connection), arrival, slot: slot.clone() });
    let (path, api, is_grpc) = (request.uri().path(), connection.api(), grpc::is_grpc(&request));
    let is_plain = kv::owns(path);
    let is_api = is_plain || API_PREFIXES.iter().any(|prefix| path.starts_with(prefix));
    let is_own = is_plain || (!is_api && OWN_PREFIXES.iter().any(|prefix| path.starts_with(prefix)));
    // A browser can add its certificate to a request of any page.
    let has_plain_origins = is_plain && (connection.has_certificate() || !api.access.reads_like_gateway(&request));
    let permissions = cors::Permissions::of(&request, is_plain, has_plain_origins);
    let encoding = Encoding::accepted(request.headers());
    let origins = api.access.origins(has_plain_origins);
    let allowed_origin = origins.allowed(request.headers());
    if allowed_origin.is_none() && !is_grpc && connection.serves() == Serves::Everything {
        api.access.log_refusal(&request);
    }
    let (mut has_cors, is_refused) = (connection.serves() == Serves::Everything, matches!(slot, RequestSlot::Refused));
    let refusal = match connection.serves() {
        _ if is_refused && !is_api && !is_grpc => Some(overloaded(&connection)),
        Serves::Everything if is_grpc => None,
        Serves::Everything => refuse_page(&connection, origins, &request).inspect(|_| has_cors = false).or_else(|| {
            if request.method() == Method::OPTIONS {
                Some(Response::new(Body::empty()))
            } else {
                canonical(&mut request)
            }
        }),
        // Probes use the address of a pod, and no browser page uses a listener for metrics.
        Serves::Metrics => refuse_host_headers(&request)
            .or_else(|| canonical(&mut request).map(|_| ApiError::NoSuchPath(String::new()).into_response())),
    };
    if is_refused {
        // The route refuses and counts the call. Until then, the request keeps only what selects the form of the error.
        let headers = std::mem::take(request.headers_mut());
        let kept = [ACCEPT, CONTENT_TYPE, SEC_WEBSOCKET_VERSION].into_iter();
        request.headers_mut().extend(kept.filter_map(|name| Some((name.clone(), headers.get(name)?.clone()))));
    }
    let is_head = head::route_as_get(&mut request);
    let response = match refusal {
        None => Either::Left(routes.call(request)),
        Some(refusal) => {
            api.other_requests.record(&arrival, refusal.status());
            Either::Right(ready(Ok(refusal)))
        }
    };
    async move {
        let Ok(mut response) = response.await;
        if !is_grpc {
            if has_cors {
                connection.api().access.origins(has_plain_origins).allow(allowed_origin, response.headers_mut());
                permissions.grant(response.headers_mut());
            }
            if is_own && TEMPORARY.contains(&response.status()) {
                response.headers_mut().insert(RETRY_AFTER, reply::RETRY_AFTER_SECS);
            }
            let encoded = compression::encode(response, (encoding, version), connection.account()).await;
            response = encoded.unwrap_or_else(ApiError::into_response);
            // Without this header, a cache may reuse an old health report or error.
            response.headers_mut().entry(CACHE_CONTROL).or_insert(const { HeaderValue::from_static("no-store") });
        }
        if is_head {
            head::omit_body(&mut response);
        }
        let (mut head, body) = response.into_parts();
        let body = ResponseBody::new(body, &mut head.extensions, is_api, (connection, slot));
        Ok(hyper::Response::from_parts(head, body))
    }
}

/// Refuses a request above the limit on open requests that is no call of the API.
fn overloaded(connection: &Connection) -> Response {
    let (api, client) = (connection.api(), Client::new("", Some(connection.peer())));
    api.services.core.limits.record_refusal(api.other_requests.route(), LimitKind::Requests.name(), &client, None);
    reply::failure(&ApiError::TooManyRequests, Some(&limits::advice(LimitKind::Requests.name())))
}

/// Refuses a request for another host, or from a web page whose origin is not allowed.
fn refuse_page(connection: &Connection, origins: &Origins, request: &Request) -> Option<Response> {
    let access = &connection.api().access;
    let can_write =
        websocket::wants_upgrade(request) || !matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
    refuse_host_headers(request)
        .or_else(|| access.refuse_host(connection.is_tls(), request))
        .or_else(|| origins.refuse(can_write, request))
}

/// Rewrites the path of a request to its canonical form. Returns a response if the path is malformed, or if the client
/// must be redirected.
fn canonical(request: &mut Request) -> Option<Response> {
    if kv::owns(request.uri().path()) || console::owns(request.uri().path()) {
        return None;
    }
    match path::resolve(request.uri()) {
        Target::Route(None) => None,
        Target::Route(Some(path)) => {
            let uri = Uri::try_from(path).ok()?;
            // Refuse a rewritten path of the plain API: the origin rules were chosen for the original path.
            if kv::owns(uri.path()) {
                return Some(reply::not_found());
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
