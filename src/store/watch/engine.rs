//! The hub's thread, and the watchers and streams it owns.
//!
//! The thread works in rounds. A round handles all commands, distributes a limited number of changes, delivers the
//! history that was read, and requests the next read. Commands come first, so that a new watch exists before the round
//! distributes the changes that the watch must receive.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc,
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    task::Waker,
    time::Duration,
};

use slab::Slab;

use super::{
    history_queue::{HistoryQueue, Membership},
    history_read::HistoryRequest,
    inbox::Command,
    matcher::{Interest, Matcher},
    recent_changes::RecentChanges,
    schedule::Schedule,
    shared::Shared,
    spec::{WatchKey, WatchSpec},
    stream_queue::StreamQueue,
};
use crate::base::clock::Clock;

/// Maximum number of requested reads that have not started.
const WAITING_READS_MAX: usize = 1;

/// The delivery state of a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Has received everything up to the distributed revision, and receives changes live.
    Synced,
    /// Needs history, and waits in the [`HistoryQueue`] for a scan.
    Waiting,
    /// Reads history in a scan.
    Reading(Membership),
    /// Needs history, but its stream is full.
    Blocked,
}

pub(super) struct Watcher {
    pub(super) stream: Arc<StreamQueue>,
    pub(super) key: WatchKey,
    pub(super) group: usize,
    /// Index of the watcher in the group's `members`.
    member_at: usize,
    /// Lowest revision to deliver. A scan does not update it: see [`Engine::next_revision`].
    pub(super) next: i64,
    pub(super) phase: Phase,
    pub(super) fragment: bool,
    pub(super) progress_notify: bool,
    /// True if there were no events since the last progress tick.
    pub(super) is_idle: bool,
}

pub(super) struct StreamState {
    pub(super) stream: Arc<StreamQueue>,
    /// Slots of the stream's watchers, by serial number.
    pub(super) watchers: HashMap<u64, usize>,
    /// Number of watchers that are not synced.
    pub(super) unsynced: usize,
    /// Slots of the watchers that wait for the stream to drain, in the order in which they were blocked.
    pub(super) blocked: Vec<usize>,
    /// Number of unanswered progress requests.
    pub(super) requests: u64,
    /// Minimum revision for the responses to progress requests.
    pub(super) request_target: i64,
    /// Time of the next progress tick; `None` if no watcher wants progress notifications.
    pub(super) tick: Option<Duration>,
    /// True if progress notifications are due. They are sent as soon as the distributed revision reaches the stream's
    /// header revision.
    pub(super) tick_due: bool,
    /// If set, the stream ends once everything up to this revision is delivered.
    pub(super) finish_target: Option<i64>,
}

/// The thread's next action after a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextStep {
    Continue,
    Wait(Option<Duration>),
    Stop,
}

pub(super) struct Engine {
    pub(super) shared: Arc<Shared>,
    pub(super) clock: Arc<dyn Clock>,
    /// The distributed revision: synced watchers have received everything up to it.
    pub(super) distributed: i64,
    /// Revision up to which the previous values were requested from the disk.
    pub(super) prefetched: i64,
    pub(super) matcher: Matcher,
    pub(super) watchers: Slab<Watcher>,
    pub(super) streams: HashMap<u64, StreamState>,
    pub(super) history_queue: HistoryQueue,
    pub(super) schedule: Schedule,
    pub(super) history_requests: SyncSender<HistoryRequest>,
    /// Changes that were distributed since history was requested; `None` if no read is in progress.
    pub(super) recent_changes: Option<RecentChanges>,
    /// Streams that wait until progress can be sent or until they can end.
    pub(super) waiting: BTreeSet<u64>,
    pub(super) ticks: BTreeSet<(Duration, u64)>,
    /// Tasks to wake at the end of the step.
    pub(super) wakes: Vec<Waker>,
    /// Time of the next lag measurement.
    pub(super) lag_due: Duration,
}

impl Engine {
    /// Creates an engine. Also returns the receiver of its history requests. The caller must send their results to the
    /// inbox.
    pub(super) fn new(shared: Arc<Shared>, clock: Arc<dyn Clock>) -> (Engine, Receiver<HistoryRequest>) {
        let (history_requests, requests) = sync_channel(WAITING_READS_MAX);
        let engine = Engine {
            distributed: (shared.history.revision)(),
            prefetched: 0,
            shared,
            clock,
            matcher: Matcher::default(),
            watchers: Slab::new(),
            streams: HashMap::new(),
            history_queue: HistoryQueue::default(),
            schedule: Schedule::default(),
            history_requests,
            recent_changes: None,
            waiting: BTreeSet::new(),
            ticks: BTreeSet::new(),
            wakes: Vec::new(),
            lag_due: Duration::ZERO,
        };
        (engine, requests)
    }

