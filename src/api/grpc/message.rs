//! Framing of gRPC messages: a prefix with the compression flag and the length, then protobuf.

use std::sync::Arc;

use axum::{body::Body, http::request::Parts, response::Response};
use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::{Stream, StreamExt as _, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use hyper::{
    HeaderMap,
    header::{CONTENT_TYPE, HeaderName, HeaderValue},
};
use prost::Message;

use super::{compression::Compression, status::stream_status};
use crate::{
    api::{
        codec::reply::add_advice,
        connection::connections::Connection,
        pipeline::call::Call,
        request::limits::{next_piece, reserve_message},
    },
    base::{error::ApiError, memory::SMALL_HTTP2_BYTES_MAX},
};

pub(super) const GRPC_CONTENT_TYPE: &str = "application/grpc";

/// Size of the compression flag (one byte) and the length (four bytes) before a message.
pub(super) const PREFIX_BYTES: usize = 5;

/// Reads the message of a unary request. Returns it without its prefix and its compression.
pub(super) async fn read(call: &mut Call, head: Parts, mut body: Body) -> Result<Bytes, ApiError> {
    let compression = Compression::of(&head.headers)?;
    drop(head);
    let (api, memory) = (call.connection.api(), &mut call.memory);
    let (mut deadline, mut received) = (None, BytesMut::new());
    let mut announced_bytes = None;
    let upload = call.connection.begin_upload();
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
            reserve_message(memory, length).await?;
            memory.set_held_by_client(true);
            received.reserve((length + PREFIX_BYTES).saturating_sub(received.len()));
            announced_bytes = Some(length);
        }
        if announced_bytes.is_some_and(|length| received.len() > length + PREFIX_BYTES) {
            return Err(ApiError::Malformed("malformed request: more than one message".into()));
        }
    }
    drop(upload);
    memory.set_held_by_client(false);
    if announced_bytes.is_none_or(|length| received.len() < length + PREFIX_BYTES) {
        return Err(ApiError::Malformed("malformed request: the message is incomplete".into()));
    }
    let flag = received[0];
    let mut message = received.freeze();
    message.advance(PREFIX_BYTES);
    if flag != 0 {
        // The first pass only measures the message, so that its memory is reserved before it is used.
        let bytes = compression.inflate(flag, &message, api.limits.message_bytes_max, &mut std::io::sink())?;
        reserve_message(memory, bytes).await?;
        let mut plain = Vec::with_capacity(bytes);
        compression.inflate(flag, &message, bytes, &mut plain)?;
        message = plain.into();
    }
    call.request_received(message.len())?;
    Ok(message)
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
    encode_start(message, 0)
}

/// Like [`encode`], for a message that is far below 4 GiB.
pub(super) fn encode_small(message: &impl Message) -> Vec<u8> {
    let message_bytes = message.encoded_len();
    let [a, b, c, d] = (message_bytes as u32).to_be_bytes();
    encode_after([0, a, b, c, d], message, message_bytes)
}

/// Like [`encode`], for a message that continues with `further_bytes` of encoded fields.
pub(super) fn encode_start(message: &impl Message, further_bytes: usize) -> Result<Vec<u8>, ApiError> {
    let own_bytes = message.encoded_len();
    // The caller appends small fields.
    let appended_bytes = if further_bytes <= SMALL_HTTP2_BYTES_MAX { further_bytes } else { 0 };
    Ok(encode_after(prefix(own_bytes + further_bytes)?, message, own_bytes + appended_bytes))
}

fn encode_after(prefix: [u8; PREFIX_BYTES], message: &impl Message, capacity: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(PREFIX_BYTES + capacity);
    out.extend_from_slice(&prefix);
    message.encode_raw(&mut out);
    out
}

/// Creates a response with encoded messages. An error becomes the status in the trailers.
pub(super) fn respond(messages: impl Stream<Item = Result<Bytes, ApiError>> + Send + 'static) -> Response {
    respond_with_frames(
        messages.map(|message| Ok(message.map_or_else(|error| Frame::trailers(failure(&error)), Frame::data))),
    )
}

/// Like [`respond`], for a stream that a limit can end. The trailers then name the limit.
pub(super) fn respond_with_advice(
    connection: Arc<Connection>,
    messages: impl Stream<Item = Result<Bytes, ApiError>> + Send + 'static,
) -> Response {
    let end = move |error: ApiError| {
        let mut trailers = failure(&error);
        add_advice(&mut trailers, connection.advice(&error));
        Frame::trailers(trailers)
    };
    respond_with_frames(messages.map(move |message| Ok(message.map_or_else(&end, Frame::data))))
}

/// Creates a response that ends with success, unless a frame contains trailers. An error resets the stream.
pub(super) fn respond_with_frames(
    frames: impl Stream<Item = Result<Frame<Bytes>, ApiError>> + Send + 'static,
) -> Response {
    let mut success = HeaderMap::with_capacity(1);
    success.insert(const { HeaderName::from_static("grpc-status") }, HeaderValue::from_static("0"));
    // hyper polls no frame after the first trailers.
    let frames = frames.chain(stream::iter([Ok(Frame::trailers(success))])).map(|frame| {
        frame.map_err(|error| match error {
            // Clients report this reason as an exceeded deadline, and the default one as `Internal`.
            ApiError::DeadlineExceeded => axum::BoxError::from(h2::Error::from(h2::Reason::CANCEL)),
            error => error.into(),
        })
    });
    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(GRPC_CONTENT_TYPE));
    response
}

/// Returns the trailers of a call that failed after its first message.
pub(super) fn failure(error: &ApiError) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    if let Err(error) = stream_status(error).add_header(&mut trailers) {
        tracing::error!(%error, "failed to write the status of a call");
    }
    trailers
}
