//! Converts change sets to events.
//!
//! Each change is converted at most twice: with and without the previous value. Each group of watchers has one list of
//! events, and watchers that need the same part of it share one batch.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, OnceLock},
};

use super::{
    event::{CountedEvent, Event, EventBatch},
    history::History,
    matcher::{Group, Matcher},
};
use crate::{
    base::memory::{MemoryAccount, Use},
    store::mvcc::{ChangeSet, KeyChange, MvccError},
};

/// A conversion ends after the revision at which its previous values reach this size, in bytes.
const PREVIOUS_STEP_BYTES: u64 = 2 << 20;

/// The events of a group, in revision order.
#[derive(Default)]
pub(super) struct EventList {
    events: Vec<CountedEvent>,
    /// Error from reading a previous value. If set, the list is incomplete and must not be used.
    pub(super) failed: Option<String>,
    /// The last converted revision, if its previous values do not fit into the memory. The list has none of its events.
    pub(super) oversized: Option<i64>,
    /// The newest revision with previous values, and the size of its events, in bytes.
    previous: (i64, u64),
    /// Batches created from this list, by the position of their first event.
    batches: HashMap<usize, Arc<EventBatch>>,
}

impl EventList {
    /// Returns the events of all revisions from `from` on, or `None` if there are none.
    pub(super) fn since(&mut self, from: i64, account: &MemoryAccount) -> Option<Arc<EventBatch>> {
        let at = self.events.partition_point(|counted| counted.event.record.revision.main < from);
        let events = &self.events[at..];
        if events.is_empty() {
            return None;
        }
        Some(self.batches.entry(at).or_insert_with(|| Arc::new(EventBatch::counted(events, account))).clone())
    }

    /// Drops the events of the newest revision if `event` is one too many for `room_bytes`. All groups together may have
    /// twice as much, and have read `read_bytes` for this revision so far.
    fn limit_previous(&mut self, event: &Event, read_bytes: u64, room_bytes: u64) {
        let revision = event.record.revision.main;
        let earlier_bytes = if self.previous.0 == revision { self.previous.1 } else { 0 };
        self.previous = (revision, earlier_bytes + event.memory_bytes() as u64);
        let is_too_large = earlier_bytes > 0 && self.previous.1 > room_bytes;
        if is_too_large || read_bytes > 2 * room_bytes {
            tracing::warn!(revision, "{OVERSIZED}");
            self.events.retain(|counted| counted.event.record.revision.main < revision);
            self.oversized = Some(revision);
        }
    }
}

/// The reason for the end of a watch that needs an [oversized](EventList::oversized) revision.
pub(super) const OVERSIZED: &str = "the previous values of a revision do not fit into the memory limit of the member: \
    read the keys again, and watch from there";

/// Returns the memory for the events of one group and one revision with previous values, in bytes. A revision reaches a
/// watcher whole, and can delete every key.
fn room_bytes(account: &MemoryAccount) -> u64 {
    // The text of an event can be several times as large as its values.
    (account.available(Use::Events) / 4).max(account.shares().previous_values())
}

/// Converts changes to events for each group that is `wanted`. The result does not contain groups without events.
///
/// Also returns the change sets that it has converted. They are fewer than `changes` if the previous values are large,
/// but at least one.
pub(super) fn collect<'a>(
    history: &History,
    matcher: &Matcher,
    changes: &'a [ChangeSet],
    wanted: impl Fn(&Group) -> bool,
) -> (BTreeMap<usize, EventList>, &'a [ChangeSet]) {
    let mut lists: BTreeMap<usize, EventList> = BTreeMap::new();
    let (mut room, mut previous_bytes, mut has_oversized) = (None, 0, false);
    for (position, set) in changes.iter().enumerate() {
        let mut read_bytes = 0;
        for record in set.changes.iter() {
            let mut forms = Forms { history, record, plain: None, with_previous: None };
            matcher.visit(record, &mut |at, group| {
                if !wanted(group) {
                    return;
                }
                let list = lists.entry(at).or_default();
                if list.oversized.is_some() {
                    return;
                }
                match forms.get(group.interest.prev_kv) {
                    Ok(counted) if counted.event.previous.is_some() => {
                        let event = Arc::clone(&counted.event);
                        list.events.push(counted);
                        list.limit_previous(
                            &event,
                            read_bytes,
                            *room.get_or_insert_with(|| room_bytes(&history.memory)),
                        );
                        has_oversized |= list.oversized.is_some();
                    }
                    Ok(counted) => list.events.push(counted),
                    Err(error) => list.failed = Some(error.to_string()),
                }
            });
            read_bytes += forms.previous_bytes();
        }
        previous_bytes += read_bytes;
        if has_oversized || previous_bytes >= PREVIOUS_STEP_BYTES {
            return (lists, &changes[..=position]);
        }
    }
    (lists, changes)
}

/// The events of one change, with and without the previous value. Each is created when first needed.
struct Forms<'a> {
    history: &'a History,
    record: &'a Arc<KeyChange>,
    plain: Option<Result<CountedEvent, MvccError>>,
    with_previous: Option<Result<CountedEvent, MvccError>>,
}

impl Forms<'_> {
    fn get(&mut self, prev_kv: bool) -> Result<CountedEvent, MvccError> {
        let form = if prev_kv { &mut self.with_previous } else { &mut self.plain };
        form.get_or_insert_with(|| create_event(self.history, self.record, prev_kv)).clone()
    }

    /// Returns the size of the previous value, if it has been read.
    fn previous_bytes(&self) -> u64 {
        let event = self.with_previous.as_ref().and_then(|event| event.as_ref().ok());
        event.and_then(|counted| counted.event.previous.as_ref()).map_or(0, |kv| kv.value.len() as u64)
    }
}

fn create_event(history: &History, record: &Arc<KeyChange>, prev_kv: bool) -> Result<CountedEvent, MvccError> {
    if let Some(event) = history.large_events.get(record.revision, prev_kv, &history.memory) {
        return Ok(event);
    }
    let is_creation = !record.tombstone && record.kv.version == 1;
    let previous = if prev_kv && !is_creation { history.previous(&record.kv.key, record.revision.main)? } else { None };
    let event = CountedEvent::new(
        Arc::new(Event { record: record.clone(), previous, encoded: OnceLock::new() }),
        &history.memory,
    );
    history.large_events.add(&event, prev_kv);
    Ok(event)
}
