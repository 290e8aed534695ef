//! The Raft thread of a member. It opens the log, runs the Raft library and its supporting tasks, and shuts them down.
//!
//! Client requests cannot delay the thread, and a long apply cannot block client requests. If this member is the only
//! voter, the thread itself also writes small entries to the log.

mod purge;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use openraft::{Config, RaftState, SnapshotPolicy, async_runtime::watch::WatchReceiver};
use tokio::{
    runtime::Builder,
    sync::{Mutex, oneshot, watch},
};

use super::{
    batch::DecodedBudget,
    demand::claim_unapplied,
    error::ConsensusError,
    leadership::{Leadership, log_survey::LogSurvey},
    log::{admission::Admission, durable_log::DurableLog, log_store::LogStore, options::ReplicationOptions, recovery},
    member_status::MemberStatus,
    network::{
        Network,
        peers::{Peers, SLOW_CALL_ELECTION_TIMEOUTS},
        transport::Transport,
    },
    proposer::{ProposalQueue, forwarding::ForwardedBatches, proposal_queue},
    read_index::{self, ReadIndexQueue},
    state_machine::{
        RaftHandle, StateMachine, disk_thread::DiskThread, snapshot::IncomingName, snapshot_queue::SnapshotQueue,
    },
    types::{TypeConfig, is_sole_voter, saved_bytes},
};
use crate::{
    base::{clock::Timekeeper, config, memory::WAL_QUEUE_BYTES_MAX, metrics::Metrics},
    store::{
        apply::Applier,
        disk::Disk,
        members::{Feature, Members, NewMember},
        mvcc::{LogPosition, Store},
        wal::{self, Wal, WalError},
    },
};

/// Minimum number of entries per purge. Each purge writes a record to the log.
const PURGE_BATCH_ENTRIES: u64 = 64;
/// Capacity of the library's queue for the state machine, in commands. The queue allocates only what it uses.
const QUEUED_COMMITS_MAX: u64 = 1 << 24;

/// Settings of the Raft member.
#[derive(Clone, Debug)]
pub(crate) struct ConsensusOptions {
    /// Id of this member.
    pub(crate) member_id: u64,
    /// Id of the cluster. Opening the log of another cluster fails.
    pub(crate) cluster_id: u64,
    /// Ids of the voters of a new cluster. Empty if this member joins a running cluster.
    pub(crate) initial_voters: BTreeSet<u64>,
    /// True to remove all other members at the start, without asking them.
    pub(crate) force_new_cluster: bool,
    /// Directory of the write-ahead log.
    pub(crate) wal_dir: PathBuf,
    /// Interval between heartbeats of the leader.
    pub(crate) heartbeat_interval: Duration,
    /// A follower starts an election if it receives no heartbeat for about this time.
    pub(crate) election_timeout: Duration,
    /// Time after which a request fails with a timeout.
    pub(crate) request_timeout: Duration,
    /// Number of entries between two purges of the log, if this is the only member.
    pub(crate) snapshot_count: u64,
    /// Number of already applied entries to load from the log at startup, so that followers can catch up.
    pub(crate) snapshot_catchup_entries: u64,
    /// Size of a log segment, in bytes.
    pub(crate) wal_segment_bytes: u64,
    /// Number of log segments that are kept after all their entries were purged.
    pub(crate) wals_max: usize,
    /// Maximum size of an encoded command, in bytes.
    pub(crate) request_bytes_max: usize,
}

