//! Watches: streams the changes of a key or a folder, or returns the next change.

use std::{convert::Infallible, ops::ControlFlow, sync::Arc, time::Duration};

use axum::{body::Body, response::Response};
use bytes::Bytes;
use futures_util::stream;
use hyper::{
    StatusCode, Version,
    header::{CACHE_CONTROL, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue},
};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    changes::{Changes, Delivery, WatchedKeys},
    context::Context,
    event_source,
    events::{EventFormat, EventWriter},
    problem::{Failure, bad_request},
};
use crate::{
    api::{responses::StreamLimits, server::disconnect::Disconnect, telemetry::meter::Call},
    error::ApiError,
    proto::etcdserverpb::RangeRequest,
    service::read_error,
};

/// After this time without a change, the server sends `progress`. This message also keeps proxies from closing the
/// connection.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);
/// Number of keys of the initial state that are read at a time.
const INITIAL_KEYS: i64 = 100;
/// A part of the initial state ends when its keys and values reach this size, in bytes.
const INITIAL_BYTES: usize = 256 << 10;
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Tells nginx to pass on events at once.
const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// Returns the event format if the request starts a watch, or `None` if it reads the current state.
pub(super) fn requested(context: &mut Context<'_, '_>) -> Result<Option<EventFormat>, Failure> {
    let is_watch = context.parameters.switch("watch", false)?;
    if event_source::is_client(context.method(), context.headers()) {
        return Ok(Some(EventFormat::ServerSent));
    }
    Ok(is_watch.then_some(EventFormat::Lines))
}

/// Returns the revision after which an `EventSource` resumes.
fn last_event(headers: &HeaderMap) -> Result<Option<i64>, Failure> {
    let Some(value) = headers.get(LAST_EVENT_ID).filter(|value| !value.is_empty()) else { return Ok(None) };
    let revision = value.to_str().ok().and_then(|text| text.parse().ok()).filter(|revision| *revision >= 0);
    revision.map(Some).ok_or_else(|| bad_request("Last-Event-ID is not a revision. Send the id of the last event."))
}

/// Watches the keys from `key` to `range_end`; an empty `range_end` stands for a single key.
pub(super) async fn watch(
    mut context: Context<'_, '_>,
    (key, range_end): (Bytes, Bytes),
    format: EventFormat,
) -> Result<Response, Failure> {
    let since = context.parameters.number("since", 0)?;
    let since = last_event(context.headers())?.or(since);
    let with_initial = context.parameters.switch("initial", false)?;
    let writer = EventWriter { format, with_values: context.parameters.switch("values", true)? };
    let with_previous = context.parameters.switch("prev", false)?;
    let wait = context.parameters.wait()?;
    context.parameters.finish()?;

    let compacted = context.api().services.kv.compact_revision();
    let is_compacted = since.is_some_and(|since| since.saturating_add(1) < compacted);
    if is_compacted && format == EventFormat::Lines {
        return Err(ApiError::Compacted.into());
    }
    let (connection, caller) = (Arc::clone(context.connection), context.caller.clone());
    let keys =
        WatchedKeys { connection, caller, key, range_end, with_previous, requires_leader: context.requires_leader };
    if let Some(wait) = wait {
        if with_initial {
            return Err(bad_request("Use either 'initial' or 'wait'."));
        }
        return next_change(context, &keys, since, (writer, wait)).await;
    }
    keys.check().await?;
    let phase = match since {
        Some(_) if is_compacted => Phase::Reset,
        None if with_initial => Phase::Initial { revision: 0, next_key: keys.key.clone() },
        since => Phase::Changes(Box::new(keys.changes_after(since.unwrap_or(NOW)).await?)),
    };
    let mut call = context.call.take().ok_or_else(|| ApiError::Internal("the call has no meter".into()))?;
    call.count_response(StatusCode::OK);
    // This token is never canceled: during a shutdown, the session ends after it has delivered all changes.
    let limits = StreamLimits::new(CancellationToken::new(), context.remaining, &context.api().line_streams);
    let began_at = match &phase {
        Phase::Changes(changes) if since.is_none() => Some(changes.began_at),
        _ => None,
    };
    let stream = WatchStream { keys, writer, with_initial, began_at, phase, ended: None };
    let parts = stream::unfold((Box::new(stream), limits, call), next_part);
    let mut response = Response::new(Body::from_stream(parts));
    let content_type = match format {
        EventFormat::Lines => "application/x-ndjson",
        EventFormat::ServerSent => event_source::CONTENT_TYPE,
    };
    response.headers_mut().extend([
        (CONTENT_TYPE, HeaderValue::from_static(content_type)),
        (CACHE_CONTROL, HeaderValue::from_static("no-cache")),
        (BUFFERING, HeaderValue::from_static("no")),
    ]);
    Ok(if context.head.version == Version::HTTP_11 {
        context.connection.body_slot().detach(response)
    } else {
        response
    })
}

/// Stands for the current revision in [`WatchedKeys::changes_after`].
const NOW: i64 = -1;

type StreamState = (Box<WatchStream>, StreamLimits, Call);

async fn next_part(
    (mut stream, mut limits, mut call): StreamState,
) -> Option<(Result<Bytes, Infallible>, StreamState)> {
    if stream.ended.is_some() {
        return None;
    }
    match limits.run(stream.next()).await {
        Ok(part) => Some((Ok(part), (stream, limits, call))),
        Err(error) => {
            stream.ended = Some(Disconnect::of(&error));
            call.set_result(Some(&error));
            None
        }
    }
}

