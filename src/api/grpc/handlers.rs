//! Decodes the requests and encodes the responses of RPCs, except those of ranges and watches.

use axum::{body::Body, http::request::Parts, response::Response};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use prost::Message;

use super::{
    decode::decode,
    message,
    requests::{BodyRequests, STREAM_REQUEST_BYTES_MAX},
};
use crate::{
    api::pipeline::{
        call::{Call, Step},
        messages::{ServerStream, Unary},
        stream::StreamKind,
    },
    base::error::ApiError,
    service::ResponseStream,
};

/// Answers one request with one response.
pub(crate) fn unary<R: Unary>(call: &mut Call, head: Parts, body: Body) -> Step<'_, Response> {
    Box::pin(async move {
        let request: R = decode(message::read(call, head, body).await?, call.api().limits.items_max)?;
        let response = message::encode(&call.execute(request).await?)?;
        respond_once(call, response).await
    })
}

async fn respond_once(call: &mut Call, response: Vec<u8>) -> Result<Response, ApiError> {
    Ok(message::respond(stream::iter([Ok(call.hold(response).await?)])))
}

/// Answers one request with a stream of responses.
pub(crate) fn server_stream<R: ServerStream>(call: &mut Call, head: Parts, body: Body) -> Step<'_, Response> {
    Box::pin(async move {
        call.begin_responses(R::WAITS_FOR_CLIENTS)?;
        let encoded = message::read(call, head, body).await?;
        let bytes = encoded.len();
        let request: R = decode(encoded, call.api().limits.items_max)?;
        if bytes > STREAM_REQUEST_BYTES_MAX {
            return Err(ApiError::MessageTooLarge { received: bytes as u64, max: STREAM_REQUEST_BYTES_MAX as u64 });
        }
        let responses = request.open(&call.api().services, &call.caller).await?;
        Ok(respond(call, responses))
    })
}

/// Answers `LeaseKeepAlive`: one response for each request.
pub(crate) fn keep_alive(call: &mut Call, head: Parts, body: Body) -> Step<'_, Response> {
    Box::pin(async move {
        let responses = call.renew(None, BodyRequests::of(call, &head, body)?);
        call.begin_renewals(None)?;
        Ok(respond(call, responses))
    })
}

/// Sends responses. Each one is encoded only when the connection can take it.
pub(super) fn respond(call: &mut Call, responses: ResponseStream<impl Message + 'static>) -> Response {
    let messages = responses.map(|response| message::encode(&response?).map(Bytes::from));
    message::respond(call.open_stream(StreamKind::Responses).send(messages))
}
