//! The API over gRPC.
//!
//! tonic decodes streams of requests. [`message`] does the framing of all other messages, so that memory for a large
//! request can be reserved as soon as its length is known, and a large range can be sent while it is read.

mod call;
mod decode;
mod message;
mod range;
mod streams;
#[cfg(test)]
pub(crate) mod test_service;
mod unary;
mod watch;

use axum::response::Response;
use hyper::{HeaderMap, Request, Version, header::CONTENT_TYPE};
use tonic::Status;

use crate::error::ApiError;

use self::call::{GRPC_CONTENT_TYPE, status};
pub(crate) use self::{
    range::{range, range_stream},
    streams::{keep_alive, server_stream},
    unary::unary,
    watch::watch,
};

/// Returns true if a request is a gRPC call.
///
/// gRPC calls skip the checks for browsers. Browsers use HTTP/2 only over TLS, which prevents DNS rebinding, and they
/// send this content type to another origin only after a CORS preflight request.
pub(crate) fn is_grpc<B>(request: &Request<B>) -> bool {
    // A gRPC path begins with `/package.Service/`. No other route matches `/*.*/`.
    let service = || request.uri().path().strip_prefix('/')?.split_once('/');
    request.version() == Version::HTTP_2
        && service().is_some_and(|(service, _)| service.contains('.'))
        && has_content_type(request.headers())
}

/// Returns true if the headers of a request or response contain gRPC's content type.
pub(crate) fn has_content_type(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(GRPC_CONTENT_TYPE.as_bytes()))
}

/// Returns the response to a call of an unknown service or method.
pub(crate) fn unknown_method(path: &str) -> Response {
    let (service, _) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    Status::unimplemented(format!("unknown service {service}")).into_http()
}

/// Returns the response to a call that is refused before it begins.
pub(crate) fn refuse(error: &ApiError) -> Response {
    status(error).into_http()
}
