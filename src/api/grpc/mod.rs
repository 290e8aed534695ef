//! The API over gRPC.
//!
//! [`requests`] reads streams of requests. [`message`] does the framing of all other messages, so that memory for a large
//! request can be reserved as soon as its length is known, and a large range can be sent while it is read.

mod call;
mod compression;
mod decode;
mod message;
mod range;
mod requests;
mod streams;
#[cfg(test)]
pub(crate) mod test_service;
mod unary;
mod watch;

use axum::response::Response;
use hyper::{HeaderMap, Request, StatusCode, Version, header::CONTENT_TYPE};
use tonic::Status;

use crate::error::ApiError;

use self::call::{GRPC_CONTENT_TYPE, status, stream_status};
pub(crate) use self::{
    range::{range, range_stream},
    streams::{keep_alive, server_stream},
    unary::unary,
    watch::watch,
};

/// Methods that respond with a stream.
const STREAMING_METHODS: [&str; 5] = ["Watch", "LeaseKeepAlive", "Observe", "RangeStream", "Snapshot"];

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

/// Returns the response to a call on a listener that serves no gRPC.
pub(crate) fn wrong_port() -> Response {
    Status::unimplemented("this port serves no gRPC: use an address of --listen-client-urls").into_http()
}

/// Returns the response to a call that is refused before it begins.
pub(crate) fn refuse(path: &str, error: &ApiError) -> Response {
    let is_stream = path.rsplit_once('/').is_some_and(|(_, method)| STREAMING_METHODS.contains(&method));
    if is_stream { stream_status(error) } else { status(error) }.into_http()
}

/// Returns the response to a call whose HTTP method is not POST. The statuses are etcd's.
pub(crate) fn wrong_http_method() -> Response {
    let mut response: Response = Status::internal("the HTTP method of a gRPC call must be POST").into_http();
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overload_is_unavailable_for_exactly_the_streams() {
        for (path, code) in [
            ("/etcdserverpb.Watch/Watch", "14"),
            ("/etcdserverpb.Lease/LeaseKeepAlive", "14"),
            ("/v3electionpb.Election/Observe", "14"),
            ("/etcdserverpb.KV/Put", "8"),
        ] {
            assert_eq!(refuse(path, &ApiError::TooManyRequests).headers()["grpc-status"], code, "{path}");
        }
        assert_eq!(message::failure(&ApiError::TooManyRequests)["grpc-status"], "14");
        assert_eq!(message::failure(&ApiError::PermissionDenied)["grpc-status"], "7");
    }
}
