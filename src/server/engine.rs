//! Starts and stops the layers below the server for clients: the files, Raft and the services.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use zeroize::Zeroizing;

use super::{
    data_dir::DataDir,
    empty_store,
    error::{DamagedLog, MemberError},
    host::{Host, RaftParts},
    identity, layout, memory_limit,
    monitor::Monitor,
    peers,
    peers::PeerPort,
    repair::{site::Site, stored},
    stored_state::StoredState,
    token_provider,
};
use crate::{
    base::{
        config::{OidcConfig, QUOTA_DEFAULT_BYTES, RootPassword, Settings},
        input::text,
        memory::{BORROWED_EVENTS_BYTES_MAX, CATCH_UP_BYTES_MAX, LIMIT_BYTES_MIN, WATCH_STREAM_BYTES_MAX},
        metrics::Metrics,
        task::{self, pool::spawn_blocking},
    },
    cluster::{
        consensus::{Consensus, ConsensusError, ConsensusOptions, Identity},
        node::Core,
    },
    features::{
        backup::BackupThreads,
        follow::Link,
        oidc::issuer,
        repair::{Past, RepairSite as _},
        upgrade::saved_run_time,
    },
    net::dial::dialer,
    service::{BackgroundTasks, Services},
    store::{
        apply::{Applier, ReplicatedState},
        auth::{AuthStore, oidc::OidcTokens},
        bolt::{self, Db},
        disk::Disk,
        lease::Lessor,
        members::Members,
        mvcc::{IndexFile, LogPosition, ReclaimOptions, Store, StoreOptions},
        wal::{Wal, WalError},
        watch::{Hub, HubOptions},
    },
};

/// Address space reserved for the data file if it has no quota, in bytes.
const MAP_BYTES_UNLIMITED: u64 = 1 << 40;
/// Minimum address space reserved for the data file, in bytes. The file may exceed its quota, and the quota may be
/// raised.
pub(super) const MAP_BYTES_MIN: u64 = 64 << 30;
/// Address space reserved for the data file, as a multiple of its quota.
const MAP_QUOTAS: u64 = 4;
/// Maximum number of revisions that a watch reads per step while it catches up. Steps are small, because live events
/// wait while the events of a step are delivered.
const CATCH_UP_REVISIONS_MAX: usize = 256;
/// Time that saving the key index may take, even if a client has used up the time for the stop, and at most.
const INDEX_TIME_MIN: Duration = Duration::from_secs(2);
const INDEX_TIME_MAX: Duration = Duration::from_secs(600);

/// The layers below the client-facing server.
#[derive(Debug)]
pub(super) struct Engine {
    site: Arc<Site>,
    peers: PeerPort,
    late_answer: AbortOnDropHandle<()>,
    announcing: AbortOnDropHandle<()>,
    _key_fetches: Option<AbortOnDropHandle<()>>,
    removal_search: Option<AbortOnDropHandle<()>>,
    memory_limit: AbortOnDropHandle<()>,
    tasks: BackgroundTasks,
    monitor: Monitor,
    backup: BackupThreads,
    pub(super) services: Services,
    pub(super) consensus: Consensus,
    pub(super) state: ReplicatedState,
    pub(super) data_dir: DataDir,
}