impl ConsensusOptions {
    pub(crate) fn new(config: &config::Settings, members: &Members, wal_dir: PathBuf) -> ConsensusOptions {
        ConsensusOptions {
            member_id: members.local_id(),
            cluster_id: members.cluster_id(),
            initial_voters: members.voters(),
            force_new_cluster: config.peers.force_new_cluster,
            wal_dir,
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
}

/// Interfaces of the running thread. The thread stops when `stop` is sent or dropped.
pub(super) struct Member {
    pub(super) raft: RaftHandle,
    pub(super) proposals: ProposalQueue,
    pub(super) read_indexes: ReadIndexQueue,
    pub(super) status: Arc<MemberStatus>,
    pub(super) log: LogStore,
    pub(super) decoded: DecodedBudget,
    pub(super) snapshots: Arc<Mutex<SnapshotQueue>>,
    pub(super) leadership: Arc<Leadership>,
    /// Term in which this member is the leader and has a quorum.
    pub(super) led_term: watch::Receiver<Option<u64>>,
    pub(super) stop: watch::Sender<()>,
}

/// The parts from which a member is assembled.
pub(super) struct Parts {
    pub(super) options: ConsensusOptions,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) store: Store,
    pub(super) metrics: Metrics,
}

/// Starts the thread. If the member is the only voter, waits until it is ready. The returned receiver resolves when the
/// thread has ended.
pub(super) async fn start(
    parts: Parts,
    applier: Applier,
) -> Result<(Member, oneshot::Receiver<Result<(), ConsensusError>>), ConsensusError> {
    let (started_sender, started) = oneshot::channel();
    let (stopped_sender, stopped) = oneshot::channel();
    // Sending fails if the last handle was dropped without a shutdown.
    let run = move || drop(stopped_sender.send(run_thread(parts, applier, started_sender)));
    std::thread::Builder::new().name("revgate-raft".into()).spawn(run).map_err(ConsensusError::Thread)?;
    match started.await {
        Ok(member) => Ok((member, stopped)),
        Err(_) => match stopped.await {
            Ok(Err(error)) => Err(error),
            Ok(Ok(())) | Err(_) => Err(ConsensusError::Raft("the raft thread ended before it was ready".into())),
        },
    }
}

fn run_thread(parts: Parts, applier: Applier, started: oneshot::Sender<Member>) -> Result<(), ConsensusError> {
    let disk_thread = DiskThread::start().map_err(ConsensusError::Thread)?;
    let log = open_log(&parts, &applier, disk_thread, DiskThread::start_background().map_err(ConsensusError::Thread)?)?;
    let runtime = Builder::new_current_thread().enable_time().build().map_err(ConsensusError::Thread)?;
    let result = runtime.block_on(run(parts, applier, log.clone(), started));
    // Ends all remaining tasks, including the apply loop, before the log is closed.
    drop(runtime);
    log.disk_thread().wait_for_jobs();
    let closed = log.close();
    result?;
    Ok(closed?)
}

/// Runs the Raft library on the current runtime until the member is stopped.
pub(super) async fn run(
    parts: Parts,
    applier: Applier,
    log: LogStore,
    started: oneshot::Sender<Member>,
) -> Result<(), ConsensusError> {
    let Parts { options, transport, disk, store, metrics } = parts;
    let ConsensusOptions { member_id, heartbeat_interval, election_timeout, .. } = options;
    let (status, forwarded) = (log.status(), ForwardedBatches::default());
    let on_fatal = Arc::clone(&status);
    store.on_fatal(Box::new(move |error| on_fatal.fail(format!("backend file: {error}"))));
    let (members, timekeeper) = (Arc::clone(applier.members()), Timekeeper::new(applier.clock()));
    let lessor = Arc::clone(&applier.state().lessor);
    let last = log.last_position();
    tracing::info!(last_term = last.term, last_index = last.index, "opened the log");
    if options.force_new_cluster {
        recovery::force_single_voter(log.clone(), member_id, timekeeper.now()).await.map_err(raft_error)?;
    }
    if members.has_peers() {
        let removed = IncomingName::remove_all(&*disk, &store.path().map_err(raft_error)?);
        removed.map_err(|error| raft_error(format!("failed to remove an incomplete snapshot: {error}")))?;
    }
    claim_unapplied(applier.state(), &log);
    let state_machine =
        StateMachine::open(applier, store.clone(), log.clone(), log.status(), forwarded.clone(), metrics.clone())
            .map_err(raft_error)?;
    let peers = Peers::new(member_id, transport, election_timeout, &metrics);
    let network = Network {
        peers: peers.clone(),
        members: Arc::clone(&members),
        status: log.status(),
        sampler: log.sampler(),
        disk_thread: log.snapshot_thread().clone(),
        heartbeat_interval,
    };
    let config = Arc::new(raft_config(&options)?);
    let raft = RaftHandle::new(member_id, config, network, log.clone(), state_machine).await.map_err(raft_error)?;
    let leader = watch::Sender::new(None);
    let is_new = [LogPosition::default(), LogPosition::RESTORED].contains(&last);
    let leadership = Arc::new(Leadership {
        raft: raft.clone(),
        status: log.status(),
        peers,
        admission: Admission::new(log.clone(), store.clone()).map_err(ConsensusError::Thread)?,
        timekeeper,
        lessor,
        heartbeat_interval,
        election_timeout,
        leader,
        doubted_term: Default::default(),
        log_survey: if is_new { LogSurvey::Ended } else { LogSurvey::Pending }.into(),
        reconfiguring: Mutex::default(),
        crashed: Default::default(),
    });
    let snapshots = Arc::new(Mutex::new(SnapshotQueue::new(disk, store.clone())));
    let tasks = Tasks { members, raft, log, snapshots, store, status, metrics, leadership, forwarded };
    Box::pin(tasks.run(&options, started)).await
}

/// Ids of a member and its cluster. They are stored in the log, because a follower replaces its backend file with a
/// copy of the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    /// Id of the member.
    pub(crate) member_id: u64,
    /// Id of the cluster.
    pub(crate) cluster_id: u64,
}

