//! Text of a message whose events are shared with other streams.
//!
//! The response to each watch begins with the watch's own id, but its events are the same for many clients. A text
//! refers to the encoded events instead of copying them, so the memory for slow clients does not grow with the size of
//! the events.

use std::{io::IoSlice, iter, sync::Arc};

use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt as _, stream::BoxStream};

use super::mapping::Value as _;
use crate::{
    api::listen::budget::attach,
    base::{
        proto::mvccpb::{self, event::EventType},
        sync::Mutex,
    },
    store::watch::{Event, EventBatch},
};

/// The unwritten part of a text.
#[derive(Debug)]
pub(crate) struct SharedText {
    /// Text before the events.
    head: Bytes,
    shared: Option<Box<Shared>>,
}

/// The unwritten part of a text that other streams send too.
#[derive(Debug)]
enum Shared {
    Events(Events),
    Bytes(Bytes),
}

/// Unwritten events, and the text after them.
#[derive(Debug)]
struct Events {
    batch: Arc<EventBatch>,
    end: &'static [u8],
    bytes: usize,
    /// Index of the next part: an event, or the end.
    next: usize,
    /// Bytes of the next part that are already written.
    written_bytes: usize,
}

impl SharedText {
    /// Joins `head`, the events, and `end`.
    pub(crate) fn new(head: Vec<u8>, batch: Arc<EventBatch>, end: &'static [u8]) -> SharedText {
        let mut events = Events { batch, end, bytes: 0, next: 0, written_bytes: 0 };
        events.bytes = events.parts().map(<[u8]>::len).sum();
        SharedText { head: head.into(), shared: Some(Box::new(Shared::Events(events))) }
    }

    /// Joins `head` and a shared `tail`.
    pub(crate) fn with_tail(head: Vec<u8>, tail: Bytes) -> SharedText {
        SharedText { head: head.into(), shared: Some(Box::new(Shared::Bytes(tail))) }
    }

    /// Returns the text, which keeps a guard until its last part is dropped.
    pub(crate) fn holding(mut self, guard: impl Send + 'static) -> SharedText {
        let last = match self.shared.as_deref_mut() {
            Some(Shared::Bytes(tail)) => tail,
            Some(Shared::Events(_)) | None => &mut self.head,
        };
        *last = attach(std::mem::take(last), guard);
        self
    }

    /// Returns contiguous bytes. Only a text with a shared part is copied.
    pub(crate) fn into_bytes(mut self) -> Bytes {
        if self.shared.is_none() { self.head } else { self.copy_to_bytes(self.remaining()) }
    }

    /// Returns the text in one piece, or in two if it has a shared tail.
    pub(crate) fn into_pieces(mut self) -> impl Iterator<Item = Bytes> {
        let tail = match self.shared.take_if(|shared| matches!(**shared, Shared::Bytes(_))).map(|shared| *shared) {
            Some(Shared::Bytes(tail)) => Some(tail),
            _ => None,
        };
        iter::once(self.into_bytes()).chain(tail)
    }

    fn shared_parts(&self) -> impl Iterator<Item = &[u8]> {
        let (events, tail) = match self.shared.as_deref() {
            Some(Shared::Events(events)) => (Some(events), None),
            Some(Shared::Bytes(tail)) => (None, Some(&tail[..])),
            None => (None, None),
        };
        events.into_iter().flat_map(Events::parts).chain(tail)
    }
}

impl Events {
    fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let mut written_bytes = self.written_bytes;
        (self.next..=self.batch.len()).map(move |index| {
            let part = match self.batch.get(index) {
                None => self.end,
                Some(event) if index + 1 == self.batch.len() => &encoded(event)[..encoded(event).len() - 1],
                Some(event) => encoded(event),
            };
            &part[std::mem::take(&mut written_bytes)..]
        })
    }

    fn advance(&mut self, mut count: usize) {
        self.bytes -= count;
        loop {
            let Some(bytes) = self.parts().next().map(<[u8]>::len) else { return };
            if count < bytes {
                self.written_bytes += count;
                return;
            }
            count -= bytes;
            (self.next, self.written_bytes) = (self.next + 1, 0);
        }
    }
}

impl<T: Into<Bytes>> From<T> for SharedText {
    fn from(text: T) -> SharedText {
        SharedText { head: text.into(), shared: None }
    }
}

impl Buf for SharedText {
    fn remaining(&self) -> usize {
        self.head.len()
            + match self.shared.as_deref() {
                Some(Shared::Events(events)) => events.bytes,
                Some(Shared::Bytes(tail)) => tail.len(),
                None => 0,
            }
    }

    fn chunk(&self) -> &[u8] {
        if self.head.is_empty() { self.shared_parts().next().unwrap_or_default() } else { &self.head }
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let parts = iter::once(&self.head[..]).chain(self.shared_parts()).filter(|part| !part.is_empty());
        slices.iter_mut().zip(parts).map(|(slice, part)| *slice = IoSlice::new(part)).count()
    }

