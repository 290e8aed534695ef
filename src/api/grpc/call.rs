//! Metadata and errors of gRPC calls.

use axum::response::Response;
use hyper::{HeaderMap, StatusCode, header::HeaderValue};
use tonic::{Code, Status};

use super::compression::{ACCEPTED_ENCODINGS, Compression};
use crate::{
    api::{
        exchange::Exchange,
        request::{credentials, options::CallOptions},
        server::connections,
        state::Api,
        telemetry::meter::Call,
    },
    error::ApiError,
    service::{Caller, is_member_full},
};

pub(super) const GRPC_CONTENT_TYPE: &str = "application/grpc";

/// Converts an error to a gRPC status. etcd's clients recognize errors by their text.
pub(super) fn status(error: &ApiError) -> Status {
    Status::new(Code::from_i32(error.code().number().into()), error.to_string())
}

/// Converts the error that ends a stream to a gRPC status. Overload becomes `Unavailable`, because etcd's Go client
/// never opens a stream again after `ResourceExhausted`.
pub(super) fn stream_status(error: &ApiError) -> Status {
    match error {
        ApiError::TooManyRequests | ApiError::BackendBusy => Status::unavailable(error.to_string()),
        ApiError::WatchRefused(reason) if is_member_full(reason) => Status::unavailable(reason),
        _ => status(error),
    }
}

/// Ends a unary call that failed. The trailer `revgate-advice` names the limit that the call has exceeded.
pub(super) fn fail(call: Call, error: &ApiError, api: &Api) -> Response {
    let mut response = end(call, error, status(error));
    if let Some(advice) = api.advice(error).and_then(|advice| HeaderValue::try_from(advice).ok()) {
        response.headers_mut().insert("revgate-advice", advice);
    }
    response
}

/// Ends a stream that failed before its first response.
pub(super) fn fail_stream(call: Call, error: &ApiError) -> Response {
    end(call, error, stream_status(error))
}

fn end(mut call: Call, error: &ApiError, status: Status) -> Response {
    call.complete(StatusCode::OK, Some(error));
    let mut response: Response = status.into_http();
    if matches!(error, ApiError::Unimplemented(_)) {
        response.headers_mut().insert("grpc-accept-encoding", HeaderValue::from_static(ACCEPTED_ENCODINGS));
    }
    response
}

/// Reads the options, the credentials and the compression of a call.
pub(super) fn read_metadata(
    exchange: &Exchange,
    headers: &HeaderMap,
) -> Result<(CallOptions, Caller, Compression), ApiError> {
    let connection = &exchange.connection;
    let options = CallOptions::of_grpc(connection.api(), headers)?;
    let mut caller = credentials::of_grpc(headers, connection.certificate_name());
    caller.client_key = connections::share(connection);
    Ok((options, caller, Compression::of(headers)?))
}
