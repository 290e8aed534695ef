//! Watches, with responses in protobuf.

use axum::{body::Body, http::request::Parts, response::Response};
use futures_util::TryStreamExt as _;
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
    error::ApiError,
    proto::etcdserverpb::WatchResponse,
    service::{WatchOutput, WatchSession},
    watch::Delivery,
};

/// Largest batch whose encoded response is cached for other streams, in bytes.
const CACHED_BYTES_MAX: usize = 256 * 1024;

/// Answers the RPC `Watch`.
pub(crate) fn watch(call: &mut Call, head: Parts, body: Body) -> Step<'_, Response> {
    Box::pin(async move {
        let requests = BodyRequests::of(call, &head, body)?;
        let responses = Watcher::of(call)?.open(ProtobufEncoder).serve(requests);
        let messages = call.open_stream(StreamKind::Watch).send(responses).map_ok(SharedText::into_bytes);
        Ok(message::respond_with_advice(call.connection.clone(), messages))
    })
}

struct ProtobufEncoder;

impl WatchEncoder for ProtobufEncoder {
    const SHARES_FRAMES: bool = true;

    /// A message is contiguous and contains the id of its watch, so most streams need their own copy.
    fn copied_bytes(batch_bytes: usize, _is_live: bool) -> usize {
        batch_bytes
    }

    fn encode(&self, session: &WatchSession, delivery: Delivery) -> Result<SharedText, ApiError> {
        let (header, watch_id, fragment, events) = match session.output(delivery) {
            WatchOutput::Control(response) => return Ok(message::encode(&response)?.into()),
            WatchOutput::Events { header, watch_id, fragment, events, .. } => (header, watch_id, fragment, events),
        };
        let head = WatchResponse { header: Some(header), watch_id, fragment, ..Default::default() };
        let with_events =
            |head| WatchResponse { events: events.iter().map(|event| event_message(event)).collect(), ..head };
        let encode = || message::encode(&with_events(head.clone()));
        if fragment || events.memory_bytes() > CACHED_BYTES_MAX {
            return Ok(encode()?.into());
        }
        // The first watches of all streams have the same id, and share the whole message. Others share its last field.
        if watch_id != 0 {
            let encode = || with_events(WatchResponse::default()).encode_to_vec();
            let events = events.encoded(Format::ProtobufEvents as u8, [0; 3], encode);
            return Ok(message::encode_with_fields(&head, &events)?.into());
        }
        let variant = [header.revision, header.raft_term.cast_signed(), watch_id];
        let encode = || encode().expect("the batch is smaller than 4 GiB");
        Ok(events.encoded(Format::Protobuf as u8, variant, encode).into())
    }
}