    /// Runs the thread until the hub is closed.
    pub(super) fn run(&mut self) {
        loop {
            match self.round() {
                NextStep::Continue => {}
                NextStep::Wait(timeout) => {
                    #[cfg(test)]
                    if self.recent_changes.is_none() {
                        self.shared.inbox.finish_work();
                    }
                    self.shared.inbox.wait(timeout, self.is_idle());
                }
                NextStep::Stop => return,
            }
        }
    }

    /// Returns `true` if no watcher and no waiting stream needs new changes.
    fn is_idle(&self) -> bool {
        self.watchers.is_empty() && self.waiting.is_empty()
    }

    /// Runs one round. Returns [`NextStep::Wait`] if there is nothing to do until something arrives in the inbox or a
    /// tick is due.
    pub(super) fn round(&mut self) -> NextStep {
        let revisions_max = self.shared.options.catch_up_revisions_max;
        let batch = self.shared.inbox.take(revisions_max, self.shared.step_bytes_max());
        let is_empty = batch.commands.is_empty() && batch.changes.is_empty() && batch.history.is_none();
        self.skip_to(batch.dropped_through);
        for command in batch.commands {
            self.handle(command);
        }
        if batch.closed {
            self.wakes.extend(self.streams.values().filter_map(|state| state.stream.end()));
            self.wake_all();
            return NextStep::Stop;
        }
        self.distribute(batch.changes, batch.applied_at);
        self.wake_all();
        if let Some(result) = batch.history {
            self.take_history(result);
        }
        self.request_history();
        self.check_ticks();
        self.send_progress();
        self.wake_all();
        self.measure_lag();
        let is_waiting = self.recent_changes.is_some() || self.history_queue.is_empty();
        if is_empty && is_waiting { NextStep::Wait(self.time_to_tick()) } else { NextStep::Continue }
    }

    fn handle(&mut self, command: Command) {
        match command {
            Command::Open(stream) => self.open(stream),
            Command::Create { stream, serial, watch_id, from, reads_history, spec, selection } => {
                let interest = Interest::of(&spec, selection);
                let Some(slot) = self.create(stream, (watch_id, serial), from, &spec, interest) else { return };
                // A watch that begins now has the revision before a concurrent jump, which is no lost state.
                if spec.start_revision > 0 && self.cancel_if_skipped(slot) {
                    return;
                }
                // If the start revision already exists, the watch reads history, even if distribution has not reached
                // that revision yet. Only a read of history detects that the revision was compacted.
                if reads_history || from <= self.distributed {
                    self.set_waiting(slot);
                }
            }
            Command::Cancel { stream, serial } => {
                let Some(state) = self.streams.get(&stream) else { return };
                let (stream, slot) = (state.stream.clone(), state.watchers.get(&serial).copied());
                if let Some(slot) = slot {
                    self.remove(slot);
                }
                stream.queue.lock().canceled.remove(&serial);
            }
            Command::Progress { stream, target } => {
                let Some(state) = self.streams.get_mut(&stream) else { return };
                state.requests += 1;
                state.request_target = state.request_target.max(target);
                self.waiting.insert(stream);
            }
            Command::Finish { stream, target } => {
                let Some(state) = self.streams.get_mut(&stream) else { return };
                state.finish_target = Some(target);
                self.waiting.insert(stream);
            }
            Command::Report { streams_max, reply } => reply(self.report(streams_max)),
            Command::Wake => {
                self.wakes.extend(self.streams.values().filter_map(|state| state.stream.queue.lock().waker.take()))
            }
            Command::Drained(stream) => self.unblock(stream),
            Command::Dropped(stream) => self.drop_stream(stream),
        }
    }

    fn open(&mut self, stream: Arc<StreamQueue>) {
        let state = StreamState {
            stream: stream.clone(),
            watchers: HashMap::new(),
            unsynced: 0,
            blocked: Vec::new(),
            requests: 0,
            request_target: 0,
            tick: None,
            tick_due: false,
            finish_target: None,
        };
        self.streams.insert(stream.number, state);
    }

    /// Adds a watcher, which is synced at first. Returns its slot, or `None` if the stream does not exist.
    fn create(
        &mut self,
        stream: u64,
        (watch_id, serial): (i64, u64),
        from: i64,
        spec: &WatchSpec,
        interest: Interest,
    ) -> Option<usize> {
        let state = self.streams.get_mut(&stream)?;
        let slot = self.watchers.vacant_key();
        state.watchers.insert(serial, slot);
        let at = self.matcher.group_for(interest);
        let group = &mut self.matcher.groups[at];
        self.watchers.insert(Watcher {
            stream: state.stream.clone(),
            key: WatchKey { id: watch_id, serial },
            group: at,
            member_at: group.members.len(),
            next: from,
            phase: Phase::Synced,
            fragment: spec.fragment,
            progress_notify: spec.progress_notify,
            is_idle: true,
        });
        group.members.push(slot);
        group.synced += 1;
        if spec.progress_notify {
            self.schedule_tick(stream);
        }
        Some(slot)
    }

