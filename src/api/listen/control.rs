//! Control of a connection from outside the task that serves it.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::connection_memory::ConnectionMemory;

/// Handle that closes a connection and counts its traffic. Clones control the same connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionControl {
    after_requests: CancellationToken,
    at_once: CancellationToken,
    activity: Arc<Activity>,
}

#[derive(Debug, Default)]
struct Activity {
    traffic_bytes: AtomicU64,
    pinged_since: OnceLock<Instant>,
    is_blocked: AtomicBool,
    /// Memory for which a budget has closed the connection, in bytes.
    reclaimed_bytes: AtomicU64,
    memory: Option<ConnectionMemory>,
}

/// A request or a response that counts in the memory of its connection until this is dropped.
#[derive(Debug)]
pub(crate) struct Transfer {
    activity: Arc<Activity>,
    bytes: u64,
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.activity.memory.iter().for_each(|memory| memory.transfers.shrink(self.bytes));
    }
}

/// Events that count as unread by their connection until this is dropped.
#[derive(Debug)]
pub(crate) struct UnreadEvents {
    activity: Arc<Activity>,
    bytes: u64,
}

impl Drop for UnreadEvents {
    fn drop(&mut self) {
        if let Some(memory) = &self.activity.memory {
            memory.unread_event_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

impl ConnectionControl {
    /// Creates a handle for a connection. Cancelling `shutting_down` also closes the connection after its current
    /// requests, and cancelling `abort` closes it at once.
    pub(crate) fn with_member(
        shutting_down: &CancellationToken,
        abort: &CancellationToken,
        memory: ConnectionMemory,
    ) -> ConnectionControl {
        ConnectionControl {
            after_requests: shutting_down.child_token(),
            at_once: abort.child_token(),
            activity: Arc::new(Activity { memory: Some(memory), ..Activity::default() }),
        }
    }

    /// Returns the memory of the connection, if a member counts it.
    pub(crate) fn memory(&self) -> Option<&ConnectionMemory> {
        self.activity.memory.as_ref()
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory().map_or(0, ConnectionMemory::bytes)
    }

    /// Counts a request or a response in the memory of the connection, if a member counts that memory.
    pub(crate) fn begin_transfer(&self, bytes: u64) -> Option<Transfer> {
        self.memory()?.transfers.grow(bytes);
        Some(Transfer { activity: Arc::clone(&self.activity), bytes })
    }

    pub(crate) fn has_transfer(&self) -> bool {
        self.memory().is_some_and(|memory| memory.transfers.bytes() > 0)
    }

    /// Records events that are on their way to the client.
    pub(crate) fn note_unread_events(&self, bytes: u64) -> UnreadEvents {
        if let Some(memory) = self.memory() {
            memory.unread_event_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        UnreadEvents { activity: Arc::clone(&self.activity), bytes }
    }

    /// Counts a read buffer that has grown by `bytes` in total.
    pub(crate) fn note_buffer(&self, bytes: u64) {
        self.memory().into_iter().for_each(|memory| memory.note_buffer(bytes));
    }

    /// Returns true if the connection must close, at once or after its current requests.
    pub(crate) fn is_closing(&self) -> bool {
        self.after_requests.is_cancelled()
    }

    /// Counts bytes that the client has sent or read.
    pub(crate) fn add_traffic(&self, bytes: usize) {
        self.activity.traffic_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the number of bytes that the client has sent and read so far.
    pub(crate) fn traffic_bytes(&self) -> u64 {
        self.activity.traffic_bytes.load(Ordering::Relaxed)
    }

    /// Records whether a write waits for the client to read.
    pub(crate) fn set_blocked(&self, is_blocked: bool) {
        self.activity.is_blocked.store(is_blocked, Ordering::Relaxed);
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.activity.is_blocked.load(Ordering::Relaxed)
    }

    /// Records that the server sends pings, so that a silent client counts as stalled.
    pub(crate) fn expect_pongs(&self) {
        self.activity.pinged_since.get_or_init(Instant::now);
    }

    /// Returns the time since which the server sends pings on the connection, if it does.
    pub(crate) fn pinged_since(&self) -> Option<Instant> {
        self.activity.pinged_since.get().copied()
    }

    /// Returns true if the connection must close at once.
    pub(crate) fn is_closed(&self) -> bool {
        self.at_once.is_cancelled()
    }

    /// Closes the connection after its current requests.
    pub(crate) fn close(&self) {
        self.after_requests.cancel();
    }

    /// Closes the connection at once.
    pub(crate) fn close_now(&self) {
        self.at_once.cancel();
        self.after_requests.cancel();
    }

    /// Closes the connection at once, because other requests need memory that it holds.
    pub(crate) fn reclaim(&self, bytes: u64) {
        self.activity.reclaimed_bytes.store(bytes, Ordering::Relaxed);
        self.close_now();
    }

    pub(crate) fn reclaimed_bytes(&self) -> u64 {
        self.activity.reclaimed_bytes.load(Ordering::Relaxed)
    }

    /// Resolves when the connection must close, at once or after its current requests.
    pub(crate) async fn closing(&self) {
        self.after_requests.cancelled().await;
    }

    /// Resolves when the connection must close at once.
    pub(crate) async fn closed(&self) {
        self.at_once.cancelled().await;
    }
}
