//! Delivers events to the streams of watchers, and live changes to synced watchers.

use std::{sync::Arc, time::Instant};

use super::{
    engine::{Engine, Phase},
    event::EventBatch,
    event_list::{EventList, OVERSIZED, collect},
};
use crate::store::mvcc::ChangeSet;

/// Maximum number of changes for which one prefetch reads the previous values.
const PREFETCHED_CHANGES_MAX: usize = 256;

impl Engine {
    /// Delivers change sets to the synced watchers that match.
    pub(super) fn distribute(&mut self, mut changes: Vec<ChangeSet>, applied_at: Option<Instant>) {
        changes.retain(|set| set.revision > self.distributed);
        if changes.last().is_some_and(|last| last.revision - self.distributed > changes.len() as i64) {
            self.cancel_skipped();
        }
        if changes.last().is_some_and(|last| last.revision > self.prefetched) && (self.shared.history.is_cold)() {
            self.prefetch(&changes);
        }
        let mut rest = &changes[..];
        while !rest.is_empty() {
            rest = &rest[self.distribute_first(rest, applied_at)..];
        }
    }

    /// Requests the previous values for these and the waiting changes together. One at a time, each would wait for
    /// the whole queue of the disk.
    fn prefetch(&mut self, changes: &[ChangeSet]) {
        let (waiting, mut needed) = (self.shared.inbox.peek(PREFETCHED_CHANGES_MAX), Vec::new());
        for change in changes.iter().chain(&waiting).flat_map(|set| set.changes.iter()).take(PREFETCHED_CHANGES_MAX) {
            let mut is_needed = false;
            self.matcher.visit(change, &mut |_, group| is_needed |= group.interest.prev_kv && group.synced > 0);
            needed.extend(is_needed.then_some(&**change));
            self.prefetched = change.revision.main;
        }
        if needed.len() > 1 {
            (self.shared.history.prefetch_previous)(&needed);
        }
    }

    /// Delivers as many change sets as one conversion takes, and returns their number.
    fn distribute_first(&mut self, changes: &[ChangeSet], applied_at: Option<Instant>) -> usize {
        let (lists, changes) = collect(&self.shared.history, &self.matcher, changes, |group| group.synced > 0);
        self.distributed = changes.last().map_or(self.distributed, |set| set.revision);
        let (revisions_max, bytes_max) = (self.shared.options.catch_up_revisions_max, self.shared.step_bytes_max());
        if let Some(recent) = &mut self.recent_changes {
            recent.extend(changes, revisions_max, bytes_max);
        }
        for (group, mut list) in lists {
            // Clone the members, because a watcher whose delivery fails may be removed from the group during the loop.
            for slot in self.matcher.groups[group].members.clone() {
                if self.watchers[slot].phase == Phase::Synced {
                    self.deliver(slot, &mut list, applied_at);
                }
            }
        }
        changes.len()
    }

    /// Skips the change sets up to `revision`, which the inbox has dropped. Synced watchers read them from history
    /// instead.
    pub(super) fn skip_to(&mut self, revision: i64) {
        if revision <= self.distributed {
            return;
        }
        self.cancel_skipped();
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
                watcher.stream.queue.lock().mark_fallen_behind(watcher.key);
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
        let next = self.next_revision(&self.watchers[slot]);
        let is_delivered =
            list.since(next, &self.shared.history.memory).is_none_or(|events| self.push(slot, &events, applied_at));
        if let Some(revision) = list.oversized.filter(|revision| is_delivered && next <= *revision) {
            // Clients answer a compaction with a new read of the keys. After any other reason, they would resume.
            self.end_watch_at(slot, self.distributed, revision + 1, OVERSIZED.to_owned());
        }
    }

    /// Queues events for a watcher. If its stream is full, blocks the watcher and returns false.
    fn push(&mut self, slot: usize, events: &Arc<EventBatch>, applied_at: Option<Instant>) -> bool {
        let watcher = &mut self.watchers[slot];
        let [first, last] = [0, events.len() - 1].map(|at| events[at].record.revision.main);
        debug_assert!(events.is_sorted_by_key(|event| event.record.revision), "events are in order");
        let watch = (watcher.key, watcher.fragment);
        let header = self.distributed.max(last);
        if watcher.stream.queue.lock().push_events(watch, header, events, applied_at, &mut self.wakes) {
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
    pub(super) fn end_watch(&mut self, slot: usize, compact_revision: i64, reason: String) {
        self.end_watch_at(slot, self.distributed.max(compact_revision), compact_revision, reason);
    }

    fn end_watch_at(&mut self, slot: usize, header: i64, compact_revision: i64, reason: String) {
        let watcher = &self.watchers[slot];
        let ended = watcher.stream.queue.lock().end_watch(watcher.key, header, compact_revision, reason);
        // `None` means that the client has canceled the watch in the meantime.
        if let Some(waker) = ended {
            self.wakes.extend(waker);
            self.shared.metrics.watcher_total.dec();
        }
        self.remove(slot);
    }
}
