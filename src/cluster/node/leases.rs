//! Renews leases and reads their TTLs on the leader, which alone counts them down.

use std::time::Duration;

use futures_util::{StreamExt as _, future::try_join, stream};
use tokio::time::{Instant, sleep, timeout_at};

use super::{Caller, Core, WorkKind};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest},
            peerpb::{
                LeaseRequest, LeaseResponse, RenewalRequest, control_request::Request, control_response::Response,
                refusal::Reason, renewal_request::Condition,
            },
            revgatepb::{Command, command::Request as Change},
        },
    },
    store::{apply, members::Feature, mvcc::KeyRange},
};

/// Maximum number of renewals in a batch. A stream also holds this many for its next batch.
pub(crate) const BATCH_RENEWALS_MAX: usize = 1024;
/// Maximum number of renewals of a batch that are in flight if each needs its own request.
const SINGLE_RENEWALS_MAX: usize = 32;
/// Interval at which a waiting renewal restarts the countdown of its lease. Shorter than the lowest TTL.
const HOLD_INTERVAL: Duration = Duration::from_millis(500);

/// The new TTL of each lease in a batch, or 0 if the lease has ended.
pub(crate) type Ttls = Vec<Result<i64, ApiError>>;

impl Core {
    /// Sends renewals to the leader. Returns `None` if the call fails, or if no other member is the leader.
    pub(crate) async fn send_renewals(
        &self,
        caller: &Caller,
        ids: &[i64],
        condition: Option<Condition>,
    ) -> Option<Response> {
        let (token, certificate_name) = (caller.token.clone(), caller.certificate_name.clone());
        let request = RenewalRequest { ids: ids.to_vec(), token, certificate_name, condition };
        // Boxed to keep the future of a stream of renewals small.
        Box::pin(self.consensus.ask_leader(Request::Renewal(request))).await
    }

    pub(super) async fn renew_on_leader(&self, caller: &Caller, ids: &[i64]) -> Result<Ttls, ApiError> {
        let deadline = Instant::now() + self.request_timeout;
        loop {
            match self.renew_as_leader(caller, ids, None).await {
                Err(ApiError::NotLeader) => {}
                result => return result,
            }
            match self.send_renewals(caller, ids, None).await {
                Some(Response::Renewal(response)) if response.ttls.len() == ids.len() => {
                    return Ok(response.ttls.into_iter().map(Ok).collect());
                }
                Some(Response::Refusal(refusal)) if refusal.reason() != Reason::NotLeader => {
                    return Box::pin(self.authorize_and_renew(caller, ids)).await;
                }
                _ => self.consensus.wait_for_retry(deadline).await?,
            }
        }
    }

    /// Checks the permissions on this member. Used if the leader has refused the client.
    async fn authorize_and_renew(&self, caller: &Caller, ids: &[i64]) -> Result<Ttls, ApiError> {
        // The permission check needs the current keys of the lease.
        self.confirm(WorkKind::Write).await?;
        let renewals = stream::iter(ids.to_vec()).map(|id| async move {
            self.authorize_renewal(caller, id, None)?;
            Ok(self.ask_leader(LeaseRequest { id, renew: true }).await?.remaining_secs)
        });
        Ok(renewals.buffered(SINGLE_RENEWALS_MAX).collect().await)
    }

    fn authorize_renewal(&self, caller: &Caller, id: i64, condition: Option<&Condition>) -> Result<(), ApiError> {
        self.require_user(caller)?;
        let (permissions, state) = (self.permissions(caller)?, &self.state);
        if let Some(Condition { key, mod_revision }) = condition {
            permissions.check_read(&KeyRange::Single(key.clone()))?;
            let current = state.store.get(key, 0).ok().flatten();
            current.filter(|kv| kv.mod_revision == *mod_revision).ok_or(ApiError::KeyNotFound)?;
        }
        apply::authorize_lease_write(&permissions, &state.lessor, id)
    }