    /// Removes a watcher.
    pub(super) fn remove(&mut self, slot: usize) {
        self.set_synced(slot);
        let Some(watcher) = self.watchers.try_remove(slot) else { return };
        if let Some(state) = self.streams.get_mut(&watcher.stream.number) {
            state.watchers.remove(&watcher.key.serial);
        }
        let group = &mut self.matcher.groups[watcher.group];
        group.synced -= 1;
        group.members.swap_remove(watcher.member_at);
        if let Some(moved) = group.members.get(watcher.member_at) {
            self.watchers[*moved].member_at = watcher.member_at;
        }
        self.matcher.remove_if_empty(watcher.group);
    }

    fn drop_stream(&mut self, stream: u64) {
        let Some(state) = self.streams.get_mut(&stream) else { return };
        // Clear the list at once: removing the watchers from it one by one would take quadratic time.
        let blocked = std::mem::take(&mut state.blocked);
        let slots: Vec<usize> = state.watchers.values().copied().collect();
        for slot in blocked {
            self.set_waiting(slot);
        }
        for slot in slots {
            self.remove(slot);
        }
        if let Some(tick) = self.streams.remove(&stream).and_then(|state| state.tick) {
            self.ticks.remove(&(tick, stream));
        }
        self.waiting.remove(&stream);
    }

    /// Lets the blocked watchers of a stream continue to read history.
    fn unblock(&mut self, stream: u64) {
        let Some(state) = self.streams.get_mut(&stream) else { return };
        for slot in std::mem::take(&mut state.blocked) {
            self.set_waiting(slot);
        }
    }

    pub(super) fn set_synced(&mut self, slot: usize) {
        self.set_phase(slot, |_, _, _| Phase::Synced);
    }

    /// Queues a watcher to read history from its `next` revision on.
    pub(super) fn set_waiting(&mut self, slot: usize) {
        self.set_phase(slot, |queue, next, _| {
            queue.add_waiting(slot, next);
            Phase::Waiting
        });
    }

    /// Moves a watcher into a scan, whose read has this matcher.
    pub(super) fn set_reading(&mut self, slot: usize, scan: usize, matcher: &mut Matcher) {
        let interest = self.matcher.groups[self.watchers[slot].group].interest.clone();
        self.set_phase(slot, |queue, _, _| Phase::Reading(queue.join(scan, matcher, slot, interest)));
    }

    /// Returns the lowest revision to deliver. If the watcher is not synced, it has not received this revision.
    pub(super) fn next_revision(&self, watcher: &Watcher) -> i64 {
        match watcher.phase {
            Phase::Reading(Membership { scan, .. }) => watcher.next.max(self.history_queue.position(scan)),
            _ => watcher.next,
        }
    }

    pub(super) fn set_blocked(&mut self, slot: usize) {
        self.set_phase(slot, |_, _, state| {
            state.blocked.push(slot);
            Phase::Blocked
        });
    }

    /// Changes the phase of a watcher and updates all counters. The `next` revision of a watcher must not change while
    /// it is in [`Phase::Waiting`], because the history queue is sorted by it.
    fn set_phase(&mut self, slot: usize, enter: impl FnOnce(&mut HistoryQueue, i64, &mut StreamState) -> Phase) {
        let Some(watcher) = self.watchers.get_mut(slot) else { return };
        let Some(state) = self.streams.get_mut(&watcher.stream.number) else { return };
        let was_synced = watcher.phase == Phase::Synced;
        match watcher.phase {
            Phase::Synced => {}
            Phase::Waiting => self.history_queue.remove_waiting(slot, watcher.next),
            Phase::Reading(membership) => {
                watcher.next = watcher.next.max(self.history_queue.position(membership.scan));
                self.history_queue.leave(membership, slot);
            }
            Phase::Blocked => state.blocked.retain(|blocked| *blocked != slot),
        }
        watcher.phase = enter(&mut self.history_queue, watcher.next, state);
        let is_synced = watcher.phase == Phase::Synced;
        if was_synced == is_synced {
            return;
        }
        let group = &mut self.matcher.groups[watcher.group];
        let slow = &self.shared.metrics.slow_watcher_total;
        if is_synced {
            group.synced += 1;
            state.unsynced -= 1;
            slow.dec();
        } else {
            group.synced -= 1;
            state.unsynced += 1;
            slow.inc();
        }
    }

    /// Wakes the tasks that have new deliveries. Must be called without holding a lock.
    fn wake_all(&mut self) {
        self.wakes.drain(..).for_each(Waker::wake);
    }
}
