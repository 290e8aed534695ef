//! Requests that other members send to this one.

use std::{
    future::ready,
    io, mem,
    pin::pin,
    sync::{Arc, atomic::Ordering},
};

use futures_util::{
    Stream, StreamExt as _,
    stream::{self, BoxStream},
};
use openraft::{
    async_runtime::watch::WatchReceiver as _,
    errors::ClientWriteError,
    impls::OneshotResponder,
    raft::{AppendEntriesRequest, AppendResult, TransferLeaderRequest},
    vote::RaftLeaderId as _,
};

use super::{transport::HintedResponse, wire};
use crate::{
    base::{
        error::ApiError,
        proto::peerpb::{self as pb, EntrySample, control_request::Request, control_response::Response},
        proto::revgatepb::Command,
        sync::Mutex,
    },
    cluster::consensus::{
        batch::ProposalBatch,
        demand,
        early_commit::EarlyCommit,
        handle::Consensus,
        read_index, read_quorum,
        state_machine::RaftHandle,
        types::{LeaderId, TypeConfig},
    },
    store::{members::FEATURE_LEVEL, space::Fullness},
};

const DONE: Response = Response::Done(pb::Empty {});

impl Consensus {
    /// Executes a control request. For a forwarded batch, an error guarantees that it was not appended to any log.
    pub(crate) async fn receive_control(&self, request: Request) -> Result<Response, ApiError> {
        let member = &self.inner.member;
        let faults = self.inner.store.faults();
        let vote = |result: Result<_, _>| result.map(wire::write_vote_response);
        match request {
            Request::Heartbeat(request) => {
                let response = pin!(self.receive_entries(stream::iter([request]))).next().await;
                response.map(Response::Append).ok_or(ApiError::Stopped)
            }
            Request::Vote(request) => {
                vote(member.leadership.vote(wire::read_vote_request(request), request.is_transfer).await)
            }
            Request::PreVote(request) => vote(member.leadership.pre_vote(wire::read_vote_request(request)).await),
            Request::Transfer(pb::TransferRequest { vote, target, last }) => {
                let request =
                    TransferLeaderRequest::new(wire::read_vote(vote), target, last.and_then(wire::read_position));
                let result = member.raft.handle_transfer_leader(request).await.map_err(|_| ApiError::Stopped)?;
                result.map(|()| DONE).map_err(|error| ApiError::Internal(error.to_string()))
            }
            Request::Forward(request) => self.receive_batch(request).await,
            Request::ReadIndex(_) => self.give_read_index(None).await.map(Response::ReadIndex),
            Request::CanLead(_) if member.status.is_retiring() => Err(ApiError::Stopped),
            Request::CanLead(_) if faults.is_any() || faults.error().is_some() => Err(ApiError::Corrupt),
            // A full disk can also stop the apply, and the leader must learn the cause.
            Request::CanLead(_) => match self.space().reason_from(Fullness::Filling) {
                Some(reason) => Err(ApiError::DiskFull(reason)),
                None if member.status.is_apply_stuck.load(Ordering::Relaxed) => Err(ApiError::TooManyRequests),
                None => Ok(DONE),
            },
            Request::State(index) => Ok(Response::State(self.state_after(index).await)),
            Request::FeatureLevel(_) => Ok(Response::FeatureLevel(FEATURE_LEVEL)),
            // The layers above handle these requests.
            Request::Lease(_)
            | Request::Renewal(_)
            | Request::Report(_)
            | Request::ReceivedBytes(_)
            | Request::Token(_)
            | Request::Bootstrap(_)
            | Request::Membership(_)
            | Request::Removed(_) => Err(ApiError::UnknownMethod),
        }
    }

    /// Proposes the batch of a follower, without retries. The follower reads the outcome from its own log.
    async fn receive_batch(
        &self,
        pb::ForwardRequest { term, batch, from }: pb::ForwardRequest,
    ) -> Result<Response, ApiError> {
        let raft = &self.inner.member.raft;
        if *self.inner.member.led_term.borrow() != Some(term) {
            return Err(ApiError::NotLeader);
        }
        let malformed = |error: io::Error| ApiError::Malformed(error.to_string());
        let batch = ProposalBatch::decode_forwarded(&batch, self.inner.member.leadership.now()).map_err(malformed)?;
        let check = |command: &Command| {
            // A command of a newer version would stop this member when it is applied.
            command.request.as_ref().ok_or(ApiError::UnknownMethod)?;
            self.check(command).map(|(_, demand)| demand)
        };
        let check_all = |commands: &[Command]| commands.iter().map(check).collect::<Result<_, _>>();
        let demands = batch.inspect(&self.inner.member.decoded, check_all).map_err(malformed)??;
        batch.set_forwarder(from);
        batch.set_claim(self.inner.member.leadership.admission.admit(&batch, demand::combine(demands)).await?);
        let (responder, response) = OneshotResponder::<TypeConfig, _>::new_pair();
        let leader = LeaderId { term, voted_for: *raft.node_id() }.to_committed();
        raft.write(batch).with_leader(leader).responder(responder).await.map_err(|_| ApiError::NotLeader)?;
        match response.await {
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => Err(ApiError::NotLeader),
            _ => Ok(DONE),
        }
    }

