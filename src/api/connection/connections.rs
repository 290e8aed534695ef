//! Client connections: the client, the security, the memory and the activity of each, and the list of the open ones.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::sync::OwnedSemaphorePermit;

use super::{
    state::Api,
    uploads::{Upload, Uploads},
};
use crate::{
    api::{
        listen::{
            budget::Account,
            connection_memory::{ConnectionMemory, Protocol},
            control::ConnectionControl,
            detach::BodySlot,
            listener::Serves,
            responsiveness::Responsiveness,
            workers,
            write_timeout::Stalled,
        },
        request::hosts::Entrance,
    },
    base::{
        config::{Visitor, is_loopback},
        error::ApiError,
        sync::Mutex,
    },
    cluster::node::Mode,
    service::ClientKey,
    store::limits::{self, Hold, LimitKind},
};

/// A closing connection that is still idle after this time is dropped.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(1);

/// Transport security of a connection.
#[derive(Debug)]
pub(crate) enum Security {
    None,
    /// TLS, with the common name of the client's certificate if one was required.
    Tls {
        certificate_name: Option<String>,
        /// True if the client has sent a certificate, even one without a name.
        has_certificate: bool,
    },
}

/// Permits, client address and routes of an admitted connection.
#[derive(Debug)]
pub(crate) struct Admission {
    /// Open connections of the same kind of listener.
    pub(crate) connections: Arc<OpenConnections>,
    /// Permit that counts the connection towards the limit of its kind of listener.
    pub(crate) _permit: OwnedSemaphorePermit,
    /// Guard that counts the connection on its worker thread.
    pub(crate) assignment: workers::Assignment,
    /// Address of the client.
    pub(crate) peer: SocketAddr,
    /// True for a Unix socket.
    pub(crate) is_unix: bool,
    /// Routes that the listener serves.
    pub(crate) serves: Serves,
}

/// One client connection. Requests, streams and sockets hold references to it.
#[derive(Debug)]
pub(crate) struct Connection {
    api: Arc<Api>,
    admission: Admission,
    security: Security,
    /// True if the client is served only while authentication is enabled.
    needs_login: bool,
    has_refused_watch: AtomicBool,
    uploads: Uploads,
    stalled: Stalled,
    body_slot: BodySlot,
    id: u64,
    opened_at: Instant,
    /// Start of the last request, in milliseconds after the connection was opened; 0 before the first.
    active_after_ms: AtomicU64,
    control: ConnectionControl,
    /// Memory for large requests until their response begins.
    account: Account,
    /// Memory for the later parts of long responses.
    long_answers: Account,
    /// The place among the connections with a stream. The open streams share it.
    stream_hold: Mutex<Weak<Hold>>,
}

impl Connection {
    /// Registers a connection that was accepted.
    pub(crate) fn open(
        api: Arc<Api>,
        admission: Admission,
        memory: ConnectionMemory,
        security: Security,
    ) -> Arc<Connection> {
        api.metrics.http_connections.inc();
        let control = ConnectionControl::with_member(&api.shutting_down, &api.abort, memory);
        let connection = Arc::new(Connection {
            needs_login: api.services.core.settings.needs_login(visitor(admission.peer, &security)),
            id: admission.connections.last_id.fetch_add(1, Ordering::Relaxed) + 1,
            opened_at: Instant::now(),
            active_after_ms: AtomicU64::new(0),
            account: Account::new(api.budget.clone(), control.clone()),
            long_answers: Account::new(api.long_answers_budget.clone(), control.clone()),
            control,
            stream_hold: Mutex::default(),
            has_refused_watch: AtomicBool::new(false),
            uploads: Uploads::default(),
            stalled: Stalled::default(),
            body_slot: BodySlot::default(),
            api,
            admission,
            security,
        });
        connection.admission.connections.by_id.lock().insert(connection.id, Arc::downgrade(&connection));
        connection
    }

    /// Returns the state that all connections share.
    pub(crate) fn api(&self) -> &Arc<Api> {
        &self.api
    }

