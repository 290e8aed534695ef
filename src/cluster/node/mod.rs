//! This member: its mode, the gate to its store and its log, and the authority for its writes.
//!
//! The replicated state is private to this module. Services and features get it from the gate, for a named kind of work.

pub(crate) mod audit;
mod authority;
mod caller;
mod clocks;
mod copies;
pub(crate) mod expiry;
mod failures;
mod fair_semaphore;
mod figures;
mod gate;
pub(crate) mod headroom;
pub(crate) mod history_advice;
mod idempotency;
mod leases;
mod levels;
mod memory;
mod mode;
pub(crate) mod nospace_alarm;
pub(crate) mod quota;
mod response;
pub(crate) mod space_rule;
pub(crate) mod write_pacer;
mod writes;

use std::{net::SocketAddr, ops::Deref, sync::Arc, time::Duration};

use tokio::{
    sync::{Mutex, Semaphore, oneshot, watch},
    time::Instant,
};

pub(crate) use self::{
    authority::{Authority, LiveLease, Pending, Raft},
    caller::Caller,
    fair_semaphore::{ClientKey, FairPermit, FairSemaphore},
    gate::WorkKind,
    leases::{BATCH_RENEWALS_MAX, Ttls},
    mode::Mode,
    response::{ResponseStream, UnaryResponse, read_error},
    writes::{command, wrong_outcome},
};
use self::{failures::WriteFailures, headroom::SpaceQueue, mode::ModeState, quota::Quota, write_pacer::WritePacer};
use crate::{
    base::{clock::Clock, config::Settings, error::ApiError, metrics::Metrics, proto::etcdserverpb::ResponseHeader},
    cluster::consensus::Consensus,
    store::{
        apply::{Alarms, ReplicatedState},
        auth::{Identity, KeyPermissions, oidc::OidcTokens},
        lease::LEASES_MAX,
        limits::{Client, SharedLimits},
        members::Members,
        mvcc::FileSnapshot,
        watch::{HubReport, StreamClient, WatchStream},
    },
};

/// State that all services and features share. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Core(Arc<CoreFields>);

impl Deref for Core {
    type Target = CoreFields;

    fn deref(&self) -> &CoreFields {
        &self.0
    }
}

#[derive(Debug)]
pub(crate) struct CoreFields {
    state: ReplicatedState,
    modes: ModeState,
    failures: WriteFailures,
    /// The followed etcd; `None` without `--follow`.
    source: Option<Arc<dyn Authority>>,
    pub(crate) members: Arc<Members>,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) consensus: Consensus,
    pub(crate) limits: SharedLimits,
    pub(crate) quota: Quota,
    pub(crate) space_queue: SpaceQueue,
    pub(crate) write_pacer: WritePacer,
    pub(crate) metrics: Metrics,
    pub(crate) settings: Settings,
    pub(crate) request_timeout: Duration,
    /// End of the time in which the member fails its readiness probe, so that clients leave before its removal.
    pub(crate) unready_until: crate::base::sync::Mutex<Option<Instant>>,
    /// Term in which leases count down on this member; `None` while it is not the leader.
    primary: watch::Sender<Option<u64>>,
    idempotency_limits: idempotency::IdempotencyLimits,
    /// Revision at which this member last raised its NOSPACE alarm. Held while it raises the alarm.
    raising_alarm: Mutex<Option<i64>>,
    /// Held while the store rises to the minimum feature level, so that concurrent writes share one log entry.
    raising_level: Mutex<()>,
    /// Permit for commands that read many keys. Only one of them is in the log at a time, so that small commands are
    /// applied in between.
    heavy_commands: Arc<Semaphore>,
}

/// Returns true if no client has ever stored a key, a user, a role or a quota.
pub(crate) fn is_unused(state: &ReplicatedState, settings: &Settings) -> bool {
    crate::store::apply::is_unused(&state.store, &state.auth, &state.members, settings.root_password.is_some())
}

