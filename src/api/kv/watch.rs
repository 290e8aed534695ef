//! Watches: streams the changes of a key, a folder or a selection, or returns the next change.

use std::{convert::Infallible, future::ready, iter, time::Duration};

use axum::{body::Body, response::Response};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hyper::{
    Method, Version,
    header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue},
};
use tokio::{task::yield_now, time::Instant};

use super::{
    changes::{Changes, Delivered, WatchedKeys},
    context::{Context, forbid_storing},
    decode, event_source,
    events::{EventFormat, EventWriter},
    forbidden,
    initial::{self, Part},
    parameters::WAIT_MAX,
    problem::{Failure, REVISION_HEADER, bad_request},
    resume::{Gap, RESET_ID, ResumePoint},
    target::Target,
};
use crate::{
    api::{
        codec::reply::UNBUFFERED,
        listen::budget::Grant,
        pipeline::{stream::StreamKind, watch::Watcher},
        request::head::IsHead,
    },
    base::{
        error::ApiError,
        input::{format_time, parse_duration},
    },
};

/// After this time without a change, the server sends `progress`. This message also keeps proxies from closing the
/// connection.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);
/// Each `progress` costs a call to the leader.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Maximum size of the decoded changes in the response to a long poll, in bytes.
const DECODED_POLL_BYTES_MAX: usize = 8 << 20;
/// A longer response to a long poll is sent in pieces of this size, so that it needs no copy of its events.
const POLL_PIECE_BYTES: usize = 32 << 10;

/// Returns the event format if the request starts a watch, or `None` if it reads the current state.
pub(super) fn requested(context: &mut Context<'_>) -> Result<Option<EventFormat>, Failure> {
    let is_watch = context.parameters.switch("watch", false)?;
    if event_source::is_client(context.method(), context.headers()) {
        return Ok(Some(EventFormat::ServerSent));
    }
    Ok(is_watch.then_some(EventFormat::Lines))
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = Some(parse_duration(text)?).filter(|interval| (PROGRESS_INTERVAL_MIN..=WAIT_MAX).contains(interval));
    interval.ok_or_else(|| "expected a duration from 1s to 10m".into())
}

/// A watch that has passed all checks.
pub(super) enum Opened {
    Stream(Box<StreamedWatch>),
    LongPoll { keys: Box<WatchedKeys>, since: Option<i64>, wait: Duration },
}

/// Opens a watch of a target.
pub(super) async fn open(context: &mut Context<'_>, target: Target, format: EventFormat) -> Result<Opened, Failure> {
    let with_time = context.parameters.contains("since_time");
    let resume_point = ResumePoint::take(context).await?;
    let is_stale = context.parameters.switch("stale", false)?;
    let interval = context.parameters.parsed("progress", parse_interval)?;
    let with_initial = context.parameters.switch("initial", false)?;
    let with_values = context.parameters.switch("values", true)?;
    let writer = EventWriter { format, values: decode::requested(&mut context.parameters, with_values)?, with_time };
    let with_previous = context.parameters.switch("prev", false)?;
    let wait = context.parameters.wait()?;
    context.parameters.finish()?;

    if wait.is_some() && (with_initial || interval.is_some()) {
        return Err(bad_request(format!(
            "Use either '{}' or 'wait'.",
            if with_initial { "initial" } else { "progress" }
        )));
    }

    let ((key, range_end), selection) = (target.range(), target.selection());
    context.call.record.key(&key, &range_end);
    let watcher = Watcher::of(context.call)?;
    let mut keys = WatchedKeys { watcher, writer, key, range_end, selection, with_previous, is_stale, reserved: None };
    context.call.wait(keys.check()).await.map_err(|error| match error {
        ApiError::PermissionDenied => forbidden::of_target(context.call, &target, &Method::GET),
        error => error,
    })?;
    let kv = &context.api.services.kv;
    let (since, gap) =
        (resume_point.map(|point| point.revision), resume_point.and_then(|point| point.gap(kv, is_stale)));
    let can_reset = wait.is_none() && (with_initial || format == EventFormat::ServerSent);
    if let Some(gap) = gap.filter(|_| !can_reset) {
        return Err(gap.into_failure(kv));
    }
    if let Some(wait) = wait {
        return Ok(Opened::LongPoll { keys: Box::new(keys), since, wait });
    }
    let phase = match (gap, since) {
        (Some(gap), _) => Phase::Reset(gap),
        (None, None) if with_initial => Phase::Initial { revision: 0, next_key: keys.key.clone() },
        (None, since) => Phase::Changes(Box::new(keys.changes_after(since.unwrap_or(NOW)).await?)),
    };
    let began_at = match &phase {
        Phase::Changes(changes) if since.is_none() => Some(changes.began_at),
        _ => None,
    };
    if !matches!(phase, Phase::Changes(_)) {
        keys.reserve()?;
    }
    Ok(Opened::Stream(Box::new(StreamedWatch {
        keys,
        with_initial,
        began_at,
        phase,
        schedule: interval.map(|interval| (Instant::now(), interval)),
    })))
}

