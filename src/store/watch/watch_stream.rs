//! The client's handle of a stream.

use std::{
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Instant,
};

use super::{
    delivery::{Delivery, StreamClient},
    inbox::Command,
    shared::Shared,
    spec::{CreateError, WatchKey, WatchSpec},
    stream_queue::{Queue, StreamQueue, WatchEntry},
};
use crate::{
    base::{memory::STREAM_WATCHES_BYTES_MAX, sync::MutexGuard},
    store::{
        limits::{Client, Hold},
        mvcc::Selection,
    },
};

/// Maximum capacity that an empty queue keeps after a burst.
const IDLE_CAPACITY_DELIVERIES: usize = 8;

/// A client's stream of watches. Dropping it cancels all of them.
#[derive(Debug)]
pub(crate) struct WatchStream {
    stream: Arc<StreamQueue>,
    shared: Arc<Shared>,
}

impl WatchStream {
    pub(super) fn open(shared: &Arc<Shared>, client: StreamClient) -> WatchStream {
        let bytes_max = (shared.options.stream_bytes_max, shared.options.borrowed_bytes_max);
        let stream = Arc::new(StreamQueue::new(shared.next_serial(), client, bytes_max, &shared.metrics));
        if !shared.inbox.push_command(Command::Open(stream.clone())) {
            stream.end();
        }
        shared.metrics.watch_stream_total.inc();
        WatchStream { stream, shared: shared.clone() }
    }

    pub(crate) fn client(&self) -> Client {
        Client::new(&self.stream.client.user, self.stream.client.peer)
    }

    /// Creates a watch. The stream returns its [`Delivery::Created`] before any of its events.
    ///
    /// If `start_revision` is 0, the watch receives everything above the revision of its [`Delivery::Created`].
    /// A selection replaces the range. `reserved` is the memory for the watch, if the caller has already taken it.
    pub(crate) fn create_watch(
        &self,
        spec: WatchSpec,
        selection: Option<Arc<Selection>>,
        reserved: Option<Hold>,
    ) -> Result<WatchKey, CreateError> {
        if spec.range.is_empty() {
            return Err(CreateError::EmptyRange);
        }
        if spec.start_revision < 0 {
            return Err(CreateError::NegativeRevision);
        }
        let mut queue = self.stream.queue.lock();
        if spec.watch_id != 0 && queue.watches.contains_key(&spec.watch_id) {
            return Err(CreateError::DuplicateId);
        }
        let bytes = spec.memory_bytes(selection.as_deref());
        if queue.watches_bytes + bytes > STREAM_WATCHES_BYTES_MAX {
            return Err(CreateError::StreamFull);
        }
        let memory = reserved.or_else(|| self.shared.watches.take(&self.client(), bytes));
        let memory = memory.ok_or(CreateError::MemberFull)?;
        let watch_id = if spec.watch_id == 0 { queue.next_id() } else { spec.watch_id };
        let serial = self.shared.next_serial();
        queue.watches.insert(
            watch_id,
            WatchEntry {
                serial,
                memory,
                #[cfg(debug_assertions)]
                delivered: 0,
            },
        );
        queue.watches_bytes += bytes;
        self.shared.metrics.watcher_total.inc();
        let revision = queue.raise_header((self.shared.history.revision)());
        let from = if spec.start_revision == 0 { revision + 1 } else { spec.start_revision };
        let waker = queue.push_control(Delivery::Created { watch_id, revision });
        let (stream, reads_history) = (self.stream.number, from <= revision);
        self.shared.inbox.push_command(Command::Create {
            stream,
            serial,
            watch_id,
            from,
            reads_history,
            spec,
            selection,
        });
        drop(queue);
        waker.into_iter().for_each(Waker::wake);
        Ok(WatchKey { id: watch_id, serial })
    }

