//! Following a live etcd, and taking over from it. `docs/internals/following.md` gives the reasons for each step.
//!
//! Every member has a [`Link`] to etcd, for linearizable reads and forwarded writes. The leader also imports etcd's
//! changes through the log, so all members have the same copy. The services see the link only as their authority.

mod authority;
mod copy;
mod freeze;
mod health;
mod import;
mod leader;
mod leases;
mod link;
mod migration;
mod proof;
mod snapshot;
pub(crate) mod source;
mod takeover;
mod users;

use std::time::Duration;

use tokio::time::{Instant, sleep};

pub(crate) use self::{
    link::Link,
    migration::{Migration, MigrationState, MigrationStatus},
};
use self::{
    link::Outage,
    proof::{Depth, Verdict},
    source::Session,
};
use super::Failure;
use crate::{
    base::{
        error::ApiError,
        proto::revgatepb::{Command, FollowRequest, command::Request, follow_request::Step},
    },
    cluster::node::{Core, WorkKind},
    store::{apply::ReplicatedState, members::Following},
};

/// Pause before a failed step is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Interval at which the metrics are updated.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// Size of the changes from which on they are proposed without waiting for more, in bytes.
const STEP_BYTES: usize = 512 << 10;

/// The member that proposes a step.
#[derive(Clone, Copy)]
struct Follower<'a> {
    core: &'a Core,
    link: &'a Link,
    /// Term in which the member leads, or 0 if its steps are valid in any term.
    term: u64,
}

impl Follower<'_> {
    /// Returns the replicated state, or an error if the cluster does not follow.
    fn record(&self) -> Result<Following, Failure> {
        Ok(self.core.members.follow.get().ok_or("the cluster does not follow")?)
    }

    /// Returns the state, if the mode allows imports.
    fn state(&self) -> Result<&ReplicatedState, ApiError> {
        self.core.admit(WorkKind::Import)
    }

    /// Returns true until the cluster has taken over.
    fn follows(&self) -> bool {
        !self.core.members.follow.has_taken_over()
    }

    /// Commits a step.
    async fn propose(&self, step: Step) -> Result<(), ApiError> {
        self.propose_at(0, step).await
    }

    /// Commits a step that is valid only at an auth revision, or at any for 0.
    async fn propose_at(&self, required_auth_revision: u64, step: Step) -> Result<(), ApiError> {
        self.propose_as(Command { required_auth_revision, ..Default::default() }, step).await
    }

    /// Commits a step with the other fields of `command`. Waits while the member is overloaded or its disk is full.
    async fn propose_as(&self, command: Command, step: Step) -> Result<(), ApiError> {
        let request = Request::Follow(FollowRequest { step: Some(step) });
        let (work, request) = (WorkKind::of(&request), Some(request));
        let command = Command { request, required_term: self.term, ..command };
        let deadline = Instant::now() + self.core.request_timeout;
        loop {
            match self.core.commit(work, command.clone()).await {
                Err(ApiError::TooManyRequests | ApiError::DiskFull(_)) if Instant::now() < deadline => {
                    sleep(RETRY_PAUSE).await
                }
                outcome => return outcome.map(drop),
            }
        }
    }

    /// Refuses a new connection to an etcd with another history, so that no read or write of a client reaches it.
    async fn accept(self, session: Session) -> Result<(), Outage> {
        if self.core.members.follow.is_stopped() {
            return Ok(());
        }
        match Box::pin(self.compare(&session, Depth::Thorough)).await.map_err(|error| error.to_string())? {
            Verdict::Differs(what) => Err(Outage { reason: what.clone(), is_foreign: true, difference: Some(what) }),
            Verdict::Continues | Verdict::Unknown => Ok(()),
        }
    }

    /// Stops the following for good, because the copy is no earlier state of etcd. Returns the error for the caller.
    async fn stop(&self, what: &str) -> Failure {
        let reason = format!(
            "{what}: etcd was emptied, restored or replaced; this copy keeps its data and its users, and may be the last \
             one: see docs/moving-from-etcd.md#if-etcd-is-lost"
        );
        let stopped = self.propose(Step::Stop(reason.clone())).await;
        stopped
            .inspect(|()| tracing::error!(reason, "stopping to follow etcd"))
            .map_or_else(Into::into, |()| reason.into())
    }
}

/// Runs the tasks of a member.
pub(super) async fn run(migration: Migration) {
    let Migration { core, link } = &migration;
    let mut changes = core.members.follow.subscribe();
    if !migration.is_active() {
        if let Some(link) = link {
            tracing::warn!("this cluster has taken over from etcd: --follow only checks that etcd stays frozen");
            return link.with(core).guard_freeze(None).await;
        }
        // The other members may have the flag.
        drop(changes.wait_for(Option::is_some).await);
    }
    let work = async {
        match link {
            Some(link) => {
                let prove = |session| link.with(core).accept(session);
                tokio::join!(link.maintain(&core.members, prove), leader::run(core, link));
            }
            None => leader::give_way(core).await,
        }
    };
    let mut source_cluster_id = None;
    let report = async {
        loop {
            source_cluster_id = core.members.follow.get().map(|record| record.source_cluster_id).or(source_cluster_id);
            publish_metrics(&migration);
            sleep(REPORT_INTERVAL).await;
        }
    };
    tokio::select! {
        () = Box::pin(work) => {}
        () = report => {}
        () = async { drop(changes.wait_for(|_| !migration.is_active()).await) } => {
            tracing::info!(revision = core.figures().revision(), "took over from etcd, which must now be stopped");
        }
    }
    publish_metrics(&migration);
    if let Some(link) = link {
        link.close();
        link.with(core).guard_freeze(source_cluster_id).await;
    }
}

fn publish_metrics(migration: &Migration) {
    let (status, metrics) = (migration.report(), &migration.core.metrics);
    if let Some(link) = &migration.link {
        let is_behind = status.state == MigrationState::Following && status.source_revision > Some(status.revision);
        link.set_behind(is_behind.then_some(status.revision));
        metrics.follow_stalled.set(link.stalled_for().as_secs() as i64);
    }
    metrics.follow_active.set(migration.is_active().into());
    metrics.follow_reachable.set(status.is_reachable.into());
    metrics.follow_lag.set(status.lag_revisions.unwrap_or(0));
    metrics.follow_stopped.set((status.state == MigrationState::Stopped).into());
}
