//! The lease service. Leases are granted and revoked through the log, and expire on the leader.
//!
//! Renewing a lease does not write to the log. Only the leader knows the remaining TTLs, so a new leader restarts every
//! lease with its full TTL.

pub(super) mod expiry;
pub(super) mod renewals;
mod source;

use std::ops::RangeInclusive;

use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use super::core::{Core, caller::Caller, wrong_outcome};
use crate::{
    apply::{self, Applied},
    error::ApiError,
    input::Id,
    mvcc::KeyRange,
    proto::{
        etcdserverpb as pb,
        peerpb::{LeaseRequest, LeaseResponse, control_request, control_response},
        revgatepb::internal_raft_request::Request,
    },
};

/// Range of generated IDs. They are positive, so that clients can treat them as signed or unsigned numbers.
const CHOSEN_IDS: RangeInclusive<i64> = 1..=i64::MAX;
const GRANT_ATTEMPTS_MAX: usize = 16;

/// The service for leases. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LeaseService {
    pub(super) core: Core,
    /// Lowest TTL of a granted lease, in seconds.
    ttl_min_secs: i64,
    /// Term in which this member expires leases; `None` while it is not the leader. Set by the task that follows the
    /// leadership.
    pub(super) primary: watch::Sender<Option<u64>>,
}

impl LeaseService {
    pub(super) fn new(core: Core, ttl_min_secs: i64) -> LeaseService {
        LeaseService { core, ttl_min_secs, primary: watch::Sender::new(None) }
    }

    /// Returns the lease that an ID stands for. An ID with two meanings is decimal, unless only the other lease exists.
    pub(crate) fn resolve(&self, id: Id) -> Result<i64, String> {
        let (lease, lessor) = (id.lease()?, &self.core.state.lessor);
        Ok(id.other_lease().filter(|other| !lessor.contains(lease) && lessor.contains(*other)).unwrap_or(lease))
    }

