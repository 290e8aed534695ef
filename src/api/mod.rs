//! The network API: etcd's RPCs over gRPC and as JSON, the keys by URL, the console, and endpoints for operators and
//! for other members.
//!
//! A request passes `routing` (accept loop, middleware, routes) and reaches a front end: `grpc`, `json`, `kv`,
//! `operator` or `console`. A front end only decodes the request and encodes the response. Between the two, `pipeline`
//! runs the steps that all calls share, and calls `service`. Every request gets a response, and the memory that a
//! client can occupy is limited. `docs/internals/front-ends.md` describes all modules.
//!
//! The .proto files define the RPCs and their HTTP paths, and `build.rs` generates their routes. To add an RPC, add it
//! to a .proto file and write a service method with the same name.

#![cfg_attr(not(any(test, fuzzing)), deny(clippy::expect_used, clippy::panic, clippy::unreachable))]

mod codec;
mod connection;
mod console;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod grpc;
#[cfg(feature = "instructions")]
pub(crate) mod instructions;
mod json;
mod kv;
mod listen;
mod operator;
mod peer;
mod pipeline;
mod request;
mod routing;
mod telemetry;
#[cfg(test)]
mod tests;
mod websocket;

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::FutureExt as _;
use tokio_util::sync::{CancellationToken, DropGuard};

pub(crate) use self::{
    connection::state::Api,
    listen::{
        listener::{ListenSocket, Protocols, Serves},
        panics::front_end_panics,
        workers::Workers,
    },
    peer::PeerServer,
    routing::split::ClientRequests,
    telemetry::trace::{Tracing, TracingError},
};
use self::{
    connection::{limits::Connections, shedding},
    listen::{
        connection_memory::ConnectionMemory,
        descriptors::ConnectionLimits,
        listener::{Acceptor, Accepts},
    },
    request::limits::MEMORY_PER_BODY_BYTE,
    routing::accept::{Listener, accept},
    telemetry::record::CallLog,
};
// Formats that the command line shares with the API.
pub(crate) use self::{
    codec::{
        mapping::{JsonMessage, Value as JsonValue, read_response as read_message},
        write::{self as json_write, Object as JsonObject},
    },
    kv::{entry as entry_json, txn_result},
    operator::{
        cluster::{ClusterDiagnosis, ClusterJson, MemberJson},
        memory::MemoryJson,
    },
    request::options::{HINT_BRIEF, HINT_HEADER, HINT_NO_COUNT},
};
use crate::{
    base::{config::Settings, input::format_bytes, memory::Use, metrics::Metrics, task},
    net::tls_acceptor::Tls,
    service::Services,
};

/// A listener that is already bound.
#[derive(Debug)]
pub(crate) struct HttpListener {
    /// The socket.
    pub(crate) socket: ListenSocket,
    /// Accepts connections with TLS, without TLS, or both.
    pub(crate) protocols: Protocols,
    /// Routes that the listener serves.
    pub(crate) serves: Serves,
    pub(crate) requests: ClientRequests,
}

/// Maximum number of connections at once to the metrics listeners. These have their own limit, so probes get through
/// even when clients have reached the limit for client connections.
const METRICS_CONNECTIONS_MAX: usize = 64;

/// One request fits if it takes at most `1 / REQUEST_SHARE_MAX` of the memory limit.
const REQUEST_SHARE_MAX: u64 = 4;

/// The running API server.
#[derive(Debug)]
pub(crate) struct HttpServer {
    addresses: Vec<SocketAddr>,
    api: Arc<Api>,
    accepting: CancellationToken,
    /// Stops accepting connections if the server is dropped without `drain`.
    _closes: DropGuard,
    workers: Workers,
}

