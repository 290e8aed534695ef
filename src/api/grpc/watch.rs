//! Watches, with responses in protobuf.

use axum::{body::Body, http::request::Parts, response::Response};
use futures_util::{TryStreamExt as _, stream};
use prost::Message as _;

use super::{message, requests::BodyRequests};
use crate::{
    api::{
        codec::{
            shared_text::{SharedText, event_message},
            watch_encoder::{Format, WatchEncoder},
        },
        pipeline::{
            call::{Call, Step},
            stream::StreamKind,
            watch::Watcher,
        },
    },
    base::{
        error::ApiError,
        memory::{SMALL_BYTES_MAX, SMALL_HTTP2_BYTES_MAX},
        proto::etcdserverpb::WatchResponse,
    },
    service::{WatchOutput, WatchSession},
    store::watch::Delivery,
};

/// Answers the RPC `Watch`.
pub(crate) fn watch(call: &mut Call, head: Parts, body: Body) -> Step<'_, Response> {
    Box::pin(async move {
        let requests = BodyRequests::of(call, &head, body)?;
        let responses = Watcher::of(call)?.open(ProtobufEncoder).serve(requests);
        let messages = call.open_stream(StreamKind::Watch).send(responses);
        let pieces = messages.map_ok(|message| stream::iter(message.into_pieces().map(Ok))).try_flatten();
        Ok(message::respond_with_advice(call.connection.clone(), pieces))
    })
}

struct ProtobufEncoder;

impl WatchEncoder for ProtobufEncoder {
    const SHARES_FRAMES: bool = true;

    fn encode(&self, session: &WatchSession, delivery: Delivery) -> Result<SharedText, ApiError> {
        let (header, watch_id, fragment, events) = match session.output(delivery) {
            WatchOutput::Control(response) => return Ok(message::encode(&response)?.into()),
            WatchOutput::Events { header, watch_id, fragment, events, .. } => (header, watch_id, fragment, events),
        };
        let head = WatchResponse { header: Some(header), watch_id, fragment, ..Default::default() };
        let with_events =
            |head| WatchResponse { events: events.iter().map(|event| event_message(event)).collect(), ..head };
        // The first watches of all streams have the same id, and share the whole message. Others share its last field.
        if watch_id == 0 && !fragment && events.memory_bytes() <= SMALL_BYTES_MAX {
            let variant = [header.revision, header.raft_term.cast_signed(), watch_id];
            let encode = || message::encode_small(&with_events(head.clone()));
            return Ok(events.encoded(Format::Protobuf as u8, variant, encode).into());
        }
        let encode = || with_events(WatchResponse::default()).encode_to_vec();
        let field = events.encoded(Format::ProtobufEvents as u8, [0; 3], encode);
        let mut start = message::encode_start(&head, field.len())?;
        if field.len() > SMALL_HTTP2_BYTES_MAX {
            return Ok(SharedText::with_tail(start, field));
        }
        start.extend_from_slice(&field);
        Ok(start.into())
    }
}