impl Core {
    pub(crate) fn new(
        settings: &Settings,
        state: ReplicatedState,
        consensus: Consensus,
        source: Option<Arc<dyn Authority>>,
        metrics: &Metrics,
    ) -> Core {
        Core(Arc::new(CoreFields {
            members: Arc::clone(&state.members),
            alarms: Arc::clone(&state.alarms),
            limits: SharedLimits::new(state.hub.limit(), LEASES_MAX, state.store.memory(), metrics),
            quota: Quota::new(settings, state.store.memory(), metrics),
            state,
            modes: ModeState::default(),
            failures: WriteFailures::default(),
            source,
            consensus,
            space_queue: SpaceQueue::default(),
            write_pacer: WritePacer::new(metrics),
            metrics: metrics.clone(),
            settings: settings.clone(),
            request_timeout: settings.request_timeout(),
            unready_until: crate::base::sync::Mutex::default(),
            primary: watch::Sender::default(),
            idempotency_limits: Default::default(),
            raising_alarm: Mutex::default(),
            raising_level: Mutex::default(),
            heavy_commands: Arc::new(Semaphore::new(1)),
        }))
    }

    /// Returns a response header with a revision. Responses without a revision use 0.
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.members.cluster_id(),
            member_id: self.members.local_id(),
            revision,
            raft_term: self.consensus.term(),
        }
    }

    /// Returns the time of this member's clock, in milliseconds since the Unix epoch.
    pub(crate) fn unix_millis(&self) -> u64 {
        u64::try_from(self.clock().unix_time().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns a response header with the current revision.
    pub(crate) fn current_header(&self) -> Option<ResponseHeader> {
        Some(self.header(self.state.store.revision()))
    }

    /// Adds the missing fields to a header from the state machine. Such a header contains only the revision.
    pub(crate) fn complete(&self, header: &mut Option<ResponseHeader>) {
        *header = Some(self.header(header.as_ref().map_or(0, |header| header.revision)));
    }

    /// Returns the identity of the caller: the user of its token or, without a token, the common name in its
    /// certificate. Fails for an invalid token. While authentication is disabled, ignores tokens and returns an empty
    /// identity.
    pub(crate) fn identify(&self, caller: &Caller) -> Result<Identity, ApiError> {
        self.admit(WorkKind::Identify)?.auth.identify(caller.token.as_deref(), caller.certificate_name.as_deref())
    }

    /// Returns the caller as limits and logs know it. An invalid token counts as no login.
    pub(crate) fn client(&self, caller: &Caller, address: SocketAddr) -> Client {
        Client::new(&self.identify(caller).unwrap_or_default().user, Some(address))
    }

    /// Checks that the caller is a known user, for requests that need no permission.
    pub(crate) fn require_user(&self, caller: &Caller) -> Result<(), ApiError> {
        self.state.auth.check_user(&self.identify(caller)?.user)
    }

    /// Checks that the caller has the role `root`, for requests that affect all users.
    pub(crate) fn require_admin(&self, caller: &Caller) -> Result<(), ApiError> {
        self.state.auth.check_admin(&self.identify(caller)?.user)
    }

    /// Checks that the caller may read reports on the member and its connected clients. This is allowed for operators
    /// and for users with the role `root`. Do not use this check for requests that change anything.
    pub(crate) fn require_observer(&self, caller: &Caller) -> Result<(), ApiError> {
        if caller.is_operator { Ok(()) } else { self.require_admin(caller) }
    }

    pub(crate) fn has_authentication(&self) -> bool {
        self.state.auth.is_enabled()
    }

    pub(crate) fn is_unused(&self) -> bool {
        is_unused(&self.state, &self.settings)
    }

    /// Returns true if a report for this observer must omit the names of keys and users.
    pub(crate) fn hides_names_from(&self, caller: &Caller) -> bool {
        self.has_authentication() && self.require_admin(caller).is_err()
    }

    /// Returns the caller's permissions on keys, for reads that do not go through the log.
    pub(crate) fn permissions(&self, caller: &Caller) -> Result<KeyPermissions, ApiError> {
        Ok(self.authorize(WorkKind::StaleRead, caller)?.1)
    }

    /// Returns the identity and the permissions of the caller, both of one auth revision.
    pub(crate) fn authorize(&self, work: WorkKind, caller: &Caller) -> Result<(Identity, KeyPermissions), ApiError> {
        let auth = &self.admit(work)?.auth;
        loop {
            let (generation, identity) = (auth.generation(), self.identify(caller)?);
            match auth.permissions(&identity) {
                Err(ApiError::AuthOldRevision) if generation != auth.generation() => {}
                permissions => return Ok((identity, permissions?)),
            }
        }
    }

    /// Returns true if the token is meant as one of the OIDC issuer.
    pub(crate) fn is_oidc(&self, token: &str) -> bool {
        self.state.auth.oidc_for(token).is_some()
    }

    pub(crate) fn oidc(&self) -> Option<&Arc<OidcTokens>> {
        self.state.auth.oidc()
    }

    /// Checks that the caller still has `permissions`. Call this after the revision of a read is
    /// fixed. Otherwise, a client could read data that was written after its permission was revoked.
    pub(crate) fn check_unchanged(&self, caller: &Caller, permissions: &KeyPermissions) -> Result<(), ApiError> {
        let is_current = self.admit(WorkKind::StaleRead)?.auth.generation() == permissions.generation()
            || self.permissions(caller).is_ok_and(|current| current.has_roles_of(permissions));
        if is_current { Ok(()) } else { Err(ApiError::AuthOldRevision) }
    }

    /// Removes the names of the users from a report, unless the caller may see them.
    pub(crate) fn hide_users(&self, caller: &Caller, mut report: HubReport) -> HubReport {
        if self.hides_names_from(caller) {
            report.streams.iter_mut().for_each(|stream| stream.client.user = Box::default());
        }
        report
    }

    /// Opens a stream without watches. Each watch and each delivery must pass the gate.
    pub(crate) fn open_stream(&self, client: StreamClient) -> WatchStream {
        self.state.hub.open_stream(client)
    }

    /// Returns a report on the watch streams of this member. It lists at most `streams_max` streams, those with the
    /// largest lag.
    pub(crate) async fn hub_report(&self, streams_max: usize) -> Result<HubReport, ApiError> {
        let (sender, report) = oneshot::channel();
        self.state.hub.report(streams_max, move |report| {
            // Fails if the caller no longer waits for the report.
            let _ = sender.send(report);
        });
        report.await.map_err(|_| ApiError::Stopped)
    }

    /// Returns true if this member is not the only voter.
    pub(crate) fn has_other_voters(&self) -> bool {
        self.members.voters().iter().any(|id| *id != self.members.local_id())
    }

    #[cfg(test)]
    pub(crate) fn quota_mut(&mut self) -> Option<&mut Quota> {
        Some(&mut Arc::get_mut(&mut self.0)?.quota)
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        &**self.state.lessor.clock()
    }

    /// Waits until the data file has all applied entries.
    pub(crate) async fn flush(&self) -> Result<(), ApiError> {
        let (sender, flushed) = oneshot::channel();
        self.state.store.flush(Box::new(move |result| drop(sender.send(result))));
        flushed.await.map_err(|_| ApiError::Stopped)?.map(drop).map_err(read_error)
    }

    /// Returns a snapshot of the data file with all applied entries.
    pub(crate) async fn snapshot(&self, work: WorkKind) -> Result<FileSnapshot, ApiError> {
        self.admit(work)?;
        self.flush().await?;
        let file = self.state.store.snapshot().map_err(read_error)?;
        self.admit(work).map(|_| file)
    }
}
