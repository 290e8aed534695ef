//! Following a live etcd, and taking over from it. `docs/internals/following.md` gives the reasons for each step.
//!
//! Every member has a [`Link`] to etcd, for linearizable reads and forwarded writes. The leader also imports etcd's
//! changes through the log, so all members have the same copy. The services see the link only as their authority.

mod authority;
mod copy;
mod health;
mod import;
mod leader;
mod leases;
mod link;
mod migration;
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
use super::Failure;
use crate::{
    apply::ReplicatedState,
    error::ApiError,
    member::{Core, WorkKind},
    members::Following,
    proto::revgatepb::{FollowRequest, InternalRaftRequest, follow_request::Step, internal_raft_request::Request},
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

    /// Commits a step that is valid only at an auth revision, or at any for 0. Waits while the member is overloaded.
    async fn propose_at(&self, required_auth_revision: u64, step: Step) -> Result<(), ApiError> {
        let request = Request::Follow(FollowRequest { step: Some(step) });
        let (work, request) = (WorkKind::of(&request), Some(request));
        let command =
            InternalRaftRequest { request, required_term: self.term, required_auth_revision, ..Default::default() };
        let deadline = Instant::now() + self.core.request_timeout;
        loop {
            match self.core.commit(work, command.clone()).await {
                Err(ApiError::TooManyRequests) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
                outcome => return outcome.map(drop),
            }
        }
    }

    /// Stops the following for good, because the copy is no earlier state of etcd. Returns the error for the caller.
    async fn stop(&self, what: &str) -> Failure {
        let reason = format!(
            "{what}: etcd was restored or replaced; to follow it, save a snapshot of this copy, and start again with \
             empty data dirs"
        );
        let stopped = self.propose(Step::Stop(reason.clone())).await;
        stopped
            .inspect(|()| tracing::error!(reason, "stopping to follow etcd"))
            .map_or_else(Into::into, |()| reason.into())
    }
}

/// Runs the tasks of a member until the cluster has taken over.
pub(super) async fn run(migration: Migration) {
    let Migration { core, link } = &migration;
    let mut changes = core.members.follow.subscribe();
    if !migration.is_active() {
        if link.is_some() {
            tracing::warn!("ignoring --follow: this cluster has taken over from etcd");
            return;
        }
        // The other members may have the flag.
        drop(changes.wait_for(Option::is_some).await);
    }
    let work = async {
        match link {
            Some(link) => _ = tokio::join!(link.maintain(&core.members), leader::run(core, link)),
            None => leader::give_way(core).await,
        }
    };
    let report = async {
        loop {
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
    link.iter().for_each(|link| link.close());
    publish_metrics(&migration);
}

fn publish_metrics(migration: &Migration) {
    let (status, metrics) = (migration.report(), &migration.core.metrics);
    metrics.follow_active.set(migration.is_active().into());
    metrics.follow_reachable.set(status.is_reachable.into());
    metrics.follow_lag.set(status.lag_revisions.unwrap_or(0));
    metrics.follow_stopped.set((status.state == MigrationState::Stopped).into());
}
