//! Inbox of the hub's thread: change sets from `apply`, commands from streams and results of history reads. Senders
//! never wait.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    event::changes_bytes, history_read::HistoryResult, report::HubReport, spec::WatchSpec, stream_queue::StreamQueue,
};
use crate::{
    base::{
        memory::MemoryAccount,
        sync::{Condvar, Mutex},
    },
    store::mvcc::{ChangeSet, Selection},
};

/// A command for the hub's thread. Commands of one stream arrive in the order in which the stream changed its state.
/// Their number needs no limit: each one requires a request from a client, and the thread takes all commands in every
/// round.
pub(super) enum Command {
    Open(Arc<StreamQueue>),
    /// Create a watch for the revisions from `from` on. If `reads_history` is set, some of them already exist.
    Create {
        stream: u64,
        serial: u64,
        watch_id: i64,
        from: i64,
        reads_history: bool,
        spec: WatchSpec,
        selection: Option<Arc<Selection>>,
    },
    Cancel {
        stream: u64,
        serial: u64,
    },
    /// Send a progress notification once everything up to `target` is delivered.
    Progress {
        stream: u64,
        target: i64,
    },
    /// End the stream once everything up to `target` is delivered.
    Finish {
        stream: u64,
        target: i64,
    },
    /// Report the state of the streams that lag most.
    Report {
        streams_max: usize,
        reply: Box<dyn FnOnce(HubReport) + Send>,
    },
    /// The stream was full and has drained.
    Drained(u64),
    Dropped(u64),
    /// Wake the readers of all streams.
    Wake,
}

/// The contents of the inbox for one round.
#[derive(Default)]
pub(super) struct InboxBatch {
    pub(super) commands: Vec<Command>,
    /// Change sets up to this revision were dropped; 0 if there were none.
    pub(super) dropped_through: i64,
    pub(super) changes: Vec<ChangeSet>,
    /// Time at which the oldest change set arrived.
    pub(super) applied_at: Option<Instant>,
    pub(super) history: Option<HistoryResult>,
    pub(super) closed: bool,
}

#[derive(Default)]
struct InboxState {
    commands: Vec<Command>,
    changes: VecDeque<(ChangeSet, Instant)>,
    changes_bytes: usize,
    dropped_through: i64,
    /// Result of a read of history. Only one read is in progress at a time.
    history: Option<HistoryResult>,
    /// True if the thread is waiting and no watcher needs changes.
    idle: bool,
    closed: bool,
    /// In simulations, true while the hub has unfinished work.
    #[cfg(test)]
    is_working: Option<bool>,
}

impl InboxState {
    fn is_empty(&self) -> bool {
        let has_changes = !self.changes.is_empty() || (!self.idle && self.dropped_through != 0);
        self.commands.is_empty() && !has_changes && self.history.is_none() && !self.closed
    }
}

pub(super) struct Inbox {
    state: Mutex<InboxState>,
    arrived: Condvar,
    #[cfg(test)]
    finished: Condvar,
    bytes_max: usize,
    memory: Arc<MemoryAccount>,
}

impl Inbox {
    pub(super) fn new(bytes_max: usize, memory: Arc<MemoryAccount>) -> Inbox {
        Inbox {
            state: Mutex::default(),
            arrived: Condvar::new(),
            #[cfg(test)]
            finished: Condvar::new(),
            bytes_max,
            memory,
        }
    }

    /// Adds a change set. If the inbox is full, drops the change sets that are in it: the hub reads them from history
    /// instead.
    pub(super) fn push_changes(&self, changes: ChangeSet) {
        let bytes = changes_bytes(&changes);
        let mut state = self.state.lock();
        if state.closed {
            return;
        }
        if state.idle {
            // No watcher needs this change, so do not wake the thread. A watch that is created in the meantime reads it
            // from history.
            state.dropped_through = changes.revision;
            return;
        }
        if state.changes_bytes + bytes > self.bytes_max.min(self.memory.shares().unwritten() as usize)
            && let Some(last) = state.changes.back().map(|(set, _)| set.revision)
        {
            state.dropped_through = last;
            state.changes.clear();
            state.changes_bytes = 0;
        }
        state.changes_bytes += bytes;
        state.changes.push_back((changes, Instant::now()));
        self.arrived.notify_one();
    }

