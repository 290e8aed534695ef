//! Errors as gRPC statuses.

use axum::response::Response;
use hyper::header::HeaderValue;
use tonic::{Code, Status};

use super::compression::ACCEPTED_ENCODINGS;
use crate::{
    api::{codec::reply::add_advice, pipeline::call::Call},
    base::error::ApiError,
};

/// Converts an error to a gRPC status. etcd's clients recognize errors by their text.
pub(super) fn status(error: &ApiError) -> Status {
    Status::new(Code::from_i32(error.code().number().into()), error.to_string())
}

/// Converts the error that ends a stream to a gRPC status. Overload becomes `Unavailable`, because etcd's Go client
/// never opens a stream again after `ResourceExhausted`.
pub(super) fn stream_status(error: &ApiError) -> Status {
    match error {
        ApiError::TooManyRequests | ApiError::BackendBusy => Status::unavailable(error.to_string()),
        _ => status(error),
    }
}

/// Returns the response to a call that failed before its first message. The trailer `revgate-advice` names the limit
/// that the call has exceeded.
pub(super) fn fail(call: &Call, error: &ApiError, is_stream: bool) -> Response {
    let mut response: Response = if is_stream { stream_status(error) } else { status(error) }.into_http();
    if matches!(error, ApiError::Unimplemented(_)) {
        response.headers_mut().insert("grpc-accept-encoding", HeaderValue::from_static(ACCEPTED_ENCODINGS));
    }
    add_advice(response.headers_mut(), call.advice(error));
    response
}
