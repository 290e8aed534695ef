//! The lease service. Leases are granted and revoked through the log, and expire on the leader.
//!
//! Renewing a lease does not write to the log. Only the leader knows the remaining TTLs, so a new leader restarts every
//! lease with its full TTL.

pub(super) mod kept;
pub(super) mod renewals;

use std::ops::RangeInclusive;

use crate::{
    base::{
        error::ApiError,
        input::{Id, format_bytes},
        memory::{Use, costs},
        proto::{etcdserverpb as pb, revgatepb::command::Request},
    },
    cluster::node::{Caller, Core, WorkKind, wrong_outcome},
    store::{
        apply::{self, Applied},
        mvcc::KeyRange,
    },
};

/// Range of generated IDs. They are positive, so that clients can treat them as signed or unsigned numbers.
const CHOSEN_IDS: RangeInclusive<i64> = 1..=i64::MAX;
const GRANT_ATTEMPTS_MAX: usize = 16;

/// The service for leases. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct LeaseService {
    pub(super) core: Core,
}

impl LeaseService {
    /// Returns the lease that an ID stands for. An ID with two meanings is decimal, unless only the other lease exists.
    pub(crate) fn resolve(&self, id: Id) -> Result<i64, String> {
        let exists = |id| self.core.admit(WorkKind::Renew).is_ok_and(|state| state.lessor.contains(id));
        let lease = id.lease()?;
        Ok(id.other_lease().filter(|other| !exists(lease) && exists(*other)).unwrap_or(lease))
    }

    /// Grants a lease. Generates an ID if the request contains none.
    pub(crate) async fn grant(
        &self,
        caller: &Caller,
        mut request: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, ApiError> {
        // The minimum is a setting of this member, so `apply` must not use it: all members must store the same TTL.
        request.ttl = request.ttl.max(self.core.settings.lease_ttl_min_secs());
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
    pub(crate) async fn revoke(
        &self,
        caller: &Caller,
        request: pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse, ApiError> {
        let applied = self.core.propose(caller, Request::LeaseRevoke(request)).await?.response;
        let Applied::LeaseRevoke(Some(mut response)) = applied else { return Err(wrong_outcome("lease revoke")) };
        self.core.metrics.lease_revoked.inc();
        self.core.complete(&mut response.header);
        Ok(response)
    }

    /// Renews a lease. The response for an unknown or expired lease is a TTL of 0, not an error.
    pub(crate) async fn keep_alive(
        &self,
        caller: &Caller,
        request: pb::LeaseKeepAliveRequest,
    ) -> Result<pb::LeaseKeepAliveResponse, ApiError> {
        let response = self.keep_all_alive(caller, vec![request.id]).await.pop();
        response.unwrap_or_else(|| Err(wrong_outcome("lease renewal")))
    }

    /// Returns the remaining TTL of a lease, or -1 for an unknown or expired lease.
    pub(crate) async fn time_to_live(
        &self,
        caller: &Caller,
        request: pb::LeaseTimeToLiveRequest,
    ) -> Result<pb::LeaseTimeToLiveResponse, ApiError> {
        self.core.require_user(caller)?;
        self.core.ensure_linearizable().await?;
        let memory = self.core.memory();
        let bytes_max = memory.available(Use::Requests).max(2 * memory.shares().whole_response());
        if self.time_to_live_memory(&request) > bytes_max {
            return Err(ApiError::LimitExceeded(format!(
                "the list of the keys of this lease needs more than {}, which is the most that fits into the memory of \
                 this member: omit `keys`, or read the keys in ranges",
                format_bytes(bytes_max)
            )));
        }
        let keys_max = if request.keys { usize::MAX } else { 0 };
        let lease = self.core.authority(WorkKind::Read).await?.lease(&self.core, request.id, keys_max).await?;
        let (permissions, header) = (self.core.permissions(caller)?, self.core.current_header());
        let Some((found, keys)) = lease else {
            return Ok(pb::LeaseTimeToLiveResponse { header, id: request.id, ttl: -1, ..Default::default() });
        };
        keys.iter().try_for_each(|key| permissions.check_read(&KeyRange::Single(key.clone())))?;
        self.core.check_unchanged(caller, &permissions)?;
        Ok(pb::LeaseTimeToLiveResponse {
            header,
            id: request.id,
            ttl: found.remaining_secs,
            granted_ttl: found.granted_secs,
            keys,
        })
    }

    /// Returns the memory that the response of [`LeaseService::time_to_live`] needs, in bytes.
    pub(crate) fn time_to_live_memory(&self, request: &pb::LeaseTimeToLiveRequest) -> u64 {
        let (keys, name_bytes) = if request.keys { self.core.lease_keys_and_name_bytes(request.id) } else { (0, 0) };
        costs::list_bytes(keys, name_bytes)
    }

    /// Returns the memory that the response of [`LeaseService::leases`] needs, in bytes.
    pub(crate) fn leases_memory(&self) -> u64 {
        let [leases, _] = self.core.limits.leases.usage();
        costs::list_bytes(leases as u64, 0)
    }

    /// Returns all leases. Fails if the caller may not read all keys of these leases, as in etcd.
    pub(crate) async fn leases(
        &self,
        caller: &Caller,
        _request: pb::LeaseLeasesRequest,
    ) -> Result<pb::LeaseLeasesResponse, ApiError> {
        let lessor = &self.core.ensure_linearizable().await?.lessor;
        let (permissions, header) = (self.core.permissions(caller)?, self.core.current_header());
        let ids = self.core.authority(WorkKind::Read).await?.lease_ids(&self.core).await?;
        ids.iter().try_for_each(|id| apply::authorize_lease_read(&permissions, lessor, *id))?;
        self.core.check_unchanged(caller, &permissions)?;
        let leases = ids.into_iter().map(|id| pb::LeaseStatus { id }).collect();
        Ok(pb::LeaseLeasesResponse { header, leases })
    }
}
