//! Elections. The candidate with the oldest key in the queue is the leader. The value of that key is the proclaimed
//! value.
//!
//! As for locks, a candidate without a lease gets one with a TTL of 60 seconds that is never renewed.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};

use super::waiters::{KeyWatch, Waiters, prefix_end, prefix_of};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{
                DeleteRangeRequest, PutRequest, ResponseHeader, WatchCreateRequest, request_op::Request as Op,
                watch_create_request::FilterType,
            },
            mvccpb::KeyValue,
            v3electionpb::{
                CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
                ProclaimResponse, ResignRequest, ResignResponse,
            },
        },
    },
    cluster::node::{Caller, ResponseStream},
};

/// The service for elections. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ElectionService {
    pub(in crate::service) waiters: Waiters,
}

impl ElectionService {
    /// Waits until the client is elected. Dropping the future withdraws the candidacy.
    ///
    /// # Errors
    /// [`ApiError::LeaseNotFound`] if the lease does not exist, [`ApiError::CandidateSessionExpired`] if it expires
    /// during the wait.
    pub(crate) async fn campaign(
        &self,
        caller: &Caller,
        request: CampaignRequest,
    ) -> Result<CampaignResponse, ApiError> {
        let (service, caller) = (self.clone(), caller.clone());
        let campaign = async move |disconnected| {
            let waiters = &service.waiters;
            let waiter = waiters.enqueue(&caller, &request.name, request.lease, request.value.clone()).await?;
            let header = waiter.header;
            let leader = LeaderKey {
                name: request.name,
                key: waiter.key.clone(),
                rev: waiter.create_revision,
                lease: waiter.session.lease,
            };
            // If a candidate repeats its request with another value, its key gets the new value, even before it is
            // elected.
            if waiter.existing_value.as_ref().is_some_and(|value| *value != request.value) {
                service.put(&caller, &leader, request.value).await?;
            }
            waiters.wait(waiter, &disconnected, ApiError::CandidateSessionExpired).await?;
            Ok(CampaignResponse { header, leader: Some(leader) })
        };
        self.waiters.run(campaign).await
    }

    /// Changes the leader's value.
    ///
    /// # Errors
    /// [`ApiError::LeaderKeyNotProvided`] if the request contains no leader key, [`ApiError::NotElectionLeader`] if the
    /// key was deleted or replaced.
    pub(crate) async fn proclaim(
        &self,
        caller: &Caller,
        request: ProclaimRequest,
    ) -> Result<ProclaimResponse, ApiError> {
        let leader = request.leader.ok_or(ApiError::LeaderKeyNotProvided)?;
        let session = self.waiters.session(caller, leader.lease).await?;
        let put = self.put(caller, &LeaderKey { lease: session.lease, ..leader }, request.value).await;
        if put.is_err() {
            self.waiters.close_session(session).await;
        }
        Ok(ProclaimResponse { header: put? })
    }

    async fn put(&self, caller: &Caller, leader: &LeaderKey, value: Bytes) -> Result<Option<ResponseHeader>, ApiError> {
        let put = PutRequest { key: leader.key.clone(), value, lease: leader.lease, ..Default::default() };
        let key = (leader.key.clone(), leader.rev);
        let response = self.waiters.execute_if_created_at(caller, key, Op::RequestPut(put)).await?.response;
        if response.succeeded { Ok(response.header) } else { Err(ApiError::NotElectionLeader) }
    }

    /// Returns the key of the leader, with the value that it has proclaimed.
    ///
    /// # Errors
    /// [`ApiError::NoElectionLeader`] if there is no leader.
    pub(crate) async fn leader(&self, caller: &Caller, request: LeaderRequest) -> Result<LeaderResponse, ApiError> {
        match self.waiters.owner(caller, &prefix_of(&request.name)).await? {
            (header, Some(kv)) => Ok(LeaderResponse { header: Some(header), kv: Some(kv) }),
            (_, None) => Err(ApiError::NoElectionLeader),
        }
    }

