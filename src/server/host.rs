//! The machine on which a member runs: its disk, clock, peer port and threads. The simulation replaces it.

use std::{
    fmt::Debug,
    io,
    sync::Arc,
    thread::{self, JoinHandle},
};

use futures_util::future::BoxFuture;
use tokio::runtime::Builder;

use super::{error::MemberError, listen};
use crate::{
    api::{ClientRequests, PeerServer, Serves},
    base::{
        background,
        clock::{Clock, SystemClock},
        config::Settings,
        memory,
        metrics::Metrics,
        task::block_on,
    },
    cluster::consensus::{Consensus, ConsensusError, ConsensusOptions, Transport},
    store::{
        apply::{Applier, ReplicatedState},
        disk::Disk,
        members::Members,
    },
};

/// The parts from which a host starts Raft.
pub(super) struct RaftParts {
    pub(super) transport: Arc<dyn Transport>,
    pub(super) options: ConsensusOptions,
    pub(super) state: ReplicatedState,
    pub(super) applier: Applier,
    pub(super) metrics: Metrics,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Priority {
    Normal,
    Low,
}

pub(super) trait Host: Debug + Send + Sync {
    fn disk(&self) -> &Arc<dyn Disk>;

    fn clock(&self) -> Arc<dyn Clock>;

    /// Reads the memory limit of the process, in bytes. Returns `None` if the limit never changes.
    fn memory_limit_bytes(&self) -> Option<io::Result<u64>>;

    /// Returns a server that can call the members. Its port is still closed.
    fn start_peers(
        &self,
        members: Arc<Members>,
        settings: &Settings,
        metrics: &Metrics,
    ) -> Result<PeerServer, MemberError>;

    fn open_peer_port(&self, server: &PeerServer, config: &Settings) -> Result<(), MemberError>;

    fn start_raft(&self, parts: RaftParts) -> BoxFuture<'_, Result<Consensus, ConsensusError>>;

    /// Runs a task that may wait for the disk. Returns its thread, if it has one.
    fn spawn(&self, name: &str, priority: Priority, task: BoxFuture<'static, ()>)
    -> io::Result<Option<JoinHandle<()>>>;
}

#[derive(Debug)]
pub(super) struct RealHost(pub(super) Arc<dyn Disk>);

impl Host for RealHost {
    fn disk(&self) -> &Arc<dyn Disk> {
        &self.0
    }

    fn clock(&self) -> Arc<dyn Clock> {
        Arc::new(SystemClock::new())
    }

    fn memory_limit_bytes(&self) -> Option<io::Result<u64>> {
        Some(memory::system::read_limit_bytes())
    }

    fn start_peers(
        &self,
        members: Arc<Members>,
        settings: &Settings,
        metrics: &Metrics,
    ) -> Result<PeerServer, MemberError> {
        PeerServer::start(settings, members, metrics).map_err(MemberError::Peers)
    }

    fn open_peer_port(&self, server: &PeerServer, config: &Settings) -> Result<(), MemberError> {
        let listeners = listen::bind(&config.peers.listen_urls, "--listen-peer-urls", config)?;
        let listeners =
            listeners.into_iter().map(|listener| listener.into_http(Serves::Everything, ClientRequests::All).0);
        server
            .listen(listeners.map(|listener| (listener.socket, listener.protocols)).collect(), config)
            .map_err(MemberError::Peers)
    }

    fn start_raft(&self, parts: RaftParts) -> BoxFuture<'_, Result<Consensus, ConsensusError>> {
        let RaftParts { transport, options, state, applier, metrics } = parts;
        Box::pin(async move {
            Consensus::start(transport, options, Arc::clone(&self.0), state.store, applier, &metrics).await
        })
    }

    fn spawn(
        &self,
        name: &str,
        priority: Priority,
        task: BoxFuture<'static, ()>,
    ) -> io::Result<Option<JoinHandle<()>>> {
        // The thread builds its runtime, because an async caller could not drop it after a failed spawn.
        let run = || match Builder::new_current_thread().enable_time().build() {
            Ok(runtime) => block_on(&runtime, task),
            Err(error) => tracing::error!(%error, "failed to start a check of the files"),
        };
        match priority {
            Priority::Normal => thread::Builder::new().name(name.into()).spawn(run).map(Some),
            Priority::Low => background::spawn(name, run).map(Some),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::{server::identity, store::disk::RealDisk};

    #[test]
    fn a_dropped_peer_server_has_freed_its_port() {
        let reserved = tokio::net::TcpSocket::new_v4().unwrap();
        reserved.set_reuseaddr(true).unwrap();
        reserved.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let flag = format!("--listen-peer-urls=http://{}", reserved.local_addr().unwrap());
        let settings = Settings::from_flags([flag]).unwrap();
        let (host, members) = (RealHost(Arc::new(RealDisk)), Arc::new(identity::configured(&settings)));
        for _ in 0..100 {
            let server = host.start_peers(Arc::clone(&members), &settings, &Metrics::new()).unwrap();
            host.open_peer_port(&server, &settings).unwrap();
            drop(server);
            drop(std::net::TcpListener::bind(reserved.local_addr().unwrap()).unwrap());
        }
    }
}
