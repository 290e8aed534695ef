//! The followed etcd as the authority: it executes writes and renewals, and confirms reads.
//!
//! A write is sent again only if it provably had no effect. It responds once the local copy has its revision. During a
//! takeover it waits, and then goes to the side that accepts writes.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    Follower, Link, RETRY_PAUSE,
    source::{Session, SourceError},
};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{self as pb, AlarmType},
            peerpb::LeaseResponse,
            revgatepb::{command::Request, follow_request::Step},
        },
    },
    cluster::node::{Authority, Caller, Core, LiveLease, Pending, Raft, Ttls, UnaryResponse, WorkKind},
    store::{
        apply::{self, Applied, ReplicatedState, refused_while_following},
        members::Following,
    },
};

/// Time without an import after which a full disk counts as the cause.
const STALLED_TIME_MIN: Duration = Duration::from_secs(2);

impl Link {
    pub(super) fn with<'a>(&'a self, core: &'a Core) -> Follower<'a> {
        Follower { core, link: self, term: 0 }
    }
}

impl Authority for Link {
    fn write<'a>(
        &'a self,
        core: &'a Core,
        caller: Option<&'a Caller>,
        request: Request,
    ) -> Pending<'a, UnaryResponse<Applied>> {
        Box::pin(async move {
            match self.with(core).forward(caller, &request).await? {
                Some(applied) => Ok(applied.into()),
                None => Raft.write(core, caller, request).await,
            }
        })
    }

    fn catch_up<'a>(&'a self, core: &'a Core) -> Pending<'a, ()> {
        Box::pin(async move {
            let follower = self.with(core);
            let from_source = async {
                tokio::select! { result = follower.reach_source() => result, () = follower.taken_over() => Ok(()) }
            };
            // A frozen etcd still responds. Only the read index shows whether the cluster has taken over.
            let (own, from_source) = tokio::join!(Raft.catch_up(core), from_source);
            if follower.follows() { own.and(from_source) } else { own }
        })
    }

    fn renew<'a>(&'a self, core: &'a Core, caller: &'a Caller, ids: &'a [i64]) -> Pending<'a, Ttls> {
        Box::pin(async move {
            let lessor = &self.with(core).state_for_permissions(caller).await?.lessor;
            let permissions = core.permissions(caller)?;
            let check = |&id| apply::authorize_lease_write(&permissions, lessor, id).map(|()| id);
            let checked = Vec::from_iter(ids.iter().map(check));
            let permitted = &Vec::from_iter(checked.iter().flatten().copied());
            let renewed = self.with(core).ask(|session| async move { session.renew(permitted).await }).await?;
            let Some(ttls) = renewed else { return Raft.renew(core, caller, ids).await };
            core.metrics.lease_renewed.inc_by(ttls.iter().filter(|ttl| **ttl > 0).count() as u64);
            let mut ttls = ttls.into_iter();
            Ok(checked.into_iter().map(|checked| checked.map(|_| ttls.next().unwrap_or(0))).collect())
        })
    }

    fn lease<'a>(&'a self, core: &'a Core, id: i64, keys_max: usize) -> Pending<'a, LiveLease> {
        Box::pin(async move {
            let lease = self.with(core).ask(|session| async move { session.time_to_live(id).await }).await?;
            let Some(lease) = lease else { return Raft.lease(core, id, keys_max).await };
            // A new lease of etcd may be unknown here, but only if it has no keys.
            let (keys, _) = core.admit(WorkKind::Read)?.lessor.first_keys(id, keys_max, usize::MAX).unwrap_or_default();
            let ttls = LeaseResponse { found: true, remaining_secs: lease.ttl, granted_secs: lease.granted_ttl };
            Ok((lease.ttl >= 0).then_some((ttls, keys)))
        })
    }

    fn lease_ids<'a>(&'a self, core: &'a Core) -> Pending<'a, Vec<i64>> {
        Box::pin(async move {
            match self.with(core).ask(|session| async move { session.lease_ids().await }).await? {
                Some(ids) => Ok(ids),
                None => Raft.lease_ids(core).await,
            }
        })
    }

    fn is_reachable(&self) -> bool {
        self.is_up()
    }

    fn is_read_only(&self) -> bool {
        self.is_read_only
    }
}

