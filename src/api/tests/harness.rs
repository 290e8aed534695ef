//! A test member on a free port, and a client that shows the raw HTTP responses.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
};

use crate::{
    api::{ClientRequests, HttpListener, HttpServer, Protocols, Serves, Tracing},
    base::{
        clock::SystemClock,
        config::{AUTH_TOKEN_TTL_DEFAULT, Settings, TlsFiles, Transport},
        metrics::Metrics,
    },
    cluster::consensus::{Consensus, ConsensusOptions, NoPeers},
    net::{
        tls::{Port, TlsError},
        tls_acceptor::Tls,
    },
    service::{BackgroundTasks, Services},
    store::{
        apply::{Alarms, Applier, ReplicatedState, fixture},
        auth::{AuthStore, SimpleTokens, Tokens},
        bolt,
        disk::{RealDisk, sim::SimDisk},
        lease::Lessor,
        members::{Member as Peer, Members},
        mvcc::{Store, StoreOptions},
        watch::{Hub, HubOptions},
    },
};

/// Largest proposal of the test member, in bytes.
pub(super) const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// API options of a test member.
pub(super) struct MemberOptions {
    pub(super) connections_max: usize,
    pub(super) transport: Transport,
    pub(super) tls: Option<Tls>,
    pub(super) tracing: Option<Tracing>,
    pub(super) request_bytes_max: usize,
    /// The time limit of a request grows with it.
    pub(super) election_timeout: Duration,
}

impl Default for MemberOptions {
    fn default() -> MemberOptions {
        MemberOptions {
            connections_max: 64,
            transport: Transport::default(),
            tls: None,
            tracing: None,
            request_bytes_max: REQUEST_BYTES_MAX,
            election_timeout: fixture::config(0).election_timeout,
        }
    }
}

/// A running member.
pub(super) struct Member {
    pub(super) server: HttpServer,
    pub(super) metrics: Metrics,
    pub(super) address: SocketAddr,
    pub(super) metrics_address: SocketAddr,
    state: ReplicatedState,
    tasks: BackgroundTasks,
    pub(super) consensus: Consensus,
    /// Simulated disk of the log.
    pub(super) log_disk: SimDisk,
    _dir: tempfile::TempDir,
}

/// The remaining parts of a member whose API has stopped.
pub(super) struct Rest {
    consensus: Consensus,
    state: ReplicatedState,
    _dir: tempfile::TempDir,
}

impl Rest {
    pub(super) async fn end(self) {
        self.consensus.shutdown().await.unwrap();
        self.state.hub.close();
        tokio::task::spawn_blocking(move || self.state.store.close()).await.unwrap().unwrap();
    }
}

pub(super) fn load_tls(files: TlsFiles) -> Result<Tls, TlsError> {
    Tls::load(files, Default::default(), None, Port::Client, &Metrics::new())
}

fn config(dir: &std::path::Path) -> Settings {
    Settings {
        data_dir: dir.to_owned(),
        advertise_client_urls: vec!["http://127.0.0.1:2379".into()],
        initial_cluster: [("default".into(), vec!["http://127.0.0.1:2380".into()])].into(),
        wal_segment_bytes: 1 << 20,
        connections_max: 64,
        compaction_sleep_interval: Duration::from_millis(10),
        warning_apply_duration: Duration::from_millis(100),
        drain_timeout: Duration::from_secs(5),
        ..fixture::config(0)
    }
}

impl Member {
    pub(super) async fn start() -> Member {
        Member::with(MemberOptions::default()).await
    }

    pub(super) async fn with_connections_max(connections_max: usize) -> Member {
        Member::with(MemberOptions { connections_max, ..Default::default() }).await
    }

