//! Health checks of this member, for `/health`, `/livez`, `/readyz` and gRPC's health service.
//!
//! Every check has a deadline, so that a probe fails and does not hang if the disk or the cluster hangs.

pub(super) mod diagnosis;
pub(super) mod pipeline;
pub(super) mod status;

use std::{
    future::Future,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt as _, stream};
use tokio::{
    sync::{Mutex, Semaphore},
    time::{sleep, timeout},
};

use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::AlarmType,
            grpc::health::v1::{
                HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
                health_check_response::ServingStatus,
            },
        },
        task::pool::run_blocking,
    },
    cluster::node::{Caller, Core, Mode, ResponseStream, WorkKind, read_error},
};

/// Key that probes read. It does not need to exist.
const PROBE_KEY: &[u8] = b"health";
/// Maximum number of concurrent reads by probes. If all of them hang, further probes fail at their deadline without
/// starting a read.
const PROBE_READS_MAX: usize = 4;

const DATA_CORRUPTION: &str = "data_corruption";
const SERIALIZABLE_READ: &str = "serializable_read";
const LINEARIZABLE_READ: &str = "linearizable_read";
const NON_LEARNER: &str = "non_learner";
/// A check that etcd does not have. It is listed only if it fails or if the client asks for all checks, so that the
/// response of a healthy member matches etcd's.
const DISK_SPACE: &str = "disk_space";

/// The only service that etcd registers with gRPC's health service. It stands for the whole member.
const WHOLE_MEMBER: &str = "";
/// The gRPC health service reuses a status for this time, so that many clients cause only one check per interval.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Check {
    /// Name of the check in requests and responses.
    pub(crate) name: &'static str,
    /// Reason of the failure; `None` if the check has passed.
    pub(crate) failure: Option<String>,
}

/// The service for health probes. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct HealthService {
    core: Core,
    reads: Arc<Semaphore>,
    /// Last status that the gRPC health service determined.
    status: Arc<Mutex<Option<(Instant, ServingStatus)>>>,
}

impl HealthService {
    pub(super) fn new(core: Core) -> HealthService {
        HealthService { core, reads: Arc::new(Semaphore::new(PROBE_READS_MAX)), status: Arc::default() }
    }

    /// Runs the check for `/health`.
    ///
    /// `excluded` contains the names of alarms to ignore. If it contains NOSPACE, a full disk is ignored too. With
    /// `serializable`, only this member is checked, not the cluster.
    ///
    /// # Errors
    /// The reason why the member is not healthy: "ALARM NOSPACE", "DISK FULL", "RAFT NO LEADER" or "RANGE ERROR:…".
    pub(crate) async fn health(&self, excluded: &[String], serializable: bool) -> Result<(), String> {
        let Some(reason) = self.unhealthy_reason(excluded, serializable).await else {
            self.core.metrics.health_success.inc();
            return Ok(());
        };
        self.core.metrics.health_failures.inc();
        tracing::warn!(reason, "health check failed");
        Err(reason)
    }

    async fn unhealthy_reason(&self, excluded: &[String], serializable: bool) -> Option<String> {
        let is_excluded = |name: &str| excluded.iter().any(|excluded| excluded == name);
        let alarms = self.core.alarms.list();
        if let Some(alarm) = alarms.iter().map(|alarm| alarm.alarm().as_str_name()).find(|name| !is_excluded(name)) {
            return Some(format!("ALARM {alarm}"));
        }
        if self.core.mode() == Mode::Quarantined && !is_excluded(AlarmType::Corrupt.as_str_name()) {
            return Some(format!("RANGE ERROR:{}", ApiError::Corrupt));
        }
        // A member with a full disk still serves reads. Probes that check only this member or ignore NOSPACE must
        // therefore pass, because a failure could restart the member.
        let is_full = self.core.consensus.disk_full_reason().is_some();
        if is_full && !serializable && !is_excluded(AlarmType::Nospace.as_str_name()) {
            return Some("DISK FULL".into());
        }
        if !serializable && self.core.leader() == 0 {
            return Some("RAFT NO LEADER".into());
        }
        let read = if serializable { self.read_local(WorkKind::Verify).await } else { self.read_linearizable().await };
        read.err().map(|error| format!("RANGE ERROR:{error}"))
    }

    /// Runs the check for `/livez`: `serializable_read`.
    pub(crate) async fn live_checks(&self, excluded: &[String]) -> Vec<Check> {
        // A restart would not help a member whose mode refuses reads.
        self.checks(&[SERIALIZABLE_READ], excluded, WorkKind::Verify).await
    }