impl Identity {
    /// Reads the ids from the log in a directory. Returns `None` if there is no log.
    pub(crate) fn read(disk: &dyn Disk, wal_dir: &Path) -> Result<Option<Identity>, ConsensusError> {
        let metadata = Wal::metadata(disk, wal_dir)?;
        Ok(metadata.and_then(|metadata| {
            let (member_id, cluster_id) = metadata.split_first_chunk()?;
            let cluster_id = u64::from_be_bytes(cluster_id.try_into().ok()?);
            Some(Identity { member_id: u64::from_be_bytes(*member_id), cluster_id })
        }))
    }

    fn encode(self) -> Vec<u8> {
        [self.member_id.to_be_bytes(), self.cluster_id.to_be_bytes()].concat()
    }
}

pub(super) fn open_log(
    parts: &Parts,
    applier: &Applier,
    disk_thread: DiskThread,
    snapshot_thread: DiskThread,
) -> Result<LogStore, ConsensusError> {
    let Parts { options, store, metrics, .. } = parts;
    let disk = Arc::clone(&parts.disk);
    let applied = store.durable_position();
    // If the backend file holds applied entries, their log must exist. A new log would lose acknowledged writes and
    // votes.
    if ![LogPosition::default(), LogPosition::RESTORED].contains(&applied) && !Wal::exists(&*disk, &options.wal_dir)? {
        return Err(WalError::Missing { dir: options.wal_dir.clone() }.into());
    }
    // Must not create a log: the next start would then skip the checks for an empty data dir.
    if options.force_new_cluster && applied == LogPosition::default() && !Wal::exists(&*disk, &options.wal_dir)? {
        return Err(raft_error(recovery::NO_DATA));
    }
    let from_index = applied.index.saturating_sub(options.snapshot_catchup_entries).max(1);
    let metadata = Identity { member_id: options.member_id, cluster_id: options.cluster_id }.encode();
    let wal_options = wal::Options {
        segment_bytes: options.wal_segment_bytes,
        queue_bytes_max: WAL_QUEUE_BYTES_MAX,
        purged_segments_kept: options.wals_max,
    };
    let memory = Arc::clone(store.memory());
    let bytes_max = memory.shares().loaded_log();
    let wanted = wal::Wanted { from_index, needed_index: applied.index, bytes_max, saved_bytes };
    let (wal, recovered) =
        Wal::open(disk, &options.wal_dir, &metadata, wanted, wal_options, Arc::clone(store.space()), metrics)?;
    if recovered.metadata != metadata {
        let dir = options.wal_dir.display();
        return Err(ConsensusError::Raft(format!("the log in {dir} belongs to another member or cluster")));
    }
    let members = Arc::clone(applier.members());
    wal.reuse_segments_if(Box::new(move || members.allows(Feature::StampedSegments)));
    if let Some(torn) = &recovered.repaired {
        tracing::warn!(
            segment = %torn.path.display(),
            offset = torn.offset,
            backup = %torn.backup.display(),
            "truncated an incomplete record at the end of the log"
        );
    }
    let status = Arc::new(MemberStatus::new(options.member_id));
    let (store, published) = (store.clone(), status.durable.clone());
    let durable = DurableLog::new(Box::new(move |index| {
        store.set_durable_log_index(index);
        published.send_replace(index);
    }));
    let kept = options.snapshot_catchup_entries;
    let kept_entries = Some(kept..kept + options.snapshot_count.max(PURGE_BATCH_ENTRIES));
    let replication = ReplicationOptions {
        disk_thread,
        snapshot_thread,
        kept_entries,
        segment_bytes: options.wal_segment_bytes,
        memory,
    };
    LogStore::new(wal, recovered, applied, durable, replication, status, metrics.clone())
}