    pub(super) async fn with(options: MemberOptions) -> Member {
        let MemberOptions { connections_max, transport, tls, tracing, request_bytes_max, election_timeout } = options;
        let dir = tempfile::tempdir().unwrap();
        let config = Settings { request_bytes_max, election_timeout, ..config(dir.path()) };
        let metrics = Metrics::new();
        let disk = Arc::new(RealDisk);
        let clock = Arc::new(SystemClock::new());
        let options = bolt::Options { map_bytes_max: 1 << 30 };
        let db = bolt::Db::open(disk.clone(), &dir.path().join("db"), &options).unwrap();
        let store_options = StoreOptions {
            commit_interval: config.backend_batch_interval,
            commit_ops_max: config.backend_batch_limit,
            compaction_batch_revisions: config.compaction_batch_limit,
            compaction_sleep: config.compaction_sleep_interval,
            compaction_reads_wait: config.compaction_reads_wait,
            ..StoreOptions::default()
        };
        let (store, _) = Store::open(db, None, store_options, &metrics).unwrap();
        let hub_options = HubOptions {
            stream_bytes_max: 1 << 20,
            borrowed_bytes_max: 0,
            progress_interval: config.watch_progress_notify_interval,
            catch_up_revisions_max: 100,
            catch_up_bytes_max: 1 << 20,
        };
        let state = ReplicatedState {
            lessor: Arc::new(Lessor::new(clock.clone())),
            idempotency: Arc::default(),
            members: Arc::new(Members::new(22, 11, vec![peer(&config)])),
            alarms: Arc::new(Alarms::new()),
            auth: Arc::new(AuthStore::new(Tokens::Simple(SimpleTokens::new(clock.clone(), AUTH_TOKEN_TTL_DEFAULT)))),
            hub: Hub::start(store.clone(), hub_options, clock, &metrics),
            store,
        };
        let applier = Applier::new(state.clone(), &config, &metrics);
        let log_disk = SimDisk::default();
        let log = Arc::new(log_disk.clone());
        let consensus_options = ConsensusOptions::new(&config, &state.members, dir.path().join("wal"));
        let consensus =
            Consensus::start(Arc::new(NoPeers), consensus_options, log, state.store.clone(), applier, &metrics)
                .await
                .unwrap();
        let services = Services::new(&config, state.clone(), consensus.clone(), None, &metrics);
        let tasks = BackgroundTasks::start(&config, &services);
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let protocols = if tls.is_some() { Protocols::Tls } else { Protocols::Plain };
        let requests = ClientRequests::All;
        let listener = HttpListener { socket: listener.into(), protocols, serves: Serves::Everything, requests };
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let metrics_address = socket.local_addr().unwrap();
        let metrics_listener =
            HttpListener { socket: socket.into(), protocols: Protocols::Plain, serves: Serves::Metrics, requests };
        let config = Settings { connections_max, is_connections_max_given: true, transport, ..config };
        let server =
            HttpServer::start(vec![listener, metrics_listener], &config, tls, tracing, services, metrics.clone())
                .unwrap();
        let address = server.addresses()[0];
        Member { address, metrics_address, server, metrics, state, tasks, consensus, log_disk, _dir: dir }
    }

    pub(super) fn store(&self) -> Store {
        self.state.store.clone()
    }

    /// Stops the API, and then the layers below.
    pub(super) async fn stop(self) {
        self.drain_and_end_tasks().await.end().await;
    }

    /// Stops everything above the consensus, in the same order as a real server.
    pub(super) async fn drain_and_end_tasks(self) -> Rest {
        let threads = self.server.drain(Duration::from_secs(5)).await;
        self.tasks.stop().await;
        drop(threads);
        Rest { consensus: self.consensus, state: self.state, _dir: self._dir }
    }

    pub(super) async fn connect(&self) -> Client {
        connect(self.address).await
    }

    /// Connects to the listener that serves metrics only.
    pub(super) async fn connect_metrics(&self) -> Client {
        connect(self.metrics_address).await
    }

    /// Sends a POST request on a new connection.
    pub(super) async fn post(&self, path: &str, body: &str) -> HttpResponse {
        let mut client = self.connect().await;
        client.request("POST", path, "", body).await
    }

    /// Sends a POST request, and returns the status without waiting for the end of the response.
    pub(super) async fn status_of(&self, path: &str, body: &str) -> u16 {
        let mut client = self.connect().await;
        let head = format!("POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        client.send(head.as_bytes()).await;
        status(&client.head().await)
    }

    /// Sends a GET request on a new connection.
    pub(super) async fn get(&self, path: &str) -> HttpResponse {
        self.connect().await.request("GET", path, "", "").await
    }

    /// Waits until no watch stream is left.
    pub(super) async fn no_watch_streams(&self) {
        self.until(|metrics| metrics.watch_stream_total.get() == 0).await;
    }

    /// Waits until the metrics satisfy a condition.
    pub(super) async fn until(&self, reached: impl Fn(&Metrics) -> bool) {
        let polling = async {
            while !reached(&self.metrics) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), polling).await.unwrap();
    }
}