/// A streamed watch.
struct WatchStream {
    keys: WatchedKeys,
    writer: EventWriter,
    with_initial: bool,
    /// Revision at which the watch began, if the client must still receive this revision.
    began_at: Option<i64>,
    phase: Phase,
    /// Reason for the end of the stream, once it has ended.
    ended: Option<Disconnect>,
}

enum Phase {
    /// Changes are missing, because they are compacted.
    Reset,
    /// The initial state is sent from `next_key` on. The revision is 0 before the first read.
    Initial {
        revision: i64,
        next_key: Bytes,
    },
    Changes(Box<Changes>),
}

impl WatchStream {
    /// Returns the next part of the text.
    async fn next(&mut self) -> Result<Bytes, ApiError> {
        let mut text = Vec::new();
        if let Some(revision) = self.began_at.take() {
            self.writer.resume_point(&mut text, revision);
        }
        while text.is_empty() {
            match &mut self.phase {
                // The rare phases are boxed, because every idle watch holds this future.
                Phase::Reset => Box::pin(self.reset(&mut text)).await?,
                Phase::Initial { revision, next_key } => {
                    let (revision, next_key) = (*revision, next_key.clone());
                    Box::pin(self.send_initial(&mut text, revision, next_key)).await?;
                }
                Phase::Changes(changes) => match timeout(PROGRESS_INTERVAL, changes.next()).await {
                    Err(_) => changes.request_progress(),
                    Ok(Ok(Delivery::Events(events))) => return Ok(self.writer.changes(&events)),
                    Ok(Ok(Delivery::Progress(revision))) => self.writer.control(&mut text, "progress", revision),
                    Ok(Ok(Delivery::Compacted)) => self.phase = Phase::Reset,
                    Ok(Err(error)) => return Err(error),
                },
            }
        }
        Ok(text.into())
    }

    /// Tells the client that changes are missing, and continues with the initial state or with new changes.
    async fn reset(&mut self, text: &mut Vec<u8>) -> Result<(), ApiError> {
        self.phase = if self.with_initial {
            Phase::Initial { revision: 0, next_key: self.keys.key.clone() }
        } else {
            Phase::Changes(Box::new(self.keys.changes_after(NOW).await?))
        };
        self.writer.reset(text, self.keys.connection.api().services.kv.compact_revision(), self.with_initial);
        Ok(())
    }

    /// Sends a part of the initial state, and `synced` after the last one.
    async fn send_initial(&mut self, text: &mut Vec<u8>, revision: i64, next_key: Bytes) -> Result<(), ApiError> {
        let request = RangeRequest {
            key: next_key,
            range_end: self.keys.range_end.clone(),
            revision,
            limit: INITIAL_KEYS,
            keys_only: !self.writer.with_values,
            ..Default::default()
        };
        let mut read = self.keys.connection.api().services.kv.range(&self.keys.caller, &request).await?;
        let revision = read.cursor.revision();
        let (mut last_key, mut bytes) = (None, 0);
        read.cursor
            .next_chunk_while(INITIAL_KEYS as usize, &mut |kv| {
                self.writer.initial(text, kv);
                last_key = Some(Bytes::copy_from_slice(kv.key));
                bytes += kv.key.len() + kv.value.len();
                if bytes < INITIAL_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })
            .map_err(read_error)?;
        match last_key {
            Some(last_key) if !self.keys.range_end.is_empty() => {
                self.phase = Phase::Initial { revision, next_key: [&last_key[..], b"\0"].concat().into() };
            }
            _ => {
                self.writer.control(text, "synced", revision);
                self.phase = Phase::Changes(Box::new(self.keys.changes_after(revision).await?));
            }
        }
        Ok(())
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let connection = &self.keys.connection;
        let gone = if connection.stalled().get() { Disconnect::Stalled } else { Disconnect::Gone };
        self.ended.unwrap_or(gone).count(&connection.api().metrics);
    }
}

/// Returns the next changes, or none if nothing changes in time.
async fn next_change(
    mut context: Context<'_, '_>,
    keys: &WatchedKeys,
    since: Option<i64>,
    (writer, wait): (EventWriter, Duration),
) -> Result<Response, Failure> {
    let mut changes = keys.changes_after(since.unwrap_or(NOW)).await?;
    let mut lines = Bytes::new();
    context.record.set_waits_for_clients();
    let revision = match context.stay_logged_in(changes.wait(Instant::now() + wait)).await? {
        Delivery::Events(batch) => {
            lines = EventWriter { format: EventFormat::Lines, ..writer }.changes(&batch);
            batch.last().map_or(0, |event| event.record.revision.main)
        }
        Delivery::Progress(revision) => revision,
        Delivery::Compacted => return Err(ApiError::Compacted.into()),
    };
    context.memory.reserve(lines.len()).await?;
    let mut text = format!("{{\"revision\":{revision},\"events\":[").into_bytes();
    // Makes an array of the lines. No event contains a newline.
    text.extend(
        lines.strip_suffix(b"\n").unwrap_or_default().iter().map(|byte| if *byte == b'\n' { b',' } else { *byte }),
    );
    text.extend_from_slice(b"]}\n");
    Ok(context.respond(HeaderValue::from_static("application/json"), text, revision))
}