impl HttpServer {
    /// Starts the server. The caller binds the listeners first, so that an address in use is reported before any file
    /// is opened. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// A listener cannot be used, a TLS listener has no certificate, or a thread cannot be started.
    pub(crate) fn start(
        listeners: Vec<HttpListener>,
        settings: &Settings,
        tls: Option<Tls>,
        tracing: Option<Tracing>,
        services: Services,
        metrics: Metrics,
    ) -> io::Result<HttpServer> {
        let (tls, is_limit_explicit) = (tls.map(Arc::new), settings.is_connections_max_given);
        let mut addresses = Vec::new();
        let mut bound = Vec::new();
        let certificates = || {
            let missing = || io::Error::new(io::ErrorKind::InvalidInput, "TLS needs a certificate and its key");
            tls.clone().ok_or_else(missing)
        };
        for HttpListener { socket, protocols, serves, requests } in listeners {
            let accepts = match protocols {
                Protocols::Plain => Accepts::Plain,
                Protocols::Tls => Accepts::Tls(certificates()?),
                Protocols::Both => Accepts::Both(certificates()?),
            };
            if let (ListenSocket::Tcp(socket), Serves::Everything) = (&socket, serves) {
                addresses.push(socket.local_addr()?);
            }
            bound.push((Acceptor::new(socket)?, accepts, serves, requests));
        }
        let call_log = CallLog::new(&settings.request_log, tracing);
        let api = Api::new(
            services,
            metrics,
            settings.request_bytes_max,
            settings.streams_max,
            &settings.transport,
            call_log,
        )?;
        let api = Arc::new(api);
        let accepting = CancellationToken::new();
        let workers = Workers::start()?;
        let client_routes = workers.pool().for_each_thread(|| routing::table::for_clients(&api));
        let metrics_routes = workers.pool().for_each_thread(|| routing::table::for_metrics(&api));
        let wanted = ConnectionLimits { clients: settings.connections_max, metrics: METRICS_CONNECTIONS_MAX };
        let limits = ConnectionLimits::within_process_limit(wanted, peer::FILE_DESCRIPTORS, api.services.has_peers());
        api.services.core.limits.allow_connections(limits.clients);
        let of_clients = Arc::new(Connections::new(limits.clients, is_limit_explicit));
        // Probes and scrapes never wait for memory. The reserve covers their few connections.
        let of_metrics = Arc::new(Connections::new(limits.metrics, true));
        let explicit_connections = is_limit_explicit.then_some(settings.connections_max);
        warn_of_flags_beyond_memory(&api, explicit_connections, tls.is_some());
        let shed = shedding::run(Arc::clone(&api), Arc::clone(&of_clients));
        api.tasks.spawn(accepting.clone().run_until_cancelled_owned(shed).map(drop).boxed());
        for (socket, accepts, serves, requests) in bound {
            let (connections, routes) = match serves {
                Serves::Everything => (&of_clients, &client_routes),
                Serves::Metrics => (&of_metrics, &metrics_routes),
            };
            let routes = routes.iter().map(|routes| requests.restrict(routes.clone())).collect();
            let listener = Listener { socket, accepts, serves, routes };
            let (connections, accepting) = (Arc::clone(connections), accepting.clone());
            api.tasks.spawn(accept(listener, Arc::clone(&api), connections, workers.pool(), accepting).boxed());
        }
        if let Some(tls) = tls {
            task::spawn(accepting.clone().run_until_cancelled_owned(tls.follow_files()).map(drop));
        }
        let closes = accepting.clone().drop_guard();
        Ok(HttpServer { addresses, api, accepting, _closes: closes, workers })
    }

    /// Returns the TCP addresses of the listeners for clients. Port 0 is replaced by the actual port.
    pub(crate) fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns the state that all connections share, without keeping it alive.
    pub(crate) fn api(&self) -> Weak<Api> {
        Arc::downgrade(&self.api)
    }

    /// Stops accepting connections, waits for requests in flight, and ends streams cleanly, with a close frame or a
    /// last chunk. Watches end after they have delivered all acknowledged writes. Closes connections that are still
    /// open after `within`.
    ///
    /// Returns the worker threads. Cleanup for interrupted calls, such as leaving the queue of a lock, may still run on
    /// these threads, and is aborted if they are dropped.
    pub(crate) async fn drain(self, within: Duration) -> Workers {
        self.accepting.cancel();
        self.api.calls.close();
        self.api.shutting_down.cancel();
        self.api.tasks.close();
        let ended = async {
            self.api.calls.wait().await;
            self.api.watches_end.cancel();
            self.api.tasks.wait().await;
        };
        if tokio::time::timeout(within, ended).await.is_err() {
            tracing::warn!(
                connections = self.api.metrics.http_connections.get(),
                "shutdown timeout expired, closing the remaining connections"
            );
            self.api.abort.cancel();
            self.api.tasks.wait().await;
        }
        self.api.call_log.stop().await;
        self.workers
    }
}

/// Logs the flags that allow more than the memory holds.
fn warn_of_flags_beyond_memory(api: &Api, connections_max: Option<usize>, has_tls: bool) {
    let memory = &api.memory_account;
    let limit = format_bytes(memory.shares().limit());
    let fitting = memory.available(Use::Connections) / ConnectionMemory::initial_bytes(has_tls);
    if let Some(configured) = connections_max.filter(|configured| *configured as u64 > fitting) {
        tracing::warn!(
            configured,
            fitting,
            limit,
            "--max-connections allows more connections than fit into the memory, so the member may be killed: remove \
             the flag, or raise the memory limit"
        );
    }
    if (api.limits.text_bytes_max * MEMORY_PER_BODY_BYTE) as u64 > memory.shares().limit() / REQUEST_SHARE_MAX {
        tracing::warn!(
            limit,
            "--max-request-bytes allows a request that does not fit into the memory, so the member may be killed: \
             lower the flag, or raise the memory limit"
        );
    }
}
