//! TCP proxies between the members, which can throttle connections, and hold back the data of one direction.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpListener, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    sync::watch,
};

/// Number of bytes after which a connection may stall.
const STALL_BYTES: usize = 500_000;
/// The first bytes of a connection on which a leader sends entries.
const LOG_PREFACE: &[u8] = b"revgate/1 log";

#[derive(Default)]
pub(super) struct Network {
    /// Pairs of a sender and a receiver between which no data arrives.
    pub(super) cut: watch::Sender<BTreeSet<(usize, usize)>>,
    /// Bytes per second of each connection; 0 for no limit.
    pub(super) rate: AtomicUsize,
    /// Number of connections that will stall for ever in the middle of a large transfer.
    pub(super) stalls: AtomicUsize,
    /// A counter whose increase closes the connections that hold back data, as soon as their cut ends.
    pub(super) resets: AtomicUsize,
    /// Delay of the acknowledgments of entries. Heartbeats and reads overtake them.
    pub(super) acknowledgment_delay: Mutex<Duration>,
    /// Process ids by member.
    pub(super) processes: Mutex<BTreeMap<usize, u32>>,
}

impl Network {
    /// Forwards all connections to the member `to`, which listens on `target`.
    pub(super) async fn forward(self: Arc<Self>, listener: TcpListener, to: usize, target: SocketAddr) {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(Arc::clone(&self).connect(stream, to, target));
        }
    }

    async fn connect(self: Arc<Self>, mut incoming: TcpStream, to: usize, target: SocketAddr) -> io::Result<()> {
        let mut outgoing = TcpStream::connect(target).await?;
        // The search grows with the sockets of the whole machine, and must not stall the other connections.
        let (network, caller, port) = (Arc::clone(&self), incoming.peer_addr()?, incoming.local_addr()?);
        let from =
            tokio::task::spawn_blocking(move || network.owner(caller, port)).await?.ok_or(io::ErrorKind::NotFound)?;
        [&incoming, &outgoing].iter().try_for_each(|stream| stream.set_nodelay(true))?;
        let mut preface = [0; LOG_PREFACE.len()];
        incoming.peek(&mut preface).await?;
        let ((requests, to_caller), (responses, to_target)) = (incoming.split(), outgoing.split());
        tokio::select! {
            result = self.copy(requests, to_target, (from, to), false) => result,
            result = self.copy(responses, to_caller, (to, from), preface == LOG_PREFACE) => result,
        }
    }

    async fn copy(
        &self,
        mut source: ReadHalf<'_>,
        mut sink: WriteHalf<'_>,
        link: (usize, usize),
        has_acknowledgments: bool,
    ) -> io::Result<()> {
        let (mut buffer, mut cut) = (vec![0; 64 << 10], self.cut.subscribe());
        let mut total = 0;
        while let read @ 1.. = source.read(&mut buffer).await? {
            total += read;
            if total > STALL_BYTES && self.stalls.try_update(Relaxed, Relaxed, |stalls| stalls.checked_sub(1)).is_ok() {
                std::future::pending::<()>().await;
            }
            if let rate @ 1.. = self.rate.load(Relaxed) {
                tokio::time::sleep(Duration::from_secs_f64(read as f64 / rate as f64)).await;
            }
            let delay = *self.acknowledgment_delay.lock().unwrap();
            if has_acknowledgments && !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            let resets = self.resets.load(Relaxed);
            drop(cut.wait_for(|cut| !cut.contains(&link)).await);
            if self.resets.load(Relaxed) != resets {
                break;
            }
            sink.write_all(&buffer[..read]).await?;
        }
        Ok(())
    }

    /// Returns the member whose process has opened a connection.
    fn owner(&self, from: SocketAddr, to: SocketAddr) -> Option<usize> {
        let has_port = |address: &str, wanted: SocketAddr| address.ends_with(&format!(":{:04X}", wanted.port()));
        let sockets = fs::read_to_string("/proc/net/tcp").unwrap();
        let caller = format!(":{:04X} ", from.port());
        let lines = sockets
            .match_indices(&caller)
            .filter_map(|(at, _)| sockets[sockets[..at].rfind('\n')? + 1..].lines().next());
        let mut rows = lines.map(|line| line.split_whitespace().collect::<Vec<_>>());
        let socket = format!("socket:[{}]", rows.find(|row| has_port(row[1], from) && has_port(row[2], to))?[9]);
        let owns = |process: u32| {
            let mut descriptors = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
            descriptors
                .any(|descriptor| fs::read_link(descriptor.path()).is_ok_and(|link| link.as_os_str() == &*socket))
        };
        self.processes.lock().unwrap().iter().find(|(_, process)| owns(**process)).map(|(member, _)| *member)
    }
}
