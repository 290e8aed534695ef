//! The semantics of etcd's API, with one module per service.
//!
//! A service validates requests, sends writes through `consensus`, and reads from the local store. Responses have
//! complete headers, and every failure is an [`ApiError`](crate::error::ApiError).
//!
//! This module must not depend on HTTP, JSON or sockets. All transports call the same services and get the same
//! responses.

mod auth;
mod auto_compaction;
mod blocking;
mod caller;
mod cluster;
mod core;
mod diagnosis;
mod election;
mod fair_semaphore;
mod health;
mod kv;
mod lease;
mod lease_expiry;
mod lock;
pub(crate) mod lock_key;
mod maintenance;
mod membership;
mod membership_tasks;
mod nospace_alarm;
mod page_token;
mod peer;
mod pipeline;
mod quota;
mod renewals;
mod response;
mod response_memory;
mod simple_lock;
pub(crate) mod simple_txn;
mod system_memory;
#[cfg(test)]
mod tests;
mod waiters;
mod watch;

pub use self::{
    auth::AuthService,
    blocking::{check_thread, run_blocking, spawn_blocking, start_blocking_threads},
    caller::Caller,
    cluster::ClusterService,
    diagnosis::{Finding, Severity, diagnose, format_bytes, format_duration, verdict},
    election::ElectionService,
    fair_semaphore::{ClientKey, FairPermit, FairSemaphore},
    health::{Check, HealthService},
    kv::{KvService, RangeRead, read_error},
    lease::LeaseService,
    lock::LockService,
    maintenance::{MaintenanceService, SERVER_VERSION, Versions},
    page_token::PageTokenEncoder,
    peer::PeerService,
    pipeline::{Indexes, MemberSummary, PipelineReport, PipelineService, StorageUsage},
    response::{ResponseStream, UnaryResponse},
    simple_lock::{HeldLock, HoldRequest},
    watch::{WatchOutput, WatchService, WatchSession},
};
pub(crate) use self::{renewals::Renewals, watch::is_member_full};

use tokio::task::JoinSet;
use tokio_util::task::TaskTracker;

use self::{core::Core, membership::Membership, waiters::Waiters};
use crate::{
    apply::ReplicatedState,
    config::{Config, Settings},
    consensus::Consensus,
    metrics::Metrics,
};

// Names of an earlier release.
#[doc(hidden)]
pub use self::{
    BackgroundTasks as Tasks, PageTokenEncoder as NextPage, RangeRead as RangeAnswer, StorageUsage as Room,
    format_bytes as size, format_duration as short,
};

/// If the client of a stream requires a leader, the stream ends after this many election timeouts without one.
const LEADERLESS_ELECTION_TIMEOUTS_MAX: u32 = 3;

/// All services of one member. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Services {
    /// Range, put, delete, txn, compaction.
    pub kv: KvService,
    /// Watch streams.
    pub watch: WatchService,
    /// Leases.
    pub lease: LeaseService,
    /// Locks.
    pub lock: LockService,
    /// Elections.
    pub election: ElectionService,
    /// Cluster membership.
    pub cluster: ClusterService,
    /// Status, alarms, versions.
    pub maintenance: MaintenanceService,
    /// Users, roles, tokens.
    pub auth: AuthService,
    /// Health checks for `/health`, `/livez`, `/readyz` and gRPC's health service.
    pub health: HealthService,
    /// Reports on the progress of writes, and on what delays them.
    pub pipeline: PipelineService,
    /// Requests of other members.
    pub peer: PeerService,
    core: Core,
}

impl Services {
    /// Creates the services of a member. The layers below must be running.
    pub fn new(config: &Config, state: ReplicatedState, consensus: Consensus, metrics: &Metrics) -> Services {
        Services::with_settings(&config.clone().into(), state, consensus, metrics)
    }

    /// Like [`Services::new`], with the settings that a [`Config`] cannot hold.
    pub(crate) fn with_settings(
        config: &Settings,
        state: ReplicatedState,
        consensus: Consensus,
        metrics: &Metrics,
    ) -> Services {
        let core = Core::new(config, state, consensus, metrics);
        let kv = KvService::new(core.clone(), config);
        let lease = LeaseService::new(core.clone(), config.lease_ttl_min_secs());
        let watch = WatchService {
            core: core.clone(),
            response_bytes_max: config.request_bytes_max,
            leaderless_max: LEADERLESS_ELECTION_TIMEOUTS_MAX * config.election_timeout,
        };
        let waiters = Waiters {
            core: core.clone(),
            kv: kv.clone(),
            lease: lease.clone(),
            watch: watch.clone(),
            requests: TaskTracker::new(),
        };
        let membership = Membership::new(core.clone(), config);
        let auth = AuthService::new(core.clone(), config.bcrypt_cost);
        Services {
            peer: PeerService {
                auth: auth.clone(),
                membership: membership.clone(),
                core: core.clone(),
                lease: lease.clone(),
            },
            kv,
            watch,
            lease,
            lock: LockService { waiters: waiters.clone() },
            election: ElectionService { waiters },
            cluster: ClusterService { core: core.clone(), membership },
            maintenance: MaintenanceService::new(core.clone(), config.quota_backend_bytes),
            auth,
            health: HealthService::new(core.clone()),
            pipeline: PipelineService { core: core.clone() },
            core,
        }
    }

    /// Returns true if the cluster has had other members since this member started.
    pub fn has_peers(&self) -> bool {
        self.core.state.members.has_peers()
    }

    /// Returns true if this member knows a leader.
    pub fn has_leader(&self) -> bool {
        self.core.consensus.status().leader != 0
    }
}

/// The running background tasks of the services. Dropping this stops them without waiting.
#[derive(Debug)]
pub struct BackgroundTasks {
    tasks: JoinSet<()>,
    waiting_requests: TaskTracker,
}

impl BackgroundTasks {
    /// Starts all background tasks. Must be called inside a Tokio runtime.
    pub fn start(config: &Config, services: &Services) -> BackgroundTasks {
        let (core, primary) = (&services.core, services.lease.primary.clone());
        let mut tasks = JoinSet::new();
        tasks.spawn(lease_expiry::revoke_expired(core.clone(), primary.subscribe()));
        tasks.spawn(lease_expiry::follow_leadership(core.clone(), primary, config.election_timeout));
        tasks.spawn(membership_tasks::run(services.cluster.membership.clone(), config.election_timeout));
        tasks.spawn(nospace_alarm::maintain(core.clone()));
        tasks.spawn(pipeline::update_ages(core.clone()));
        tasks.spawn(auto_compaction::run(core.clone(), config.auto_compaction));
        BackgroundTasks { tasks, waiting_requests: services.lock.waiters.requests.clone() }
    }

    /// Stops all background tasks. First waits until clients that disconnected while waiting for a lock or an election
    /// are removed from the queues. This takes one or two proposals, and at most the request timeout. Commands that the
    /// tasks have already proposed may still be committed.
    pub async fn stop(mut self) {
        self.waiting_requests.close();
        self.waiting_requests.wait().await;
        self.tasks.shutdown().await;
    }
}
