//! Start and shutdown of one member.
//!
//! [`Server`] starts the layers from the bottom up and stops them from the top down, so that each layer can rely on
//! those below it. The listeners are bound first, so that an address in use is reported before any file is changed.

mod bootstrap;
mod clients;
mod data_dir;
mod error;
mod identity;
mod layout;
mod listen;
pub(crate) mod offline;
mod ownership;
mod peers;
pub mod process;
mod snapshot_hash;
mod start_check;
mod stored_state;
mod systemd;
#[cfg(test)]
mod tests;
mod tls;
mod token_provider;
mod wal_link;

use std::{
    future::Future,
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio_util::task::AbortOnDropHandle;

use crate::{
    api::{HttpServer, Tracing},
    apply::{Applier, ReplicatedState},
    auth::AuthStore,
    bolt::{self, Db},
    clock::{Clock, SystemClock},
    config::{Config, FirstStart, QUOTA_DEFAULT_BYTES, Settings},
    consensus::{Consensus, ConsensusError, ConsensusOptions, Identity},
    disk::{Disk, RealDisk, UnsyncedDisk},
    lease::Lessor,
    metrics::{Detail, Metrics, Time},
    mvcc::{LogPosition, ReclaimOptions, Store, StoreOptions},
    service::{BackgroundTasks, Services, spawn_blocking, start_blocking_threads},
    wal::{Wal, WalError},
    watch::{Hub, HubOptions},
};

pub use self::error::{DamagedLog, ServerError, WalDirError};
use self::{
    clients::ClientListeners, data_dir::DataDir, listen::SocketFile, peers::PeerPort, stored_state::StoredState,
};
pub(crate) use self::{data_dir::has_data, ownership::has_own_data};

// Names of an earlier release.
#[doc(hidden)]
pub use self::process::run;

/// Address space reserved for the data file if it has no quota, in bytes.
const MAP_BYTES_UNLIMITED: u64 = 1 << 40;
/// Minimum address space reserved for the data file, in bytes. The file may exceed its quota, and the quota may be
/// raised.
const MAP_BYTES_MIN: u64 = 64 << 30;
/// Address space reserved for the data file, as a multiple of its quota.
const MAP_QUOTAS: u64 = 4;
/// Maximum size of undelivered events that a watch stream may hold in memory, in bytes.
const WATCH_STREAM_BYTES_MAX: usize = 512 << 10;
/// Maximum number of revisions that a watch reads per step while it catches up. Steps are small, because live events
/// wait while the events of a step are delivered.
const CATCH_UP_REVISIONS_MAX: usize = 256;
/// Maximum number of bytes that a watch reads per step while it catches up.
const CATCH_UP_BYTES_MAX: usize = 64 << 10;
/// Pause before [`Server::ready`] asks the cluster again.
const READY_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A running member.
///
/// It installs no signal handler and no logger, and never exits the process. One process can run several members, each
/// with its own data dir and addresses. [`Settings::from_flags`] returns the settings.
///
/// ```
/// use revgate::{config::Settings, server::Server};
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let data_dir = dir.path().to_str().ok_or("path is not UTF-8")?;
/// let settings = Settings::from_flags(["--data-dir", data_dir, "--listen-client-urls", "http://127.0.0.1:0"])?;
/// let server = Server::start_with(settings).await?;
/// server.ready().await?;
/// assert_ne!(server.addresses()[0].port(), 0);
/// server.stop().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Server {
    http: HttpServer,
    urls: Vec<String>,
    metrics_urls: Vec<String>,
    _socket_files: Vec<SocketFile>,
    engine: Engine,
    drain_timeout: Duration,
}

/// The layers below the client-facing server.
#[derive(Debug)]
struct Engine {
    peers: PeerPort,
    announcing: AbortOnDropHandle<()>,
    tasks: BackgroundTasks,
    consensus: Consensus,
    state: ReplicatedState,
    data_dir: DataDir,
}

impl Server {
    /// Starts a member and returns when it is ready to serve. A start that fails or is canceled leaves only files
    /// behind, which the next start can use.
    pub async fn start(config: Config) -> Result<Server, ServerError> {
        Server::start_with(config.into()).await
    }

    /// Like [`Server::start`], with the settings that a [`Config`] cannot hold.
    pub async fn start_with(settings: Settings) -> Result<Server, ServerError> {
        Server::start_with_on(Arc::new(RealDisk), settings).await
    }

    /// Starts a member on the given disk, which may inject failures.
    pub async fn start_on(disk: Arc<dyn Disk>, config: Config) -> Result<Server, ServerError> {
        Server::start_with_on(disk, config.into()).await
    }