    /// Returns the start of the last request, or of the connection if there was none.
    pub(super) fn active_at(&self) -> Instant {
        self.opened_at + Duration::from_millis(self.active_after_ms.load(Ordering::Relaxed))
    }

    /// Records the arrival of a request.
    pub(crate) fn note_request(&self, at: Instant) {
        let after = at.saturating_duration_since(self.opened_at).as_millis();
        self.active_after_ms.store((after as u64).max(1), Ordering::Relaxed);
    }

    /// Returns true once a request has arrived.
    pub(crate) fn has_had_requests(&self) -> bool {
        self.active_after_ms.load(Ordering::Relaxed) > 0
    }

    /// Returns the handle that closes the connection from other tasks.
    pub(crate) fn control(&self) -> &ConnectionControl {
        &self.control
    }

    /// Returns the memory account for large requests, until their response begins.
    pub(crate) fn account(&self) -> &Account {
        &self.account
    }

    /// Returns the memory account for the later parts of long responses.
    pub(crate) fn long_answers(&self) -> &Account {
        &self.long_answers
    }

    /// Registers a request whose body is being read.
    pub(crate) fn begin_upload(&self) -> Upload<'_> {
        self.uploads.begin()
    }

    /// Returns true if the connection waits for the rest of a request from a silent client, and has no stream.
    pub(super) fn has_stalled_upload(&self) -> bool {
        self.uploads.is_stalled(self.control.traffic_bytes(), Instant::now()) && !self.has_stream()
    }

    pub(super) fn has_stream(&self) -> bool {
        self.stream_hold.lock().strong_count() > 0
    }

    pub(super) fn opened_at(&self) -> Instant {
        self.opened_at
    }

    /// Counts the memory of the code that serves the connection from now on.
    pub(crate) fn set_protocol(&self, protocol: Protocol) {
        self.control.memory().into_iter().for_each(|memory| memory.set_protocol(protocol, self.is_tls()));
    }

    /// Records that a stream ends because the watches of the member have used up their memory.
    pub(crate) fn note_refused_watch(&self) {
        self.has_refused_watch.store(true, Ordering::Relaxed);
    }

    /// Returns the name of the limit that has refused a request or a stream since the last call.
    pub(crate) fn take_refusal(&self) -> &'static str {
        if self.has_refused_watch.swap(false, Ordering::Relaxed) {
            return LimitKind::Watches.name();
        }
        if self.account.take_refusal() | self.long_answers.take_refusal() { "request_bytes" } else { "queues" }
    }

    /// Returns the limit behind the error that ends a stream, and what to do.
    pub(crate) fn advice(&self, error: &ApiError) -> Option<String> {
        match error {
            ApiError::TooManyRequests => Some(limits::advice(self.take_refusal())),
            _ => self.api.advice(error),
        }
    }

    /// Returns the place among the connections with a stream. Calls `take` unless another stream has it.
    pub(crate) fn stream_hold(&self, take: impl FnOnce() -> Option<Hold>) -> Option<Arc<Hold>> {
        let mut known = self.stream_hold.lock();
        known.upgrade().or_else(|| take().map(Arc::new).inspect(|hold| *known = Arc::downgrade(hold)))
    }

    /// Returns the responsiveness of the thread that serves the connection.
    pub(crate) fn responsiveness(&self) -> &Arc<Responsiveness> {
        &self.admission.assignment.responsiveness
    }

    /// Returns the routes of the listener.
    pub(crate) fn serves(&self) -> Serves {
        self.admission.serves
    }

    /// Returns the address of the client.
    pub(crate) fn peer(&self) -> SocketAddr {
        self.admission.peer
    }

    /// Returns the flag that is set if the connection failed because its client did not read.
    pub(crate) fn stalled(&self) -> &Stalled {
        &self.stalled
    }

    pub(crate) fn body_slot(&self) -> &BodySlot {
        &self.body_slot
    }

    pub(crate) fn visitor(&self) -> Visitor {
        visitor(self.peer(), &self.security)
    }

    /// Fails if the client needs a login, and the store has none. Authentication can be disabled at any time, so a
    /// stream must ask again for each message.
    #[inline]
    pub(crate) fn check_served(&self) -> Result<(), ApiError> {
        if self.is_served() { Ok(()) } else { Err(self.refuse()) }
    }

    pub(crate) fn is_served(&self) -> bool {
        !self.needs_login || self.api.services.core.has_authentication()
    }

    #[cold]
    fn refuse(&self) -> ApiError {
        // The first copy may bring the users of etcd, so the client should try again.
        if self.api.services.core.mode() == Mode::AwaitingCopy {
            return ApiError::NoLeader;
        }
        let advice = self.api.services.core.settings.login_advice();
        self.api.access.log_refused_client(self.peer().ip(), &advice);
        ApiError::NotServed(advice)
    }

    /// Returns the facts for the check of host names, or `None` with TLS: the client has verified the name.
    pub(crate) fn entrance(&self) -> Option<Entrance> {
        let is_loopback = !self.admission.is_unix && self.peer().ip().is_loopback();
        (!self.is_tls()).then_some(Entrance { is_loopback, serves_clients: self.serves() == Serves::Everything })
    }

    pub(crate) fn is_tls(&self) -> bool {
        matches!(self.security, Security::Tls { .. })
    }

    pub(crate) fn has_certificate(&self) -> bool {
        matches!(self.security, Security::Tls { has_certificate: true, .. })
    }

    /// Returns the common name of the client's certificate, if one was required.
    pub(crate) fn certificate_name(&self) -> Option<&str> {
        match &self.security {
            Security::Tls { certificate_name, .. } => certificate_name.as_deref(),
            Security::None => None,
        }
    }
}