    /// Streams the current leader, all changes of its value, and all later leaders. The stream ends only after an
    /// error.
    pub(crate) async fn observe(
        &self,
        caller: &Caller,
        request: LeaderRequest,
    ) -> Result<ResponseStream<LeaderResponse>, ApiError> {
        let observation = Observation {
            waiters: self.waiters.clone(),
            caller: caller.clone(),
            prefix: prefix_of(&request.name),
            leader: None,
            last_sent: None,
            responses: VecDeque::new(),
        };
        let responses = stream::try_unfold(observation, |mut observation| async move {
            let response = observation.next().await?;
            Ok(Some((response, observation)))
        });
        Ok(responses.boxed())
    }

    /// Resigns as leader, or withdraws a candidacy. Does nothing if the key no longer exists.
    ///
    /// # Errors
    /// [`ApiError::LeaderKeyNotProvided`] if the request contains no leader key.
    pub(crate) async fn resign(&self, caller: &Caller, request: ResignRequest) -> Result<ResignResponse, ApiError> {
        let leader = request.leader.ok_or(ApiError::LeaderKeyNotProvided)?;
        let delete = DeleteRangeRequest { key: leader.key.clone(), ..Default::default() };
        let key = (leader.key, leader.rev);
        let response = self.waiters.execute_if_created_at(caller, key, Op::RequestDeleteRange(delete)).await?.response;
        Ok(ResignResponse { header: response.header })
    }
}

struct Observation {
    waiters: Waiters,
    caller: Caller,
    prefix: Bytes,
    /// Watch on the leader's key, if the leader is known.
    leader: Option<KeyWatch>,
    /// Key and modification revision of the last response.
    last_sent: Option<(Bytes, i64)>,
    /// Responses that are not returned yet. A delivery of the watch can contain several events, and each one becomes a
    /// response.
    responses: VecDeque<LeaderResponse>,
}

impl Observation {
    async fn next(&mut self) -> Result<LeaderResponse, ApiError> {
        loop {
            if let Some(response) = self.responses.pop_front() {
                return Ok(response);
            }
            match self.leader.take() {
                None => self.find_leader().await?,
                Some(watch) => self.follow(watch).await?,
            }
        }
    }

    /// Finds the current leader. If there is none, waits for the first candidate.
    async fn find_leader(&mut self) -> Result<(), ApiError> {
        let (header, leader) = self.waiters.owner(&self.caller, &self.prefix).await?;
        if let Some(kv) = leader {
            self.watch_leader(header, kv, header.revision + 1);
            return Ok(());
        }
        let new_candidates = WatchCreateRequest {
            key: self.prefix.clone(),
            range_end: prefix_end(&self.prefix),
            start_revision: header.revision + 1,
            filters: vec![FilterType::Nodelete.into()],
            ..Default::default()
        };
        // `None` means that a compaction removed the events before they were read. The caller tries again.
        if let Some((header, events)) = self.waiters.watch(&self.caller, [new_candidates]).next().await?
            && let Some(first) = events.first()
        {
            let kv = first.record.kv.clone();
            let next_revision = kv.mod_revision + 1;
            self.watch_leader(header, kv, next_revision);
        }
        Ok(())
    }

    /// Queues a response for the leader, and watches its key for changes.
    fn watch_leader(&mut self, header: ResponseHeader, kv: KeyValue, start_revision: i64) {
        let changes = WatchCreateRequest { key: kv.key.clone(), start_revision, ..Default::default() };
        self.leader = Some(self.waiters.watch(&self.caller, [changes]));
        self.queue_response(header, kv);
    }

    /// Waits for the next changes of the leader's key. If the key is deleted or events are lost, the caller searches
    /// for the leader again.
    async fn follow(&mut self, mut watch: KeyWatch) -> Result<(), ApiError> {
        let Some((header, events)) = watch.next().await? else { return Ok(()) };
        for event in events {
            if event.record.tombstone {
                return Ok(());
            }
            self.queue_response(header, event.record.kv.clone());
        }
        self.leader = Some(watch);
        Ok(())
    }

    /// Queues a response, unless the client already has it: a new search for the leader can find the same key again.
    fn queue_response(&mut self, header: ResponseHeader, kv: KeyValue) {
        let is_new =
            self.last_sent.as_ref().is_none_or(|(key, revision)| *key != kv.key || *revision < kv.mod_revision);
        if is_new {
            self.last_sent = Some((kv.key.clone(), kv.mod_revision));
            self.responses.push_back(LeaderResponse { header: Some(header), kv: Some(kv) });
        }
    }
}
