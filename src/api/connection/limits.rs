//! The limits on the connections of one kind of listener.
//!
//! A new connection waits while their number or their memory is at its limit. Idle connections are then closed, the
//! longest idle first, so that clients that send nothing cannot lock others out. So are connections whose request has
//! stopped halfway. Streams may use only a part of the limits.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{sleep, timeout},
};

use super::{
    connections::{Connection, OpenConnections},
    state::Api,
};
use crate::{api::listen::connection_memory::ConnectionMemory, base::memory::Use};

/// A search closes at most `1 / CLOSED_TOGETHER_SHARE` of the open connections. It closes several at once, because each
/// search has to check every connection.
pub(super) const CLOSED_TOGETHER_SHARE: usize = 4;
/// A connection counts as idle after this time without a request. A new client needs a moment to send its request.
pub(super) const IDLE_MIN: Duration = Duration::from_millis(50);
/// Pause between two searches for idle connections while a new connection waits.
const SEARCH_INTERVAL: Duration = Duration::from_millis(20);
/// Number of searches without an idle connection after which busy ones take turns with the new one.
const FUTILE_SEARCHES_MAX: u32 = 4;

/// Open connections of one kind of listener, and their limits.
#[derive(Debug)]
pub(crate) struct Connections {
    permits: Arc<Semaphore>,
    is_limit_explicit: bool,
    pub(crate) open: Arc<OpenConnections>,
}

impl Connections {
    /// Allows `connections_max` connections at once, at least one. Unless that limit is explicit, the connections must
    /// also fit into the memory.
    pub(crate) fn new(connections_max: usize, is_limit_explicit: bool) -> Connections {
        let permits = Arc::new(Semaphore::new(connections_max.clamp(1, Semaphore::MAX_PERMITS)));
        Connections { permits, is_limit_explicit, open: Arc::default() }
    }

    pub(super) fn is_limit_explicit(&self) -> bool {
        self.is_limit_explicit
    }

    /// Waits until the limits allow another connection. Meanwhile, closes other connections.
    pub(crate) async fn acquire(&self, api: &Api, may_be_tls: bool) -> (OwnedSemaphorePermit, ConnectionMemory) {
        let permit = self.acquire_permit().await;
        let memory = &api.memory_account;
        let mut futile_searches = 0;
        while !self.is_limit_explicit
            && memory.available(Use::Connections) < ConnectionMemory::initial_bytes(may_be_tls)
            && !self.has_few_without_streams(api)
        {
            self.close_stalled_uploads();
            futile_searches = if self.close_idle_for_memory(api, IDLE_MIN) == 0 { futile_searches + 1 } else { 0 };
            if futile_searches > FUTILE_SEARCHES_MAX {
                self.close_after_requests();
                futile_searches = 0;
            }
            sleep(SEARCH_INTERVAL).await;
        }
        (permit, ConnectionMemory::new(memory, may_be_tls))
    }

    /// Returns true if the connections without a stream need less than the part that is kept for them. If the keys have
    /// taken that part, the streams must give way.
    pub(super) fn has_few_without_streams(&self, api: &Api) -> bool {
        let [with_streams, _] = api.services.core.limits.connections.usage();
        let count = self.open.len().saturating_sub(with_streams) as u64;
        count * ConnectionMemory::initial_bytes(true) < api.memory_account.shares().short_requests()
    }

    async fn acquire_permit(&self) -> OwnedSemaphorePermit {
        loop {
            if let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() {
                return permit;
            }
            self.close_idle(IDLE_MIN);
            self.close_stalled_uploads();
            if let Ok(Ok(permit)) = timeout(SEARCH_INTERVAL, Arc::clone(&self.permits).acquire_owned()).await {
                return permit;
            }
        }
    }

    fn close_stalled_uploads(&self) {
        for connection in self.open.all().iter().filter(|connection| connection.has_stalled_upload()) {
            connection.control().close_now();
        }
    }

    /// Closes some connections without a stream after their current requests. Their clients connect again, behind
    /// the waiting clients. Busy clients could otherwise keep probes and deletes out for ever.
    fn close_after_requests(&self) {
        let mut open = self.open.all();
        open.retain(|connection| !connection.has_stream() && connection.has_had_requests());
        open.sort_by_cached_key(|connection| connection.opened_at());
        for connection in open.iter().take(open.len().div_ceil(CLOSED_TOGETHER_SHARE)) {
            connection.control().close();
        }
    }

    /// Like [`Connections::close_idle`], and reports the limit. Returns the number of closed connections.
    pub(super) fn close_idle_for_memory(&self, api: &Api, idle_min: Duration) -> usize {
        let closed = self.close_idle(idle_min);
        for connection in &closed {
            api.services.core.limits.record_closed(connection.peer(), connection.control().memory_bytes());
        }
        closed.len()
    }

    /// Closes and returns the connections that have been idle for the longest time, and for at least `idle_min`.
    fn close_idle(&self, idle_min: Duration) -> Vec<Arc<Connection>> {
        let closed_max = self.open.len().div_ceil(CLOSED_TOGETHER_SHARE);
        let mut idle = self.open.idle();
        idle.retain(|connection| {
            connection.active_at().elapsed() >= idle_min
                && !connection.has_stream()
                && !connection.control().is_closing()
        });
        idle.sort_by_cached_key(|connection| connection.active_at());
        idle.truncate(closed_max);
        for connection in &idle {
            if connection.has_had_requests() {
                // Close gracefully, because the end of the last response may still be in transit.
                connection.control().close();
            } else {
                connection.control().close_now();
            }
        }
        idle
    }
}