    /// Grants a lease. Generates an ID if the request contains none.
    pub async fn grant(
        &self,
        caller: &Caller,
        mut request: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, ApiError> {
        // The minimum is a setting of this member, so `apply` must not use it: all members must store the same TTL.
        request.ttl = request.ttl.max(self.ttl_min_secs);
        if request.id != 0 {
            return self.propose_grant(caller, request).await;
        }
        for _ in 0..GRANT_ATTEMPTS_MAX {
            request.id = fastrand::i64(CHOSEN_IDS);
            match self.propose_grant(caller, request).await {
                Err(ApiError::LeaseExists) => continue,
                outcome => return outcome,
            }
        }
        Err(ApiError::LeaseExists)
    }

    async fn propose_grant(
        &self,
        caller: &Caller,
        request: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, ApiError> {
        let applied = self.core.propose(caller, Request::LeaseGrant(request)).await?.response;
        let Applied::LeaseGrant(mut response) = applied else { return Err(wrong_outcome("lease grant")) };
        self.core.metrics.lease_granted.inc();
        self.core.metrics.lease_ttl.observe(response.ttl as f64);
        self.core.complete(&mut response.header);
        Ok(response)
    }

    /// Revokes a lease and deletes its keys.
    pub async fn revoke(
        &self,
        caller: &Caller,
        request: pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse, ApiError> {
        let mut has_begun = false;
        loop {
            let applied = match self.core.propose(caller, Request::LeaseRevoke(request)).await {
                // The first command lets the lease expire, so the leader may have deleted the rest.
                Err(ApiError::LeaseNotFound) if has_begun => {
                    Applied::LeaseRevoke(Some(pb::LeaseRevokeResponse { header: self.core.current_header() }))
                }
                result => result?.response,
            };
            has_begun = true;
            let Applied::LeaseRevoke(response) = applied else { return Err(wrong_outcome("lease revoke")) };
            // Below feature level 3, a lease with many keys takes several commands.
            if let Some(mut response) = response {
                self.core.metrics.lease_revoked.inc();
                self.core.complete(&mut response.header);
                return Ok(response);
            }
        }
    }

    /// Renews a lease. The response for an unknown or expired lease is a TTL of 0, not an error.
    pub async fn keep_alive(
        &self,
        caller: &Caller,
        request: pb::LeaseKeepAliveRequest,
    ) -> Result<pb::LeaseKeepAliveResponse, ApiError> {
        let response = self.keep_all_alive(caller, vec![request.id]).await.pop();
        response.unwrap_or_else(|| Err(wrong_outcome("lease renewal")))
    }

    /// Returns the remaining TTL of a lease, or -1 for an unknown or expired lease.
    pub async fn time_to_live(
        &self,
        caller: &Caller,
        request: pb::LeaseTimeToLiveRequest,
    ) -> Result<pb::LeaseTimeToLiveResponse, ApiError> {
        self.core.require_user(caller)?;
        self.core.ensure_linearizable().await?;
        let on_source =
            if self.core.follows() { Box::pin(self.time_to_live_on_source(request.id)).await? } else { None };
        let found = match on_source {
            Some(found) => found,
            None => self.ask_leader(LeaseRequest { id: request.id, renew: false }).await?,
        };
        let permissions = self.core.permissions(caller)?;
        let header = self.core.current_header();
        let keys_max = if request.keys { usize::MAX } else { 0 };
        let keys = self.core.state.lessor.first_keys(request.id, keys_max, usize::MAX).map(|(keys, _)| keys);
        // A new lease of etcd may be unknown here, but only if it has no keys.
        let (true, Some(keys)) = (found.found, keys.ok().or(on_source.map(|_| Vec::new()))) else {
            return Ok(pb::LeaseTimeToLiveResponse { header, id: request.id, ttl: -1, ..Default::default() });
        };
        keys.iter().try_for_each(|key| permissions.check_read(&KeyRange::Single(key.clone())))?;
        self.core.check_unchanged(&permissions)?;
        Ok(pb::LeaseTimeToLiveResponse {
            header,
            id: request.id,
            ttl: found.remaining_secs,
            granted_ttl: found.granted_secs,
            keys,
        })
    }

    /// Returns all leases. Fails if the caller may not read all keys of these leases, as in etcd.
    pub async fn leases(
        &self,
        caller: &Caller,
        _request: pb::LeaseLeasesRequest,
    ) -> Result<pb::LeaseLeasesResponse, ApiError> {
        self.core.ensure_linearizable().await?;
        let permissions = self.core.permissions(caller)?;
        let on_source = if self.core.follows() { Box::pin(self.ids_on_source()).await? } else { None };
        let header = self.core.current_header();
        let lessor = &self.core.state.lessor;
        let ids = on_source.unwrap_or_else(|| lessor.ids());
        ids.iter().try_for_each(|id| apply::authorize_lease_read(&permissions, lessor, *id))?;
        self.core.check_unchanged(&permissions)?;
        let leases = ids.into_iter().map(|id| pb::LeaseStatus { id }).collect();
        Ok(pb::LeaseLeasesResponse { header, leases })
    }

    /// Executes a request on the leader, which may be this member. Retries until the request timeout.
    pub(super) async fn ask_leader(&self, request: LeaseRequest) -> Result<LeaseResponse, ApiError> {
        let (consensus, deadline) = (&self.core.consensus, Instant::now() + self.core.request_timeout);
        loop {
            match timeout_at(deadline, self.serve_as_leader(request)).await.map_err(|_| ApiError::Timeout)? {
                Err(ApiError::NotLeader) => {}
                result => return result,
            }
            // Boxed to keep the future of a stream of renewals small.
            match Box::pin(consensus.ask_leader(control_request::Request::Lease(request))).await {
                Some(control_response::Response::Lease(response)) => return Ok(response),
                _ => consensus.wait_for_retry(deadline).await?,
            }
        }
    }

    /// Executes a request, or fails with [`ApiError::NotLeader`].
    pub(super) async fn serve_as_leader(&self, request: LeaseRequest) -> Result<LeaseResponse, ApiError> {
        self.confirm_leadership().await?;
        self.execute(request)
    }

    pub(super) async fn confirm_leadership(&self) -> Result<(), ApiError> {
        let term = self.primary.borrow().ok_or(ApiError::NotLeader)?;
        // A new leader must first apply the grants and revocations of earlier terms. A replaced leader must not confirm
        // a renewal, because its successor would not know of it.
        self.core.consensus.ensure_linearizable().await?;
        if self.core.consensus.elected_term() == Some(term) { Ok(()) } else { Err(ApiError::NotLeader) }
    }

    pub(super) fn execute(&self, request: LeaseRequest) -> Result<LeaseResponse, ApiError> {
        let Core { state, metrics, .. } = &self.core;
        let ttls = if request.renew {
            state.lessor.renew(request.id).inspect(|_| metrics.lease_renewed.inc()).map(|ttl| (ttl, ttl))
        } else {
            state.lessor.time_to_live(request.id, false).map(|lease| (lease.ttl, lease.granted_ttl))
        };
        match ttls {
            Ok((remaining_secs, granted_secs)) => Ok(LeaseResponse { found: true, remaining_secs, granted_secs }),
            Err(ApiError::LeaseNotFound) => Ok(LeaseResponse::default()),
            Err(error) => Err(error),
        }
    }
}
