//! State that all services share, and the path of a write from the services to the log.

pub(super) mod blocking;
pub(super) mod caller;
pub(super) mod fair_semaphore;
pub(super) mod quota;
pub(super) mod response;
pub(super) mod system_memory;

use std::{sync::Arc, time::Duration};

use futures_util::future::Either;
use tokio::{
    sync::{Mutex, OwnedSemaphorePermit, Semaphore, oneshot},
    time::{Instant, timeout},
};

use self::{caller::Caller, quota::Quota, response::UnaryResponse};
use super::{backup::status::BackupStatus, follow::link::Link};
use crate::{
    apply::{self, Applied, ReplicatedState, Sizes, Work},
    auth::{Identity, KeyPermissions},
    config::{IntegrityConfig, Settings},
    consensus::{Consensus, ProposalCost},
    error::ApiError,
    members::ATOMIC_DELETE_LEVEL,
    metrics::Metrics,
    mvcc::KeyRange,
    proto::{
        etcdserverpb::ResponseHeader,
        revgatepb::{InternalRaftRequest, RequestHeader, internal_raft_request::Request},
    },
    watch::HubReport,
};

/// A command that reads or writes more than this number of keys is heavy: it waits for other heavy commands.
const LIGHT_COMMAND_KEYS_MAX: u64 = 1_000;
/// A command may always delete this number of keys, so that clients can free memory.
const SMALL_DELETE_KEYS_MAX: u64 = apply::DELETED_KEYS_MAX / 100;

/// State that all services share. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Core {
    pub(super) state: ReplicatedState,
    pub(super) consensus: Consensus,
    pub(super) quota: Quota,
    pub(super) metrics: Arc<Metrics>,
    pub(super) request_timeout: Duration,
    /// Held while this member raises its NOSPACE alarm.
    pub(super) raising_alarm: Arc<Mutex<()>>,
    pub(super) integrity: IntegrityConfig,
    pub(super) backup: Arc<BackupStatus>,
    /// `None` without `--follow`.
    pub(super) link: Option<Arc<Link>>,
    /// Permit for commands that read many keys. Only one of them is in the log at a time, so that small commands are
    /// applied in between.
    heavy_commands: Arc<Semaphore>,
}

impl Core {
    pub(super) fn new(config: &Settings, state: ReplicatedState, consensus: Consensus, metrics: &Metrics) -> Core {
        let shared_metrics = Arc::new(metrics.clone());
        Core {
            state,
            consensus,
            quota: Quota::new(config, metrics),
            backup: Arc::new(BackupStatus::new(Arc::clone(&shared_metrics))),
            metrics: shared_metrics,
            link: None,
            raising_alarm: Arc::default(),
            integrity: config.extended.integrity,
            request_timeout: config.request_timeout(),
            heavy_commands: Arc::new(Semaphore::new(1)),
        }
    }