fn visitor(peer: SocketAddr, security: &Security) -> Visitor {
    let has_certificate = matches!(security, Security::Tls { has_certificate: true, .. });
    Visitor { is_local: is_loopback(peer.ip()), has_certificate }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.admission.connections.by_id.lock().remove(&self.id);
        self.api.metrics.http_connections.dec();
        if let bytes @ 1.. = self.control.reclaimed_bytes() {
            self.api.services.core.limits.record_closed(self.peer(), bytes);
        }
    }
}

/// The open connections of one kind of listener. The methods return lists, because dropping the last reference to a
/// connection takes the lock.
#[derive(Debug, Default)]
pub(crate) struct OpenConnections {
    by_id: Mutex<HashMap<u64, Weak<Connection>>>,
    last_id: AtomicU64,
}

impl OpenConnections {
    pub(super) fn len(&self) -> usize {
        self.by_id.lock().len()
    }

    pub(super) fn all(&self) -> Vec<Arc<Connection>> {
        self.by_id.lock().values().filter_map(Weak::upgrade).collect()
    }

    /// Returns the connections without an open request.
    pub(super) fn idle(&self) -> Vec<Arc<Connection>> {
        self.by_id.lock().values().filter(|connection| is_idle(connection)).filter_map(Weak::upgrade).collect()
    }
}

/// Returns true if no request is open on the connection. The task that serves the connection holds one reference, and
/// each open request or stream holds another.
fn is_idle(connection: &Weak<Connection>) -> bool {
    connection.strong_count() <= 1
}

/// Returns the key for sharing the capacity for heavy work: first between addresses, then between the connections of an
/// address.
pub(crate) fn share(connection: &Connection) -> ClientKey {
    let group = match connection.peer().ip().to_canonical() {
        IpAddr::V4(address) => u64::from(address.to_bits()),
        // A client usually controls a whole /64 network.
        IpAddr::V6(address) => (address.to_bits() >> 64) as u64,
    };
    ClientKey { group, member: connection.id }
}

/// Resolves when a closing connection is still idle after `CLOSE_WAIT_MAX`. Without this limit, a client that has sent
/// half a request would keep the connection open for minutes.
pub(crate) async fn stays_idle(connection: &Arc<Connection>) {
    loop {
        tokio::time::sleep(CLOSE_WAIT_MAX).await;
        if is_idle(&Arc::downgrade(connection)) {
            return;
        }
    }
}
