//! Watch streams.

use std::{future::poll_fn, sync::Arc, task::Poll};

use axum::{extract::Request, response::Response};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tokio_util::sync::CancellationToken;

use super::{
    call::{fail_stream, read_metadata},
    message,
    requests::Requests,
    streams::respond,
};
use crate::{
    api::{
        exchange::Exchange,
        json::messages,
        responses::StreamLimits,
        server::{
            budget::{Grant, SMALL_HTTP2_BYTES_MAX},
            connections::Connection,
            disconnect::Disconnect,
        },
        telemetry::meter::Meter,
    },
    error::ApiError,
    proto::{
        etcdserverpb::{WatchRequest, WatchResponse},
        mvccpb::{self, event::EventType},
    },
    service::{WatchOutput, WatchSession},
    watch::Event,
};

/// Largest batch whose encoded response is cached for other streams, in bytes.
const CACHED_BYTES_MAX: usize = 256 * 1024;

/// Answers the RPC `Watch`.
pub(crate) async fn watch(meter: Arc<Meter>, exchange: Exchange, request: Request) -> Response {
    let Exchange { connection, arrival } = exchange.clone();
    let api = Arc::clone(connection.api());
    let call = meter.start(arrival);
    let (head, body) = request.into_parts();
    let metadata = read_metadata(&exchange, &head.headers).and_then(|metadata| {
        connection.acquire_stream_permit()?;
        Ok(metadata)
    });
    let (options, caller, compression) = match metadata {
        Ok(metadata) => metadata,
        Err(error) => return fail_stream(call, &error),
    };
    let session = api.services.watch.open(caller, options.requires_leader, Some(connection.peer()));
    let responses = Responses {
        session,
        requests: Some(Requests::new(body, compression)),
        watches_end: api.watches_end.clone(),
        connection,
        memory: None,
        ended: None,
    };
    let responses = stream::unfold(Box::new(responses), async |mut responses| {
        if responses.ended.is_some() {
            return None;
        }
        let response = responses.next().await;
        if let Err(error) = &response {
            responses.ended = Some(Disconnect::of(error));
        }
        Some((response, responses))
    });
    // This token is never cancelled: on shutdown, `watches_end` ends the stream after all events are delivered.
    let limits = StreamLimits::new(CancellationToken::new(), options.timeout, &api.grpc_streams);
    respond(responses.boxed(), limits, call)
}

/// Next step of a watch stream.
enum Next {
    /// The next response needs this much memory, in bytes.
    NeedsMemory(usize),
    Response(Option<WatchOutput>),
}

/// State of one watch stream.
struct Responses {
    session: WatchSession,
    /// `None` after the client's last request.
    requests: Option<Requests>,
    watches_end: CancellationToken,
    connection: Arc<Connection>,
    /// Memory for the next response, and the size of that response in bytes.
    memory: Option<(Grant, usize)>,
    /// Set once the stream has ended with an error.
    ended: Option<Disconnect>,
}

impl Responses {
    /// Returns the next response. A watch stream always ends with an error.
    async fn next(&mut self) -> Result<Bytes, ApiError> {
        loop {
            let Responses { session, requests, watches_end, memory, .. } = &mut *self;
            let takes_requests = session.takes_requests();
            let is_finishing = session.is_finishing();
            let request = async {
                match requests {
                    Some(requests) if takes_requests => requests.next::<WatchRequest>().await,
                    _ => std::future::pending().await,
                }
            };
            let reserved_bytes = memory.as_ref().map_or(SMALL_HTTP2_BYTES_MAX, |(_, bytes)| *bytes);
            // A response stays in the queue of the session until its memory is reserved.
            let next = poll_fn(|context| match session.next_bytes() {
                bytes if bytes > reserved_bytes => Poll::Ready(Next::NeedsMemory(bytes)),
                _ => session.poll_next(context).map(Next::Response),
            });
            tokio::select! {
                next = next => match next {
                    Next::NeedsMemory(bytes) => {
                        // Waiting for memory while holding some could block other streams.
                        self.memory = None;
                        // Memory for the events, and for the message that contains them.
                        let mut memory = self.connection.account().take(bytes.saturating_mul(2)).await?;
                        memory.hold_by_client(self.connection.account());
                        self.memory = Some((memory, bytes));
                    }
                    Next::Response(Some(output)) => return self.encode(output),
                    Next::Response(None) => return Err(self.session.failure().unwrap_or(ApiError::Stopped)),
                },
                request = request => match request? {
                    Some(request) => self.session.receive(request),
                    None => self.requests = None,
                },
                () = watches_end.cancelled(), if !is_finishing => {
                    self.requests = None;
                    self.session.finish();
                }
            }
        }
    }

    /// Encodes a response. A large one holds its memory until the client has read it.
    fn encode(&mut self, output: WatchOutput) -> Result<Bytes, ApiError> {
        messages::observe(&self.connection.api().metrics, &output);
        let response = encode_output(output)?;
        Ok(match self.memory.take() {
            Some((memory, _)) => memory.attach(response),
            None => response,
        })
    }
}

impl Drop for Responses {
    fn drop(&mut self) {
        let stalled = self.connection.stalled().get();
        let reason = self.ended.unwrap_or(if stalled { Disconnect::Stalled } else { Disconnect::Gone });
        reason.count(&self.connection.api().metrics);
    }
}

/// Encodes a response. Streams that deliver the same small batch share the encoded bytes.
fn encode_output(output: WatchOutput) -> Result<Bytes, ApiError> {
    match output {
        WatchOutput::Control(response) => message::encode(&response).map(Bytes::from),
        WatchOutput::Events { header, watch_id, fragment, events, .. } => {
            let encode = || {
                let events = events.iter().map(|event| event_message(event)).collect();
                let response = WatchResponse { header: Some(header), watch_id, fragment, events, ..Default::default() };
                message::encode(&response).map(Bytes::from)
            };
            if fragment || events.memory_bytes() > CACHED_BYTES_MAX {
                return encode();
            }
            Ok(events.protobuf.get_or_encode(header, watch_id, || encode().expect("the batch is smaller than 4 GiB")))
        }
    }
}

/// Converts an event to its message. Keys and values are shared, not copied.
fn event_message(event: &Event) -> mvccpb::Event {
    let kind = if event.record.tombstone { EventType::Delete } else { EventType::Put };
    mvccpb::Event { r#type: kind.into(), kv: Some(event.record.kv.clone()), prev_kv: event.previous.clone() }
}