    /// Appends the entries of the leader. Ends the stream at the first request that this member cannot accept.
    pub(crate) fn receive_entries(
        &self,
        requests: impl Stream<Item = pb::AppendRequest> + Send + 'static,
    ) -> BoxStream<'static, pb::AppendResponse> {
        self.append(Vec::new(), requests).map(|(response, _)| response).boxed()
    }

    /// Like [`receive_entries`](Self::receive_entries), with hints, and without the responses that say nothing new.
    pub(crate) fn replicate(
        &self,
        samples: Vec<EntrySample>,
        requests: BoxStream<'static, pb::AppendRequest>,
    ) -> BoxStream<'static, HintedResponse> {
        let mut previous = None;
        self.append(samples, requests)
            .filter(move |(response, _)| ready(previous.replace(*response) != Some(*response)))
            .boxed()
    }

    /// Returns a read index to the member `from`, which had the term `term` after its reads began.
    pub(crate) async fn read_index_for(&self, from: u64, term: u64) -> Result<u64, ApiError> {
        self.give_read_index(read_quorum::index(&self.inner.member.status, from, term)).await
    }

    /// Returns a read index for a follower, and releases the commit notices that it will wait for.
    async fn give_read_index(&self, confirmed: Option<u64>) -> Result<u64, ApiError> {
        let member = &self.inner.member;
        let index = match confirmed {
            Some(index) => index,
            None => read_index::confirm(&member.leadership).await?,
        };
        member
            .status
            .followers_read_index
            .send_if_modified(|highest| mem::replace(highest, index.max(*highest)) < index);
        Ok(index)
    }

    /// Returns the term with which this member confirms the reads of its leader.
    pub(crate) fn confirmed_term(&self) -> u64 {
        read_quorum::own_term(&self.inner.member.status)
    }

    fn append(
        &self,
        mut samples: Vec<EntrySample>,
        requests: impl Stream<Item = pb::AppendRequest> + Send + 'static,
    ) -> BoxStream<'static, HintedResponse> {
        let (raft, early_commit) = (&self.inner.member.raft, Arc::new(Mutex::new(EarlyCommit::default())));
        let decoded =
            requests.scan((self.clone(), Arc::clone(&early_commit)), move |(consensus, early_commit), request| {
                let announced = wire::read_announcement(&request);
                let mut admitted = consensus.admit(request, &mem::take(&mut samples));
                if let Some(request) = &mut admitted {
                    early_commit.lock().receive(request, announced);
                }
                ready(admitted)
            });
        let results = raft.stream_append(self.clone().within_disk(decoded.boxed()));
        let respond = move |raft: &mut RaftHandle, result: Result<AppendResult<TypeConfig>, _>| {
            if let Ok(Ok(matched)) = &result {
                early_commit.lock().record_sync(*matched, raft);
            }
            ready(result.ok().map(wire::write_append_result))
        };
        results.scan(raft.clone(), respond).boxed()
    }

    /// Claims the disk space of all entries. The stream ends after the last entry that fits, even within a request,
    /// because that entry may be the delete that frees space for the next.
    fn within_disk(
        self,
        requests: BoxStream<'static, AppendEntriesRequest<TypeConfig>>,
    ) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static {
        stream::unfold(Some((self, requests)), async |open| {
            let (consensus, mut requests) = open?;
            let mut request = requests.next().await?;
            // The library rejects the request of a former leader.
            let is_outdated = request.vote.leader_id.term < consensus.term();
            let count =
                if is_outdated { request.entries.len() } else { consensus.claim_entries(&request.entries).await };
            if count == request.entries.len() {
                return Some((request, Some((consensus, requests))));
            }
            request.entries.truncate(count);
            (count > 0).then_some((request, None))
        })
    }

    /// Decodes a request. Returns `None` if it is invalid, or if there is no memory for its entries.
    fn admit(&self, request: pb::AppendRequest, samples: &[EntrySample]) -> Option<AppendEntriesRequest<TypeConfig>> {
        let member = &self.inner.member;
        let (own, sent) = (member.raft.server_metrics().borrow_watched().vote, request.vote?);
        let decode = |request| {
            wire::read_append(request)
                .inspect_err(|error| tracing::warn!(%error, "rejected an invalid append request"))
                .ok()
        };
        if own.committed && own.leader_id.term == sent.term && own.leader_id.voted_for != sent.candidate {
            let entries = decode(request)?.entries;
            // Of two sides with different entries, the one without a working leader stays out.
            if member.leadership.protects_leader() || self.check_entries(sent.term, samples, &entries) {
                member.status.disputed_term.store(sent.term, Ordering::Relaxed);
            }
            return None;
        }
        member.status.heard_from_leader(request.vote?.term, request.committed.unwrap_or_default().index);
        // Initial members write the first entry themselves. A member that joins later must wait for a snapshot.
        if member.status.last_log() == 0 && request.previous.is_none() && !request.entries.is_empty() {
            return None;
        }
        let bytes: u64 = request.entries.iter().map(|entry| entry.data.len() as u64).sum();
        if bytes > 0 && (member.log.has_backlog() || self.is_file_far_behind()) {
            return None;
        }
        let request = decode(request)?;
        let entries = request.entries.iter().map(|entry| entry.log_id);
        let positions = entries.chain(request.prev_log_id).chain(request.leader_commit).map(wire::write_position);
        let is_same_past = self.check_lineage(sent.candidate, positions.clone())
            && self.check_past(sent.term, positions)
            && self.check_entries(sent.term, samples, &request.entries);
        is_same_past.then_some(request)
    }
}
