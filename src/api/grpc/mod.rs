//! The API over gRPC.
//!
//! [`requests`] reads streams of requests. [`message`] does the framing of all other messages, so that memory for a large
//! request can be reserved as soon as its length is known, and a large range can be sent while it is read.

mod compression;
mod decode;
mod handlers;
mod message;
mod range;
mod requests;
mod status;
#[cfg(test)]
pub(crate) mod test_service;
mod watch;

use std::sync::Arc;

use axum::{body::Body, http::request::Parts, response::Response};
use hyper::{
    Request, StatusCode, Version,
    header::{ALLOW, CONTENT_TYPE, HeaderValue},
};
use tonic::Status;

use self::message::GRPC_CONTENT_TYPE;
pub(crate) use self::{
    handlers::{keep_alive, server_stream, unary},
    range::{range, range_stream},
    watch::watch,
};
use crate::api::{
    connection::exchange::Exchange,
    pipeline::call::{self, Call, Step},
    request::FrontEnd,
    telemetry::meter::Meter,
};

/// Decodes the request of an RPC, and encodes its responses.
pub(crate) type Handler = for<'a> fn(&'a mut Call, Parts, Body) -> Step<'a, Response>;

/// Responds to a call.
pub(crate) fn serve(
    meter: &Arc<Meter>,
    (handler, is_stream): (Handler, bool),
    exchange: Exchange,
    request: Request<Body>,
) -> impl Future<Output = Response> + use<> {
    let call = Call::begin(FrontEnd::Grpc, meter, exchange, &request);
    call::serve(call, request, handler, move |call, error| status::fail(call, error, is_stream))
}

/// Returns true if a request is a gRPC call.
///
/// gRPC calls skip the checks for browsers. Browsers use HTTP/2 only over TLS, which prevents DNS rebinding, and they
/// send this content type to another origin only after a CORS preflight request.
pub(crate) fn is_grpc<B>(request: &Request<B>) -> bool {
    // A gRPC path begins with `/package.Service/`. No other route matches `/*.*/`.
    let service = || request.uri().path().strip_prefix('/')?.split_once('/');
    let content_type = request.headers().get(CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && service().is_some_and(|(service, _)| service.contains('.'))
        && content_type.is_some_and(|value| value.as_bytes().starts_with(GRPC_CONTENT_TYPE.as_bytes()))
}

/// Returns the response to a call of an unknown service or method.
pub(crate) fn unknown_method(path: &str) -> Response {
    let (service, _) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    Status::unimplemented(format!("unknown service {service}")).into_http()
}

/// Returns the response to a call on a listener that serves no gRPC.
pub(crate) fn wrong_port() -> Response {
    Status::unimplemented("this port serves no gRPC: use an address of --listen-client-urls").into_http()
}

/// Returns the response to a call whose HTTP method is not POST. The statuses are etcd's.
pub(crate) fn wrong_http_method() -> Response {
    let mut response: Response = Status::internal("the HTTP method of a gRPC call must be POST").into_http();
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("POST"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::error::ApiError;

    #[test]
    fn overload_ends_a_stream_as_unavailable() {
        assert_eq!(message::failure(&ApiError::TooManyRequests)["grpc-status"], "14");
        assert_eq!(message::failure(&ApiError::PermissionDenied)["grpc-status"], "7");
    }
}
