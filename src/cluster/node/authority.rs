//! The authority decides on writes, linearizable reads and leases. It is this cluster's Raft, or a followed etcd.

use std::{fmt::Debug, future::pending, time::Duration};

use bytes::Bytes;
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Either},
};
use tokio::time::{Instant, sleep};

use super::{Caller, Core, Mode, Ttls, UnaryResponse, WorkKind};
use crate::{
    base::{
        error::ApiError,
        proto::{
            peerpb::{LeaseRequest, LeaseResponse},
            revgatepb::command::Request,
        },
    },
    store::apply::{Applied, ReplicatedState},
};

pub(crate) type Pending<'a, T> = BoxFuture<'a, Result<T, ApiError>>;
/// The TTLs of a lease and its first keys; `None` if it has ended.
pub(crate) type LiveLease = Option<(LeaseResponse, Vec<Bytes>)>;

pub(crate) trait Authority: Debug + Send + Sync {
    /// Executes a command, and waits until this member has its effects. A command of the member itself has no caller.
    fn write<'a>(
        &'a self,
        core: &'a Core,
        caller: Option<&'a Caller>,
        request: Request,
    ) -> Pending<'a, UnaryResponse<Applied>>;
    /// Waits until this member has every write that was acknowledged before the call.
    fn catch_up<'a>(&'a self, core: &'a Core) -> Pending<'a, ()>;
    /// Renews the leases that the caller may renew.
    fn renew<'a>(&'a self, core: &'a Core, caller: &'a Caller, ids: &'a [i64]) -> Pending<'a, Ttls>;
    fn lease<'a>(&'a self, core: &'a Core, id: i64, keys_max: usize) -> Pending<'a, LiveLease>;
    fn lease_ids<'a>(&'a self, core: &'a Core) -> Pending<'a, Vec<i64>>;

    /// Returns false if calls fail although this cluster has a leader.
    fn is_reachable(&self) -> bool {
        true
    }

    fn is_read_only(&self) -> bool {
        false
    }
}

/// The authority of this cluster's own log.
#[derive(Debug)]
pub(crate) struct Raft;

impl Authority for Raft {
    fn write<'a>(
        &'a self,
        core: &'a Core,
        caller: Option<&'a Caller>,
        request: Request,
    ) -> Pending<'a, UnaryResponse<Applied>> {
        match caller {
            Some(caller) => core.commit_for(caller, request, None),
            None => {
                let (command, cost) = core.own_command(request);
                Box::pin(async move { core.consensus.propose_timed(command, cost).await.0.map(Into::into) })
            }
        }
    }

    fn catch_up<'a>(&'a self, core: &'a Core) -> Pending<'a, ()> {
        core.consensus.ensure_linearizable().boxed()
    }

    fn renew<'a>(&'a self, core: &'a Core, caller: &'a Caller, ids: &'a [i64]) -> Pending<'a, Ttls> {
        core.renew_on_leader(caller, ids).boxed()
    }

    fn lease<'a>(&'a self, core: &'a Core, id: i64, keys_max: usize) -> Pending<'a, LiveLease> {
        Box::pin(async move {
            let ttls = core.ask_leader(LeaseRequest { id, renew: false }).await?;
            let keys = core.state.lessor.first_keys(id, keys_max, usize::MAX).ok().filter(|_| ttls.found);
            Ok(keys.map(|(keys, _)| (ttls, keys)))
        })
    }

    fn lease_ids<'a>(&'a self, core: &'a Core) -> Pending<'a, Vec<i64>> {
        Box::pin(async { Ok(core.state.lessor.ids()) })
    }
}

impl Core {
    /// Returns the followed etcd, until the cluster has taken over.
    pub(super) fn source(&self) -> Option<&dyn Authority> {
        self.source.as_deref().filter(|_| !self.members.follow.has_taken_over())
    }

    /// Passes the gate, and returns the authority.
    pub(crate) async fn authority(&self, work: WorkKind) -> Result<&dyn Authority, ApiError> {
        self.enter(work).await.map(|_| self.source().unwrap_or(&Raft))
    }

    /// Returns the state once it has every write that was acknowledged before this call.
    pub(crate) async fn ensure_linearizable(&self) -> Result<&ReplicatedState, ApiError> {
        self.authority(WorkKind::Read).await?.catch_up(self).await?;
        self.admit(WorkKind::Read)
    }

    /// Returns the state for a serializable or a linearizable read.
    pub(crate) async fn read(&self, serializable: bool) -> Result<&ReplicatedState, ApiError> {
        if serializable { self.admit(WorkKind::StaleRead) } else { self.ensure_linearizable().await }
    }

    /// Returns the id of the leader, or 0 if there is none or this member cannot ask its authority.
    pub(crate) fn leader(&self) -> u64 {
        if self.reaches_authority() { self.consensus.status().leader } else { 0 }
    }

    fn reaches_authority(&self) -> bool {
        !matches!(self.mode(), Mode::AwaitingCopy | Mode::Copying | Mode::Unlinked | Mode::Detached)
            && self.source().is_none_or(Authority::is_reachable)
    }

    /// Returns a future that resolves after [`Core::leader`] has been 0 for `limit` without interruption.
    pub(crate) fn leaderless(&self, limit: Duration) -> impl Future<Output = ()> + use<> {
        let consensus = self.consensus.clone();
        let without_leader = async move { consensus.leaderless(limit).await };
        if self.mode() == Mode::Serving {
            return Either::Left(without_leader);
        }
        let (core, mut seen) = (self.clone(), Instant::now());
        let without_authority = async move {
            while core.mode() != Mode::Serving {
                if core.reaches_authority() {
                    seen = Instant::now();
                } else if seen.elapsed() >= limit {
                    return;
                }
                sleep(limit / 3).await;
            }
            pending().await
        };
        // Boxed, because each watch stream holds this future.
        Either::Right(Box::pin(async {
            tokio::select! { () = without_leader => {}, () = without_authority => {} }
        }))
    }
}