impl Engine {
    /// Opens the files, starts Raft and the services, and waits until the member may serve clients.
    pub(super) async fn start(
        site: &Arc<Site>,
        config: &Settings,
        client_urls: Vec<String>,
        metrics: &Metrics,
    ) -> Result<Engine, MemberError> {
        let (host, disk, member_dir) = (&site.host, site.host.disk(), config.data_dir.join(layout::MEMBER_DIR));
        let run_time = saved_run_time(&member_dir.join(layout::HOLD_FILE), &member_dir.join(layout::DB_FILE));
        let download_path = member_dir.join(layout::SOURCE_SNAPSHOT_FILE);
        let link = |follow| dialer(follow).map(|dial| Link::new(config, follow, dial, download_path.clone()));
        let link = config.follow.as_ref().map(link).transpose()?;
        let root_password = config.root_password.as_ref().map(read_password).transpose()?;
        config
            .oidc
            .iter()
            .flat_map(OidcConfig::issuers)
            .try_for_each(|oidc| issuer::check_files(&oidc))
            .map_err(MemberError::Worker)?;
        let (data_dir, mut state) = {
            let (host, config, metrics) = (Arc::clone(host), config.clone(), metrics.clone());
            run_blocking(move || open_files(&*host, &config, &metrics)).await?
        };
        // Only a crash leaves this file.
        drop(std::fs::remove_file(download_path));
        state.store.faults().set_difference(site.memory.lock().difference.clone());
        site.memory.lock().closed = None;
        if config.peers.force_new_cluster {
            let path = config.data_dir.clone();
            site.end_divergence().map_err(|source| MemberError::DataDir { path, action: "write to", source })?;
        } else if let Some(reason) = site.divergence() {
            state.members.set_diverged(true);
            state.store.faults().set_difference(Some(reason));
        }
        let (store, wal_dir) = (state.store.clone(), data_dir.wal_dir());
        let is_displaced = || store.file_absence().is_some() || (data_dir.has_separate_log() && site.has_other_log());
        let peers = tokio::select! {
            // A first start can wait for long, and must not write among the files of a volume that arrives meanwhile.
            biased;
            () = peers::poll_until(is_displaced) => {
                site.plan_restart();
                Err(MemberError::Worker("other files have appeared during the start".into()))
            }
            peers = async {
                let peers = PeerPort::connect(host, &wal_dir, &mut state, config, metrics).await?;
                empty_store::wait_while_others_have_data(&peers.server, &state, config).await;
                Ok(peers)
            } => peers,
        }?;
        let parts = RaftParts {
            transport: peers.server.transport(),
            options: ConsensusOptions::new(config, &state.members, data_dir.wal_dir()),
            state: state.clone(),
            applier: Applier::new(state.clone(), config, metrics),
            metrics: metrics.clone(),
        };
        let started = host.start_raft(parts).await;
        let consensus = started.map_err(|error| consensus_error(error, &**disk, &data_dir, &state.store))?;
        let services = Services::new(config, state.clone(), consensus.clone(), link, metrics);
        let upgrade = Arc::clone(&services.features.upgrade);
        *upgrade.earlier.lock() = run_time;
        services.features.repair.site.get_or_init(|| site.clone());
        services.features.repair.transport.get_or_init(|| peers.server.past_transport());
        let comparison = services.features.repair.compare_at_start();
        peers.server.serve(services.peer.clone());
        let tasks = BackgroundTasks::start(config, &services);
        let announce = peers::announce(services.cluster.clone(), Settings::clone(config), client_urls);
        let announce = async move {
            upgrade.start().await;
            future::join(announce, comparison).await;
        };
        let (announcing, members) = (AbortOnDropHandle::new(task::spawn(announce)), Arc::clone(&state.members));
        let monitor = Monitor::start(site, &services, data_dir.has_separate_log())
            .map_err(|error| MemberError::Worker(format!("cannot start a thread: {error}")))?;
        let backup = config.backup.as_ref().map(|backup| BackupThreads::start(backup, &services.features.backup));
        let backup =
            backup.transpose().map_err(|error| MemberError::Worker(format!("cannot start the backup: {error}")))?;
        let backup = backup.unwrap_or_default();
        let key_fetches = services.features.issuer_keys.clone().zip(config.oidc.clone()).map(|(keys, oidc)| {
            let names = oidc.issuers().into_iter().map(|each| each.issuer).collect();
            let fetch = move |place| issuer::load_keys(oidc.issuers().swap_remove(place));
            AbortOnDropHandle::new(task::spawn(keys.run(names, fetch)))
        });
        let mut engine = Engine {
            _key_fetches: key_fetches,
            removal_search: config.peers.rejoin.then(|| {
                AbortOnDropHandle::new(task::spawn(peers::find_removal(services.clone(), Settings::clone(config))))
            }),
            memory_limit: AbortOnDropHandle::new(task::spawn(memory_limit::follow(
                Arc::clone(host),
                services.core.clone(),
            ))),
            site: Arc::clone(site),
            peers,
            late_answer: AbortOnDropHandle::new(task::spawn(await_late_answer(
                Arc::clone(site),
                services.core.clone(),
            ))),
            announcing,
            tasks,
            monitor,
            backup,
            services,
            consensus: consensus.clone(),
            state,
            data_dir,
        };
        let condemned = async {
            let reason = consensus.failed().await;
            // A member without data would wait forever. Other members report the error through `Server::failure`.
            if !consensus.is_condemned() && !members.voters().is_empty() {
                std::future::pending::<()>().await;
            }
            reason
        };
        let catch_up = async {
            peers::catch_up(&mut engine.announcing, &consensus, &members, config).await;
            if let Some(password) = &root_password {
                Box::pin(engine.services.auth.require_authentication(password)).await;
            }
            if consensus.is_condemned() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            reason = condemned => {
                let is_repairable = consensus.is_condemned() && members.voters() != [members.local_id()].into();
                engine.abandon(()).await;
                Err(if is_repairable { MemberError::NeedsRepair { damage: reason } } else { ConsensusError::Raft(reason).into() })
            }
            _ = members.local_removal().wait() => engine.stop(()).await.and(Err(MemberError::Removed { id: members.local_id() })),
            () = peers::orphaned(&consensus, &members, config) => engine.stop(()).await.and(Err(MemberError::NoSnapshot { id: members.local_id() })),
            () = catch_up => if config.follow.is_none() || engine.state.can_follow() {
                Ok(engine)
            } else {
                engine.stop(()).await.and(Err(MemberError::NotEmptyForFollow { path: config.data_dir.clone() }))
            },
        }
    }

