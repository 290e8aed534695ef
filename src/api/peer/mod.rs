//! gRPC between the members of a cluster, as defined in `peer.proto`.
//!
//! One thread runs all incoming and outgoing connections, so clients cannot delay them. Each call names the cluster,
//! the sender and the intended receiver. This detects wrong addresses; only TLS keeps attackers out.

mod accept;
mod client;
mod protocol;
mod routes;

use std::{io, sync::Arc, thread};

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::{accept::PeerListener, client::GrpcTransport, routes::Handlers};
use super::server::{
    listener::{Acceptor, ListenSocket, Protocols},
    tls::Tls,
};
use crate::{
    config::Config,
    consensus::{PeerCall, Transport},
    members::Members,
    metrics::Metrics,
    proto::peerpb::{BootstrapRecord, ControlResponse, JoinRequest},
    service::PeerService,
};

/// File descriptors for the incoming and the outgoing connections.
pub(super) const DESCRIPTORS: usize = 2 * accept::CONNECTIONS_MAX;

/// The connections to and from the other members. Dropping this closes them.
#[derive(Debug)]
pub struct PeerServer {
    handlers: Arc<Handlers>,
    transport: Arc<GrpcTransport>,
    runtime: Handle,
    stop: DropGuard,
    stopped: CancellationToken,
}

impl PeerServer {
    /// Starts the thread. Incoming calls fail until [`listen`](Self::listen) and [`serve`](Self::serve) are called.
    pub fn start(config: &Config, members: Arc<Members>, metrics: &Metrics) -> io::Result<PeerServer> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (handle, stop, stopped) = (runtime.handle().clone(), CancellationToken::new(), CancellationToken::new());
        let (stop_requested, ends) = (stop.clone().cancelled_owned(), stopped.clone().drop_guard());
        thread::Builder::new().name("revgate-peer".into()).spawn(move || {
            runtime.block_on(stop_requested);
            // Does not wait for name lookups.
            runtime.shutdown_background();
            drop(ends);
        })?;
        let handlers = Arc::new(Handlers::new(Arc::clone(&members), metrics));
        let transport = Arc::new(GrpcTransport::new(members, config, handle.clone()));
        Ok(PeerServer { handlers, transport, runtime: handle, stop: stop.drop_guard(), stopped })
    }

    /// Starts to accept connections.
    ///
    /// # Errors
    /// Fails if the certificates are missing or invalid.
    pub fn listen(&self, sockets: Vec<(ListenSocket, Protocols)>, config: &Config) -> io::Result<()> {
        sockets.iter().try_for_each(|(socket, protocols)| check_listener(socket, *protocols, config))?;
        let tls = config.peers.tls.clone().map(Tls::load).transpose().map_err(io::Error::other)?.map(Arc::new);
        let listener = Arc::new(PeerListener::new(routes::router(&self.handlers), tls, config));
        let _context = self.runtime.enter();
        for (socket, _) in sockets {
            self.runtime.spawn(Arc::clone(&listener).accept(Acceptor::new(socket)?));
        }
        Ok(())
    }

    /// Closes all sockets, and waits until their addresses are free.
    pub async fn close(&self) {
        self.stop.token().cancel();
        self.stopped.cancelled().await;
    }

    /// Sends a request for a member id to the address of the member `via`.
    pub fn join(&self, via: u64, request: JoinRequest) -> PeerCall<ControlResponse> {
        self.transport.unary(via, protocol::JOIN_PATH, request)
    }

    /// Returns the transport for calls to other members.
    pub fn transport(&self) -> Arc<dyn Transport> {
        self.transport.clone()
    }

    /// Sets the record that other members request at their first start.
    pub fn set_bootstrap_record(&self, record: BootstrapRecord) {
        *self.handlers.bootstrap.lock() = Some(record);
    }

    /// Passes all further calls to the service.
    pub fn serve(&self, service: PeerService) {
        self.handlers.service.get_or_init(|| service);
    }
}

/// Checks that a listener uses TLS if and only if certificates are configured. A plaintext listener would bypass them.
fn check_listener(socket: &ListenSocket, protocols: Protocols, config: &Config) -> io::Result<()> {
    let has_authority = config.peers.tls.as_ref().map(|files| files.trusted_ca.is_some());
    let problem = match (socket, protocols, has_authority) {
        (ListenSocket::Unix(_), ..) => "Unix sockets are not supported",
        (_, Protocols::Plain, None) | (_, Protocols::Tls, Some(true)) => return Ok(()),
        (_, Protocols::Plain | Protocols::Both, Some(_)) => "all URLs must use https, because --peer-cert-file is set",
        _ => "https needs --peer-cert-file, --peer-key-file and --peer-trusted-ca-file",
    };
    Err(io::Error::other(format!("--listen-peer-urls: {problem}")))
}
