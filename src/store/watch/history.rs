//! The hub's access to the store, through functions that tests can replace.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use super::event::{CountedEvent, Event};
use crate::{
    base::{
        memory::{Charge, MemoryAccount},
        proto::mvccpb,
        sync::Mutex,
    },
    store::mvcc::{ChangeSet, Jump, KeyChange, MvccError, Revision, Store},
};

type Get = dyn Fn(&[u8], i64) -> Result<Option<mvccpb::KeyValue>, MvccError> + Send + Sync;
type ChangesSince = dyn Fn(i64, usize, usize) -> Result<Vec<ChangeSet>, MvccError> + Send + Sync;
type Prefetch = dyn Fn(&[&KeyChange]) + Send + Sync;

/// Functions that read the store. None of them may wait for the hub.
pub(super) struct History {
    /// Returns the newest visible revision.
    pub(super) revision: Box<dyn Fn() -> i64 + Send + Sync>,
    /// Returns the state of a key at a revision.
    pub(super) get: Box<Get>,
    /// Returns change sets from a revision on, up to a number of revisions and bytes. Returns at least one if there is
    /// any.
    pub(super) changes_since: Box<ChangesSince>,
    /// Returns the jump that has skipped a revision.
    pub(super) jump_over: Box<dyn Fn(i64) -> Option<Jump> + Send + Sync>,
    /// Returns true if a recent read had to wait for the disk.
    pub(super) is_cold: Box<dyn Fn() -> bool + Send + Sync>,
    /// Brings the values that these changes have replaced into the page cache.
    pub(super) prefetch_previous: Box<Prefetch>,
    /// Large events that a delivery still holds, so that other deliveries can share them.
    pub(super) large_events: LargeEvents,
    pub(super) memory: Arc<MemoryAccount>,
}

/// Events of at least this size, in bytes, are shared between separate reads of history. The limit is low in tests, so
/// that the model test covers shared events.
const LARGE_EVENT_BYTES_MIN: usize = if cfg!(test) { 140 } else { 16 * 1024 };
/// Unused large events are removed only if at least this many large events are stored.
const LARGE_EVENTS_KEPT: usize = 64;

/// Large events, by revision and by whether they include the previous value. Clients that read the same history one
/// after the other share them.
#[derive(Default)]
pub(super) struct LargeEvents(Mutex<HashMap<(Revision, bool), WeakEvent>>);

type WeakEvent = (Weak<Event>, Weak<Charge>);

impl LargeEvents {
    /// Returns the event if a delivery still holds it.
    pub(super) fn get(&self, revision: Revision, prev_kv: bool, account: &Arc<MemoryAccount>) -> Option<CountedEvent> {
        let events = self.0.lock();
        let (event, memory) = events.get(&(revision, prev_kv))?;
        let event = event.upgrade()?;
        Some(match memory.upgrade() {
            Some(memory) => CountedEvent { event, memory },
            None => CountedEvent::new(event, account),
        })
    }

    /// Stores an event if it is large.
    pub(super) fn add(&self, CountedEvent { event, memory }: &CountedEvent, prev_kv: bool) {
        if event.memory_bytes() < LARGE_EVENT_BYTES_MIN {
            return;
        }
        let mut events = self.0.lock();
        if events.len() >= LARGE_EVENTS_KEPT && events.len() == events.capacity() {
            events.retain(|_, (event, _)| event.strong_count() > 0);
        }
        events.insert((event.record.revision, prev_kv), (Arc::downgrade(event), Arc::downgrade(memory)));
    }
}

impl History {
    pub(super) fn new(store: Store) -> History {
        let [getter, reader, jumps, checker, prefetcher] = std::array::from_fn(|_| store.clone());
        History {
            memory: Arc::clone(store.memory()),
            revision: Box::new(move || store.revision()),
            get: Box::new(move |key, revision| getter.get(key, revision)),
            changes_since: Box::new(move |from, revisions_max, bytes_max| {
                reader.changes_since(from, revisions_max, bytes_max)
            }),
            jump_over: Box::new(move |revision| jumps.jump_over(revision)),
            is_cold: Box::new(move || checker.is_file_cold()),
            // The read of a value reports any error.
            prefetch_previous: Box::new(move |changes| drop(prefetcher.prefetch_previous(changes))),
            large_events: LargeEvents::default(),
        }
    }

    /// Returns the state of a key before `revision`. Returns `None` if the key did not exist or that state is
    /// compacted.
    pub(super) fn previous(&self, key: &[u8], revision: i64) -> Result<Option<mvccpb::KeyValue>, MvccError> {
        // `get` treats revision 0 as the newest revision.
        if revision <= 1 {
            return Ok(None);
        }
        match (self.get)(key, revision - 1) {
            Err(MvccError::Compacted { .. }) => Ok(None),
            answer => answer,
        }
    }
}