    /// Returns true if a running cluster has given this member its id during this start.
    pub(super) fn has_joined(&self) -> bool {
        self.peers.has_joined
    }

    /// Returns true if the member has failed because of its files, and other members or other files have the data.
    pub(super) fn can_repair(&self) -> bool {
        let has_source = self.services.core.has_other_voters() || self.site.memory.lock().is_restart_planned;
        (self.consensus.is_condemned() && has_source) || (self.consensus.has_failed() && self.is_displaced())
    }

    /// Returns true if the files of another store have taken the place of the open ones. An operation on a path can
    /// then fail before the monitor notices those files.
    pub(super) fn is_displaced(&self) -> bool {
        let has_other_store = self.state.store.file_absence().is_some()
            && stored::other_than(&self.site, &Past::of(&self.services.core)).is_some();
        has_other_store || (self.data_dir.has_separate_log() && self.site.has_other_log())
    }

    /// Waits until this member is removed from its cluster.
    pub(super) async fn removed(&self) {
        self.state.members.local_removal().wait().await;
        // The removal may be the member's own repair, which continues as a failure.
        if self.site.requested_for().is_some() {
            std::future::pending::<()>().await;
        }
    }

    /// Closes all layers after a failure, without a further commit.
    pub(super) async fn abandon(self, threads: impl Sized) {
        if self.is_displaced() {
            self.site.plan_restart();
        }
        drop((self.announcing, self.late_answer, self.removal_search, self.memory_limit, self.tasks, threads));
        drop(self.consensus.shutdown().await);
        let (past, is_present) = (Past::of(&self.services.core), self.state.store.file_absence().is_none());
        if past.may_yield()
            && stored::other_than(&self.site, &past).is_some()
            && let Err(error) = self.data_dir.mark_abandoned(self.site.disk())
        {
            tracing::warn!(%error, "failed to mark the empty store below the volume as abandoned");
        }
        self.site.memory.lock().closed = Some(Past { last: past.last.filter(|_| is_present), ..past });
        if self.consensus.has_diverged() && is_present {
            self.site.set_divergence(self.consensus.failed().await);
            self.site.plan_restart();
        }
        self.site.memory.lock().difference = self.state.store.faults().difference();
        self.site.memory.lock().log_end = self.consensus.log_end();
        self.site.memory.lock().log = Some(self.consensus.stored_log().0);
        self.peers.server.close().await;
        self.state.hub.close();
        let (monitor, backup, store) = (self.monitor, self.backup, self.state.store.clone());
        let close = move || {
            monitor.stop();
            backup.stop();
            Ok(store.crash()?)
        };
        // The failure is already reported.
        drop(run_blocking(close).await);
    }

