//! Responses to `Range` (one message) and `RangeStream` (several messages).
//!
//! A gRPC message begins with its length. A long range is therefore read twice at the same revision: the first read
//! adds up the length, the second one sends the pairs. Neither keeps more than a few pieces of the range in memory.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use axum::{body::Body, extract::Request, response::Response};
use bytes::Bytes;
use futures_util::StreamExt as _;
use http_body::Frame;
use hyper::{HeaderMap, StatusCode};
use prost::encode_length_delimiter;

use super::{
    call::{fail, fail_stream, read_metadata},
    message,
};
use crate::{
    api::{
        exchange::Exchange,
        json::{call::within, encoding::Encoding},
        range::{self, EncodedResponse, RangeWriter, StreamResources, range_pieces},
        request::options::CallOptions,
        server::budget::Memory,
        telemetry::meter::Meter,
    },
    apply,
    error::ApiError,
    proto::etcdserverpb::{
        RangeRequest,
        range_request::{SortOrder, SortTarget},
    },
    service::ResponseStream,
};

/// Tag of the field `range_response` of a `RangeStreamResponse`.
const RANGE_RESPONSE_TAG: u8 = 1 << 3 | 2;

/// Division of a response into messages.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Messages {
    One,
    /// A message for each part.
    Stream,
}

/// Answers the RPC `Range`.
pub(crate) fn range(meter: Arc<Meter>, exchange: Exchange, request: Request) -> impl Future<Output = Response> {
    let (head, body) = request.into_parts();
    serve(meter, exchange, head.headers, body, Messages::One)
}

/// Answers the RPC `RangeStream`.
pub(crate) fn range_stream(meter: Arc<Meter>, exchange: Exchange, request: Request) -> impl Future<Output = Response> {
    let (head, body) = request.into_parts();
    serve(meter, exchange, head.headers, body, Messages::Stream)
}

async fn serve(meter: Arc<Meter>, exchange: Exchange, headers: HeaderMap, body: Body, messages: Messages) -> Response {
    let (connection, api) = (&exchange.connection, exchange.connection.api());
    let mut call = meter.start(exchange.arrival);
    let (CallOptions { timeout, .. }, caller, compression) = match read_metadata(&exchange, &headers) {
        Ok(metadata) => metadata,
        Err(error) => return fail(call, &error, api),
    };
    let began = call.arrived_at();
    let remaining = || timeout.map(|timeout| timeout.saturating_sub(began.elapsed()));
    let mut record = api.call_log.begin(call.route(), began);
    record.join_trace(&headers);
    drop(headers);
    let mut memory = Memory::new(connection.account());
    let answer = async {
        let (request, request_bytes) = message::read::<RangeRequest>(api, body, compression, &mut memory).await?;
        record.body_received(request_bytes);
        record.request_parsed();
        record.range(&request);
        if messages == Messages::Stream {
            check_stream(&request)?;
        }
        let (kv, resources) = (&api.services.kv, (&mut record, &mut memory));
        let answer = range::read(kv, &caller, &request, Bytes::new(), RangeWriter::protobuf, resources).await?;
        let head = match &answer {
            EncodedResponse::Complete(response) => messages.head_of_part(response.len())?,
            EncodedResponse::Partial(_, rest) if messages == Messages::One => {
                let response_bytes = Box::pin(range::response_bytes(kv, &caller, request, rest, &mut memory)).await?;
                message::prefix(response_bytes)?.to_vec()
            }
            EncodedResponse::Partial(..) => Vec::new(),
        };
        Ok((head, answer))
    };
    // Boxed to keep the future of the request small, as in `unary`.
    let answer = within(remaining(), Box::pin(answer)).await;
    record.set_result(answer.as_ref().map(|(_, answer)| answer.len()));
    match answer {
        Err(error) if messages == Messages::Stream => fail_stream(call, &error),
        Err(error) => fail(call, &error, api),
        Ok((head, EncodedResponse::Complete(response))) => {
            let message = [head, response].concat();
            call.complete(StatusCode::OK, None);
            message::respond(message, memory.into_grant(), connection.account()).await
        }
        Ok((head, EncodedResponse::Partial(first, rest))) => {
            call.count_response(StatusCode::OK);
            let resources = StreamResources {
                turns: api.long_response_permits.clone(),
                share: caller.client_key,
                account: connection.long_answers().clone(),
                memory: memory.into_grant(),
            };
            let streamed = api.metrics.range_streamed_bytes.clone();
            let pieces = range_pieces((first, rest), Encoding::Identity, resources, remaining(), call, streamed);
            let waiting = Some(Bytes::from(head)).filter(|head| !head.is_empty());
            message::response(Body::new(Parts { pieces, messages, waiting, is_ended: false }))
        }
    }
}

/// Refuses the options that etcd refuses for `RangeStream`: filters, and any sort order other than ascending keys.
/// Without a sort order, every sort target is accepted.
fn check_stream(request: &RangeRequest) -> Result<(), ApiError> {
    let is_accepted = match request.sort_order() {
        SortOrder::None => true,
        SortOrder::Ascend => request.sort_target() == SortTarget::Key,
        SortOrder::Descend => false,
    };
    if !is_accepted || !apply::range_query(request).filter.is_none() {
        return Err(ApiError::Unimplemented("range stream: revision filters and sorting are not supported".into()));
    }
    Ok(())
}

impl Messages {
    /// Returns the bytes that precede a part of the response.
    fn head_of_part(self, part_bytes: usize) -> Result<Vec<u8>, ApiError> {
        let mut field = Vec::new();
        if self == Messages::Stream {
            field.push(RANGE_RESPONSE_TAG);
            encode_length_delimiter(part_bytes, &mut field).expect("a vector grows as needed");
        }
        let mut head = message::prefix(field.len() + part_bytes)?.to_vec();
        head.append(&mut field);
        Ok(head)
    }
}

/// Body of a long response.
struct Parts {
    pieces: ResponseStream<Bytes>,
    messages: Messages,
    /// Encoded bytes that are sent before the next piece is read.
    waiting: Option<Bytes>,
    is_ended: bool,
}

impl http_body::Body for Parts {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if let Some(part) = self.waiting.take() {
            return Poll::Ready(Some(Ok(Frame::data(part))));
        }
        if self.is_ended {
            return Poll::Ready(None);
        }
        let part = match ready!(self.pieces.poll_next_unpin(context)) {
            Some(Ok(part)) if self.messages == Messages::One => part,
            Some(Ok(part)) => {
                let head = self.messages.head_of_part(part.len()).map_err(io::Error::other)?;
                self.waiting = Some(part);
                head.into()
            }
            None => {
                self.is_ended = true;
                return Poll::Ready(Some(Ok(Frame::trailers(message::success()))));
            }
            // The client expects the announced length, so only a reset can end an incomplete message.
            Some(Err(error)) if self.messages == Messages::One => {
                return Poll::Ready(Some(Err(io::Error::other(error))));
            }
            Some(Err(error)) => {
                self.is_ended = true;
                return Poll::Ready(Some(Ok(Frame::trailers(message::failure(&error)))));
            }
        };
        Poll::Ready(Some(Ok(Frame::data(part))))
    }
}