impl<'a> Follower<'a> {
    /// Executes a command on etcd. Returns `None` if this cluster must execute it.
    async fn forward(&self, caller: Option<&Caller>, request: &Request) -> Result<Option<Applied>, ApiError> {
        if apply::is_local(request) {
            return Ok(None);
        }
        if let Some(caller) = caller {
            // etcd sees only the user of this member, so these are the only checks.
            self.core.require_user(caller)?;
            let state = self.state_for_permissions(caller).await?;
            apply::authorize_command(state, &self.core.identify(caller)?, request)?;
        }
        let _cost = self.core.cost_of(request).await?;
        self.check_forwardable(request)?;
        let _space = self.core.consensus.expect_import(request).await?;
        let sent = self.on_source(|session| send(session, request)).await?;
        let Some((applied, header)) = sent else { return Ok(None) };
        self.core.metrics.follow_forwarded.inc();
        let imported = async {
            self.reach(header.map_or(0, |header| header.revision)).await?;
            if let Request::Compaction(compaction) = request
                && self.propose(Step::Compact(compaction.revision)).await.is_err()
            {
                // The leader, or a takeover, may have imported the compaction first.
                self.core.consensus.catch_up().await?;
                if self.core.figures().compact_revision() < compaction.revision {
                    return Err(ApiError::Timeout);
                }
            }
            Ok::<(), ApiError>(())
        };
        // Only a timeout tells the client that the write may have taken effect.
        let imported = timeout_at(Instant::now() + self.core.request_timeout, imported).await;
        if imported == Ok(Ok(())) { Ok(Some(applied)) } else { Err(ApiError::Timeout) }
    }

    /// Waits for the revision of etcd if the permissions of the caller can depend on the keys of a lease. Without a
    /// leader, no permission counts, because a revocation would not arrive.
    async fn state_for_permissions(&self, caller: &Caller) -> Result<&'a ReplicatedState, ApiError> {
        let state = self.core.enter(WorkKind::Write).await?;
        let is_certain = self.core.permissions(caller)?.is_unlimited() && self.core.consensus.status().leader != 0;
        if is_certain { Ok(state) } else { self.core.ensure_linearizable().await }
    }

    async fn reach_source(&self) -> Result<(), ApiError> {
        let Follower { core, link, .. } = self;
        self.check_source()?;
        let deadline = Instant::now() + core.request_timeout;
        // Long enough for an election of etcd, or for the next endpoint.
        timeout(link.probe_timeout, link.session()).await.map_err(|_| ApiError::NoLeader)?;
        let before = core.figures().revision();
        let revision = timeout_at(deadline, link.revision(&core.members)).await.map_err(|_| ApiError::NoLeader)?;
        if revision < before && self.follows() {
            // etcd was restored. The leader is about to stop the following.
            return Err(ApiError::NoLeader);
        }
        timeout_at(deadline, self.reach(revision)).await.map_err(|_| ApiError::TimeoutWaitApplied)?
    }

    /// Waits until the store has a revision of etcd. Fails if the following stops first.
    pub(super) async fn reach(&self, revision: i64) -> Result<(), ApiError> {
        let mut steps = self.core.members.follow.subscribe();
        while self.core.figures().revision() < revision {
            self.check_source()?;
            steps.changed().await.map_err(|_| ApiError::Stopped)?;
        }
        Ok(())
    }

    async fn taken_over(&self) {
        drop(self.core.members.follow.subscribe().wait_for(|_| !self.follows()).await);
    }

    /// Fails if etcd was replaced, or belongs to another cluster.
    fn check_source(&self) -> Result<(), ApiError> {
        let foreign = self.link.outage().filter(|outage| outage.is_foreign).map(|outage| outage.reason);
        let reason = self.core.members.follow.get().and_then(|record| record.stop_reason.or(foreign));
        reason.map_or(Ok(()), |reason| Err(refused_while_following(&reason)))
    }

    /// Like [`Follower::on_source`], for leases. A frozen etcd still answers these calls, but its answers no longer count.
    async fn ask<T, F>(&self, call: impl Fn(Session) -> F) -> Result<Option<T>, ApiError>
    where
        F: Future<Output = Result<T, SourceError>>,
    {
        let (call, link) = (&call, self.link);
        // These calls may be repeated, so they move to the next endpoint even if etcd has received them.
        let repeated = |session: Session| async move {
            let attempts = async {
                loop {
                    match timeout(link.probe_timeout, call(session.clone())).await {
                        Ok(Err(SourceError::Unknown(_) | SourceError::Refused(ApiError::LeaderChanged))) | Err(_) => {
                            sleep(RETRY_PAUSE).await
                        }
                        Ok(outcome) => return outcome,
                    }
                }
            };
            tokio::select! {
                outcome = attempts => outcome,
                () = link.lost(&session) => Err(SourceError::NotSent("the connection was given up".into())),
            }
        };
        let outcome = self.on_source(repeated).await;
        // A takeover after this read index restarts all leases, so it cannot shorten a renewal.
        Raft.catch_up(self.core).await?;
        if self.follows() { outcome } else { Ok(None) }
    }

    fn check_forwardable(&self, request: &Request) -> Result<(), ApiError> {
        if request.encoded_len() > self.core.settings.request_bytes_max {
            return Err(ApiError::RequestTooLarge);
        }
        let alarms = &self.core.alarms;
        if alarms.is_raised(AlarmType::Corrupt) {
            return Err(ApiError::Corrupt);
        }
        if alarms.is_raised(AlarmType::Nospace) && apply::growth_bytes(request) > 0 {
            return Err(ApiError::NoSpace);
        }
        // Only the leader knows that an import does not fit. No later write can be imported then, not even a delete.
        let shortage = self.core.consensus.disk_full_reason().filter(|_| self.link.stalled_for() >= STALLED_TIME_MIN);
        if let Some(reason) = shortage {
            return Err(ApiError::DiskFull(format!("{reason}; the copy of etcd needs free space even for deletes")));
        }
        Ok(())
    }

    /// Makes a call to etcd at a time when no takeover is in progress. Returns `None` if the cluster has taken over,
    /// and the call had no effect.
    async fn on_source<T, F>(&self, call: impl Fn(Session) -> F) -> Result<Option<T>, ApiError>
    where
        F: Future<Output = Result<T, SourceError>>,
    {
        let deadline = Instant::now() + self.core.request_timeout;
        let mut steps = self.core.members.follow.subscribe();
        loop {
            let is_open =
                |record: &Option<Following>| record.as_ref().is_none_or(|record| record.held_in_term.is_none());
            let open = timeout_at(deadline, async { steps.wait_for(is_open).await.map(|record| record.clone()) });
            let before = open.await.map_err(|_| ApiError::NoLeader)?.map_err(|_| ApiError::Stopped)?;
            if !self.follows() {
                return Ok(None);
            }
            self.check_source()?;
            let link = self.link;
            let session = tokio::select! {
                biased;
                session = timeout_at(deadline.min(Instant::now() + link.probe_timeout), link.session()) => {
                    session.map_err(|_| ApiError::NoLeader)?
                }
                () = self.taken_over() => return Ok(None),
            };
            let began = Instant::now();
            match timeout_at(began + self.core.request_timeout, call(session.clone()))
                .await
                .map_err(|_| ApiError::Timeout)?
            {
                Ok(response) => return Ok(Some(response)),
                Err(
                    error @ (SourceError::NotSent(_)
                    | SourceError::LoginRefused(_)
                    | SourceError::Refused(ApiError::NoLeader)),
                ) => {
                    link.fail(&session, &error);
                }
                Err(SourceError::Refused(ApiError::Corrupt)) => {
                    // This member may not have applied the beginning of a takeover yet.
                    self.core.consensus.catch_up().await.map_err(|_| ApiError::NoLeader)?;
                    let attempt = |record: &Following| (record.attempt, record.must_thaw);
                    match self.core.members.follow.get() {
                        Some(now) if now.must_thaw => sleep(RETRY_PAUSE).await,
                        Some(now)
                            if now.held_in_term.is_none() && before.as_ref().map(attempt) == Some(attempt(&now)) =>
                        {
                            return Err(ApiError::Corrupt);
                        }
                        _ => {}
                    }
                }
                Err(SourceError::Refused(error)) => return Err(error),
                Err(SourceError::Unknown(error)) => {
                    tracing::debug!(endpoint = session.url(), error, "call to etcd has an unknown outcome");
                    return Err(ApiError::Timeout);
                }
            }
            if Instant::now() >= deadline {
                return Err(ApiError::NoLeader);
            }
        }
    }
}