fn raft_error(error: impl std::fmt::Display) -> ConsensusError {
    ConsensusError::Raft(error.to_string())
}

fn raft_config(options: &ConsensusOptions) -> Result<Config, ConsensusError> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let deadline_ms = millis(options.election_timeout.saturating_mul(SLOW_CALL_ELECTION_TIMEOUTS));
    Config {
        cluster_name: format!("{:x}", options.cluster_id),
        // `heartbeats` and `elections` have the timers. These settings are then only the deadline of a heartbeat, the
        // deadline of a vote, and the leader's lease. The library requires them to be in ascending order.
        enable_tick: false,
        enable_elect: false,
        heartbeat_interval: deadline_ms,
        election_timeout_min: deadline_ms.saturating_add(1),
        election_timeout_max: deadline_ms.saturating_add(2),
        // Only `purge_log` purges the log.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // Sends entries to the followers during the leader's own sync.
        broadcast_submitted_on_append: Some(true),
        // Without this setting, the leader panics if a follower returns with an older copy of its data dir.
        allow_log_reversion: Some(true),
        // Each start begins a new term, as in etcd. The first entry of the term commits all earlier entries of the log.
        enable_leader_restore: Some(false),
        // The library queues a command for each commit, and stops voting while the queue is full. The backlog of a
        // follower ends long before. `enable_unbounded_state_machine_buffer` would add a task to every write.
        state_machine_channel_size: Some(QUEUED_COMMITS_MAX),
        ..Config::default()
    }
    .validate()
    .map_err(raft_error)
}

/// The Raft library, and the tasks that support it.
struct Tasks {
    members: Arc<Members>,
    raft: RaftHandle,
    log: LogStore,
    store: Store,
    status: Arc<MemberStatus>,
    metrics: Metrics,
    snapshots: Arc<Mutex<SnapshotQueue>>,
    leadership: Arc<Leadership>,
    forwarded: ForwardedBatches,
}