    async fn start_with_on(mut disk: Arc<dyn Disk>, mut config: Settings) -> Result<Server, ServerError> {
        if config.extended.skips_syncs {
            tracing::warn!(
                "--unsafe-no-fsync is set: a power failure can lose acknowledged writes, or the whole store"
            );
            disk = Arc::new(UnsyncedDisk(disk));
        }
        match Box::pin(Server::start_once(&disk, &config)).await {
            Err(removed @ ServerError::Removed { .. })
                if config.peers.rejoin && !config.extended.first_start_errors.is_empty() =>
            {
                let reasons = config.extended.first_start_errors.iter().cloned().chain([removed.to_string()]).collect();
                Err(ServerError::FirstStart { data_dir: config.data_dir.clone(), reasons })
            }
            Err(ServerError::Removed { id }) if config.peers.rejoin && config.initial_cluster.len() > 1 => {
                let path = DataDir::open(&disk, &config)?.set_aside(&*disk, id)?;
                tracing::warn!(former_data = %path.display(), "member was removed from the cluster, joining again");
                config.peers.first_start = FirstStart::Join;
                Box::pin(Server::start_once(&disk, &config)).await
            }
            started => started,
        }
    }

    async fn start_once(disk: &Arc<dyn Disk>, config: &Settings) -> Result<Server, ServerError> {
        let begun = Instant::now();
        start_blocking_threads().map_err(|error| ServerError::Worker(error.to_string()))?;
        let listeners = ClientListeners::bind(config)?;
        let (urls, metrics_urls) = (listeners.urls.clone(), listeners.metrics_urls.clone());
        let detail = if config.extensive_metrics { Detail::Extensive } else { Detail::Basic };
        let metrics = Metrics::with(Time::system(), detail);
        let tls = tls::for_clients(config, &metrics)?;
        let (engine, services) =
            Engine::start(disk, config, listen::advertised_urls(config, &listeners.grpc_urls), &metrics).await?;
        let state = &engine.state;
        let serve = async {
            let tls = tls::or_self_signed(tls, config, &metrics)?;
            if engine.data_dir.has_separate_log() {
                store_log_position(&state.store, config.request_timeout()).await?;
            }
            let tracing =
                config.tracing.as_ref().map(|tracing| Tracing::start(tracing, state.members.local_id())).transpose()?;
            listeners.serve(config, (tls, tracing), services.clone(), &metrics)
        };
        let (http, socket_files) = match serve.await {
            Ok(serving) => serving,
            Err(error) => {
                // A dropped engine would keep its files open for a moment, so that the next start could fail.
                drop(services);
                if let Err(error) = engine.stop(()).await {
                    tracing::warn!(%error, "failed to close the files after a failed start");
                }
                return Err(error);
            }
        };

        metrics.version.with_label_values(&[&services.maintenance.versions().server]).set(1);
        metrics.cluster_version.with_label_values(&[&services.maintenance.cluster_version()]).set(1);
        metrics.id.with_label_values(&[&format!("{:x}", state.members.local_id())]).set(1);
        metrics.start_time_seconds.set(begun.elapsed().as_secs_f64());
        tracing::info!(
            member_id = format!("{:x}", state.members.local_id()),
            cluster_id = format!("{:x}", state.members.cluster_id()),
            revision = state.store.revision(),
            took = ?begun.elapsed(),
            "ready to serve"
        );
        Ok(Server {
            http,
            urls,
            metrics_urls,
            _socket_files: socket_files,
            engine,
            drain_timeout: config.drain_timeout,
        })
    }

