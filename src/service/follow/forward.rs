//! Sends the writes of clients to etcd.
//!
//! A write is sent again only if it provably had no effect. It responds once the local copy has its revision. During a
//! takeover it waits, and then goes to the side that accepts writes.

use tokio::time::{Instant, sleep, timeout_at};

use super::{Follower, RETRY_PAUSE};
use crate::{
    apply::{self, Applied, Authority, refused_while_following},
    error::ApiError,
    members::Following,
    proto::{
        etcdserverpb::{self as pb, AlarmType},
        revgatepb::{follow_request::Step, internal_raft_request::Request},
    },
    service::core::{Core, caller::Caller},
    source::{Session, SourceError},
};

impl Core {
    /// Executes a command on etcd. Returns `None` if this cluster must execute it. A command of the member itself has
    /// no caller.
    pub(in crate::service) async fn forward(
        &self,
        caller: Option<&Caller>,
        request: &Request,
    ) -> Result<Option<Applied>, ApiError> {
        if apply::authority(request) == Authority::Local {
            return Ok(None);
        }
        if let Some(caller) = caller {
            // etcd sees only the user of this member, so these are the only checks.
            self.catch_up_for_permissions(caller).await?;
            apply::authorize_command(&self.state, &self.identify(caller)?, request)?;
        }
        if !self.follows() {
            return Ok(None);
        }
        self.check_forwardable(request)?;
        let sent = self.on_source(|session| send(session, request)).await?;
        let Some((applied, header)) = sent else { return Ok(None) };
        self.metrics.follow_forwarded.inc();
        let imported = async {
            self.reach(header.map_or(0, |header| header.revision)).await?;
            if let (Request::Compaction(compaction), Some(link)) = (request, &self.link) {
                let follower = Follower { core: self, link, term: 0 };
                if follower.propose(Step::Compact(compaction.revision)).await.is_err() {
                    // The leader, or a takeover, may have imported the compaction first.
                    self.consensus.catch_up().await?;
                    if self.state.store.compact_revision() < compaction.revision {
                        return Err(ApiError::Timeout);
                    }
                }
            }
            Ok::<(), ApiError>(())
        };
        // Only a timeout tells the client that the write may have taken effect.
        let imported = timeout_at(Instant::now() + self.request_timeout, imported).await;
        if imported == Ok(Ok(())) { Ok(Some(applied)) } else { Err(ApiError::Timeout) }
    }

    /// Waits for the revision of etcd if the permissions of the caller can depend on the keys of a lease. Without a
    /// leader, no permission counts, because a revocation would not arrive.
    pub(in crate::service) async fn catch_up_for_permissions(&self, caller: &Caller) -> Result<(), ApiError> {
        let is_certain = self.permissions(caller)?.is_unlimited() && self.consensus.status().leader != 0;
        if is_certain { Ok(()) } else { self.ensure_linearizable().await }
    }

    pub(in crate::service) fn check_not_read_only(&self) -> Result<(), ApiError> {
        match self.link.as_ref().filter(|link| link.is_read_only && self.follows()) {
            Some(_) => Err(refused_while_following("--follow-read-only refuses writes, send them to etcd")),
            None => Ok(()),
        }
    }

    fn check_forwardable(&self, request: &Request) -> Result<(), ApiError> {
        if apply::authority(request) == Authority::Source {
            return Err(refused_while_following("change users and roles on etcd, they are copied from there"));
        }
        self.check_not_read_only()?;
        if request.encoded_len() > self.link()?.request_bytes_max {
            return Err(ApiError::RequestTooLarge);
        }
        let alarms = &self.state.alarms;
        if alarms.is_raised(AlarmType::Corrupt) {
            return Err(ApiError::Corrupt);
        }
        if alarms.is_raised(AlarmType::Nospace) && apply::growth_bytes(request) > 0 {
            return Err(ApiError::NoSpace);
        }
        Ok(())
    }

    /// Makes a call to etcd at a time when no takeover is in progress. Returns `None` if the cluster has taken over,
    /// and the call had no effect.
    pub(in crate::service) async fn on_source<T, F>(&self, call: impl Fn(Session) -> F) -> Result<Option<T>, ApiError>
    where
        F: Future<Output = Result<T, SourceError>>,
    {
        let deadline = Instant::now() + self.request_timeout;
        let mut steps = self.state.members.follow.subscribe();
        loop {
            let is_open =
                |record: &Option<Following>| record.as_ref().is_none_or(|record| record.held_in_term.is_none());
            let open = timeout_at(deadline, async { steps.wait_for(is_open).await.map(|record| record.clone()) });
            let before = open.await.map_err(|_| ApiError::NoLeader)?.map_err(|_| ApiError::Stopped)?;
            if !self.follows() {
                return Ok(None);
            }
            self.check_whole()?;
            let link = self.link_for_client()?;
            let session = tokio::select! {
                biased;
                session = timeout_at(deadline.min(Instant::now() + link.probe_timeout), link.session()) => {
                    session.map_err(|_| ApiError::NoLeader)?
                }
                () = self.taken_over() => return Ok(None),
            };
            let began = Instant::now();
            match timeout_at(began + self.request_timeout, call(session.clone()))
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
                    self.consensus.catch_up().await.map_err(|_| ApiError::NoLeader)?;
                    let attempt = |record: &Following| (record.attempt, record.must_thaw);
                    match self.state.members.follow.get() {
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