    /// Checks the permissions and renews leases, or fails with [`ApiError::NotLeader`].
    pub(crate) async fn renew_as_leader(
        &self,
        caller: &Caller,
        ids: &[i64],
        condition: Option<&Condition>,
    ) -> Result<Ttls, ApiError> {
        if ids.len() > BATCH_RENEWALS_MAX {
            return Err(ApiError::RequestTooLarge);
        }
        // A lease must not expire while its renewal waits for the quorum or for a long apply.
        let hold = async {
            loop {
                for id in ids.iter().filter(|id| self.authorize_renewal(caller, **id, condition).is_ok()) {
                    // The renewal below reports an unknown lease.
                    let _ = self.state.lessor.renew(*id);
                }
                sleep(HOLD_INTERVAL).await;
            }
        };
        let (term, arrived) = self.primary_time()?;
        // The record shares its round trip with the confirmation.
        let mut early = self.unrecorded(ids.iter().copied(), arrived);
        early.retain(|id| {
            self.authorize_renewal(caller, *id, condition).is_ok() && self.state.lessor.renew(*id).is_ok()
        });
        let confirm = try_join(self.confirm_leadership(term), self.record_renewals(early, term));
        tokio::select! { biased; confirmed = confirm => confirmed?, never = hold => never };
        let renew = |&id| {
            self.authorize_renewal(caller, id, condition)?;
            Ok(self.renew_or_read(LeaseRequest { id, renew: true })?.remaining_secs)
        };
        let ttls: Ttls = ids.iter().map(renew).collect();
        let renewed = ids.iter().zip(&ttls).filter(|(_, ttl)| matches!(ttl, Ok(1..)));
        self.record_renewals(self.unrecorded(renewed.map(|(id, _)| *id), arrived), term).await?;
        Ok(ttls)
    }

    /// Returns the term in which this member is the leader, and the cluster time.
    fn primary_time(&self) -> Result<(u64, Duration), ApiError> {
        let term = self.primary.borrow().ok_or(ApiError::NotLeader)?;
        Ok((term, self.state.lessor.cluster_clock.now()))
    }

    /// Returns the leases that need a record for a renewal that has arrived at a cluster time.
    fn unrecorded(&self, ids: impl Iterator<Item = i64>, arrived: Duration) -> Vec<i64> {
        if self.members.allows(Feature::ClusterTime) { self.state.lessor.unrecorded(ids, arrived) } else { Vec::new() }
    }

    /// Commits the renewals of long leases. Without that, the next leader would let them expire early.
    async fn record_renewals(&self, ids: Vec<i64>, term: u64) -> Result<(), ApiError> {
        if ids.is_empty() {
            return Ok(());
        }
        // Boxed to keep the future of a stream of renewals small.
        Box::pin(self.commit_checkpoint(ids, term)).await.map_err(|error| match error {
            // The caller repeats the renewal on the next leader.
            ApiError::LeaderChanged | ApiError::NoLeader => ApiError::NotLeader,
            error => error,
        })
    }

    /// Records the cluster time and the renewals of leases, unless this member has lost the leadership of `term`.
    pub(super) async fn commit_checkpoint(&self, ids: Vec<i64>, term: u64) -> Result<(), ApiError> {
        let checkpoints = ids.into_iter().map(|id| LeaseCheckpoint { id, remaining_ttl: 0 }).collect();
        let request = Change::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints });
        self.consensus
            .propose(Command { required_term: term, request: Some(request), ..Command::default() })
            .await
            .map(drop)
    }

    /// Executes a request on the leader, which may be this member. Retries until the request timeout.
    pub(super) async fn ask_leader(&self, request: LeaseRequest) -> Result<LeaseResponse, ApiError> {
        let (consensus, deadline) = (&self.consensus, Instant::now() + self.request_timeout);
        loop {
            match timeout_at(deadline, self.serve_as_leader(request)).await.map_err(|_| ApiError::Timeout)? {
                Err(ApiError::NotLeader) => {}
                result => return result,
            }
            // Boxed to keep the future of a stream of renewals small.
            match Box::pin(consensus.ask_leader(Request::Lease(request))).await {
                Some(Response::Lease(response)) => return Ok(response),
                _ => consensus.wait_for_retry(deadline).await?,
            }
        }
    }

    /// Executes a request, or fails with [`ApiError::NotLeader`].
    pub(crate) async fn serve_as_leader(&self, request: LeaseRequest) -> Result<LeaseResponse, ApiError> {
        let (term, arrived) = self.primary_time()?;
        self.confirm_leadership(term).await?;
        let response = self.renew_or_read(request)?;
        let renewed = (request.renew && response.found).then_some(request.id);
        self.record_renewals(self.unrecorded(renewed.into_iter(), arrived), term).await?;
        Ok(response)
    }

    async fn confirm_leadership(&self, term: u64) -> Result<(), ApiError> {
        // A new leader must first apply the grants and revocations of earlier terms. A replaced leader must not confirm
        // a renewal, because its successor would not know of it.
        self.confirm(WorkKind::Expire).await?;
        if self.consensus.elected_term() == Some(term) { Ok(()) } else { Err(ApiError::NotLeader) }
    }

    fn renew_or_read(&self, request: LeaseRequest) -> Result<LeaseResponse, ApiError> {
        let (state, metrics) = (&self.state, &self.metrics);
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