    /// Queues a [`Delivery::Refused`] for a watch that cannot be created.
    pub(crate) fn refuse(&self, reason: String) {
        let mut queue = self.stream.queue.lock();
        let revision = queue.raise_header((self.shared.history.revision)());
        let waker = queue.push_control(Delivery::Refused { revision, reason });
        drop(queue);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Cancels the watch that currently has this id. Its last delivery is [`Delivery::Canceled`]. Returns `false` and
    /// delivers nothing if there is no such watch.
    pub(crate) fn cancel(&self, watch_id: i64) -> bool {
        let queue = self.stream.queue.lock();
        let serial = queue.watches.get(&watch_id).map(|watch| watch.serial);
        serial.is_some_and(|serial| self.end(queue, WatchKey { id: watch_id, serial }, String::new()))
    }

    /// Cancels a watch and sends the reason to its client. Does nothing if the watch has already ended.
    pub(crate) fn revoke(&self, key: WatchKey, reason: String) {
        self.end(self.stream.queue.lock(), key, reason);
    }

    fn end(&self, mut queue: MutexGuard<'_, Queue>, key: WatchKey, reason: String) -> bool {
        let header = (self.shared.history.revision)();
        let Some(waker) = queue.end_watch(key, header, 0, reason) else { return false };
        // The hub's thread may still push events for this watch.
        queue.canceled.insert(key.serial);
        self.shared.inbox.push_command(Command::Cancel { stream: self.stream.number, serial: key.serial });
        drop(queue);
        self.shared.metrics.watcher_total.dec();
        waker.into_iter().for_each(Waker::wake);
        true
    }

    /// Requests a [`Delivery::Progress`] with watch id -1. It is queued once all watches of this stream have received
    /// everything up to its revision, which is at least the store's current revision. Each request gets its own
    /// response.
    pub(crate) fn request_progress(&self) {
        let target = (self.shared.history.revision)();
        self.shared.inbox.push_command(Command::Progress { stream: self.stream.number, target });
    }

    /// Ends the stream once all its watches have received everything that is currently in the store, and all progress
    /// requests are answered.
    pub(crate) fn finish(&self) {
        let target = (self.shared.history.revision)();
        self.shared.inbox.push_command(Command::Finish { stream: self.stream.number, target });
    }

    /// Returns the number of queued deliveries. Requests are answered even if the client does not read the responses.
    /// So the caller should stop accepting requests from the client while this number is high.
    pub(crate) fn pending_deliveries(&self) -> usize {
        self.stream.queue.lock().deliveries.len()
    }

    /// Returns [`next_bytes`](Self::next_bytes), and false if the next delivery was read from history.
    pub(crate) fn peek(&self) -> (usize, bool) {
        let queue = self.stream.queue.lock();
        let is_live = |delivery: &Delivery| !matches!(delivery, Delivery::Events { applied_at: None, .. });
        queue.deliveries.front().map_or((0, true), |(delivery, bytes)| (*bytes, is_live(delivery)))
    }

    /// Returns the time of the last live events of a watch, if it has to read them from history.
    pub(crate) fn fell_behind_at(&self, watch_id: i64) -> Option<Instant> {
        self.stream.queue.lock().fallen_behind.get(&watch_id).copied()
    }

    /// Returns the next delivery, or `None` if the stream has ended. Only one task may poll a stream.
    pub(crate) fn poll_next(&self, context: &mut Context<'_>) -> Poll<Option<Delivery>> {
        #[cfg(test)]
        self.shared.inbox.wait_for_hub();
        let mut queue = self.stream.queue.lock();
        let Some((delivery, has_drained)) = queue.pop() else {
            if queue.ended {
                return Poll::Ready(None);
            }
            match &mut queue.waker {
                Some(waker) => waker.clone_from(context.waker()),
                None => queue.waker = Some(context.waker().clone()),
            }
            return Poll::Pending;
        };
        if has_drained {
            self.shared.inbox.push_command(Command::Drained(self.stream.number));
        }
        if queue.deliveries.is_empty() {
            queue.deliveries.shrink_to(IDLE_CAPACITY_DELIVERIES);
        }
        drop(queue);
        if let Delivery::Events { events, .. } = &delivery {
            self.shared.metrics.watch_events_delivered.inc_by(events.len() as u64);
        }
        Poll::Ready(Some(delivery))
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let mut queue = self.stream.queue.lock();
        let deliveries = queue.clear();
        let watches = std::mem::take(&mut queue.watches);
        let waker = queue.waker.take();
        self.shared.inbox.push_command(Command::Dropped(self.stream.number));
        drop(queue);
        // Free the deliveries after the lock is released, because there can be many.
        let count = watches.len();
        drop((deliveries, waker, watches));
        self.shared.metrics.watcher_total.sub(count as i64);
        self.shared.metrics.watch_stream_total.dec();
    }
}