async fn connect(address: SocketAddr) -> Client {
    Client { stream: BufReader::new(TcpStream::connect(address).await.unwrap()) }
}

fn peer(config: &Settings) -> Peer {
    Peer {
        id: 11,
        name: config.name.clone(),
        peer_urls: config.initial_cluster["default"].clone(),
        client_urls: config.advertise_client_urls.clone(),
        is_learner: false,
    }
}

/// A received response.
#[derive(Debug)]
pub(super) struct HttpResponse {
    pub(super) status: u16,
    pub(super) head: String,
    pub(super) body: String,
}

/// A client with one connection.
pub(super) struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    pub(super) async fn send(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).await.unwrap();
    }

    /// Sends a request, and returns the whole response. Each line in `headers` must end with `\r\n`.
    pub(super) async fn request(&mut self, method: &str, path: &str, headers: &str, body: &str) -> HttpResponse {
        let length = body.len();
        let head = format!("{method} {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n{headers}\r\n");
        self.send(format!("{head}{body}").as_bytes()).await;
        self.answer().await
    }

    pub(super) async fn answer(&mut self) -> HttpResponse {
        let head = self.head().await;
        let mut body = String::new();
        if header(&head, "transfer-encoding").is_some() {
            while let Some(chunk) = self.chunk().await {
                body += &chunk;
            }
        } else {
            let length = header(&head, "content-length").map_or(0, |value| value.parse().unwrap());
            let mut bytes = vec![0; length];
            self.stream.read_exact(&mut bytes).await.unwrap();
            body = String::from_utf8(bytes).unwrap();
        }
        HttpResponse { status: status(&head), head, body }
    }

    /// Reads the status line and the headers of a response.
    pub(super) async fn head(&mut self) -> String {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(self.line(&mut head).await, 0, "the connection ended in a head: {head}");
        }
        head
    }

    /// Reads the next chunk of a streamed response. Returns `None` after the last one.
    pub(super) async fn chunk(&mut self) -> Option<String> {
        let mut size = String::new();
        self.line(&mut size).await;
        let size = usize::from_str_radix(size.trim_end(), 16).unwrap();
        let mut bytes = vec![0; size + 2];
        let reading = self.stream.read_exact(&mut bytes);
        tokio::time::timeout(Duration::from_secs(60), reading).await.unwrap().unwrap();
        bytes.truncate(size);
        (size > 0).then(|| String::from_utf8(bytes).unwrap())
    }

    /// Returns true if the server closes the connection without sending anything else.
    pub(super) async fn is_closed(&mut self) -> bool {
        let mut rest = Vec::new();
        let reading = self.stream.read_to_end(&mut rest);
        matches!(tokio::time::timeout(Duration::from_secs(60), reading).await, Ok(Ok(0)))
    }

    /// Reads everything up to the end of the connection, even if it ends with an error.
    pub(super) async fn rest(&mut self) -> Vec<u8> {
        let mut rest = Vec::new();
        let reading = self.stream.read_to_end(&mut rest);
        let _ = tokio::time::timeout(Duration::from_secs(60), reading).await.unwrap();
        rest
    }

    async fn line(&mut self, into: &mut String) -> usize {
        tokio::time::timeout(Duration::from_secs(60), self.stream.read_line(into)).await.unwrap().unwrap()
    }
}

pub(super) fn status(head: &str) -> u16 {
    head.split(' ').nth(1).unwrap().parse().unwrap()
}

/// Returns the value of a header. The case of its name does not matter.
pub(super) fn header<'h>(head: &'h str, name: &str) -> Option<&'h str> {
    head.lines()
        .filter_map(|line| line.split_once(": "))
        .find(|(key, _)| key.eq_ignore_ascii_case(name))
        .map(|(_, v)| v)
}
