//! Delivers events: live changes to synced watchers, and history to watchers that catch up.

use std::{
    collections::{HashMap, HashSet},
    time::Instant,
};

use super::{
    engine::{Engine, Phase},
    event_list::{EventList, collect},
    history_read::{HistoryEvents, HistoryRequest, HistoryResult, ReadingWatcher},
    recent_changes::RecentChanges,
};
use crate::mvcc::{ChangeSet, MvccError};

/// Maximum number of watchers that share a read of history with the watcher that has waited longest.
const WATCHERS_PER_STEP_MAX: usize = 512;

impl Engine {
    /// Delivers change sets to the synced watchers that match.
    pub(super) fn distribute(&mut self, mut changes: Vec<ChangeSet>, applied_at: Option<Instant>) {
        changes.retain(|set| set.revision > self.distributed);
        let Some(last) = changes.last().map(|set| set.revision) else { return };
        let lists = collect(&self.shared.history, &self.matcher, &changes, |_, group| group.synced > 0);
        self.distributed = last;
        let (revisions_max, bytes_max) = (self.shared.options.catch_up_revisions_max, self.shared.step_bytes_max());
        if let Some(recent) = &mut self.recent_changes {
            recent.extend(&changes, revisions_max, bytes_max);
        }
        for (group, mut list) in lists {
            // Clone the members, because a watcher whose delivery fails may be removed from the group during the loop.
            for slot in self.matcher.groups[group].members.clone() {
                if self.watchers[slot].phase == Phase::Synced {
                    self.deliver(slot, &mut list, applied_at);
                }
            }
        }
    }

    /// Skips the change sets up to `revision`, which the inbox has dropped. Synced watchers read them from history
    /// instead.
    pub(super) fn skip_to(&mut self, revision: i64) {
        if revision <= self.distributed {
            return;
        }
        let first = self.distributed + 1;
        self.distributed = revision;
        if let Some(recent) = &mut self.recent_changes {
            recent.discard();
        }
        let slots: Vec<usize> = self.watchers.iter().map(|(slot, _)| slot).collect();
        for slot in slots {
            let watcher = &mut self.watchers[slot];
            if watcher.phase == Phase::Synced && watcher.next <= revision {
                watcher.next = watcher.next.max(first);
                self.set_reading(slot);
            }
        }
    }

    /// Requests one limited read of history, for the first watcher in the queue and for others that need the same part.
    /// Only one read is in progress at a time.
    pub(super) fn request_history(&mut self) {
        if self.recent_changes.is_some() {
            return;
        }
        let Some(request) = self.next_request() else { return };
        self.recent_changes = Some(RecentChanges::after(self.distributed));
        if self.history_requests.try_send(request).is_err() {
            // The channel is not full, because no other read is in progress. So this fails only if the reader's thread
            // has panicked.
            tracing::error!("failed to request watch history: the reader thread has ended");
        }
    }

    fn next_request(&self) -> Option<HistoryRequest> {
        let front = self.history_queue.front()?;
        let from = self.watchers[front].next;
        let revisions_max = self.shared.options.catch_up_revisions_max;
        let last = from.saturating_add(i64::try_from(revisions_max).unwrap_or(i64::MAX) - 1);
        let (mut interests, mut numbers) = (Vec::new(), HashMap::new());
        let reading = |slot: usize| {
            let watcher = &self.watchers[slot];
            let interest = *numbers.entry(watcher.group).or_insert_with(|| {
                interests.push(self.matcher.groups[watcher.group].interest.clone());
                interests.len() - 1
            });
            ReadingWatcher { slot, serial: watcher.key.serial, next: watcher.next, interest }
        };
        // Add the front watcher separately: if many watchers need the same revision, `between` may not return it.
        let others = self.history_queue.between(from, last, WATCHERS_PER_STEP_MAX);
        let slots = std::iter::once(front).chain(others.into_iter().filter(|slot| *slot != front));
        let watchers = slots.map(reading).collect();
        let (distributed, bytes_max) = (self.distributed, self.shared.step_bytes_max());
        Some(HistoryRequest { from, revisions_max, bytes_max, distributed, watchers, interests })
    }

    /// Delivers the result of a read to the watchers that it was requested for, if they still need it. If the history
    /// is compacted, cancels all watches that need it.
    pub(super) fn take_history(&mut self, result: HistoryResult) {
        let Some(recent) = self.recent_changes.take() else { return };
        match result.outcome {
            Ok(events) => self.deliver_history(&result.watchers, events, &recent),
            Err(MvccError::Compacted { compacted, .. }) => {
                let behind = self.history_queue.between(i64::MIN, result.from.max(compacted - 1), usize::MAX);
                behind.into_iter().for_each(|slot| self.end_watch(slot, compacted, String::new()));
            }
            Err(error) => {
                tracing::error!(%error, revision = result.from, "failed to read watch history");
                if let Some(front) = result.watchers.first().filter(|front| self.still_needs(front)) {
                    self.end_watch(front.slot, 0, error.to_string());
                }
            }
        }
    }

