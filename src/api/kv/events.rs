//! Events of a watch as text: JSON lines, server-sent events, or the messages of a WebSocket.

use std::{fmt::Display, ops::Range};

use super::entry::{Values, write_fields, write_key, write_stamp};
use crate::{
    api::{
        codec::{
            shared_text::SharedText,
            watch_encoder::{Format, WatchEncoder},
            write::{self, Object},
        },
        websocket::frame_in_place,
    },
    base::{error::ApiError, input::format_time},
    service::WatchSession,
    store::{
        mvcc::{KeyValueRef, StampReader},
        watch::{Delivery, EventBatch},
    },
};

/// Text format of a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EventFormat {
    /// One JSON object per line.
    Lines,
    /// `text/event-stream`.
    ServerSent,
    /// One JSON object per text frame of a WebSocket.
    Frames,
}

/// Writes events.
#[derive(Clone, Copy, Debug)]
pub(super) struct EventWriter {
    pub(super) format: EventFormat,
    pub(super) values: Values,
    /// True if `synced` and `progress` have the time of their revision.
    pub(super) with_time: bool,
}

impl WatchEncoder for EventWriter {
    /// Encodes changes and progress. All clients with this format share the text of a batch. Decoded changes
    /// have no text here and are never cached: each client writes them in parts with [`EventWriter::changes`].
    fn encode(&self, session: &WatchSession, delivery: Delivery) -> Result<SharedText, ApiError> {
        let format = match (self.format, self.values == Values::Raw) {
            (EventFormat::Lines, false) => Format::Lines,
            (EventFormat::Lines, true) => Format::LinesWithValues,
            (EventFormat::ServerSent, false) => Format::ServerSent,
            (EventFormat::ServerSent, true) => Format::ServerSentWithValues,
            (EventFormat::Frames, false) => Format::Frames,
            (EventFormat::Frames, true) => Format::FramesWithValues,
        };
        let mut text = Vec::new();
        match delivery {
            Delivery::Events { events, .. } if !self.values.are_decoded() => {
                let encode = || {
                    let mut out = Vec::new();
                    self.changes(&mut out, &events, 0..events.len(), usize::MAX, session.stamps());
                    out
                };
                return Ok(events.encoded(format as u8, [0; 3], encode).into());
            }
            Delivery::Progress { revision, .. } => self.control(&mut text, "progress", revision, session.stamps()),
            _ => {}
        }
        Ok(text.into())
    }
}

impl EventWriter {
    /// Writes the changes at `positions`, until the text has `bytes_max` bytes. Returns the next position.
    pub(super) fn changes(
        self,
        out: &mut Vec<u8>,
        events: &EventBatch,
        positions: Range<usize>,
        bytes_max: usize,
        mut stamps: StampReader<'_>,
    ) -> usize {
        for (position, event) in positions.clone().zip(&events[positions.clone()]) {
            if out.len() >= bytes_max {
                return position;
            }
            let change = &event.record;
            let revision = change.revision.main;
            // A client must not resume between two changes of one revision.
            let has_more = events.get(position + 1).is_some_and(|next| next.record.revision.main == revision);
            self.message(out, None, (!has_more).then_some(revision), |object| {
                write::string(object.name("type"), if change.tombstone { "delete" } else { "put" });
                if change.tombstone {
                    write_key(object, &change.kv.key);
                    write::number(object.name("revision"), revision);
                } else {
                    write_fields(object, (&change.kv).into(), self.values);
                }
                write_stamp(object, stamps.of(revision));
                if let Some(previous) = &event.previous {
                    let mut entry = Object::begin(object.name("prev"));
                    write_fields(&mut entry, previous.into(), self.values);
                    entry.end();
                }
                if has_more {
                    write::bool(object.name("more"), true);
                }
            });
        }
        positions.end
    }

    /// Writes a key of the initial state.
    pub(super) fn initial(self, out: &mut Vec<u8>, kv: KeyValueRef<'_>) {
        self.message(out, None, None, |object| {
            write::string(object.name("type"), "put");
            write_fields(object, kv, self.values);
            write::bool(object.name("more"), true);
        });
    }

    /// Writes a resume point: a browser that loses the connection before the first event resumes from `id`.
    pub(super) fn resume_point(self, out: &mut Vec<u8>, id: impl Display) {
        if self.format == EventFormat::ServerSent {
            out.extend_from_slice(format!("id: {id}\n\n").as_bytes());
        }
    }

    /// Writes the message `reset`, which says that changes are missing. A client can resume after this message, unless
    /// the initial state follows.
    pub(super) fn reset(self, out: &mut Vec<u8>, revision: i64, initial_state_follows: bool) {
        self.message(out, Some("reset"), (!initial_state_follows).then_some(revision), |object| {
            write::string(object.name("type"), "reset");
            write::number(object.name("revision"), revision);
            if initial_state_follows {
                write::bool(object.name("more"), true);
            }
        });
    }

    /// Writes a message without a key: `synced` or `progress`.
    pub(super) fn control(self, out: &mut Vec<u8>, name: &str, revision: i64, mut stamps: StampReader<'_>) {
        self.message(out, Some(name), Some(revision), |object| {
            write::string(object.name("type"), name);
            write::number(object.name("revision"), revision);
            if self.with_time
                && let Some(stamp) = stamps.of(revision)
            {
                object.string("time", &format_time(stamp.millis));
            }
        });
    }

    /// Writes a message. A client that has received the message can resume from `resume_revision`. If it is `None`, the
    /// client resumes from an earlier message.
    fn message(
        self,
        out: &mut Vec<u8>,
        name: Option<&str>,
        resume_revision: Option<i64>,
        write_content: impl FnOnce(&mut Object<'_>),
    ) {
        if self.format == EventFormat::ServerSent {
            if let Some(name) = name {
                out.extend_from_slice(format!("event: {name}\n").as_bytes());
            }
            if let Some(revision) = resume_revision {
                out.extend_from_slice(format!("id: {revision}\n").as_bytes());
            }
            out.extend_from_slice(b"data: ");
        }
        let start = out.len();
        let mut object = Object::begin(out);
        write_content(&mut object);
        object.end();
        match self.format {
            EventFormat::Lines => out.push(b'\n'),
            EventFormat::ServerSent => out.extend_from_slice(b"\n\n"),
            EventFormat::Frames => frame_in_place(out, start),
        }
    }
}
