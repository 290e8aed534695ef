//! Renews leases on the leader, without waiting until this member has caught up.
//!
//! A client sends the renewals of all its leases on one stream. They are executed in batches, because each round trip
//! to the quorum would otherwise delay all later renewals.

use std::{collections::VecDeque, future::pending, mem, time::Duration};

use futures_util::{FutureExt as _, Stream, StreamExt as _, future::BoxFuture, stream};
use tokio::time::{Instant, sleep, timeout_at};

use super::LeaseService;
use crate::{
    apply,
    error::ApiError,
    mvcc::KeyRange,
    proto::{
        etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse},
        mvccpb::KeyValue,
        peerpb::{
            LeaseRequest, RenewalRequest, control_request::Request, control_response::Response, refusal::Reason,
            renewal_request::Condition,
        },
    },
    service::core::{caller::Caller, response::ResponseStream},
};

/// Maximum number of renewals in a batch. A stream also holds this many for its next batch.
const BATCH_RENEWALS_MAX: usize = 1024;
/// Maximum number of renewals of a batch that are in flight if each needs its own request.
const SINGLE_RENEWALS_MAX: usize = 32;
/// Interval at which a waiting renewal restarts the countdown of its lease. Shorter than the lowest TTL.
const HOLD_INTERVAL: Duration = Duration::from_millis(500);

/// The new TTL of each lease in a batch, or 0 if the lease has ended.
type Ttls = Vec<Result<i64, ApiError>>;
type Responses = Vec<Result<LeaseKeepAliveResponse, ApiError>>;

impl LeaseService {
    /// Renews leases, and returns one outcome for each.
    pub(super) async fn keep_all_alive(&self, caller: &Caller, ids: Vec<i64>) -> Responses {
        // Read the header before the renewal, so that a client that watches from the revision in the header sees the
        // deletions when the lease ends.
        let (header, deadline) = (self.core.current_header(), Instant::now() + self.core.request_timeout);
        let renewed = timeout_at(deadline, self.renew(caller, &ids, deadline)).await;
        let ttls = renewed.unwrap_or(Err(ApiError::Timeout)).unwrap_or_else(|error| vec![Err(error); ids.len()]);
        ids.into_iter().zip(ttls).map(|(id, ttl)| Ok(LeaseKeepAliveResponse { header, id, ttl: ttl? })).collect()
    }

    /// Asks another member that is the leader to renew the lease of a key, if the key is still the same there. Returns
    /// the TTL, or `None` if the caller must read the key again.
    pub(crate) async fn keep_key_alive(&self, caller: &Caller, kv: KeyValue) -> Option<i64> {
        let condition = Some(Condition { key: kv.key, mod_revision: kv.mod_revision });
        match self.core.consensus.ask_leader(request(caller, vec![kv.lease], condition)).await? {
            Response::Renewal(response) => response.ttls.first().copied(),
            _ => None,
        }
    }

    /// Returns true if another member is the leader, and renews the leases.
    pub(crate) fn has_remote_leader(&self) -> bool {
        !self.core.follows() && ![0, self.core.state.members.local_id()].contains(&self.core.consensus.status().leader)
    }

    async fn renew(&self, caller: &Caller, ids: &[i64], deadline: Instant) -> Result<Ttls, ApiError> {
        match self.core.require_user(caller) {
            // This member may not have applied the login yet.
            Err(ApiError::InvalidAuthToken) if self.core.state.members.has_peers() => {}
            checked => checked?,
        }
        if self.core.follows()
            && let Some(ttls) = Box::pin(self.renew_on_source(caller, ids)).await?
        {
            return Ok(ttls);
        }
        loop {
            match self.renew_as_leader(caller, ids, None).await {
                Err(ApiError::NotLeader) => {}
                result => return result,
            }
            // Boxed to keep the future of a stream of renewals small.
            match Box::pin(self.core.consensus.ask_leader(request(caller, ids.to_vec(), None))).await {
                Some(Response::Renewal(response)) if response.ttls.len() == ids.len() => {
                    return Ok(response.ttls.into_iter().map(Ok).collect());
                }
                Some(Response::Refusal(refusal)) if refusal.reason() != Reason::NotLeader => {
                    return Box::pin(self.authorize_and_renew(caller, ids)).await;
                }
                _ => self.core.consensus.wait_for_retry(deadline).await?,
            }
        }
    }