    /// Drops all change sets. The hub reads the changes up to `revision` from history instead.
    pub(super) fn skip_to(&self, revision: i64) {
        let mut state = self.state.lock();
        state.dropped_through = revision;
        state.changes.clear();
        state.changes_bytes = 0;
        self.arrived.notify_one();
    }

    /// Adds a command. Returns `false` if the hub is closed.
    pub(super) fn push_command(&self, command: Command) -> bool {
        let mut state = self.state.lock();
        if state.closed {
            return false;
        }
        // The command may create a watch, which needs all later changes.
        state.idle = false;
        state.commands.push(command);
        self.arrived.notify_one();
        true
    }

    /// Adds the result of a read of history.
    pub(super) fn push_history(&self, result: HistoryResult) {
        let mut state = self.state.lock();
        if !state.closed {
            state.history = Some(result);
            self.arrived.notify_one();
        }
    }

    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.changes.clear();
        state.changes_bytes = 0;
        state.history = None;
        self.arrived.notify_one();
    }

    /// Takes all commands, and as many change sets as the limits allow, but at least one change set if there is any.
    pub(super) fn take(&self, revisions_max: usize, bytes_max: usize) -> InboxBatch {
        let mut state = self.state.lock();
        #[cfg(test)]
        state.is_working.iter_mut().for_each(|is_working| *is_working = true);
        let mut taken = InboxBatch {
            commands: std::mem::take(&mut state.commands),
            dropped_through: std::mem::take(&mut state.dropped_through),
            changes: Vec::new(),
            applied_at: state.changes.front().map(|(_, at)| *at),
            history: state.history.take(),
            closed: state.closed,
        };
        let mut bytes = 0;
        while taken.changes.is_empty() || (taken.changes.len() < revisions_max && bytes < bytes_max) {
            let Some((changes, _)) = state.changes.pop_front() else { break };
            let size = changes_bytes(&changes);
            state.changes_bytes -= size;
            bytes += size;
            taken.changes.push(changes);
        }
        taken
    }

    /// Returns the next change sets without taking them.
    pub(super) fn peek(&self, revisions_max: usize) -> Vec<ChangeSet> {
        self.state.lock().changes.iter().take(revisions_max).map(|(changes, _)| changes.clone()).collect()
    }

    /// Waits until there is something to take, or until `timeout` has passed. If `idle` is set, no watcher needs
    /// changes. New changes then do not end the wait, and only their newest revision is stored.
    pub(super) fn wait(&self, timeout: Option<Duration>, idle: bool) {
        let mut state = self.state.lock();
        state.idle = idle;
        let is_empty = |state: &mut InboxState| state.is_empty();
        match timeout {
            Some(timeout) => {
                self.arrived.wait_while_for(&mut state, is_empty, timeout);
            }
            None => self.arrived.wait_while(&mut state, is_empty),
        }
        state.idle = false;
    }
}

#[cfg(test)]
impl Inbox {
    pub(super) fn run_in_lockstep(&self) {
        self.state.lock().is_working = Some(false);
    }

    /// Records that the hub has done all its work.
    pub(super) fn finish_work(&self) {
        self.state.lock().is_working.iter_mut().for_each(|is_working| *is_working = false);
        self.finished.notify_all();
    }

    /// In simulations, waits until the hub has handled the contents of the inbox.
    pub(super) fn wait_for_hub(&self) {
        self.finished.wait_while(&mut self.state.lock(), |state| {
            !state.closed && state.is_working.is_some_and(|is_working| is_working || !state.is_empty())
        });
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    fn changes(revision: i64) -> ChangeSet {
        ChangeSet { revision, changes: Vec::new().into() }
    }

    #[test]
    fn changes_do_not_wake_an_idle_hub() {
        crate::base::clock::watchdog::arm();
        let inbox = Inbox::new(1 << 20, MemoryAccount::new(u64::MAX));
        thread::scope(|scope| {
            let waiting = scope.spawn(|| inbox.wait(None, true));
            while !inbox.state.lock().idle {
                thread::yield_now();
            }
            inbox.push_changes(changes(7));
            inbox.push_changes(changes(8));
            assert!(inbox.state.lock().idle && !waiting.is_finished());
            inbox.push_command(Command::Dropped(1));
            waiting.join().expect("the wait ends");
        });
        inbox.push_changes(changes(9));
        let taken = inbox.take(10, 1 << 20);
        assert_eq!(taken.dropped_through, 8);
        assert_eq!(taken.changes.iter().map(|set| set.revision).collect::<Vec<_>>(), [9]);
    }
}