    /// Returns `true` if a watcher still reads history from the same revision as when the read was requested.
    fn still_needs(&self, requested: &ReadingWatcher) -> bool {
        self.watchers.get(requested.slot).is_some_and(|watcher| {
            watcher.key.serial == requested.serial
                && watcher.next == requested.next
                && matches!(watcher.phase, Phase::Reading { .. })
        })
    }

    fn deliver_history(&mut self, watchers: &[ReadingWatcher], mut events: HistoryEvents, recent: &RecentChanges) {
        let next = events.through + 1;
        let mut no_events = EventList::default();
        let mut caught_up = Vec::new();
        for watcher in watchers.iter().filter(|watcher| watcher.next <= next) {
            if !self.still_needs(watcher) {
                continue;
            }
            let list = events.lists.get_mut(&watcher.interest).unwrap_or(&mut no_events);
            if self.deliver(watcher.slot, list, None) {
                self.advance(watcher.slot, next);
                if next <= self.distributed && recent.covers(next) {
                    caught_up.push(watcher.slot);
                }
            }
        }
        self.deliver_recent(caught_up, recent);
    }

    /// Delivers the changes that were distributed during the read. A watcher that has received all of them is synced.
    fn deliver_recent(&mut self, mut slots: Vec<usize>, recent: &RecentChanges) {
        let groups: HashSet<usize> = slots.iter().map(|slot| self.watchers[*slot].group).collect();
        for changes in &recent.pieces {
            let Some(through) = changes.last().map(|set| set.revision) else { continue };
            if slots.is_empty() {
                return;
            }
            let mut lists = collect(&self.shared.history, &self.matcher, changes, |at, _| groups.contains(&at));
            let mut no_events = EventList::default();
            slots.retain(|slot| {
                let list = lists.get_mut(&self.watchers[*slot].group).unwrap_or(&mut no_events);
                let is_delivered = self.deliver(*slot, list, None);
                if is_delivered {
                    self.advance(*slot, self.watchers[*slot].next.max(through + 1));
                }
                is_delivered
            });
        }
    }

    /// Sets the next revision of a watcher that has received everything before it. If that includes all distributed
    /// changes, the watcher becomes synced. Only this thread changes `next` and `distributed`, so no event is lost or
    /// delivered twice.
    fn advance(&mut self, slot: usize, next: i64) {
        self.set_synced(slot);
        self.watchers[slot].next = next;
        if next <= self.distributed {
            self.set_reading(slot);
        }
    }

    /// Delivers those events of a list that the watcher has not received yet. Returns `false` on failure. If the stream
    /// is full, the watcher is blocked until the stream has drained, and then reads the events from history. If an
    /// event could not be created, the watch ends.
    fn deliver(&mut self, slot: usize, list: &mut EventList, applied_at: Option<Instant>) -> bool {
        if let Some(reason) = &list.failed {
            tracing::error!(reason, "failed to read the previous value for a watch event");
            self.end_watch(slot, 0, reason.clone());
            return false;
        }
        let watcher = &mut self.watchers[slot];
        let Some(events) = list.since(watcher.next) else { return true };
        let [first, last] = [0, events.len() - 1].map(|at| events[at].record.revision.main);
        debug_assert!(events.is_sorted_by_key(|event| event.record.revision), "events are in order");
        let watch = (watcher.key, watcher.fragment);
        let header = self.distributed.max(last);
        if watcher.stream.queue.lock().push_events(watch, header, &events, applied_at, &mut self.wakes) {
            watcher.is_idle = false;
            self.shared.metrics.events_total.inc_by(events.len() as u64);
            return true;
        }
        self.set_synced(slot);
        self.watchers[slot].next = first;
        self.set_blocked(slot);
        false
    }

    /// Cancels a watch and sends the reason to its client.
    fn end_watch(&mut self, slot: usize, compact_revision: i64, reason: String) {
        let watcher = &self.watchers[slot];
        let header = self.distributed.max(compact_revision);
        let ended = watcher.stream.queue.lock().end_watch(watcher.key, header, compact_revision, reason);
        // `None` means that the client has canceled the watch in the meantime.
        if let Some(waker) = ended {
            self.wakes.extend(waker);
            self.shared.metrics.watcher_total.dec();
        }
        self.remove(slot);
    }
}