    /// Returns a response header with a revision. Responses without a revision use 0.
    pub(super) fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.state.members.cluster_id(),
            member_id: self.state.members.local_id(),
            revision,
            raft_term: self.consensus.term(),
        }
    }

    /// Returns the id of the leader, or 0 if there is none or a followed etcd is unreachable.
    pub(super) fn leader(&self) -> u64 {
        if self.lacks_source() { 0 } else { self.consensus.status().leader }
    }

    /// Returns the time of this member's clock, in milliseconds since the Unix epoch.
    pub(super) fn unix_millis(&self) -> u64 {
        u64::try_from(self.state.lessor.clock().unix_time().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns a response header with the current revision.
    pub(super) fn current_header(&self) -> Option<ResponseHeader> {
        Some(self.header(self.state.store.revision()))
    }

    /// Adds the missing fields to a header from the state machine. Such a header contains only the revision.
    pub(super) fn complete(&self, header: &mut Option<ResponseHeader>) {
        *header = Some(self.header(header.as_ref().map_or(0, |header| header.revision)));
    }

    /// Returns the identity of the caller: the user of its token or, without a token, the common name in its
    /// certificate. Fails for an invalid token. While authentication is disabled, ignores tokens and returns an empty
    /// identity.
    pub(super) fn identify(&self, caller: &Caller) -> Result<Identity, ApiError> {
        if self.awaits_copy() {
            return Err(ApiError::NoLeader);
        }
        self.state.auth.identify(caller.token.as_deref(), caller.certificate_name.as_deref())
    }

    /// Checks that the caller is a known user, for requests that need no permission.
    pub(super) fn require_user(&self, caller: &Caller) -> Result<(), ApiError> {
        self.state.auth.check_user(&self.identify(caller)?.user)
    }

    /// Checks that the caller has the role `root`, for requests that affect all users.
    pub(super) fn require_admin(&self, caller: &Caller) -> Result<(), ApiError> {
        self.state.auth.check_admin(&self.identify(caller)?.user)
    }

    /// Checks that the caller may read reports on the member and its connected clients. This is allowed for operators
    /// and for users with the role `root`. Do not use this check for requests that change anything.
    pub(super) fn require_observer(&self, caller: &Caller) -> Result<(), ApiError> {
        if caller.is_operator { Ok(()) } else { self.require_admin(caller) }
    }

    /// Returns the caller's permissions on keys, for reads that do not go through the log.
    pub(super) fn permissions(&self, caller: &Caller) -> Result<KeyPermissions, ApiError> {
        self.check_not_quarantined()?;
        self.check_whole()?;
        self.state.auth.permissions(&self.identify(caller)?)
    }

    /// Checks that no permissions have changed since `permissions` was read. Call this after the revision of a read is
    /// fixed. Otherwise, a client could read data that was written after its permission was revoked.
    pub(super) fn check_unchanged(&self, permissions: &KeyPermissions) -> Result<(), ApiError> {
        self.check_whole()?;
        let is_current = self.state.auth.generation() == permissions.generation();
        if is_current { Ok(()) } else { Err(ApiError::AuthOldRevision) }
    }

    /// Returns a report on the watch streams of this member. It lists at most `streams_max` streams, those with the
    /// largest lag.
    pub(super) async fn hub_report(&self, streams_max: usize) -> Result<HubReport, ApiError> {
        let (sender, report) = oneshot::channel();
        self.state.hub.report(streams_max, move |report| {
            // Fails if the caller no longer waits for the report.
            let _ = sender.send(report);
        });
        report.await.map_err(|_| ApiError::Stopped)
    }

    /// Proposes a command of a client and waits until this member has applied it.
    pub(super) fn propose(
        &self,
        caller: &Caller,
        request: Request,
    ) -> impl Future<Output = Result<UnaryResponse<Applied>, ApiError>> {
        if !self.state.members.has_peers() || (caller.token.is_none() && caller.certificate_name.is_none()) {
            return Either::Left(self.propose_once(caller, request));
        }
        Either::Right(Box::pin(async move {
            let deadline = Instant::now() + self.request_timeout;
            loop {
                let generation = self.state.auth.generation();
                match self.propose_once(caller, request.clone()).await {
                    // The credentials were checked against outdated users or roles, so the command had no effect. This
                    // member has since applied the change, so retry.
                    Err(ApiError::AuthOldRevision | ApiError::CredentialsMissing)
                        if generation != self.state.auth.generation() && Instant::now() < deadline => {}
                    outcome => return outcome,
                }
            }
        }))
    }

    async fn propose_once(&self, caller: &Caller, request: Request) -> Result<UnaryResponse<Applied>, ApiError> {
        // An operator needs these commands to log in and to see the alarms.
        if !matches!(request, Request::Alarm(_) | Request::Authenticate(_)) {
            if self.consensus.is_held() {
                // The response would come from data that is not compared yet.
                Box::pin(self.consensus.ensure_linearizable()).await?;
            }
            self.check_not_quarantined()?;
        }
        let checked_at = if self.state.members.has_peers() { self.state.auth.revision() } else { 0 };
        let identity = self.identify(caller)?;
        let required_auth_revision = if identity.user.is_empty() { 0 } else { checked_at };
        // Apply would refuse a command without a known user as well. Refusing it here keeps it out of the log.
        self.state.auth.check_user(&identity.user)?;
        let Work { keys, kept_bytes, .. } = self.check_work(&request)?;
        let permit = match keys {
            0..=LIGHT_COMMAND_KEYS_MAX => None,
            // Boxed to keep the future of a request small, because it is moved often and few requests are heavy.
            _ => Some(Box::pin(self.wait_for_heavy_commands()).await?),
        };
        if self.follows()
            && let Some(applied) = Box::pin(self.forward(Some(caller), &request)).await?
        {
            return Ok(applied.into());
        }
        let _within_rates = self.admit_to_prefixes(&identity, &request, permit.is_none()).await?;
        let _admitted = self.admit(&identity, &request, kept_bytes).await?;
        let proposal = {
            let is_atomic = self.may_be_atomic(&request)?;
            let command = InternalRaftRequest { required_auth_revision, is_atomic, ..command(Some(identity), request) };
            self.consensus.propose_timed(command, ProposalCost { rewritten_bytes: kept_bytes, permit })
        };
        let (outcome, stages) = proposal.await;
        Ok(UnaryResponse { stages, ..outcome?.into() })
    }

    /// Returns the work of a command. Fails if it exceeds a limit.
    fn check_work(&self, request: &Request) -> Result<Work, ApiError> {
        let store = &self.state.store;
        let sizes = Sizes {
            keys_in: &|range| store.known_and_live_keys(range).0,
            // If the store cannot be read, apply fails as well.
            value_bytes: &|key| store.value_bytes(key).unwrap_or(0),
        };
        apply::check_work(request, &sizes)
    }

    /// Waits until no other heavy command is in the log.
    async fn wait_for_heavy_commands(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let permit = timeout(self.request_timeout, Arc::clone(&self.heavy_commands).acquire_owned()).await;
        permit.map_err(|_| ApiError::TooManyRequests)?.map_err(|_| ApiError::Stopped)
    }

    /// Proposes a command of the member itself and waits until this member has applied it.
    pub(super) async fn propose_own(&self, request: Request) -> Result<Applied, ApiError> {
        if self.follows()
            && let Some(applied) = Box::pin(self.forward(None, &request)).await?
        {
            return Ok(applied);
        }
        self.consensus.propose(self.own_command(request)).await
    }

    /// Like [`propose_own`](Self::propose_own), for a command that is only valid while this member is the leader in
    /// `term`.
    pub(super) async fn propose_as_leader(&self, term: u64, request: Request) -> Result<Applied, ApiError> {
        self.consensus.propose(InternalRaftRequest { required_term: term, ..self.own_command(request) }).await
    }

    /// Returns a command of the member itself. An expired lease must end, so one that is too large ends in steps.
    fn own_command(&self, request: Request) -> InternalRaftRequest {
        let is_atomic = self.may_be_atomic(&request).unwrap_or_else(|_| {
            tracing::warn!("lease has too many keys for the memory, revoking it in several revisions");
            false
        });
        InternalRaftRequest { is_atomic, ..command(None, request) }
    }

    /// Returns true for a delete or a revocation that all members can apply in one step. Fails if that step would
    /// exhaust the memory, because it would do so again at every start.
    fn may_be_atomic(&self, request: &Request) -> Result<bool, ApiError> {
        let ReplicatedState { store, lessor, members, .. } = &self.state;
        let keys = match request {
            Request::DeleteRange(delete) if !delete.prev_kv => {
                store.known_and_live_keys(&KeyRange::new(delete.key.clone(), delete.range_end.clone())).1
            }
            Request::LeaseRevoke(revoke) => lessor.key_count(revoke.id),
            _ => return Ok(false),
        };
        if members.feature_level() < ATOMIC_DELETE_LEVEL && !members.is_alone() {
            return Ok(false);
        }
        if keys > SMALL_DELETE_KEYS_MAX {
            let known_keys = store.known_and_live_keys(&KeyRange::From("\0".into())).0;
            let keys_max = self.quota.deleted_keys_max(known_keys, store.key_memory_bytes()).max(SMALL_DELETE_KEYS_MAX);
            if keys > keys_max {
                return Err(ApiError::LimitExceeded(format!(
                    "it deletes more than {keys_max} keys, which is the most that fits into the memory of this member: \
                     delete the keys in smaller ranges, and compact in between"
                )));
            }
        }
        Ok(true)
    }
}

/// Returns a command for the log. `user` is the user that sent it, or `None` for a command of the member itself.
pub(super) fn command(user: Option<Identity>, request: Request) -> InternalRaftRequest {
    let header = user.map(|user| RequestHeader { id: 0, username: user.user, auth_revision: user.revision });
    InternalRaftRequest { header, request: Some(request), ..InternalRaftRequest::default() }
}

/// Returns the error for a command that got the outcome of another kind of command, which is a bug.
pub(super) fn wrong_outcome(command: &str) -> ApiError {
    tracing::error!(command, "command returned the outcome of another command");
    ApiError::Internal(format!("{command} was applied as another command"))
}
