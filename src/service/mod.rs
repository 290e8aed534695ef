//! The semantics of etcd's API, with one module per service.
//!
//! A service validates requests, sends writes through `consensus`, and reads from the local store. Responses have
//! complete headers, and every failure is an [`ApiError`](crate::base::error::ApiError).
//!
//! This module must not depend on HTTP, JSON or sockets. All transports call the same services and get the same
//! responses.

mod auth;
mod cluster;
mod health;
mod kv;
mod lease;
mod lock;
mod maintenance;
#[cfg(test)]
pub(crate) mod tests;
mod watch;

pub(crate) use self::{
    auth::AuthService,
    cluster::{ClusterService, peer::PeerService},
    health::{
        Check, HealthService,
        diagnosis::{Severity, diagnose},
        pipeline::{PipelineReport, StorageUsage},
    },
    kv::{KvService, RangeRead, page_token::PageTokenEncoder},
    lease::LeaseService,
    lock::{
        LockService,
        election::ElectionService,
        simple_lock::{HeldLock, HoldRequest},
    },
    maintenance::{MaintenanceService, SERVER_VERSION},
    watch::{WatchOutput, WatchService, WatchSession},
};
pub(crate) use self::{
    kv::{
        Count, NameFilter,
        conditions::{Condition, Conditions, Unmet},
        denial::Access,
        held_key::HeldKey,
        idempotent::IdempotencyKey,
        simple_txn,
        single_key::KeyRead,
        write_types::{Add, Lifetime, Outcome, Put, Refusal, Txn, Write, WriteResult},
    },
    lease::{
        kept::{Holder, KeptLease},
        renewals::Renewals,
    },
    lock::{
        contender::{Contender, Place},
        lock_key,
        simple_lock::{Release, ReleaseRequest, is_same_holder},
    },
    watch::Refusal as WatchRefusal,
};
pub(crate) use crate::cluster::node::{
    Caller, ClientKey, FairPermit, FairSemaphore, ResponseStream, UnaryResponse, read_error,
};

pub(crate) use self::health::status::{ClusterCheck, ClusterFinding, ClusterView, MemberView};

use std::sync::Arc;

use futures_util::FutureExt as _;
use tokio::task::JoinSet;
use tokio_util::task::TaskTracker;

use self::{
    cluster::{membership::Membership, membership_tasks},
    health::{pipeline, status},
    lock::waiters::Waiters,
    maintenance::{auto_compaction, before_full},
};
use crate::{
    base::{config::Settings, metrics::Metrics},
    cluster::{
        consensus::Consensus,
        node::{Core, expiry, nospace_alarm},
    },
    features::{Features, follow::Link},
    store::apply::ReplicatedState,
};

/// If the client of a stream requires a leader, the stream ends after this many election timeouts without one.
const LEADERLESS_ELECTION_TIMEOUTS_MAX: u32 = 3;

/// All services of one member. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Services {
    /// Range, put, delete, txn, compaction.
    pub(crate) kv: KvService,
    /// Watch streams.
    pub(crate) watch: WatchService,
    /// Leases.
    pub(crate) lease: LeaseService,
    /// Locks.
    pub(crate) lock: LockService,
    /// Elections.
    pub(crate) election: ElectionService,
    /// Cluster membership.
    pub(crate) cluster: ClusterService,
    /// Status, alarms, versions.
    pub(crate) maintenance: MaintenanceService,
    /// Users, roles, tokens.
    pub(crate) auth: AuthService,
    /// Health checks for `/health`, `/livez`, `/readyz` and gRPC's health service.
    pub(crate) health: HealthService,
    /// Requests of other members.
    pub(crate) peer: PeerService,
    /// Reports on the whole cluster.
    pub(crate) status: status::StatusService,
    pub(crate) features: Features,
    pub(crate) core: Core,
}

impl Services {
    /// Creates the services of a member. The layers below must be running.
    pub(crate) fn new(
        config: &Settings,
        state: ReplicatedState,
        consensus: Consensus,
        link: Option<Link>,
        metrics: &Metrics,
    ) -> Services {
        let link = link.map(Arc::new);
        let core = Core::new(config, state, consensus, link.clone().map(|link| link as _), metrics);
        let features = Features::new(&core, link);
        let kv = KvService::new(core.clone(), config);
        let lease = LeaseService { core: core.clone() };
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
            may_wait: true,
        };
        let membership = Membership::new(core.clone());
        let auth = AuthService::new(core.clone(), config.bcrypt_cost, features.issuer_keys.clone());
        let status = status::StatusService::new(core.clone(), features.clone());
        Services {
            peer: PeerService {
                usage: features.usage.clone(),
                status: status.clone(),
                auth: auth.clone(),
                membership: membership.clone(),
                core: core.clone(),
            },
            kv,
            watch,
            lease,
            lock: LockService { waiters: waiters.clone() },
            election: ElectionService { waiters },
            cluster: ClusterService { core: core.clone(), membership },
            maintenance: MaintenanceService::new(core.clone()),
            auth,
            health: HealthService::new(core.clone()),
            status,
            features,
            core,
        }
    }

    /// Returns services that give a client a free lock or leadership, but refuse to wait for one.
    pub(crate) fn without_waiting(&self) -> Services {
        let waiters = Waiters { may_wait: false, ..self.lock.waiters.clone() };
        Services {
            lock: LockService { waiters: waiters.clone() },
            election: ElectionService { waiters },
            ..self.clone()
        }
    }

    /// Returns true if the cluster has had other members since this member started.
    pub(crate) fn has_peers(&self) -> bool {
        self.core.members.has_peers()
    }

    /// Returns true if this member knows a leader, and reaches the etcd that it follows.
    pub(crate) fn has_leader(&self) -> bool {
        self.core.leader() != 0
    }
}

/// The running background tasks of the services. Dropping this stops them without waiting.
#[derive(Debug)]
pub(crate) struct BackgroundTasks {
    tasks: JoinSet<()>,
    waiting_requests: TaskTracker,
}

impl BackgroundTasks {
    /// Starts all background tasks. Must be called inside a Tokio runtime.
    pub(crate) fn start(config: &Settings, services: &Services) -> BackgroundTasks {
        let (core, mut tasks) = (&services.core, JoinSet::new());
        tasks.spawn(core.clone().publish_modes().boxed());
        tasks.spawn(core.clone().compare_clocks().boxed());
        tasks.spawn(expiry::revoke_expired(core.clone()).boxed());
        tasks.spawn(expiry::follow_leadership(core.clone()).boxed());
        tasks.spawn(expiry::record_cluster_time(core.clone()).boxed());
        tasks.spawn(membership_tasks::run(services.cluster.membership.clone(), config.election_timeout).boxed());
        tasks.spawn(nospace_alarm::maintain(core.clone()).boxed());
        tasks.spawn(pipeline::update_ages(core.clone()).boxed());
        tasks.spawn(health::status::disk::compare_with_leader(core.clone()).boxed());
        services.features.spawn(&mut tasks);
        tasks.spawn(auto_compaction::run(core.clone(), config.auto_compaction).boxed());
        tasks.spawn(before_full::run(core.clone(), services.features.clone()).boxed());
        BackgroundTasks { tasks, waiting_requests: services.lock.waiters.requests.clone() }
    }

    /// Stops all background tasks. First waits until clients that disconnected while waiting for a lock or an election
    /// are removed from the queues. This takes one or two proposals, and at most the request timeout. Commands that the
    /// tasks have already proposed may still be committed.
    pub(crate) async fn stop(mut self) {
        self.waiting_requests.close();
        self.waiting_requests.wait().await;
        self.tasks.shutdown().await;
    }
}
