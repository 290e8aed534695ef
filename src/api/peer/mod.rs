//! Calls between the members of a cluster: frames for the frequent ones, and gRPC as defined in `peer.proto`.
//!
//! One thread runs all incoming and outgoing connections, so clients cannot delay them. Each call names the cluster,
//! the sender and the intended receiver. This detects wrong addresses; only TLS keeps attackers out.

mod accept;
mod client;
mod connector;
pub(super) mod frame;
mod frame_server;
mod link;
mod links;
mod protocol;
mod routes;
#[cfg(test)]
mod sim;
mod tls;

use std::{io, sync::Arc, thread, time::Duration};

use futures_util::FutureExt as _;
use tokio::{
    runtime::{Builder, Handle},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use self::{accept::PeerListener, client::PeerTransport, routes::Handlers, tls::PeerTls};
use crate::{
    api::listen::listener::{Acceptor, ListenSocket, Protocols},
    base::{
        config::Settings,
        metrics::Metrics,
        proto::{
            peerpb::{BootstrapRecord, ControlResponse, JoinRequest},
            profile::Profile,
        },
        task::block_on,
    },
    cluster::consensus::{PeerCall, Transport},
    features::repair::PastTransport,
    net::{Dial, dial::dial},
    service::PeerService,
    store::members::Members,
};

/// File descriptors for the incoming and the outgoing connections.
pub(super) const FILE_DESCRIPTORS: usize = 2 * accept::CONNECTIONS_MAX;

/// The connections to and from the other members. Dropping this closes them.
#[derive(Debug)]
pub(crate) struct PeerServer {
    handlers: Arc<Handlers>,
    transport: Arc<PeerTransport>,
    tls: Arc<PeerTls>,
    runtime: Handle,
    stop: CancellationToken,
    stopped: CancellationToken,
    thread: Option<thread::JoinHandle<()>>,
}

impl Drop for PeerServer {
    /// Waits until the addresses are free, because a repair binds them right after a failed start.
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

impl PeerServer {
    /// Starts the thread. Incoming calls fail until [`listen`](Self::listen) and [`serve`](Self::serve) are called.
    pub(crate) fn start(config: &Settings, members: Arc<Members>, metrics: &Metrics) -> io::Result<PeerServer> {
        let tls = Arc::new(PeerTls::new(config, metrics).map_err(io::Error::other)?);
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (handle, stop, stopped) = (runtime.handle().clone(), CancellationToken::new(), CancellationToken::new());
        let (stop_requested, ends) = (stop.clone().cancelled_owned(), stopped.clone().drop_guard());
        let thread = thread::Builder::new().name("revgate-peer".into()).spawn(move || {
            block_on(&runtime, stop_requested);
            // Does not wait for name lookups.
            runtime.shutdown_background();
            drop(ends);
        })?;
        let handlers = Arc::new(Handlers::new(Arc::clone(&members), metrics));
        let transport = Arc::new(PeerTransport::new(
            members,
            config.election_timeout,
            dialer(Arc::clone(&tls), config.election_timeout),
            handle.clone(),
        ));
        Ok(PeerServer { handlers, transport, tls, runtime: handle, stop, stopped, thread: Some(thread) })
    }

    /// Starts to accept connections.
    ///
    /// # Errors
    /// Fails if the certificates are missing or invalid.
    pub(crate) fn listen(&self, sockets: Vec<(ListenSocket, Protocols)>, config: &Settings) -> io::Result<()> {
        let _context = self.runtime.enter();
        let accepts = self.tls.for_listeners(&sockets, &config.peers)?;
        let listener = Arc::new(PeerListener::new(&self.handlers, config));
        for ((socket, _), accepts) in sockets.into_iter().zip(accepts) {
            self.runtime.spawn(Arc::clone(&listener).accept(Acceptor::new(socket)?, accepts).boxed());
        }
        Ok(())
    }

    /// Closes all sockets, and waits until their addresses are free.
    pub(crate) async fn close(&self) {
        self.stop.cancel();
        self.stopped.cancelled().await;
    }

    /// Sends a request for a member id to the address of the member `via`.
    pub(crate) fn join(&self, via: u64, request: JoinRequest) -> PeerCall<ControlResponse> {
        *self.handlers.claim.lock() = request.incarnation;
        self.transport.probe(via, protocol::JOIN_PATH, request)
    }

    /// Sets the profile with which a member reports on itself while its files are closed.
    pub(crate) fn set_profile(&self, profile: Profile) {
        *self.handlers.closed.lock() = Some((profile, Instant::now()));
    }

    /// Returns the transport for calls to other members.
    pub(crate) fn transport(&self) -> Arc<dyn Transport> {
        self.transport.clone()
    }

    pub(crate) fn past_transport(&self) -> Arc<dyn PastTransport> {
        self.transport.clone()
    }

    /// Sets the record that other members request at their first start.
    pub(crate) fn set_bootstrap_record(&self, record: BootstrapRecord) {
        *self.handlers.bootstrap.lock() = Some(record);
    }

    /// Passes all further calls to the service.
    pub(crate) fn serve(&self, service: PeerService) {
        self.handlers.service.get_or_init(|| service);
    }
}

/// Returns the function that connects to a member. `limit` is the time for the TCP connection to each URL.
fn dialer(tls: Arc<PeerTls>, limit: Duration) -> Dial {
    Arc::new(move |url| {
        let tls = Arc::clone(&tls);
        Box::pin(async move { dial(&url, limit, move || tls.for_dialing().map_err(io::Error::other)).await })
    })
}
