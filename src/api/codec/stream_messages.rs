//! JSON messages of streams, in the format of etcd's gateway. Each event is encoded once for all streams.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    mapping::{JsonMessage as _, Value},
    reply::write_stream_error,
    shared_text::{SharedText, encoded, event_text},
    watch_encoder::{Format, WatchEncoder},
    write::Object,
};
use crate::{
    base::{error::ApiError, proto::etcdserverpb::WatchResponse},
    service::{WatchOutput, WatchSession},
    store::watch::Delivery,
};

/// Approximate size of a response without its events, in bytes.
const RESPONSE_BYTES: usize = 192;
/// Text after the events of a line.
const EVENTS_END: &[u8] = b"]}}\n";
/// Maximum total size of events that are copied into a response, in bytes. Larger events are shared instead.
const COPIED_EVENTS_BYTES_MAX: usize = 64 * 1024;

/// Encodes watch responses as `{"result":…}`.
pub(crate) struct JsonEncoder {
    /// True if a newline follows each response.
    pub(crate) is_line: bool,
}

impl WatchEncoder for JsonEncoder {
    fn encode(&self, session: &WatchSession, delivery: Delivery) -> Result<SharedText, ApiError> {
        Ok(watch_text(&session.output(delivery), self.is_line))
    }
}

fn watch_text(output: &WatchOutput, is_line: bool) -> SharedText {
    let mut line = match output {
        WatchOutput::Control(response) => line(result(response)),
        WatchOutput::Events { header, watch_id, fragment, events, .. } => {
            let response =
                WatchResponse { header: Some(*header), watch_id: *watch_id, fragment: *fragment, ..Default::default() };
            let events_bytes = events.encode_each(event_text);
            if events_bytes > COPIED_EVENTS_BYTES_MAX {
                let end = if is_line { EVENTS_END } else { &EVENTS_END[..EVENTS_END.len() - 1] };
                return SharedText::new(events_head(&response, 0), Arc::clone(events), end);
            }
            let make = || {
                let mut line = events_head(&response, events_bytes);
                events.iter().for_each(|event| line.extend_from_slice(encoded(event)));
                line.pop();
                line.extend_from_slice(EVENTS_END);
                line
            };
            let variant = [header.revision, header.raft_term.cast_signed(), *watch_id];
            // Fragments of a split response go to a single client, so their text is not shared.
            if *fragment { make().into() } else { events.encoded(Format::Json as u8, variant, make) }
        }
    };
    if !is_line {
        line.truncate(line.len() - 1);
    }
    line.into()
}

/// Returns the text of a response up to its first event, with capacity for `events_bytes` more bytes.
pub(crate) fn events_head(response: &WatchResponse, events_bytes: usize) -> Vec<u8> {
    let mut head = Vec::with_capacity(RESPONSE_BYTES + events_bytes);
    let mut line = Object::begin(&mut head);
    let mut object = Object::begin(line.name("result"));
    response.write_fields(&mut object);
    object.name("events").push(b'[');
    head
}

/// Returns a response of a stream as `{"result":…}`.
pub(crate) fn result(response: &impl Value) -> Vec<u8> {
    let mut out = Vec::new();
    let mut object = Object::begin(&mut out);
    object.member("result", response);
    object.end();
    out
}

/// Returns the last line of a stream that failed, which contains the error.
pub(crate) fn error_line(error: &ApiError, advice: Option<&str>) -> Bytes {
    let mut text = Vec::new();
    write_stream_error(&mut text, error, advice);
    line(text)
}

/// Adds a newline to a message.
pub(crate) fn line(mut message: Vec<u8>) -> Bytes {
    message.push(b'\n');
    message.into()
}