/// Responds to a watch over HTTP.
pub(super) async fn watch(mut context: Context<'_>, target: Target, format: EventFormat) -> Result<Response, Failure> {
    let stream = match open(&mut context, target, format).await? {
        Opened::Stream(stream) => stream,
        Opened::LongPoll { keys, since, wait } => return next_change(context, *keys, since, wait).await,
    };
    let revision = stream.began_at.unwrap_or_else(|| context.api.services.kv.revision());
    let is_head = context.head.extensions.get::<IsHead>().is_some();
    let mut response = Response::new(if is_head {
        // An empty body that is no stream would announce the length 0.
        Body::from_stream(stream::empty::<Result<Bytes, Infallible>>())
    } else {
        let parts = stream::unfold(stream, async |mut stream| Some((stream.next().await, stream))).boxed();
        let parts = context.call.open_stream(StreamKind::Watch).send(parts);
        // The format has no message for an error: the stream just ends.
        Body::from_stream(parts.filter_map(|part| ready(part.ok().map(Ok::<_, Infallible>))))
    });
    let content_type =
        if format == EventFormat::ServerSent { event_source::CONTENT_TYPE } else { "application/x-ndjson" };
    response.headers_mut().extend([
        (CONTENT_TYPE, HeaderValue::from_static(content_type)),
        (CACHE_CONTROL, HeaderValue::from_static("no-cache")),
        (REVISION_HEADER, revision.into()),
        UNBUFFERED,
    ]);
    Ok(if context.head.version == Version::HTTP_11 && !is_head {
        context.call.connection.body_slot().detach(response, context.api.metrics.client_sent_bytes.clone())
    } else {
        response
    })
}

/// Stands for the current revision in [`WatchedKeys::changes_after`].
const NOW: i64 = -1;

/// A streamed watch.
pub(super) struct StreamedWatch {
    pub(super) keys: WatchedKeys,
    with_initial: bool,
    /// Revision at which the watch began, if the client must still receive this revision.
    began_at: Option<i64>,
    phase: Phase,
    /// Time of the next `progress` and the interval, if the client wants this message between changes too.
    schedule: Option<(Instant, Duration)>,
}

enum Phase {
    /// The client must replace its state.
    Reset(Gap),
    /// The initial state is sent from `next_key` on. The revision is 0 before the first read.
    Initial {
        revision: i64,
        next_key: Bytes,
    },
    Changes(Box<Changes>),
}

impl StreamedWatch {
    /// Returns true if the next part is ready, so that it can share a write with the last one.
    pub(super) fn is_ready(&self) -> bool {
        matches!(&self.phase, Phase::Changes(changes) if changes.are_ready())
    }

    /// Returns the error with which the client has lost its login or its permission.
    pub(super) fn take_revocation(&mut self) -> Option<ApiError> {
        if let Phase::Changes(changes) = &mut self.phase { changes.take_revocation() } else { None }
    }

    /// Returns the next part of the text. Not cancel safe.
    pub(super) async fn next(&mut self) -> Result<Bytes, ApiError> {
        let mut text = Vec::new();
        if let Some(revision) = self.began_at.take() {
            self.keys.writer.resume_point(&mut text, revision);
        }
        while text.is_empty() {
            match &mut self.phase {
                // The rare phases are boxed, because every idle watch holds this future.
                &mut Phase::Reset(gap) => Box::pin(self.reset(&mut text, gap)).await?,
                Phase::Initial { revision, next_key } => {
                    let (revision, next_key) = (*revision, next_key.clone());
                    // The next part is always ready, so a fast client would hold up the other clients of this thread.
                    yield_now().await;
                    match Box::pin(self.send_initial(&mut text, revision, next_key)).await {
                        Err(ApiError::Compacted) => self.phase = Phase::Reset(Gap::Compacted),
                        sent => {
                            if let Some(memory) = sent? {
                                return Ok(memory.attach_response(text, self.keys.watcher.connection.long_answers()));
                            }
                        }
                    }
                }
                Phase::Changes(changes) => {
                    let deadline = self.schedule.map_or_else(|| Instant::now() + PROGRESS_INTERVAL, |(due, _)| due);
                    match changes.wait(deadline).await {
                        Err(ApiError::Compacted) => self.phase = Phase::Reset(Gap::Compacted),
                        Ok(Delivered { has_changes: false, text, .. }) => {
                            self.schedule = self.schedule.map(|(_, interval)| (Instant::now() + interval, interval));
                            return Ok(text);
                        }
                        delivered => return Ok(delivered?.text),
                    }
                }
            }
        }
        Ok(text.into())
    }

