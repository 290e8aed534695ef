//! Events, and their size in memory.

use std::{
    ops::{Deref, Range},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;

use crate::{
    base::{
        memory::{ALL_BORROWED_EVENTS_BYTES_MAX, Charge, MemoryAccount, Use},
        proto::mvccpb,
    },
    store::mvcc::{ChangeSet, KeyChange},
};

/// Approximate memory of a key-value pair besides its key and value, in bytes.
const KV_OVERHEAD_BYTES: usize = 128;
/// Queues borrow only while events hold less than this part of the available memory, because their texts come on top.
const BORROWED_DIVISOR: u64 = 4;

/// An event, shared by all streams that deliver it.
#[derive(Debug)]
pub(crate) struct Event {
    /// The change.
    pub(crate) record: Arc<KeyChange>,
    /// Previous key-value pair. Set if the watcher requested it, the key existed, and the previous revision is not
    /// compacted.
    pub(crate) previous: Option<mvccpb::KeyValue>,
    /// Cache for the transport, which stores the encoded event here so that it is encoded only once. The hub does not
    /// use it.
    pub(crate) encoded: OnceLock<Bytes>,
}

impl Event {
    /// Returns the memory of the event, in bytes. Counts the whole event, even if several streams share it.
    pub(super) fn memory_bytes(&self) -> usize {
        kv_bytes(&self.record.kv) + self.previous.as_ref().map_or(0, kv_bytes)
    }
}

/// An event, with its place in the account of memory. The account counts it once, however many batches contain it.
#[derive(Clone)]
pub(super) struct CountedEvent {
    pub(super) event: Arc<Event>,
    pub(super) memory: Arc<Charge>,
}

impl CountedEvent {
    pub(super) fn new(event: Arc<Event>, account: &Arc<MemoryAccount>) -> CountedEvent {
        let memory = Arc::new(account.charge(Use::Events, event.memory_bytes() as u64));
        CountedEvent { event, memory }
    }
}

/// The memory that is left for events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Supply {
    /// Events hold half of what clients can take, or the process is near its limit.
    Short,
    #[default]
    Enough,
    /// Queues may borrow.
    Ample,
}

impl Supply {
    fn of(account: &MemoryAccount) -> Supply {
        let (used, available) = (account.used(Use::Events), account.available(Use::Events));
        if used > available || account.is_near_limit() {
            Supply::Short
        } else if used > (available / BORROWED_DIVISOR).min(ALL_BORROWED_EVENTS_BYTES_MAX) {
            Supply::Enough
        } else {
            Supply::Ample
        }
    }
}

/// The events of one delivery, shared by all watchers that need exactly these events.
#[derive(Debug, Default)]
pub(crate) struct EventBatch {
    /// Events in revision order; within a revision, in the order of the changes.
    pub(crate) events: Vec<Arc<Event>>,
    /// Memory of the events, in bytes.
    pub(super) bytes: usize,
    /// The charge of each event. Empty if the account does not count the batch.
    memory: Vec<Arc<Charge>>,
    /// The memory for events at the creation of this batch.
    pub(super) supply: Supply,
    encodings: Encodings,
}

/// A list with the first encoding of a batch in each format.
#[derive(Debug, Default)]
struct Encodings(OnceLock<Box<Encoding>>);

#[derive(Debug)]
struct Encoding {
    format: u8,
    variant: [i64; 3],
    bytes: Bytes,
    rest: Encodings,
}

struct CountedText {
    text: Vec<u8>,
    _memory: Charge,
}

impl AsRef<[u8]> for CountedText {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

impl EventBatch {
    /// Creates a batch that has no encoded response yet.
    pub(crate) fn new(events: Vec<Arc<Event>>) -> EventBatch {
        let bytes = events.iter().map(|event| event.memory_bytes()).sum();
        EventBatch { events, bytes, ..EventBatch::default() }
    }

    /// Like [`EventBatch::new`], for events that the account counts while the batch exists.
    pub(super) fn counted(events: &[CountedEvent], account: &MemoryAccount) -> EventBatch {
        let (events, memory) = events.iter().cloned().map(|counted| (counted.event, counted.memory)).unzip();
        EventBatch { memory, supply: Supply::of(account), ..EventBatch::new(events) }
    }

    /// Returns a batch with the events at `positions`.
    pub(crate) fn part(&self, positions: Range<usize>) -> EventBatch {
        let memory = self.memory.get(positions.clone()).unwrap_or_default().to_vec();
        EventBatch { memory, ..EventBatch::new(self.events[positions].to_vec()) }
    }

    /// Fills the cache [`Event::encoded`] of each event, and returns the total size of the texts.
    pub(crate) fn encode_each(&self, encode: impl Fn(&Event) -> Vec<u8>) -> usize {
        let text_bytes = |(position, event): (usize, &Arc<Event>)| {
            let counted = || {
                let text = encode(event);
                self.memory.get(position).into_iter().for_each(|memory| memory.grow(text.len() as u64));
                text.into()
            };
            event.encoded.get_or_init(counted).len()
        };
        self.events.iter().enumerate().map(text_bytes).sum()
    }

    /// Counts a text until its last client has read it, which may be long after the end of the batch.
    fn counted_text(&self, text: Vec<u8>) -> Bytes {
        let Some(memory) = self.memory.first() else { return text.into() };
        let _memory = memory.account().charge(Use::Events, text.len() as u64);
        Bytes::from_owner(CountedText { text, _memory })
    }

    /// Returns the batch in a format that the caller numbers. Streams share the first encoding in each format if they
    /// have the same `variant`, which stands for everything besides the events that the encoding contains.
    pub(crate) fn encoded(&self, format: u8, variant: [i64; 3], encode: impl Fn() -> Vec<u8>) -> Bytes {
        let encode = || self.counted_text(encode());
        let mut encodings = &self.encodings;
        loop {
            let first = encodings
                .0
                .get_or_init(|| Box::new(Encoding { format, variant, bytes: encode(), rest: Encodings::default() }));
            if first.format == format {
                return if first.variant == variant { first.bytes.clone() } else { encode() };
            }
            encodings = &first.rest;
        }
    }

    /// Returns the memory that the events use, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }
}

impl Deref for EventBatch {
    type Target = [Arc<Event>];

    fn deref(&self) -> &[Arc<Event>] {
        &self.events
    }
}

/// Returns the approximate memory of a change set, in bytes.
pub(super) fn changes_bytes(changes: &ChangeSet) -> usize {
    changes.changes.iter().map(|record| kv_bytes(&record.kv)).sum()
}

fn kv_bytes(kv: &mvccpb::KeyValue) -> usize {
    kv.key.len() + kv.value.len() + KV_OVERHEAD_BYTES
}
