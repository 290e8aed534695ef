//! Responses to `Range` (one message) and `RangeStream` (several messages).
//!
//! A gRPC message begins with its length. A long range is therefore read twice at the same revision: the first read
//! adds up the length, the second one sends the pairs. Neither keeps more than a few pieces of the range in memory.

use axum::{body::Body, http::request::Parts, response::Response};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http_body::Frame;
use prost::encoding::encode_varint;

use super::{decode::decode, message};
use crate::{
    api::{
        codec::{compression::Encoding, range_writer::RangeWriter},
        pipeline::{
            call::{Call, Step},
            range::{self, EncodedResponse},
        },
    },
    base::{
        error::ApiError,
        proto::etcdserverpb::{
            RangeRequest,
            range_request::{SortOrder, SortTarget},
        },
    },
    service::NameFilter,
    store::apply,
};

/// Tag of the field `range_response` of a `RangeStreamResponse`.
const RANGE_RESPONSE_TAG: u8 = 1 << 3 | 2;

/// Answers the RPC `Range`.
pub(crate) fn range(call: &mut Call, head: Parts, body: Body) -> Step<'_, Response> {
    Box::pin(async move {
        let request = decode(message::read(call, head, body).await?, call.api().limits.items_max)?;
        match range::read(call, &request, NameFilter::default(), RangeWriter::protobuf).await? {
            EncodedResponse::Complete(response) => {
                let message = [&message::prefix(response.len())?[..], &response].concat();
                Ok(message::respond(stream::iter([Ok(call.hold(message).await?)])))
            }
            EncodedResponse::Partial(first, rest) => {
                let prefix = message::prefix(range::response_bytes(call, request, &rest).await?)?;
                let pieces = range::pieces(call, (first, rest), Encoding::Identity);
                // The client expects the announced length, so only a reset can end an incomplete message.
                let pieces = stream::iter([Ok(Bytes::copy_from_slice(&prefix))]).chain(pieces);
                Ok(message::respond_with_frames(pieces.map_ok(Frame::data)))
            }
        }
    })
}

/// Answers the RPC `RangeStream`, with a message for each piece.
pub(crate) fn range_stream(call: &mut Call, head: Parts, body: Body) -> Step<'_, Response> {
    Box::pin(async move {
        let request = decode(message::read(call, head, body).await?, call.api().limits.items_max)?;
        check_stream(&request)?;
        let pieces = match range::read(call, &request, NameFilter::default(), RangeWriter::protobuf).await? {
            EncodedResponse::Complete(response) => stream::iter([Ok(call.hold(response).await?)]).boxed(),
            EncodedResponse::Partial(first, rest) => range::pieces(call, (first, rest), Encoding::Identity),
        };
        let messages = pieces.map_ok(|piece| stream::iter([head_of_piece(piece.len()), Ok(piece)]));
        Ok(message::respond(messages.try_flatten()))
    })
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

/// Returns the bytes that make a `RangeStreamResponse` of the following piece.
fn head_of_piece(piece_bytes: usize) -> Result<Bytes, ApiError> {
    let mut field = vec![RANGE_RESPONSE_TAG];
    encode_varint(piece_bytes as u64, &mut field);
    Ok([&message::prefix(field.len() + piece_bytes)?[..], &field].concat().into())
}