/// Sends a command. Returns its outcome, and the header of the response.
async fn send(session: Session, request: &Request) -> Result<(Applied, Option<pb::ResponseHeader>), SourceError> {
    macro_rules! call {
        ($path:literal, $request:expr, $response:ty, $applied:expr) => {{
            let response: $response = session.call($path, $request).await?;
            let header = response.header;
            Ok(($applied(response), header))
        }};
    }
    match request.clone() {
        Request::Put(put) => {
            call!("/etcdserverpb.KV/Put", put, pb::PutResponse, |response| Applied::Put(response, None))
        }
        Request::Txn(txn) => {
            call!("/etcdserverpb.KV/Txn", txn, pb::TxnResponse, |response| Applied::Txn(response, None))
        }
        Request::DeleteRange(delete) => {
            let applied = |response| Applied::DeleteRange { response, memory: None, is_done: true };
            call!("/etcdserverpb.KV/DeleteRange", delete, pb::DeleteRangeResponse, applied)
        }
        Request::Compaction(compaction) => {
            let applied = |response| Applied::Compaction { response, finished: None };
            // The file of etcd is not the one that the client asks about, and may take longer than a call may.
            let compaction = pb::CompactionRequest { physical: false, ..compaction };
            call!("/etcdserverpb.KV/Compact", compaction, pb::CompactionResponse, applied)
        }
        Request::LeaseGrant(grant) => {
            call!("/etcdserverpb.Lease/LeaseGrant", grant, pb::LeaseGrantResponse, Applied::LeaseGrant)
        }
        Request::LeaseRevoke(revoke) => {
            let applied = |response| Applied::LeaseRevoke(Some(response));
            call!("/etcdserverpb.Lease/LeaseRevoke", revoke, pb::LeaseRevokeResponse, applied)
        }
        _ => Err(SourceError::Refused(ApiError::Internal("this command cannot be sent to etcd".into()))),
    }
}
