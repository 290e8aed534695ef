//! Delivers events to the streams of watchers, and live changes to synced watchers.

use std::time::Instant;

use super::{
    engine::{Engine, Phase},
    event_list::{EventList, collect},
};
use crate::mvcc::ChangeSet;

impl Engine {
    /// Delivers change sets to the synced watchers that match.
    pub(super) fn distribute(&mut self, mut changes: Vec<ChangeSet>, applied_at: Option<Instant>) {
        changes.retain(|set| set.revision > self.distributed);
        let Some(last) = changes.last().map(|set| set.revision) else { return };
        let lists = collect(&self.shared.history, &self.matcher, &changes, |group| group.synced > 0);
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
                self.set_waiting(slot);
            }
        }
    }

    /// Delivers those events of a list that the watcher has not received yet. If the stream is full, the watcher is
    /// blocked until the stream has drained, and then reads the events from history. If an event could not be created,
    /// the watch ends.
    pub(super) fn deliver(&mut self, slot: usize, list: &mut EventList, applied_at: Option<Instant>) {
        if let Some(reason) = &list.failed {
            tracing::error!(reason, "failed to read the previous value for a watch event");
            return self.end_watch(slot, 0, reason.clone());
        }
        let Some(events) = list.since(self.next_revision(&self.watchers[slot])) else { return };
        let watcher = &mut self.watchers[slot];
        let [first, last] = [0, events.len() - 1].map(|at| events[at].record.revision.main);
        debug_assert!(events.is_sorted_by_key(|event| event.record.revision), "events are in order");
        let watch = (watcher.key, watcher.fragment);
        let header = self.distributed.max(last);
        if watcher.stream.queue.lock().push_events(watch, header, &events, applied_at, &mut self.wakes) {
            watcher.is_idle = false;
            self.shared.metrics.events_total.inc_by(events.len() as u64);
            return;
        }
        self.set_synced(slot);
        self.watchers[slot].next = first;
        self.set_blocked(slot);
    }

    /// Cancels a watch and sends the reason to its client.
    pub(super) fn end_watch(&mut self, slot: usize, compact_revision: i64, reason: String) {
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