impl Tasks {
    /// Runs until the member is stopped. Sends `started` when the member is ready.
    async fn run(self, options: &ConsensusOptions, started: oneshot::Sender<Member>) -> Result<(), ConsensusError> {
        let (proposals, proposer) = proposal_queue(options.request_timeout, &self.metrics);
        let (read_indexes, readers) = ReadIndexQueue::new(options.request_timeout);
        let (led_term_sender, led_term) = watch::channel(None);
        let (stop, mut stop_requested) = watch::channel(());
        let lead = async {
            if self.join(options).await? {
                self.wait_until_ready(led_term.clone()).await?;
            }
            // Fails only if the caller no longer waits. `stop` is then dropped, which ends the thread.
            let _ = started.send(Member {
                raft: self.raft.clone(),
                proposals,
                read_indexes,
                status: Arc::clone(&self.status),
                log: self.log.clone(),
                decoded: DecodedBudget::default(),
                snapshots: Arc::clone(&self.snapshots),
                leadership: Arc::clone(&self.leadership),
                led_term,
                stop,
            });
            // Resolves when `stop` is sent or dropped.
            let _ = stop_requested.changed().await;
            Ok(())
        };
        let (role, update_role) = self.leadership.watch_role();
        let maintain = async {
            tokio::join!(
                self.leadership.send_heartbeats(role.clone(), &self.metrics.late_heartbeats),
                self.leadership.hold_elections(&self.log),
                self.leadership.survey_logs(),
                self.leadership.publish(role.clone(), led_term_sender, &self.metrics),
                async {
                    self.members.first_peer().wait().await;
                    self.store.space().data(|data| data.has_peers = true);
                    tokio::join!(
                        self.leadership.resign_on_disk_faults(&self.log, &self.store),
                        self.leadership.survey_disks(self.store.space()),
                        self.leadership.confirm_leader(),
                        self.leadership.notice_crashes()
                    );
                },
                self.purge_log(),
                self.free_space()
            )
        };
        // Unlike `join!`, this polls only the part that was woken.
        let serve = FuturesUnordered::from_iter([
            proposer.run(&self.leadership, &self.forwarded).boxed(),
            read_index::serve(readers, &self.leadership, options.request_timeout, &self.metrics).boxed(),
            update_role.boxed(),
            maintain.map(drop).boxed(),
        ])
        .count();
        let result = tokio::select! {
            _ = serve => Ok(()),
            result = lead => result,
        };
        self.status.stopped();
        self.leadership.leader.send_replace(None);
        self.raft.shutdown().await.map_err(raft_error)?;
        result
    }

    /// Creates the cluster if the member is new. If the member is the only voter, starts an election and returns true.
    async fn join(&self, options: &ConsensusOptions) -> Result<bool, ConsensusError> {
        if !options.initial_voters.is_empty() && !self.raft.is_initialized().await.map_err(raft_error)? {
            // All members of a new cluster write the same first entry. `initialize` also starts an election.
            let voters: BTreeMap<_, _> = options.initial_voters.iter().map(|id| (*id, NewMember::default())).collect();
            self.raft.initialize(voters).await.map_err(raft_error)?;
            return Ok(options.initial_voters.len() == 1);
        }
        let member_id = options.member_id;
        let is_sole = move |state: &RaftState<TypeConfig>| {
            is_sole_voter(state.membership_state.effective().membership(), member_id)
        };
        let is_sole = self.raft.with_raft_state(is_sole).await.map_err(raft_error)?;
        if is_sole {
            // There is no other voter, so there is no need to wait for an election timeout.
            self.raft.trigger().elect(false).await.map_err(raft_error)?;
        }
        Ok(is_sole)
    }

    /// Waits until this member is the leader and has applied an entry of its term.
    async fn wait_until_ready(&self, mut leadership: watch::Receiver<Option<u64>>) -> Result<(), ConsensusError> {
        let mut changes = self.raft.metrics();
        let is_ready = async {
            while !self.status.is_ready() {
                if changes.changed().await.is_err() {
                    // The library has stopped. `Leadership::publish` reports the failure.
                    std::future::pending::<()>().await;
                }
            }
            drop(leadership.wait_for(Option::is_some).await);
        };
        tokio::select! {
            // A failure comes first, so that a failed member never counts as started.
            biased;
            reason = self.status.failed() => Err(ConsensusError::Raft(reason)),
            () = is_ready => Ok(()),
        }
    }
}
