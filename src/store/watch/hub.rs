//! The handle of the hub, which owns the hub's threads.

use std::{
    sync::Arc,
    thread::{self, JoinHandle},
};

use super::{
    delivery::StreamClient,
    engine::Engine,
    history::History,
    inbox::Command,
    report::HubReport,
    shared::{HubOptions, Shared},
    watch_stream::WatchStream,
};
use crate::{
    base::{clock::Clock, memory::INBOX_BYTES_MAX, metrics::Metrics, sync::Mutex},
    store::{
        limits::Limit,
        mvcc::{ChangeSet, Store},
    },
};

/// Handle to the watch hub. Cheap to clone.
///
/// The hub owns two threads: one matches and delivers events, the other reads history. Both end when the last handle is
/// dropped or [`Hub::close`] is called.
#[derive(Clone, Debug)]
pub(crate) struct Hub {
    threads: Arc<Threads>,
}

#[derive(Debug)]
struct Threads {
    shared: Arc<Shared>,
    /// The thread that delivers events, and the thread that reads history. The second ends after the first.
    handles: Mutex<Option<[JoinHandle<()>; 2]>>,
}

impl Threads {
    fn stop(&self) {
        self.shared.inbox.close();
        let Some([hub, reader]) = self.handles.lock().take() else { return };
        // The last handle may be dropped on the hub's thread, which cannot join itself.
        if hub.thread().id() != thread::current().id() && (hub.join().is_err() | reader.join().is_err()) {
            tracing::error!("watch thread panicked");
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Hub {
    /// Starts the hub at the store's current revision. Changes up to it are read from history.
    pub(crate) fn start(store: Store, options: HubOptions, clock: Arc<dyn Clock>, metrics: &Metrics) -> Hub {
        Hub::spawn(Shared::new(History::new(store), options, metrics, INBOX_BYTES_MAX), clock)
    }

    pub(super) fn spawn(shared: Shared, clock: Arc<dyn Clock>) -> Hub {
        let shared = Arc::new(shared);
        let (mut engine, history_requests) = Engine::new(shared.clone(), clock);
        let reader_shared = shared.clone();
        let read_history = move || {
            for request in history_requests {
                super::history_read::wait_for_memory(&reader_shared.history.memory);
                reader_shared.inbox.push_history(request.read(&reader_shared.history));
            }
        };
        const NO_THREAD: &str = "a member needs all its threads to start";
        let thread = |name: &str| thread::Builder::new().name(name.into());
        // Do not lower the priority of this thread: it holds locks of the store and the inbox that every put needs.
        let reader = thread("watch-history").spawn(read_history).expect(NO_THREAD);
        let hub = thread("watch").spawn(move || engine.run()).expect(NO_THREAD);
        Hub { threads: Arc::new(Threads { shared, handles: Mutex::new(Some([hub, reader])) }) }
    }

    /// Passes a change set to the hub. The apply loop must call this in revision order. Returns at once and never waits
    /// for a watcher.
    pub(crate) fn notify(&self, changes: ChangeSet) {
        self.threads.shared.inbox.push_changes(changes);
        #[cfg(test)]
        self.threads.shared.inbox.wait_for_hub();
    }

    /// Reports that the store has reached `revision` without calls of [`notify`](Self::notify), because a snapshot has
    /// replaced its file. Watches read the skipped changes from history.
    pub(crate) fn skip_to(&self, revision: i64) {
        self.threads.shared.inbox.skip_to(revision);
        #[cfg(test)]
        self.threads.shared.inbox.wait_for_hub();
    }

    /// Makes changes and streams wait for the threads of the hub, so that simulations are repeatable.
    #[cfg(test)]
    pub(crate) fn run_in_lockstep(&self) {
        self.threads.shared.inbox.run_in_lockstep();
    }

    /// Opens a stream, which has no watches yet.
    pub(crate) fn open_stream(&self, client: StreamClient) -> WatchStream {
        WatchStream::open(&self.threads.shared, client)
    }

    /// Requests a report on the streams that lag most, at most `streams_max` of them. `reply` is called on the hub's
    /// thread and must not block. If the hub is closed, `reply` is dropped without being called.
    pub(crate) fn report(&self, streams_max: usize, reply: impl FnOnce(HubReport) + Send + 'static) {
        self.threads.shared.inbox.push_command(Command::Report { streams_max, reply: Box::new(reply) });
        #[cfg(test)]
        self.threads.shared.inbox.wait_for_hub();
    }

    /// Returns the limit on the memory of all watches.
    pub(crate) fn limit(&self) -> Arc<Limit> {
        Arc::clone(&self.threads.shared.watches)
    }

    /// Wakes the readers of all streams, so that they check if they may continue.
    pub(crate) fn wake_streams(&self) {
        self.threads.shared.inbox.push_command(Command::Wake);
    }

    /// Ends all streams and stops the threads. A stream still returns the deliveries that are queued, and then `None`.
    pub(crate) fn close(&self) {
        self.threads.stop();
    }
}
