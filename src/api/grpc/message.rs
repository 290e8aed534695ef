//! Framing of gRPC messages: a prefix with the compression flag and the length, then protobuf.

use std::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll, ready},
};

use axum::{body::Body, response::Response};
use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::StreamExt as _;
use http_body::Frame;
use hyper::{
    HeaderMap,
    header::{CONTENT_TYPE, HeaderName, HeaderValue},
};
use prost::Message;

use super::{
    call::{GRPC_CONTENT_TYPE, status, stream_status},
    compression::Compression,
    decode::decode,
};
use crate::{
    api::{
        messages::Request,
        request::limits::{MEMORY_PER_BODY_BYTE, next_piece},
        server::budget::{Account, Grant, Memory, SMALL_BYTES_MAX, SMALL_HTTP2_BYTES_MAX},
        state::Api,
    },
    error::ApiError,
    service::ResponseStream,
};

/// Size of the compression flag (one byte) and the length (four bytes) before a message.
pub(super) const PREFIX_BYTES: usize = 5;

/// Reads the message of a unary request. Returns the message and its size in bytes.
pub(super) async fn read<M: Request>(
    api: &Api,
    mut body: Body,
    compression: Compression,
    memory: &mut Memory<'_>,
) -> Result<(M, usize), ApiError> {
    let (mut deadline, mut received) = (None, BytesMut::new());
    let mut announced_bytes = None;
    while let Some(piece) = next_piece(&mut body, &mut deadline).await? {
        api.metrics.client_received_bytes.inc_by(piece.len() as u64);
        // The piece is copied, because a stored value must not keep the read buffer of the connection in memory.
        received.extend_from_slice(&piece);
        if announced_bytes.is_none()
            && let Some(length) = received.get(1..PREFIX_BYTES)
        {
            let length = length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
            if length > api.limits.message_bytes_max {
                return Err(ApiError::MessageTooLarge {
                    received: length as u64,
                    max: api.limits.message_bytes_max as u64,
                });
            }
            if length > SMALL_HTTP2_BYTES_MAX {
                // `reserve` ignores amounts of up to `SMALL_BYTES_MAX` bytes, so reserve at least one more.
                let bytes = length.saturating_mul(MEMORY_PER_BODY_BYTE).max(SMALL_BYTES_MAX + 1);
                memory.reserve(bytes).await?;
                memory.set_held_by_client(true);
                received.reserve((length + PREFIX_BYTES).saturating_sub(received.len()));
            }
            announced_bytes = Some(length);
        }
        if announced_bytes.is_some_and(|length| received.len() > length + PREFIX_BYTES) {
            return Err(ApiError::Malformed("malformed request: more than one message".into()));
        }
    }
    memory.set_held_by_client(false);
    if announced_bytes.is_none_or(|length| received.len() < length + PREFIX_BYTES) {
        return Err(ApiError::Malformed("malformed request: the message is incomplete".into()));
    }
    let flag = received[0];
    let mut message = received.freeze();
    message.advance(PREFIX_BYTES);
    if flag != 0 {
        // Boxed to keep the future of a request small: few requests are compressed.
        let plain = Box::pin(compression.inflate_within(flag, &message, api.limits.message_bytes_max, memory)).await?;
        message = plain.into();
    }
    let bytes = message.len();
    Ok((decode(message, api.limits.items_max)?, bytes))
}

/// Returns the prefix of a message.
pub(super) fn prefix(message_bytes: usize) -> Result<[u8; PREFIX_BYTES], ApiError> {
    let length = u32::try_from(message_bytes)
        .map_err(|_| ApiError::LimitExceeded("the response is larger than 4 GiB: read page by page".into()))?;
    let [a, b, c, d] = length.to_be_bytes();
    Ok([0, a, b, c, d])
}

/// Encodes a message, with its prefix.
pub(super) fn encode(message: &impl Message) -> Result<Vec<u8>, ApiError> {
    let message_bytes = message.encoded_len();
    let mut out = Vec::with_capacity(PREFIX_BYTES + message_bytes);
    out.extend_from_slice(&prefix(message_bytes)?);
    message.encode_raw(&mut out);
    Ok(out)
}

/// Creates the response to a unary call. A large message holds memory until the client has read it.
pub(super) async fn respond(message: Vec<u8>, memory: Option<Box<Grant>>, account: &Account) -> Response {
    let memory = match memory {
        Some(memory) => Some(*memory),
        None if message.len() <= SMALL_HTTP2_BYTES_MAX => None,
        // Boxed to keep the future of a request small: few responses are large.
        None => match Box::pin(account.take(message.len())).await {
            Ok(memory) => Some(memory),
            Err(error) => return status(&error).into_http(),
        },
    };
    let message = match memory {
        None => message.into(),
        Some(memory) => memory.attach_response(message, account),
    };
    response(Body::new(Whole { message: Some(message), is_ended: false }))
}

/// Creates a response. The body must contain the messages and the trailers.
pub(super) fn response(body: Body) -> Response {
    let mut response = Response::new(body);
    *response.headers_mut() = HeaderMap::with_capacity(1);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(GRPC_CONTENT_TYPE));
    response
}

/// Returns the trailers of a call that succeeded.
pub(super) fn success() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
    trailers
}

/// Returns the trailers of a call that failed after its first message.
pub(super) fn failure(error: &ApiError) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    // Cannot fail: the text of a status is percent-encoded, so a header can contain it.
    let _ = stream_status(error).add_header(&mut trailers);
    trailers
}

/// Creates a response with a stream of encoded messages.
pub(super) fn stream(messages: ResponseStream<Bytes>) -> Response {
    response(Body::new(Stream { messages, is_ended: false }))
}

/// Body with any number of messages, then the trailers.
struct Stream {
    messages: ResponseStream<Bytes>,
    is_ended: bool,
}

impl http_body::Body for Stream {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.is_ended {
            return Poll::Ready(None);
        }
        let trailers = match ready!(self.messages.poll_next_unpin(context)) {
            Some(Ok(message)) => return Poll::Ready(Some(Ok(Frame::data(message)))),
            Some(Err(error)) => failure(&error),
            None => success(),
        };
        self.is_ended = true;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }
}

/// Body with one message, then the trailers.
struct Whole {
    message: Option<Bytes>,
    is_ended: bool,
}

impl http_body::Body for Whole {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(message) = self.message.take() {
            return Poll::Ready(Some(Ok(Frame::data(message))));
        }
        let is_ended = std::mem::replace(&mut self.is_ended, true);
        Poll::Ready((!is_ended).then(|| Ok(Frame::trailers(success()))))
    }

    fn is_end_stream(&self) -> bool {
        self.is_ended
    }
}