    fn advance(&mut self, count: usize) {
        let of_head = count.min(self.head.len());
        self.head.advance(of_head);
        match self.shared.as_deref_mut() {
            Some(Shared::Events(events)) => events.advance(count - of_head),
            Some(Shared::Bytes(tail)) => tail.advance(count - of_head),
            None => {}
        }
    }
}

/// Converts an event to etcd's message. Keys and values are shared, not copied.
pub(crate) fn event_message(event: &Event) -> mvccpb::Event {
    let kind = if event.record.tombstone { EventType::Delete } else { EventType::Put };
    mvccpb::Event { r#type: kind.into(), kv: Some(event.record.kv.clone()), prev_kv: event.previous.clone() }
}

/// Returns the event as JSON, followed by a comma. Each event is encoded once for all streams.
pub(crate) fn encoded(event: &Event) -> &Bytes {
    event.encoded.get_or_init(|| event_text(event).into())
}

pub(super) fn event_text(event: &Event) -> Vec<u8> {
    let mut out = Vec::new();
    event_message(event).write(&mut out);
    out.push(b',');
    out
}

/// Lines that share their events with other streams.
///
/// An axum body consists of contiguous bytes, so each stream would need a copy of a large event. These lines therefore
/// bypass the body, in the extensions of the response. Extensions must be `Clone`, hence the `Arc`.
#[derive(Clone)]
pub(crate) struct SharedLines(Arc<Mutex<Option<BoxStream<'static, SharedText>>>>);

impl SharedLines {
    pub(crate) fn new(lines: impl Stream<Item = SharedText> + Send + 'static) -> SharedLines {
        SharedLines(Arc::new(Mutex::new(Some(lines.boxed()))))
    }

    /// Takes the stream of lines. Returns `None` after the first call.
    pub(crate) fn take(&self) -> Option<BoxStream<'static, SharedText>> {
        self.0.lock().take()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::OnceLock;

    use super::*;
    use crate::store::{
        mvcc::{KeyChange, Revision},
        watch::Event,
    };

    const LARGE_EVENT_BYTES: usize = 100_000;

    /// Returns events whose encoded texts have these sizes, not counting the commas.
    fn batch(sizes: &[usize]) -> Arc<EventBatch> {
        let event = |size: &usize| {
            let record = KeyChange { revision: Revision::default(), tombstone: false, kv: Default::default() };
            let encoded = OnceLock::from(Bytes::from([vec![b'e'; *size], vec![b',']].concat()));
            Arc::new(Event { record: Arc::new(record), previous: None, encoded })
        };
        Arc::new(EventBatch::new(sizes.iter().map(event).collect()))
    }

    fn expected(sizes: &[usize]) -> String {
        let events: Vec<String> = sizes.iter().map(|size| "e".repeat(*size)).collect();
        format!("[{}]", events.join(","))
    }

    /// Reads a text like a connection that takes up to `taken_max` bytes at a time.
    fn read(mut text: impl Buf, taken_max: usize) -> String {
        let mut read = Vec::new();
        while text.has_remaining() {
            let mut slices = [IoSlice::new(&[]); 8];
            let used = text.chunks_vectored(&mut slices);
            let taken: Vec<u8> =
                slices[..used].iter().flat_map(|slice| slice.iter().copied()).take(taken_max).collect();
            assert!(!text.chunk().is_empty() && !taken.is_empty());
            read.extend_from_slice(&taken);
            text.advance(taken.len());
        }
        String::from_utf8_lossy(&read).into_owned()
    }

    #[test]
    fn joins_events_of_any_size() {
        let large = LARGE_EVENT_BYTES;
        for sizes in [&[1][..], &[large], &[1, large, 1], &[large, large], &[large, 1], &[1_000; 200]] {
            for taken_max in [101, 7_777, usize::MAX] {
                let text = SharedText::new(b"[".to_vec(), batch(sizes), b"]");
                assert_eq!(text.remaining(), expected(sizes).len());
                // In a chunked HTTP body, the end of the chunk follows the text.
                let read = read(text.chain(&b"end"[..]), taken_max);
                assert!(read == expected(sizes) + "end", "{} events, {taken_max}", sizes.len());
            }
        }
    }

    #[test]
    fn copies_no_event() {
        let events = batch(&[1, 1_000, LARGE_EVENT_BYTES]);
        let text = SharedText::new(b"[".to_vec(), Arc::clone(&events), b"]");
        let mut slices = [IoSlice::new(&[]); 8];
        assert_eq!(text.chunks_vectored(&mut slices), 5);
        for (event, slice) in events.iter().zip(&slices[1..]) {
            assert_eq!(encoded(event).as_ptr(), slice.as_ptr());
        }
    }
}
