//! The simulated host of one process, and the network between machines.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    sync::Arc,
    thread::JoinHandle,
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split},
    sync::watch,
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use crate::{
    api::PeerServer,
    base::{clock::Clock, config::Settings, metrics::Metrics},
    cluster::consensus::{Consensus, ConsensusError, pause::Pause, sim::LogDisk},
    net::{Dial, Socket},
    server::{
        MemberError,
        host::{Host, Priority, RaftParts},
    },
    store::{apply::ReplicatedState, disk::Disk, members::Members},
};

type Port = Box<dyn Fn() -> Option<DuplexStream> + Send>;

pub(super) fn url(machine: usize) -> String {
    format!("http://m{machine}:2380")
}

/// Returns true for the frame with which HTTP/2 refuses data of a stream that it has forgotten. It forgets by the real
/// clock, so this frame must not affect the run.
fn is_late_reset(frame: &[u8]) -> bool {
    matches!(frame, [0, 0, 4, 3, 0, _, _, _, _, 0, 0, 0, 5])
}

#[derive(Default)]
pub(super) struct Network {
    ports: Mutex<BTreeMap<usize, Port>>,
    /// Pairs of machines between which no packet arrives.
    pub(super) cut: Mutex<BTreeSet<(usize, usize)>>,
}

impl Network {
    pub(super) fn is_cut(&self, (a, b): (usize, usize)) -> bool {
        self.cut.lock().iter().any(|link| [(a, b), (b, a)].contains(link))
    }

    async fn connect(self: Arc<Self>, link: (usize, usize), stop: CancellationToken) -> io::Result<Box<dyn Socket>> {
        if self.is_cut(link) {
            sleep(Duration::from_secs(1)).await;
            return Err(io::ErrorKind::TimedOut.into());
        }
        let server = self.ports.lock().get(&link.1).filter(|_| !stop.is_cancelled()).and_then(|port| port());
        let (socket, client) = duplex(1 << 20);
        let (server, client) = (split(server.ok_or(io::ErrorKind::ConnectionRefused)?), split(client));
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                _ = self.carry(link, client.0, server.1) => {}
                _ = self.carry(link, server.0, client.1) => {}
            }
        });
        Ok(Box::new(socket))
    }

    async fn carry(
        &self,
        link: (usize, usize),
        mut from: ReadHalf<DuplexStream>,
        mut to: WriteHalf<DuplexStream>,
    ) -> io::Result<()> {
        let mut bytes = Vec::with_capacity(64 << 10);
        while from.read_buf(&mut bytes).await? > 0 {
            if bytes.chunks(13).all(is_late_reset) {
                bytes.clear();
                continue;
            }
            sleep(Duration::from_millis(fastrand::u64(1..4))).await;
            while self.is_cut(link) {
                sleep(Duration::from_millis(200)).await;
            }
            to.write_all(&bytes).await?;
            bytes.clear();
        }
        Ok(())
    }
}

pub(super) struct SimHost {
    pub(super) machine: usize,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) network: Arc<Network>,
    pub(super) power: CancellationToken,
    pub(super) pause: Pause,
    pub(super) sync_time: watch::Sender<Duration>,
    /// The newest engine, which a kill must end.
    pub(super) engine: Mutex<Option<(ReplicatedState, Consensus)>>,
}

impl fmt::Debug for SimHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "m{}", self.machine)
    }
}

impl SimHost {
    /// Ends the process without a further write.
    pub(super) async fn kill(&self) {
        self.power.cancel();
        let engine = self.engine.lock().take();
        if let Some((state, consensus)) = engine {
            state.hub.close();
            drop(state.store.crash());
            drop(consensus.shutdown().await);
        }
        // Simulated time advances only after the remaining tasks have released the files.
        sleep(Duration::from_millis(10)).await;
    }
}

impl Host for SimHost {
    fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.clock)
    }

    fn memory_limit_bytes(&self) -> Option<std::io::Result<u64>> {
        None
    }

    fn start_peers(
        &self,
        members: Arc<Members>,
        settings: &Settings,
        metrics: &Metrics,
    ) -> Result<PeerServer, MemberError> {
        let (network, from, stop) = (Arc::clone(&self.network), self.machine, self.power.child_token());
        let closed = stop.clone();
        let dial: Dial = Arc::new(move |dialed| {
            let to = (0..100).find(|machine| url(*machine) == dialed).unwrap();
            Box::pin(Arc::clone(&network).connect((from, to), closed.clone()))
        });
        Ok(PeerServer::simulated(settings, members, metrics, dial, stop))
    }

    fn open_peer_port(&self, server: &PeerServer, config: &Settings) -> Result<(), MemberError> {
        self.network.ports.lock().insert(self.machine, Box::new(server.simulated_port(config)));
        Ok(())
    }

    fn start_raft(&self, parts: RaftParts) -> BoxFuture<'_, Result<Consensus, ConsensusError>> {
        let RaftParts { transport, options, state, applier, metrics } = parts;
        Box::pin(async move {
            state.hub.run_in_lockstep();
            let log =
                LogDisk { sync_time: self.sync_time.subscribe(), skips_sync: |_| false, power: self.power.clone() };
            let (disks, engine) = ((Arc::clone(&self.disk), log), (state.store.clone(), applier));
            let consensus = Consensus::start_simulated(options, transport, disks, engine, metrics, &self.pause).await?;
            *self.engine.lock() = Some((state, consensus.clone()));
            Ok(consensus)
        })
    }

    fn spawn(&self, _: &str, _: Priority, task: BoxFuture<'static, ()>) -> io::Result<Option<JoinHandle<()>>> {
        tokio::spawn(tracing::Instrument::in_current_span(task));
        Ok(None)
    }
}
