//! Middleware around all routes: rules for browsers, canonical paths, compression.
//!
//! The middleware rewrites paths, so it must run before the routing. An axum layer runs after the routing, unless a
//! second router wraps the first one, which cost 6 % more CPU time per get.

use std::{convert::Infallible, sync::Arc};

use axum::{
    body::Body,
    extract::Request,
    response::{IntoResponse as _, Response},
    routing::future::RouteFuture,
};
use futures_util::{FutureExt as _, future::BoxFuture};
use http_body::Body as _;
use hyper::{
    Method, StatusCode, Uri, Version,
    body::Incoming,
    header::{
        ACCEPT, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, LOCATION, RETRY_AFTER, SEC_WEBSOCKET_VERSION,
    },
};
use tower::Service as _;

use super::table::Routes;
use crate::{
    api::{
        codec::{
            compression::{self, Encoding},
            headers::set_text,
            reply,
        },
        connection::{
            connections::Connection,
            exchange::{Exchange, RequestSlot, ResponseBody},
        },
        console, grpc, kv,
        listen::listener::Serves,
        request::{
            access::{self, Page},
            cors, head,
            path::{self, Target},
        },
        telemetry::meter::{Arrival, Meter},
    },
    base::error::ApiError,
    store::limits::{self, Client, LimitKind},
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
    routes: &Routes,
    connection: Arc<Connection>,
    request: hyper::Request<Incoming>,
) -> impl Future<Output = Result<hyper::Response<ResponseBody>, Infallible>> + use<> {
    let (arrival, version) = (Arrival::of(request.method()), request.version());
    connection.note_request(arrival.at());
    let mut request = request.map(|body| if body.is_end_stream() { Body::empty() } else { Body::new(body) });
    // Taken here and not in the future: thousands of requests can arrive before the first future is polled.
    let slot = if version == Version::HTTP_2 { RequestSlot::take(&connection) } else { RequestSlot::Unneeded };
    let (path, api, is_grpc) = (request.uri().path(), connection.api(), grpc::is_grpc(&request));
    let is_plain = kv::owns(path);
    let is_api = is_plain || API_PREFIXES.iter().any(|prefix| path.starts_with(prefix));
    let is_own = is_plain || (!is_api && OWN_PREFIXES.iter().any(|prefix| path.starts_with(prefix)));
    let page = api.access.page(&request, connection.has_certificate());
    let reader = api.access.reader(page, &request);
    let permissions = reader.is_some().then(|| cors::Permissions::of(&request, is_plain, page));
    let encoding = Encoding::accepted(request.headers());
    if page == Page::Guest {
        access::remove_stored_password(&mut request);
    }
    let (mut has_cors, is_refused) = (connection.serves() == Serves::Everything, matches!(slot, RequestSlot::Refused));
    let refusal = match connection.serves() {
        _ if is_refused && !is_api && !is_grpc => Some(overloaded(&connection)),
        Serves::Everything if is_grpc => None,
        Serves::Everything => refuse_page(&connection, page, &request).inspect(|_| has_cors = false).or_else(|| {
            if request.method() == Method::OPTIONS {
                Some(Response::new(Body::empty()))
            } else {
                canonical(&mut request)
            }
        }),
        Serves::Metrics => refuse_page(&connection, page, &request)
            .or_else(|| canonical(&mut request).map(|_| ApiError::NoSuchPath(String::new()).into_response())),
    };
    if is_refused {
        // The route refuses and counts the call. Until then, the request keeps only what selects the form of the error.
        let headers = std::mem::take(request.headers_mut());
        let kept = [ACCEPT, CONTENT_TYPE, SEC_WEBSOCKET_VERSION].into_iter();
        request.headers_mut().extend(kept.filter_map(|name| Some((name.clone(), headers.get(name)?.clone()))));
    }
    let is_head = head::route_as_get(&mut request);
    let routed = match refusal {
        None => route(routes, Exchange { connection: Arc::clone(&connection), arrival, slot: slot.clone() }, request),
        Some(refusal) => {
            api.other_requests.record(&arrival, refusal.status());
            Routed::Done(refusal)
        }
    };
    async move {
        // A request that has its response at once holds nothing.
        let waits_over_http1 = version != Version::HTTP_2 && !matches!(routed, Routed::Done(_));
        let memory = connection.control().memory().filter(|_| waits_over_http1);
        memory.inspect(|memory| memory.set_has_call(true));
        let mut response = match routed {
            Routed::Done(response) => response,
            Routed::Started(response) => response.await,
            Routed::Waiting(meter, exchange, request) => {
                let is_socket = request.method() == Method::CONNECT;
                let mut response = kv::respond(&meter, exchange, request).await;
                // Over HTTP/2, hyper announces every known length except 0.
                if !is_socket && response.body().is_end_stream() {
                    response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
                }
                response
            }
            Routed::Router(response) => response.await.into_response(),
        };
        memory.inspect(|memory| memory.set_has_call(false));
        if !is_grpc {
            if has_cors {
                connection.api().access.allow(reader, response.headers_mut());
                permissions.inspect(|permissions| permissions.grant(response.headers_mut()));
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

/// A request that has found its handler.
enum Routed {
    Done(Response),
    /// A call of the plain API.
    Started(BoxFuture<'static, Response>),
    /// A request to the plain API over HTTP/2. It takes the memory of a call only when its turn comes.
    Waiting(Arc<Meter>, Exchange, Request),
    Router(RouteFuture<Infallible>),
}

/// Passes a request to the plain API or to the router.
fn route(routes: &Routes, exchange: Exchange, mut request: Request) -> Routed {
    let Some(meter) = routes.plain.as_ref().and_then(|plain| plain.meter(request.uri().path())) else {
        request.extensions_mut().insert(exchange);
        return Routed::Router(routes.router.clone().call(request));
    };
    if request.version() == Version::HTTP_2 {
        return Routed::Waiting(Arc::clone(meter), exchange, request);
    }
    let is_read = request.method() == Method::GET;
    let mut response = kv::respond(meter, exchange, request);
    // hyper reads again before it polls the response, and allocates a new buffer if the request still refers to the
    // old one. Most reads need not wait, and so release it in time.
    let done = is_read.then(|| (&mut response).now_or_never()).flatten();
    done.map_or(Routed::Started(response), Routed::Done)
}

/// Refuses a request above the limit on open requests that is no call of the API.
fn overloaded(connection: &Connection) -> Response {
    let (api, client) = (connection.api(), Client::new("", Some(connection.peer())));
    api.services.core.limits.record_refusal(api.other_requests.route(), LimitKind::Requests.name(), &client, None);
    reply::failure(&ApiError::TooManyRequests, Some(&limits::advice(LimitKind::Requests.name())))
}

/// Refuses a request for another host, or from a web page whose origin is not allowed.
fn refuse_page(connection: &Connection, page: Page, request: &Request) -> Option<Response> {
    let api = connection.api();
    access::refuse_host_headers(request)
        .or_else(|| api.access.refuse_host(request, connection.entrance()?, || api.services.core.has_authentication()))
        .or_else(|| if page == Page::Foreign { api.access.refuse_foreign_page(request) } else { None })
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
            let Ok(uri) = Uri::try_from(path) else { return Some(bad_request()) };
            // Refuse a rewritten path of the plain API: its headers for pages were chosen for the original path.
            if kv::owns(uri.path()) {
                return Some(reply::not_found());
            }
            *request.uri_mut() = uri;
            None
        }
        Target::Redirect(location) => {
            let mut response = StatusCode::TEMPORARY_REDIRECT.into_response();
            set_text(response.headers_mut(), LOCATION, &location);
            Some(response)
        }
        Target::Malformed => Some(bad_request()),
    }
}

fn bad_request() -> Response {
    reply::text(StatusCode::BAD_REQUEST, "400 Bad Request")
}