    /// Waits until the cluster has a leader and this member has caught up with it. [`Server::start`] waits for that
    /// only for a limited time. This call has no time limit: it waits for as long as the cluster lacks a quorum.
    ///
    /// # Errors
    /// A fatal error has occurred, or this member was removed from its cluster.
    pub async fn ready(&self) -> Result<(), ServerError> {
        let caught_up = async {
            while self.engine.consensus.ensure_linearizable().await.is_err() {
                tokio::time::sleep(READY_RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            reason = self.failure() => Err(ConsensusError::Raft(reason).into()),
            () = self.removed() => Err(ServerError::Removed { id: self.engine.state.members.local_id() }),
            () = caught_up => Ok(()),
        }
    }

    /// Returns the TCP addresses that clients connect to. A configured port 0 is replaced by the port that the system
    /// chose.
    pub fn addresses(&self) -> &[SocketAddr] {
        self.http.addresses()
    }

    /// Returns the URLs that clients connect to.
    pub fn urls(&self) -> &[String] {
        &self.urls
    }

    /// Returns the URLs of the listeners for health probes, metrics and debug reports.
    pub fn metrics_urls(&self) -> &[String] {
        &self.metrics_urls
    }

    /// Returns the path of the data dir.
    pub fn data_dir(&self) -> &Path {
        self.engine.data_dir.path()
    }

    /// Resolves with the reason if a fatal error occurs, such as a failed sync or a damaged record.
    ///
    /// The process must then exit immediately. Do not call [`Server::stop`], because it would write to the files after
    /// a failed write.
    pub fn failure(&self) -> impl Future<Output = String> + use<> {
        let consensus = self.engine.consensus.clone();
        async move { consensus.failed().await }
    }

    /// Waits until this member is removed from its cluster. The caller must then stop the server.
    pub async fn removed(&self) {
        self.engine.state.members.local_removal().wait().await;
    }

    /// Transfers the leadership, waits for clients up to the drain timeout, and closes all layers in order.
    pub async fn stop(self) -> Result<(), ServerError> {
        self.engine.consensus.retire().await;
        if self.engine.state.members.local_removal().initialized() {
            // Fails the waiting requests, because this member gets no more entries.
            self.engine.consensus.shutdown().await?;
        }
        let threads = self.http.drain(self.drain_timeout).await;
        self.engine.stop(threads).await
    }
}

impl Engine {
    /// Opens the files, starts Raft and the services, and waits until the member may serve clients.
    async fn start(
        disk: &Arc<dyn Disk>,
        config: &Settings,
        client_urls: Vec<String>,
        metrics: &Metrics,
    ) -> Result<(Engine, Services), ServerError> {
        let (data_dir, mut state) = {
            let (disk, config, metrics) = (disk.clone(), config.clone(), metrics.clone());
            run_blocking(move || open_files(&disk, &config, &metrics)).await?
        };
        let peers = PeerPort::connect(disk, &data_dir.wal_dir(), &mut state, config, metrics).await?;
        let (options, store) = (consensus_options(config, &state, &data_dir), state.store.clone());
        let applier = Applier::new(state.clone(), config, metrics);
        let started =
            Consensus::start_with_peers(peers.server.transport(), options, disk.clone(), store, applier, metrics).await;
        let consensus = started.map_err(|error| consensus_error(error, &**disk, &data_dir, &state.store))?;
        let services = Services::with_settings(config, state.clone(), consensus.clone(), metrics);
        peers.server.serve(services.peer.clone());
        let tasks = BackgroundTasks::start(config, &services);
        let announce = peers::announce(services.cluster.clone(), Config::clone(config), client_urls);
        let (announcing, members) = (AbortOnDropHandle::new(tokio::spawn(announce)), Arc::clone(&state.members));
        let mut engine = Engine { peers, announcing, tasks, consensus, state, data_dir };
        tokio::select! {
            biased;
            // A member without data would wait forever. Other members report the error through `Server::failure`.
            reason = engine.consensus.failed(), if members.voters().is_empty() => Err(ConsensusError::Raft(reason).into()),
            _ = members.local_removal().wait() => engine.stop(()).await.and(Err(ServerError::Removed { id: members.local_id() })),
            () = peers::catch_up(&mut engine.announcing, &members, config) => Ok((engine, services)),
        }
    }

    /// Closes all layers in order. Dropping `threads` must stop the threads that have served clients.
    async fn stop(self, threads: impl Sized) -> Result<(), ServerError> {
        drop(self.announcing);
        // The worker threads must run until the keys of clients that waited for a lock or an election are deleted.
        self.tasks.stop().await;
        drop(threads);
        self.consensus.shutdown().await?;
        self.peers.server.close().await;
        self.state.hub.close();
        let store = self.state.store.clone();
        run_blocking(move || Ok(store.close()?)).await?;
        self.data_dir.release()
    }
}

/// Runs `work` on a thread that may wait for the disk.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ServerError> + Send + 'static,
) -> Result<T, ServerError> {
    spawn_blocking(work).await.map_err(|error| ServerError::Worker(error.to_string()))?
}

/// Opens the files and rebuilds the state in memory. The duration grows with the amount of data.
fn open_files(
    disk: &Arc<dyn Disk>,
    config: &Settings,
    metrics: &Metrics,
) -> Result<(DataDir, ReplicatedState), ServerError> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let tokens = token_provider::token_provider(&config.auth_tokens, clock.clone())?;
    let data_dir = DataDir::open(disk, config)?;
    data_dir.log_warnings(config);
    let db = Db::open(disk.clone(), &data_dir.db_path(), &bolt::Options { map_bytes_max: map_bytes_max(config) })?;
    if db.is_map_reduced() {
        tracing::warn!(
            file_bytes_max = db.map_bytes_max(),
            "address space is short, using a smaller memory map: writes are refused when the data file reaches this \
             size; to allow more, raise the limit (ulimit -v, LimitAS)"
        );
    }
    let in_log = Identity::read(&**disk, &data_dir.wal_dir())?;
    let members = Arc::new(identity::load_or_create(&db, in_log, config)?);

