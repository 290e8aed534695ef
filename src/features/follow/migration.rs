//! The service with which operators watch the move from etcd, finish it, or undo an unfinished takeover.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{
    Failure, Follower, Link,
    source::{Session, is_freeze},
};
use crate::{
    base::{
        error::ApiError,
        proto::revgatepb::{Command, RequestHeader, follow_request::Step},
    },
    cluster::node::{Caller, Core, Mode, WorkKind, audit::AuditedChange},
    store::members::Following,
};

/// Time without an imported revision after which a copy that is behind reports a problem.
pub(super) const STALLED_TIME_MIN: Duration = Duration::from_secs(10);
const ABORTED: &str = "it was aborted, and the cluster keeps following";

/// The stage of the move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum MigrationState {
    /// The cluster has never followed.
    None,
    Copying,
    Following,
    /// A takeover is in progress, or is being undone.
    Finishing,
    /// etcd was restored or replaced, or another cluster has frozen it.
    Stopped,
    Finished,
}

impl MigrationState {
    pub(crate) fn name(self) -> &'static str {
        match self {
            MigrationState::None => "none",
            MigrationState::Copying => "copying",
            MigrationState::Following => "following",
            MigrationState::Finishing => "finishing",
            MigrationState::Stopped => "stopped",
            MigrationState::Finished => "finished",
        }
    }
}

/// The state of the move, as one member sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MigrationStatus {
    pub(crate) state: MigrationState,
    pub(crate) endpoints: Vec<String>,
    pub(crate) source_cluster_id: Option<String>,
    pub(crate) is_reachable: bool,
    pub(crate) is_read_only: bool,
    pub(crate) revision: i64,
    /// The newest revision that etcd has reported.
    pub(crate) source_revision: Option<i64>,
    /// `None` while etcd is unreachable, because etcd may have newer revisions.
    pub(crate) lag_revisions: Option<i64>,
    pub(crate) equal_hash: Option<EqualHashStatus>,
    pub(crate) problem: Option<String>,
    /// The kinds of alarms that etcd has, apart from a freeze.
    #[serde(default)]
    pub(crate) source_alarms: BTreeSet<String>,
    /// Time for which the copy has been behind without importing a revision.
    #[serde(default)]
    pub(crate) stalled_seconds: u64,
    /// Log index at which this process last saw a takeover aborted or given up.
    #[serde(default)]
    pub(crate) abort_index: u64,
}

/// The last hash of the keys that was equal on both sides.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct EqualHashStatus {
    pub(crate) revision: i64,
    pub(crate) hash: u32,
    pub(crate) age_seconds: u64,
}

/// The service for the move from etcd. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Migration {
    pub(crate) core: Core,
    /// `None` without `--follow`.
    pub(crate) link: Option<Arc<Link>>,
}

impl Migration {
    /// Returns true if etcd, and not this cluster, is the source of truth.
    pub(super) fn is_active(&self) -> bool {
        let follow = &self.core.members.follow;
        follow.is_active() || (self.link.is_some() && !follow.has_taken_over())
    }

    pub(crate) fn report(&self) -> MigrationStatus {
        let (follow, revision) = (&self.core.members.follow, self.core.figures().revision());
        let (record, link) = (follow.get(), self.link.as_ref().filter(|_| self.is_active()));
        let outage = link.and_then(|link| link.outage());
        let state = match &record {
            _ if follow.has_taken_over() => MigrationState::Finished,
            _ if !self.is_active() => MigrationState::None,
            _ if outage.as_ref().is_some_and(|outage| outage.is_foreign) => MigrationState::Stopped,
            Some(Following { stop_reason: Some(_), .. }) => MigrationState::Stopped,
            None | Some(Following { gaps_below: Some(_), .. }) => MigrationState::Copying,
            Some(record) if record.held_in_term.is_some() || record.must_thaw => MigrationState::Finishing,
            Some(_) => MigrationState::Following,
        };
        let stop_reason = record.as_ref().and_then(|record| record.stop_reason.clone());
        let unlinked =
            (self.is_active() && link.is_none()).then(|| "this member was started without --follow".to_owned());
        let source_revision = link.and_then(|link| link.source_revision());
        let alarms = link.map(|link| link.alarms.lock().clone()).unwrap_or_default();
        let stalled = link.map(|link| link.stalled_for()).unwrap_or_default();
        MigrationStatus {
            state,
            endpoints: link.map(|link| link.endpoints.clone()).unwrap_or_default(),
            source_cluster_id: record.as_ref().map(|record| format!("{:x}", record.source_cluster_id)),
            is_reachable: link.is_some() && outage.is_none(),
            is_read_only: link.is_some_and(|link| link.is_read_only),
            revision,
            source_revision,
            lag_revisions: source_revision.filter(|_| outage.is_none()).map(|source| (source - revision).max(0)),
            equal_hash: record.and_then(|record| record.equal_hash).map(|equal| EqualHashStatus {
                revision: equal.revision,
                hash: equal.hash,
                age_seconds: self.core.unix_millis().saturating_sub(equal.millis) / 1_000,
            }),
            problem: stop_reason
                .or(unlinked)
                .or(outage.map(|outage| outage.reason))
                .or_else(|| link?.problem.lock().clone())
                .or_else(|| {
                    (stalled >= STALLED_TIME_MIN)
                        .then(|| format!("the copy has made no progress for {} s", stalled.as_secs()))
                })
                .or_else(|| self.link.as_ref()?.ended_freeze.lock().clone()),
            source_alarms: alarms
                .iter()
                .filter(|alarm| !is_freeze(alarm))
                .map(|alarm| alarm.alarm().as_str_name().into())
                .collect(),
            stalled_seconds: stalled.as_secs(),
            abort_index: follow.release_index(),
        }
    }

