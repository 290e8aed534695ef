//! Renews leases on the leader, without waiting until this member has caught up.
//!
//! A client sends the renewals of all its leases on one stream. They are executed in batches, because each round trip
//! to the quorum would otherwise delay all later renewals.

use std::{collections::VecDeque, future::pending, mem};

use futures_util::{FutureExt as _, Stream, StreamExt as _, future::BoxFuture, stream};
use tokio::time::{Instant, timeout_at};

use super::LeaseService;
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse},
            mvccpb::KeyValue,
            peerpb::{control_response::Response, renewal_request::Condition},
        },
    },
    cluster::node::{BATCH_RENEWALS_MAX, Caller, ResponseStream, Ttls, WorkKind},
};

type Responses = Vec<Result<LeaseKeepAliveResponse, ApiError>>;

impl LeaseService {
    /// Renews leases, and returns one outcome for each.
    pub(super) async fn keep_all_alive(&self, caller: &Caller, ids: Vec<i64>) -> Responses {
        // Read the header before the renewal, so that a client that watches from the revision in the header sees the
        // deletions when the lease ends.
        let (header, deadline) = (self.core.current_header(), Instant::now() + self.core.request_timeout);
        let renewed = timeout_at(deadline, self.renew(caller, &ids)).await;
        let ttls = renewed.unwrap_or(Err(ApiError::Timeout)).unwrap_or_else(|error| vec![Err(error); ids.len()]);
        ids.into_iter().zip(ttls).map(|(id, ttl)| Ok(LeaseKeepAliveResponse { header, id, ttl: ttl? })).collect()
    }

    /// Asks another member that is the leader to renew the lease of a key, if the key is still the same there. Returns
    /// the TTL, or `None` if the caller must read the key again.
    pub(in crate::service) async fn keep_key_alive(&self, caller: &Caller, kv: KeyValue) -> Option<i64> {
        let condition = Some(Condition { key: kv.key, mod_revision: kv.mod_revision });
        match self.core.send_renewals(caller, &[kv.lease], condition).await? {
            Response::Renewal(response) => response.ttls.first().copied(),
            _ => None,
        }
    }

    /// Returns true if another member is the leader, and renews the leases.
    pub(in crate::service) fn has_remote_leader(&self) -> bool {
        let core = &self.core;
        core.admit(WorkKind::Expire).is_ok() && ![0, core.members.local_id()].contains(&core.leader())
    }

    async fn renew(&self, caller: &Caller, ids: &[i64]) -> Result<Ttls, ApiError> {
        match self.core.require_user(caller) {
            // This member may not have applied the login yet.
            Err(ApiError::InvalidAuthToken) if self.core.members.has_peers() => {}
            checked => checked?,
        }
        self.core.authority(WorkKind::Renew).await?.renew(&self.core, caller, ids).await
    }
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