    /// Checks the permissions on this member. Used if the leader has refused the client, and for a leader of feature
    /// level 2.
    async fn authorize_and_renew(&self, caller: &Caller, ids: &[i64]) -> Result<Ttls, ApiError> {
        // The permission check needs the current keys of the lease.
        self.core.consensus.ensure_linearizable().await?;
        let renewals = stream::iter(ids.to_vec()).map(|id| async move {
            self.authorize_renewal(caller, id, None)?;
            Ok(self.ask_leader(LeaseRequest { id, renew: true }).await?.remaining_secs)
        });
        Ok(renewals.buffered(SINGLE_RENEWALS_MAX).collect().await)
    }

    fn authorize_renewal(&self, caller: &Caller, id: i64, condition: Option<&Condition>) -> Result<(), ApiError> {
        self.core.require_user(caller)?;
        let (permissions, state) = (self.core.permissions(caller)?, &self.core.state);
        if let Some(Condition { key, mod_revision }) = condition {
            permissions.check_read(&KeyRange::Single(key.clone()))?;
            let current = state.store.get(key, 0).ok().flatten();
            current.filter(|kv| kv.mod_revision == *mod_revision).ok_or(ApiError::KeyNotFound)?;
        }
        apply::authorize_lease_write(&permissions, &state.lessor, id)
    }

    /// Checks the permissions and renews leases, or fails with [`ApiError::NotLeader`].
    pub(in crate::service) async fn renew_as_leader(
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
                    let _ = self.core.state.lessor.renew(*id);
                }
                sleep(HOLD_INTERVAL).await;
            }
        };
        tokio::select! { biased; confirmed = self.confirm_leadership() => confirmed?, never = hold => never }
        let renew = |&id| {
            self.authorize_renewal(caller, id, condition)?;
            Ok(self.execute(LeaseRequest { id, renew: true })?.remaining_secs)
        };
        Ok(ids.iter().map(renew).collect())
    }
}

fn request(caller: &Caller, ids: Vec<i64>, condition: Option<Condition>) -> Request {
    let (token, certificate_name) = (caller.token.clone(), caller.certificate_name.clone());
    Request::Renewal(RenewalRequest { ids, token, certificate_name, condition })
}

/// The renewals of one stream. Responses have the order of the requests.
pub(crate) struct Renewals {
    service: LeaseService,
    caller: Caller,
    /// Leases of the next batch.
    waiting: Vec<i64>,
    running: Option<BoxFuture<'static, Responses>>,
    responses: VecDeque<Result<LeaseKeepAliveResponse, ApiError>>,
    /// End of the requests. It takes effect after the last response.
    end: Option<Result<(), ApiError>>,
}

impl Renewals {
    pub(crate) fn new(service: LeaseService, caller: Caller) -> Renewals {
        Renewals { service, caller, waiting: Vec::new(), running: None, responses: VecDeque::new(), end: None }
    }

    /// Returns true if the stream has capacity for a request.
    pub(crate) fn takes_requests(&self) -> bool {
        self.end.is_none() && self.waiting.len() < BATCH_RENEWALS_MAX
    }

    /// Adds a request. An error or `None` ends the requests.
    pub(crate) fn receive(&mut self, request: Option<Result<LeaseKeepAliveRequest, ApiError>>) {
        match request {
            Some(Ok(request)) => self.waiting.push(request.id),
            Some(Err(error)) => self.end = Some(Err(error)),
            None => self.end = Some(Ok(())),
        }
    }

    /// Waits for the next response. Returns `None` after the last one. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Result<LeaseKeepAliveResponse, ApiError>> {
        if self.responses.is_empty() && self.running.is_none() && !self.waiting.is_empty() {
            let (service, caller, ids) = (self.service.clone(), self.caller.clone(), mem::take(&mut self.waiting));
            self.running = Some(async move { service.keep_all_alive(&caller, ids).await }.boxed());
        }
        if let Some(running) = &mut self.running {
            self.responses = running.await.into();
            self.running = None;
        }
        match (self.responses.pop_front(), &mut self.end) {
            (Some(response), _) => Some(response),
            (None, Some(end)) => mem::replace(end, Ok(())).err().map(Err),
            (None, None) => pending().await,
        }
    }

    /// Answers a stream of requests.
    pub(crate) fn serve(
        self,
        requests: impl Stream<Item = Result<LeaseKeepAliveRequest, ApiError>> + Send + 'static,
    ) -> ResponseStream<LeaseKeepAliveResponse> {
        let responses = stream::unfold((self, requests.boxed()), async |(mut renewals, mut requests)| {
            loop {
                tokio::select! {
                    biased;
                    request = requests.next(), if renewals.takes_requests() => renewals.receive(request),
                    response = renewals.next() => return Some((response?, (renewals, requests))),
                }
            }
        });
        responses.boxed()
    }
}