    /// Closes all layers in order. Dropping `threads` must stop the threads that have served clients.
    pub(super) async fn stop(self, threads: impl Sized) -> Result<(), MemberError> {
        self.stop_within(threads, Duration::ZERO).await
    }

    /// Like [`Engine::stop`], with the time that is left for the stop. Saving the key index may take that time.
    pub(super) async fn stop_within(self, threads: impl Sized, time_left: Duration) -> Result<(), MemberError> {
        drop((self.announcing, self.late_answer, self.removal_search, self.memory_limit));
        // The worker threads must run until the keys of clients that waited for a lock or an election are deleted.
        self.tasks.stop().await;
        drop(threads);
        let (monitor, backup) = (self.monitor, self.backup);
        let stop_threads = move || {
            monitor.stop();
            backup.stop();
            Ok(())
        };
        run_blocking(stop_threads).await?;
        self.consensus.shutdown().await?;
        self.peers.server.close().await;
        self.state.hub.close();
        let store = self.state.store.clone();
        let closed = run_blocking(move || Ok(store.close_for_index()?)).await?;
        let hold_file = self.data_dir.path().join(layout::MEMBER_DIR).join(layout::HOLD_FILE);
        if let Err(error) = self.services.features.upgrade.save(&hold_file, &self.data_dir.db_path()) {
            tracing::warn!(%error, "failed to store the time since the upgrade, the next start begins the hold again");
        }
        if let Some(closed) = closed.filter(|_| !self.state.members.local_removal().initialized()) {
            let (site, state, path) = (self.site, self.state, index_path(&self.data_dir));
            let deadline = Instant::now() + time_left.clamp(INDEX_TIME_MIN, INDEX_TIME_MAX);
            let save = move || {
                let file = index_file(site.disk(), &path, &state.members);
                closed.save_index(&file, &|key| state.lessor.lease_of(key), deadline);
                Ok(())
            };
            run_blocking(save).await?;
        }
        self.data_dir.release()
    }
}

fn index_path(data_dir: &DataDir) -> PathBuf {
    data_dir.path().join(layout::MEMBER_DIR).join(layout::INDEX_FILE)
}

fn index_file<'a>(disk: &'a dyn Disk, path: &'a Path, members: &Members) -> IndexFile<'a> {
    IndexFile { disk, path, cluster_id: members.cluster_id(), member_id: members.local_id() }
}

fn read_password(source: &RootPassword) -> Result<Zeroizing<String>, MemberError> {
    const FILE_BYTES_MAX: u64 = 4 << 10;
    let path = match source {
        RootPassword::File(path) => path,
        RootPassword::Text(password) => return Ok(Zeroizing::new(password.clone())),
    };
    let failed =
        |why: String| MemberError::Worker(format!("cannot use --root-password-file {}: {why}", path.display()));
    let content = Zeroizing::new(text::read_file(path, FILE_BYTES_MAX).map_err(|error| failed(error.to_string()))?);
    match text::without_line_break(&content) {
        password if password.lines().count() == 1 => Ok(Zeroizing::new(password.into())),
        _ => Err(failed("it must have one line with the password".into())),
    }
}

/// Continues the repair if the leader executes a request that the member had given up.
async fn await_late_answer(site: Arc<Site>, core: Core) {
    let Some(damage) = site.requested_for() else { return };
    let expire = async {
        sleep(2 * core.request_timeout).await;
        while core.consensus.catch_up().await.is_err() || core.members.local_removal().initialized() {
            sleep(core.settings.election_timeout).await;
        }
        if let Ok(Err(error)) = spawn_blocking(move || site.set_requested_for(None)).await {
            tracing::warn!(%error, "failed to record that the request for a repair has expired");
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        biased;
        _ = core.members.local_removal().wait() => core.consensus.condemn(damage),
        () = expire => {}
    }
}

/// Runs `work` on a thread that may wait for the disk.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, MemberError> + Send + 'static,
) -> Result<T, MemberError> {
    let failed = |error| MemberError::Worker(format!("the thread that opens or closes the data file failed: {error}"));
    spawn_blocking(work).await.map_err(failed)?
}

