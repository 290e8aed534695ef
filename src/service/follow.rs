//! Following a live etcd, and taking over from it. `docs/internals/following.md` gives the reasons for each step.
//!
//! Every member has a [`Link`] to etcd, for linearizable reads and forwarded writes. The leader also imports etcd's
//! changes through the log, so all members have the same copy. The other services see this module only through
//! [`Core`], and the front ends not at all.

mod copy;
mod forward;
mod import;
mod leader;
mod leases;
pub(super) mod link;
pub(super) mod migration;
mod reads;
mod snapshot;
mod takeover;
mod users;

use std::{error::Error, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use self::{link::Link, migration::MigrationState};
use super::{cluster::membership::Membership, core::Core};
use crate::{
    apply::refused_while_following,
    error::ApiError,
    members::Following,
    proto::revgatepb::{FollowRequest, InternalRaftRequest, follow_request::Step, internal_raft_request::Request},
};

/// Pause before a failed step is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Interval at which the metrics are updated.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// Size of the changes from which on they are proposed without waiting for more, in bytes.
const STEP_BYTES: usize = 512 << 10;

/// A failed step, with a text for the operator.
type Failure = Box<dyn Error + Send + Sync>;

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
        Ok(self.core.state.members.follow.get().ok_or("the cluster does not follow")?)
    }

    /// Commits a step.
    async fn propose(&self, step: Step) -> Result<(), ApiError> {
        self.propose_at(0, step).await
    }

    /// Commits a step that is valid only at an auth revision, or at any for 0. Waits while the member is overloaded.
    async fn propose_at(&self, required_auth_revision: u64, step: Step) -> Result<(), ApiError> {
        let request = Some(Request::Follow(FollowRequest { step: Some(step) }));
        let command =
            InternalRaftRequest { request, required_term: self.term, required_auth_revision, ..Default::default() };
        let deadline = Instant::now() + self.core.request_timeout;
        loop {
            match self.core.consensus.propose(command.clone()).await {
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
        tracing::error!(reason, "stopping to follow etcd");
        self.propose(Step::Stop(reason.clone())).await.map_or_else(Into::into, |()| reason.into())
    }
}

impl Core {
    /// Returns true if etcd, and not this cluster, is the source of truth.
    pub(super) fn follows(&self) -> bool {
        let follow = &self.state.members.follow;
        follow.is_active() || (self.link.is_some() && !follow.has_taken_over())
    }

    /// Returns true if this member will follow, but does not know etcd's users yet.
    pub(super) fn awaits_copy(&self) -> bool {
        let follow = &self.state.members.follow;
        self.link.is_some() && !follow.is_active() && !follow.has_taken_over()
    }

    /// Checks that the store is in a state that the source of truth once had.
    pub(super) fn check_whole(&self) -> Result<(), ApiError> {
        if self.state.store.has_gaps() || self.awaits_copy() { Err(ApiError::NoLeader) } else { Ok(()) }
    }

    /// Returns true if this member follows, and cannot ask etcd.
    pub(super) fn lacks_source(&self) -> bool {
        self.follows() && !self.link().is_ok_and(|link| link.is_up() && self.check_whole().is_ok())
    }

    /// Like [`Core::link`], for a call of a client. Also fails while etcd belongs to another cluster.
    fn link_for_client(&self) -> Result<&Arc<Link>, ApiError> {
        let link = self.link()?;
        link.outage()
            .filter(|outage| outage.is_foreign)
            .map_or(Ok(link), |outage| Err(refused_while_following(&outage.reason)))
    }

    /// Returns the link, or the reason why this member must not use etcd.
    fn link(&self) -> Result<&Arc<Link>, ApiError> {
        if let Some(reason) = self.state.members.follow.get().and_then(|record| record.stop_reason) {
            return Err(refused_while_following(&reason));
        }
        self.link.as_ref().ok_or_else(|| refused_while_following("start this member with --follow"))
    }
}

/// Runs the tasks of a member until the cluster has taken over.
pub(super) async fn run(membership: Membership) {
    let core = &membership.core;
    let mut changes = core.state.members.follow.subscribe();
    if !core.follows() {
        if core.link.is_some() {
            tracing::warn!("ignoring --follow: this cluster has taken over from etcd");
            return;
        }
        // The other members may have the flag.
        drop(changes.wait_for(Option::is_some).await);
    }
    let work = async {
        match &core.link {
            Some(link) => _ = tokio::join!(link.maintain(&core.state.members), leader::run(&membership, link)),
            None => leader::give_way(core).await,
        }
    };
    let report = async {
        loop {
            publish_metrics(core);
            sleep(REPORT_INTERVAL).await;
        }
    };
    tokio::select! {
        () = Box::pin(work) => {}
        () = report => {}
        () = async { drop(changes.wait_for(|_| !core.follows()).await) } => {
            tracing::info!(revision = core.state.store.revision(), "took over from etcd, which must now be stopped");
        }
    }
    core.link.iter().for_each(|link| link.close());
    publish_metrics(core);
}

fn publish_metrics(core: &Core) {
    let (status, metrics) = (core.migration_status(), &core.metrics);
    metrics.follow_active.set(core.follows().into());
    metrics.follow_reachable.set(status.is_reachable.into());
    metrics.follow_lag.set(status.lag_revisions.unwrap_or(0));
    metrics.follow_stopped.set((status.state == MigrationState::Stopped).into());
}