    /// Returns true before the first copy. No users are known then, so everyone may ask why it is missing.
    pub(crate) fn is_status_public(&self) -> bool {
        self.core.mode() == Mode::AwaitingCopy
    }

    /// Returns the state of the move.
    pub(crate) fn status(&self, caller: &Caller) -> Result<MigrationStatus, ApiError> {
        if !self.is_status_public() {
            self.core.require_observer(caller)?;
        }
        Ok(self.report())
    }

    /// Takes over from etcd. Has no effect after a takeover.
    pub(crate) async fn finish(&self, caller: &Caller) -> Result<MigrationStatus, ApiError> {
        let Some(follower) = self.follower(caller).await? else { return Ok(self.report()) };
        let audited = AuditedChange::begin(&self.core, caller, "finish migration");
        let outcome = match Box::pin(follower.finish(self.report())).await {
            // Another request may have finished first.
            Err(error) if follower.follows() => Err(refused(format!("cannot take over: {error}"))),
            _ => Ok(self.report()),
        };
        audited.end(None, outcome.as_ref().err());
        outcome
    }

    /// Gives up a takeover that has not ended, and thaws etcd.
    pub(crate) async fn abort(&self, caller: &Caller) -> Result<MigrationStatus, ApiError> {
        let too_late = || refused("cannot abort: this cluster has taken over, and etcd lacks the writes since".into());
        let follower = self.follower(caller).await?.ok_or_else(too_late)?;
        let audited = AuditedChange::begin(&self.core, caller, "abort migration");
        let outcome = match Box::pin(follower.abort()).await {
            _ if !follower.follows() => Err(too_late()),
            Err(error) => Err(refused(format!("cannot abort: {error}"))),
            Ok(()) => Ok(self.report()),
        };
        audited.end(None, outcome.as_ref().err());
        outcome
    }

    /// Checks a request. Returns `None` if the cluster has taken over.
    async fn follower(&self, caller: &Caller) -> Result<Option<Follower<'_>>, ApiError> {
        let core = &self.core;
        core.confirm(WorkKind::Control).await?;
        if core.mode() == Mode::AwaitingCopy {
            return Err(refused("the copy of etcd has not begun: see revgate migrate status".into()));
        }
        core.require_admin(caller)?;
        match &self.link {
            _ if core.members.follow.has_taken_over() => Ok(None),
            Some(link) => Ok(Some(Follower { core, link, term: 0 })),
            None => Err(refused("this member does not follow an etcd: it was started without --follow".into())),
        }
    }
}

fn refused(why: String) -> ApiError {
    ApiError::MembershipRefused(why)
}