    /// Runs the checks for `/readyz`: `data_corruption`, `serializable_read`, `linearizable_read` and `non_learner`.
    /// The result contains `disk_space` only if it fails or if `shows_all` is set.
    pub(crate) async fn ready_checks(&self, excluded: &[String], shows_all: bool) -> Vec<Check> {
        let names = [DATA_CORRUPTION, SERIALIZABLE_READ, LINEARIZABLE_READ, NON_LEARNER, DISK_SPACE];
        let mut checks = self.checks(&names, excluded, WorkKind::StaleRead).await;
        checks.retain(|check| check.name != DISK_SPACE || check.failure.is_some() || shows_all);
        checks
    }

    /// Returns the status of a service. As in etcd, no RPC of the health service requires a user.
    pub(crate) async fn check(&self, _: &Caller, request: HealthCheckRequest) -> Result<HealthCheckResponse, ApiError> {
        if request.service != WHOLE_MEMBER {
            return Err(ApiError::UnknownService);
        }
        Ok(response(self.status().await))
    }

    /// Returns the status of every service.
    pub(crate) async fn list(&self, _: &Caller, _: HealthListRequest) -> Result<HealthListResponse, ApiError> {
        let statuses = [(WHOLE_MEMBER.to_owned(), response(self.status().await))].into();
        Ok(HealthListResponse { statuses })
    }

    /// Returns the status of a service, and then each change of it.
    pub(crate) async fn watch(
        &self,
        _: &Caller,
        request: HealthCheckRequest,
    ) -> Result<ResponseStream<HealthCheckResponse>, ApiError> {
        if request.service != WHOLE_MEMBER {
            let unknown = Ok(response(ServingStatus::ServiceUnknown));
            return Ok(stream::iter([unknown]).chain(stream::pending()).boxed());
        }
        let statuses = stream::unfold((self.clone(), None), async |(health, last)| {
            loop {
                let status = health.status().await;
                if last != Some(status) {
                    return Some((Ok(response(status)), (health, Some(status))));
                }
                sleep(STATUS_INTERVAL).await;
            }
        });
        Ok(statuses.boxed())
    }

    /// Returns the readiness of this member. Ignores a full disk: clients send no requests to a member that is not
    /// serving, so they could not delete keys to free space.
    async fn status(&self) -> ServingStatus {
        let mut last = self.status.lock().await;
        if let Some((at, status)) = *last
            && at.elapsed() < STATUS_INTERVAL
        {
            return status;
        }
        let checks = self.ready_checks(&[DISK_SPACE.into()], false).await;
        let is_ready = checks.iter().all(|check| check.failure.is_none());
        let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
        *last = Some((Instant::now(), status));
        status
    }

    async fn checks(&self, names: &[&'static str], excluded: &[String], read: WorkKind) -> Vec<Check> {
        let mut checks = Vec::with_capacity(names.len());
        for &name in names.iter().filter(|name| !excluded.iter().any(|excluded| excluded == **name)) {
            checks.push(Check { name, failure: self.run_check(name, read).await });
        }
        checks
    }

    async fn run_check(&self, name: &str, read: WorkKind) -> Option<String> {
        match name {
            DATA_CORRUPTION => {
                let corrupt = self.core.alarms.is_raised(AlarmType::Corrupt);
                let damaged = || match self.core.mode() {
                    Mode::Quarantined => Some("the data of this member is damaged".into()),
                    Mode::Suspended => Some("a file of this member is missing".into()),
                    _ => None,
                };
                corrupt.then(|| "alarm activated: CORRUPT".into()).or_else(damaged)
            }
            DISK_SPACE => self.core.consensus.disk_full_reason(),
            SERIALIZABLE_READ => self.read_local(read).await.err().map(|error| error.to_string()),
            LINEARIZABLE_READ => self.read_linearizable().await.err().map(|error| error.to_string()),
            _ => {
                let local = self.core.members.local_id();
                let members = self.core.members.list();
                let learner = members.iter().any(|member| member.id == local && member.is_learner);
                let is_leaving = *self.core.unready_until.lock() > Some(tokio::time::Instant::now());
                let reason = if learner { "this member is a learner" } else { "this member is about to be removed" };
                (learner || is_leaving).then(|| reason.into())
            }
        }
    }

    async fn read_linearizable(&self) -> Result<(), ApiError> {
        self.within_timeout(self.core.ensure_linearizable()).await?;
        self.read_local(WorkKind::Read).await
    }

    /// Reads a key on another thread, so that a hanging disk does not block this task.
    async fn read_local(&self, work: WorkKind) -> Result<(), ApiError> {
        let (store, reads) = (self.core.admit(work)?.store.clone(), Arc::clone(&self.reads));
        let read = async {
            let permit = reads.acquire_owned().await.map_err(|_| ApiError::Stopped)?;
            run_blocking(permit, move || store.get(PROBE_KEY, 0).map_err(read_error).map(drop)).await
        };
        self.within_timeout(read).await
    }

    async fn within_timeout<T>(&self, check: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
        timeout(self.core.request_timeout, check).await.map_err(|_| ApiError::DeadlineExceeded)?
    }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}