    /// Tells the client that changes are missing, and continues with the initial state or with new changes.
    async fn reset(&mut self, text: &mut Vec<u8>, gap: Gap) -> Result<(), ApiError> {
        let writer = self.keys.writer;
        if self.with_initial {
            if gap == Gap::OtherHistory {
                writer.resume_point(text, RESET_ID);
            }
            let compacted = self.keys.watcher.connection.api().services.kv.compact_revision();
            writer.reset(text, if let Gap::Skipped(to) = gap { to.max(compacted) } else { compacted }, true);
            self.phase = Phase::Initial { revision: 0, next_key: self.keys.key.clone() };
        } else {
            let changes = self.keys.changes_after(NOW).await?;
            writer.reset(text, changes.began_at, false);
            self.phase = Phase::Changes(Box::new(changes));
        }
        Ok(())
    }

    /// Sends a part of the initial state, and `synced` after the last one. Returns the memory of a large part.
    async fn send_initial(
        &mut self,
        text: &mut Vec<u8>,
        revision: i64,
        next_key: Bytes,
    ) -> Result<Option<Grant>, ApiError> {
        let Part { revision, last_key, memory } = initial::write_part(&self.keys, text, revision, next_key).await?;
        match last_key {
            Some(last_key) if !self.keys.range_end.is_empty() => {
                self.phase = Phase::Initial { revision, next_key: [&last_key[..], b"\0"].concat().into() };
            }
            _ => {
                let stamps = self.keys.watcher.connection.api().services.kv.stamps();
                self.keys.writer.control(text, "synced", revision, stamps);
                self.phase = Phase::Changes(Box::new(self.keys.changes_after(revision).await?));
            }
        }
        Ok(memory)
    }
}

/// Returns the next changes, or none if nothing changes in time.
async fn next_change(
    context: Context<'_>,
    mut keys: WatchedKeys,
    since: Option<i64>,
    wait: Duration,
) -> Result<Response, Failure> {
    keys.writer.format = EventFormat::Lines;
    let mut changes = keys.changes_after(since.unwrap_or(NOW)).await?;
    let deadline = Instant::now() + wait;
    let (mut parts, mut bytes) = (Vec::new(), 0);
    let revision = loop {
        let Delivered { revision, has_changes, is_partial, text } = context.wait(changes.wait(deadline)).await?;
        if has_changes && !text.is_empty() {
            bytes += text.len();
            // The text holds memory of the connection, for which the next part would wait.
            parts.push(if is_partial { Bytes::copy_from_slice(&text) } else { text });
        }
        if !is_partial {
            break revision;
        }
        if bytes > DECODED_POLL_BYTES_MAX {
            let detail = format!(
                "the decoded changes of revision {revision} exceed {DECODED_POLL_BYTES_MAX} bytes: omit 'wait'"
            );
            return Err(ApiError::LimitExceeded(detail).into());
        }
    };
    let stamp = keys.writer.with_time.then(|| context.api.services.kv.stamps().of(revision)).flatten();
    let time = stamp.map(|stamp| format!("\"time\":\"{}\",", format_time(stamp.millis))).unwrap_or_default();
    let head = format!("{{\"revision\":{revision},{time}\"events\":[");
    // The lines become an array. No event contains a newline.
    if let Some(last) = parts.last_mut() {
        last.truncate(last.len() - 1);
    }
    let end = Bytes::from("]}\n");
    let length = head.len() + parts.iter().map(Bytes::len).sum::<usize>() + end.len();
    let pieces = iter::once(head.into()).chain(parts.into_iter().flat_map(joined_lines)).chain([end]);
    let content_type = HeaderValue::from_static("application/json");
    let mut response = context.respond(content_type, Bytes::new(), revision);
    let body = if bytes <= POLL_PIECE_BYTES {
        Vec::from_iter(pieces).concat().into()
    } else {
        response.headers_mut().insert(CONTENT_LENGTH, length.into());
        Body::from_stream(stream::iter(pieces).map(Ok::<_, Infallible>))
    };
    *response.body_mut() = body;
    forbid_storing(&mut response);
    Ok(response)
}

/// Returns the pieces of a text, with a comma in place of each newline.
fn joined_lines(text: Bytes) -> impl Iterator<Item = Bytes> {
    (0..text.len()).step_by(POLL_PIECE_BYTES).map(move |start| {
        let piece = &text[start..text.len().min(start + POLL_PIECE_BYTES)];
        piece.iter().map(|byte| if *byte == b'\n' { b',' } else { *byte }).collect()
    })
}