    let lessor = Lessor::new(clock.clone());
    let StoredState { store, lessor, alarms, auth } =
        StoredState::load(db, lessor, AuthStore::new(tokens), store_options(config), metrics)?;
    let hub = Hub::start(store.clone(), hub_options(config), clock, metrics);

    Ok((data_dir, ReplicatedState { store, lessor, members, alarms, auth, hub }))
}

/// Commits the applied entries before clients can write. A later start, also of an earlier release, then sees in the
/// data file that an empty directory or an older copy is not this member's log.
async fn store_log_position(store: &Store, wait_max: Duration) -> Result<(), ServerError> {
    let (sender, flushed) = tokio::sync::oneshot::channel();
    store.flush(Box::new(move |result| drop(sender.send(result))));
    if [LogPosition::default(), LogPosition::RESTORED].contains(&store.durable_position()) {
        flushed.await.map_err(|error| ServerError::Worker(error.to_string()))??;
    } else {
        // A member with data must start on a full disk too. `Server::failure` reports other errors.
        drop(tokio::time::timeout(wait_max, flushed).await);
    }
    Ok(())
}

/// Adds the paths of the files, and advice, to an error of starting the consensus.
fn consensus_error(error: ConsensusError, disk: &dyn Disk, data_dir: &DataDir, store: &Store) -> ServerError {
    match error {
        ConsensusError::Wal(damage @ (WalError::Damaged { .. } | WalError::Missing { .. })) => {
            ServerError::LogDamaged(Box::new(DamagedLog {
                damage,
                db_path: data_dir.db_path(),
                new_data_dir: layout::restored_dir(data_dir.path()),
                has_wal_dir: data_dir.has_separate_log(),
                revision: store.revision(),
                entry: store.durable_position().index,
                last_entry: Wal::last_entry(disk, &data_dir.wal_dir()),
            }))
        }
        ConsensusError::Apart(what) => {
            ServerError::LogMismatch { wal_dir: data_dir.wal_dir(), db_path: data_dir.db_path(), what }
        }
        other => ServerError::Consensus(other),
    }
}

fn map_bytes_max(config: &Config) -> u64 {
    match u64::try_from(config.quota_backend_bytes) {
        Ok(quota) => quota.saturating_mul(MAP_QUOTAS).clamp(MAP_BYTES_MIN, MAP_BYTES_UNLIMITED),
        Err(_) => MAP_BYTES_UNLIMITED,
    }
}

fn store_options(config: &Config) -> StoreOptions {
    StoreOptions {
        commit_interval: config.backend_batch_interval,
        commit_ops_max: config.backend_batch_limit,
        compaction_batch_revisions: config.compaction_batch_limit,
        compaction_sleep: config.compaction_sleep_interval,
        compaction_reads_wait: config.compaction_reads_wait,
        reclaim: ReclaimOptions { free_percent: config.reclaim_free_percent, free_bytes: config.reclaim_free_bytes },
        // This limit is separate from the quota for stored data, so that backups of a nearly full store still succeed.
        snapshot_kept_bytes_max: match config.quota_backend_bytes {
            0 => QUOTA_DEFAULT_BYTES as u64,
            quota => u64::try_from(quota).unwrap_or(u64::MAX),
        },
        ..StoreOptions::default()
    }
}

fn hub_options(config: &Config) -> HubOptions {
    HubOptions {
        stream_bytes_max: WATCH_STREAM_BYTES_MAX,
        progress_interval: config.watch_progress_notify_interval,
        catch_up_revisions_max: CATCH_UP_REVISIONS_MAX,
        catch_up_bytes_max: CATCH_UP_BYTES_MAX,
    }
}

fn consensus_options(config: &Config, state: &ReplicatedState, data_dir: &DataDir) -> ConsensusOptions {
    ConsensusOptions {
        member_id: state.members.local_id(),
        cluster_id: state.members.cluster_id(),
        initial_voters: state.members.voters(),
        force_new_cluster: config.peers.force_new_cluster,
        wal_dir: data_dir.wal_dir(),
        heartbeat_interval: config.heartbeat_interval,
        election_timeout: config.election_timeout,
        request_timeout: config.request_timeout(),
        snapshot_count: config.snapshot_count,
        snapshot_catchup_entries: config.snapshot_catchup_entries,
        wal_segment_bytes: config.wal_segment_bytes,
        wals_max: config.wals_max,
        request_bytes_max: config.request_bytes_max,
    }
}
