//! Converts change sets to events.
//!
//! Each change is converted at most twice: with and without the previous value. Each group of watchers has one list of
//! events, and watchers that need the same part of it share one batch.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, OnceLock},
};

use super::{
    event::{Event, EventBatch},
    history::History,
    matcher::{Group, Matcher},
};
use crate::mvcc::{ChangeSet, KeyChange, MvccError};

/// The events of a group, in revision order.
#[derive(Default)]
pub(super) struct EventList {
    events: Vec<Arc<Event>>,
    /// Error from reading a previous value. If set, the list is incomplete and must not be used.
    pub(super) failed: Option<String>,
    /// Batches created from this list, by the position of their first event.
    batches: HashMap<usize, Arc<EventBatch>>,
}

impl EventList {
    /// Returns the events of all revisions from `from` on, or `None` if there are none.
    pub(super) fn since(&mut self, from: i64) -> Option<Arc<EventBatch>> {
        let at = self.events.partition_point(|event| event.record.revision.main < from);
        let events = &self.events[at..];
        if events.is_empty() {
            return None;
        }
        Some(self.batches.entry(at).or_insert_with(|| Arc::new(EventBatch::new(events.to_vec()))).clone())
    }
}

/// Converts changes to events for each group that is `wanted`. The result does not contain groups without events.
pub(super) fn collect(
    history: &History,
    matcher: &Matcher,
    changes: &[ChangeSet],
    wanted: impl Fn(&Group) -> bool,
) -> BTreeMap<usize, EventList> {
    let mut lists: BTreeMap<usize, EventList> = BTreeMap::new();
    for record in changes.iter().flat_map(|set| set.changes.iter()) {
        let mut forms = Forms { history, record, plain: None, with_previous: None };
        matcher.visit(record, &mut |at, group| {
            if wanted(group) {
                let list = lists.entry(at).or_default();
                match forms.get(group.interest.prev_kv) {
                    Ok(event) => list.events.push(event),
                    Err(error) => list.failed = Some(error.to_string()),
                }
            }
        });
    }
    lists
}

/// The events of one change, with and without the previous value. Each is created when first needed.
struct Forms<'a> {
    history: &'a History,
    record: &'a Arc<KeyChange>,
    plain: Option<Result<Arc<Event>, MvccError>>,
    with_previous: Option<Result<Arc<Event>, MvccError>>,
}

impl Forms<'_> {
    fn get(&mut self, prev_kv: bool) -> Result<Arc<Event>, MvccError> {
        let form = if prev_kv { &mut self.with_previous } else { &mut self.plain };
        form.get_or_insert_with(|| create_event(self.history, self.record, prev_kv)).clone()
    }
}

fn create_event(history: &History, record: &Arc<KeyChange>, prev_kv: bool) -> Result<Arc<Event>, MvccError> {
    if let Some(event) = history.large_events.get(record.revision, prev_kv) {
        return Ok(event);
    }
    let is_creation = !record.tombstone && record.kv.version == 1;
    let previous = if prev_kv && !is_creation { history.previous(&record.kv.key, record.revision.main)? } else { None };
    let event = Arc::new(Event { record: record.clone(), previous, encoded: OnceLock::new() });
    history.large_events.add(&event, prev_kv);
    Ok(event)
}