impl Follower<'_> {
    async fn finish(&self, status: MigrationStatus) -> Result<(), Failure> {
        if let MigrationState::Copying | MigrationState::Stopped = status.state {
            let problem = status.problem.unwrap_or_else(|| "wait until the copy is complete".into());
            return Err(format!("the state is {}: {problem}", status.state.name()).into());
        }
        // The leader of this term applies each later entry itself, so it sees an abort that precedes the `Hold`.
        let in_term = Follower { term: self.core.consensus.term(), ..*self };
        let began_index = self.core.consensus.status().applied.max(status.abort_index);
        self.core.enter(WorkKind::TakeOver).await?;
        if self.record()?.held_in_term.is_none() {
            let follow = &self.core.members.follow;
            let aborted = async { drop(follow.subscribe().wait_for(|_| follow.release_index() > began_index).await) };
            tokio::select! {
                biased;
                () = aborted => return Err(ABORTED.into()),
                prepared = self.prepare() => prepared?,
            }
            in_term.hold(began_index).await?;
        }
        let attempt = self.record()?.attempt;
        self.wait_for(|record| record.attempt != attempt || record.held_in_term.is_none()).await?;
        if !self.follows() {
            return Ok(());
        }
        let reason = self.link.last_release.lock().clone().filter(|(released, _)| *released == attempt);
        let reason = reason.map_or_else(|| "the log of the leader has the reason".into(), |(_, reason)| reason);
        let state = match self.wait_for(|record| !record.must_thaw).await {
            Ok(()) => "etcd accepts writes again",
            Err(_) => "etcd may refuse writes until this cluster reaches it",
        };
        Err(format!("the attempt was given up ({reason}), and {state}: repeat the command").into())
    }

    /// Checks the alarms of both sides, and verifies the copy.
    async fn prepare(&self) -> Result<(), Failure> {
        let core = self.core;
        if let Some(alarm) = core.alarms.list().first() {
            return Err(format!("this cluster has the alarm {}", alarm.alarm().as_str_name()).into());
        }
        let session = self.session().await;
        let session = session.map_err(|error| format!("{error}; see docs/moving-from-etcd.md#if-following-stops"))?;
        let alarms = timeout(core.request_timeout, session.alarms()).await.map_err(|_| "etcd does not respond")??;
        self.check_alarms(&alarms, self.record()?.attempt)?;
        tracing::info!(step = %"verify", "migration step");
        self.verify(&session).await?;
        // Writes are held only for the revisions that arrive from now on.
        Ok(core.ensure_linearizable().await.map(drop)?)
    }

    /// Begins an attempt, which fails if an abort follows `began_index` in the log.
    async fn hold(&self, began_index: u64) -> Result<(), Failure> {
        let attempt = self.record()?.attempt.checked_add(1).ok_or("too many attempts")?;
        tracing::info!(step = %"hold", attempt, "migration step");
        let header = Some(RequestHeader { id: began_index, ..Default::default() });
        match self.propose_as(Command { header, ..Default::default() }, Step::Hold(attempt)).await {
            Ok(()) => Ok(()),
            // Another command has begun an attempt.
            Err(_) if self.record()?.held_in_term.is_some() => Ok(()),
            // The step may still arrive, and must not take over after this command has failed.
            Err(error) => match (Follower { term: 0, ..*self }).release().await {
                Ok(_) => Err(format!("{error}: repeat the command").into()),
                Err(_) => Err(format!("the outcome is not known yet ({error}): see revgate migrate status").into()),
            },
        }
    }

    /// Keeps each `finish` that has begun from taking over. Returns the last attempt.
    async fn release(&self) -> Result<u32, Failure> {
        loop {
            let attempt = self.record()?.attempt;
            match self.propose(Step::Release(attempt)).await {
                Err(_) if self.record()?.attempt != attempt => {}
                released => return Ok(released.map(|()| attempt)?),
            }
        }
    }

    async fn abort(&self) -> Result<(), Failure> {
        let attempt = self.release().await?;
        if attempt > 0 {
            self.thaw(&self.session().await?, attempt).await?;
            // The `Hold` of an aborted command may have followed. The leader releases it.
            match self.propose(Step::Thawed(attempt)).await {
                Err(_) if self.record()?.attempt != attempt => {}
                thawed => thawed?,
            }
        }
        Ok(())
    }

    async fn session(&self) -> Result<Session, Failure> {
        let outage = || self.link.outage().map_or_else(|| "etcd is unreachable".into(), |outage| outage.reason);
        Ok(timeout(self.link.probe_timeout, self.link.session()).await.map_err(|_| outage())?)
    }

    /// Waits until the state meets a condition, or the cluster has taken over.
    async fn wait_for(&self, is_met: impl Fn(&Following) -> bool) -> Result<(), Failure> {
        let mut steps = self.core.members.follow.subscribe();
        let met = async { steps.wait_for(|record| record.as_ref().is_none_or(&is_met)).await.map(drop) };
        let met = timeout(2 * self.core.request_timeout, met).await;
        Ok(met.map_err(|_| "the outcome is not known yet: see revgate migrate status")??)
    }
}