/// Opens the files and rebuilds the state in memory. The duration grows with the amount of data.
pub(super) fn open_files(
    host: &dyn Host,
    config: &Settings,
    metrics: &Metrics,
) -> Result<(DataDir, ReplicatedState), MemberError> {
    let (disk, clock) = (host.disk(), host.clock());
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
    let members = identity::load_or_create(&db, in_log, config).or_else(|error| {
        // The identity is missing if the beginning of the log is damaged.
        if in_log.is_none() {
            Wal::last_index(&**disk, &data_dir.wal_dir(), u64::MAX).map_err(ConsensusError::Wal)?;
        }
        Err(error)
    });
    let members = Arc::new(members?);

    let lessor = Lessor::new(clock.clone());
    let oidc =
        config.oidc.as_ref().map(|oidc| OidcTokens::new(clock.clone(), oidc.audience.clone(), oidc.issuers().len()));
    let index_path = index_path(&data_dir);
    let index = index_file(&**disk, &index_path, &members);
    let StoredState { store, lessor, idempotency, alarms, auth } = StoredState::load(
        (db, Some(&index)),
        lessor,
        AuthStore::new(tokens).with_oidc(oidc),
        store_options(config),
        metrics,
    )?;
    lessor.report_memory(store.memory());
    // Below the lowest limit, the store has warned before it loaded its keys.
    if store.memory().shares().limit() >= LIMIT_BYTES_MIN {
        store.memory().warn_if_too_small();
    }
    if config.backup.is_some() {
        store.start_journal(store.memory().shares().journal())?;
    }
    let hub = Hub::start(store.clone(), hub_options(config), clock, metrics);

    Ok((data_dir, ReplicatedState { store, lessor, idempotency, members, alarms, auth, hub }))
}

/// Commits the applied entries before clients can write. A later start, also of an earlier release, then sees in the
/// data file that an empty directory or an older copy is not this member's log.
pub(super) async fn store_log_position(store: &Store, wait_max: Duration) -> Result<(), MemberError> {
    let (sender, flushed) = tokio::sync::oneshot::channel();
    store.flush(Box::new(move |result| drop(sender.send(result))));
    if [LogPosition::default(), LogPosition::RESTORED].contains(&store.durable_position()) {
        flushed.await.map_err(|error| MemberError::Worker(format!("cannot close the data file: {error}")))??;
    } else {
        // A member with data must start on a full disk too. `Server::failure` reports other errors.
        drop(tokio::time::timeout(wait_max, flushed).await);
    }
    Ok(())
}

/// Adds the paths of the files, and advice, to an error of starting the consensus.
fn consensus_error(error: ConsensusError, disk: &dyn Disk, data_dir: &DataDir, store: &Store) -> MemberError {
    match error {
        ConsensusError::Wal(damage @ (WalError::Damaged { .. } | WalError::Missing { .. })) => {
            MemberError::LogDamaged(Box::new(DamagedLog {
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
            MemberError::LogMismatch { wal_dir: data_dir.wal_dir(), db_path: data_dir.db_path(), what }
        }
        // Applying the log again has read a damaged value.
        ConsensusError::Raft(reason) if store.faults().damage().is_some() => MemberError::Damaged(reason),
        other => MemberError::Consensus(other),
    }
}

fn map_bytes_max(config: &Settings) -> u64 {
    match u64::try_from(config.quota_backend_bytes) {
        Ok(quota) => quota.saturating_mul(MAP_QUOTAS).clamp(MAP_BYTES_MIN, MAP_BYTES_UNLIMITED),
        Err(_) => MAP_BYTES_UNLIMITED,
    }
}

fn store_options(config: &Settings) -> StoreOptions {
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

fn hub_options(config: &Settings) -> HubOptions {
    HubOptions {
        stream_bytes_max: WATCH_STREAM_BYTES_MAX,
        borrowed_bytes_max: BORROWED_EVENTS_BYTES_MAX,
        progress_interval: config.watch_progress_notify_interval,
        catch_up_revisions_max: CATCH_UP_REVISIONS_MAX,
        catch_up_bytes_max: CATCH_UP_BYTES_MAX,
    }
}
