//! Network interface of the Raft library.

pub(super) mod append_stream;
pub(super) mod heartbeats;
pub(super) mod incoming;
mod incoming_snapshot;
#[cfg(test)]
pub(super) mod no_peers;
mod notices;
pub(super) mod peers;
pub(super) mod transport;
pub(super) mod wire;

use std::{future::ready, iter, sync::Arc, time::Duration};

use futures_util::{
    Stream, StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use openraft::{
    RaftNetworkFactory,
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption},
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};

use self::{
    heartbeats::HeartbeatSender,
    notices::Notices,
    peers::{Peer, Peers, unexpected},
};
use super::{
    log::sampler::LogSampler,
    member_status::MemberStatus,
    state_machine::{
        disk_thread::DiskThread,
        snapshot::{Snapshot, SnapshotData},
        snapshot_sender,
    },
    types::{TypeConfig, Vote, position_of},
};
use crate::{
    base::proto::peerpb::{self as pb, control_request::Request, control_response::Response},
    store::members::{Members, NewMember},
};

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

/// Creates the clients that the library uses.
pub(super) struct Network {
    pub(super) peers: Peers,
    pub(super) members: Arc<Members>,
    pub(super) status: Arc<MemberStatus>,
    pub(super) sampler: LogSampler,
    pub(super) disk_thread: DiskThread,
    pub(super) heartbeat_interval: Duration,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = RaftClient;

    async fn new_client(&mut self, target: u64, node: &NewMember) -> RaftClient {
        self.members.set_appended_urls(target, &node.peer_urls);
        let (peer, disk_thread) = (self.peers.get(target), self.disk_thread.clone());
        RaftClient {
            peer,
            members: Arc::clone(&self.members),
            status: Arc::clone(&self.status),
            sampler: self.sampler.clone(),
            disk_thread,
            retry_interval: self.heartbeat_interval,
            heartbeats: None,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &NewMember) -> RaftClient {
        let client = self.new_client(target, node).await;
        let sender = HeartbeatSender::new(Arc::clone(&client.peer), Arc::clone(&self.status), self.heartbeat_interval);
        RaftClient { heartbeats: Some(sender), ..client }
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &NewMember) -> RaftClient {
        let client = self.new_client(target, node).await;
        RaftClient { retry_interval: client.peer.election_timeout, ..client }
    }
}

/// Sends the requests of the library to one member.
pub(super) struct RaftClient {
    peer: Arc<Peer>,
    members: Arc<Members>,
    status: Arc<MemberStatus>,
    sampler: LogSampler,
    disk_thread: DiskThread,
    retry_interval: Duration,
    /// Set if the library uses this client for heartbeats.
    heartbeats: Option<HeartbeatSender>,
}

/// Returns the error after which the library pauses before it tries again.
fn unreachable(error: impl ToString) -> Unreachable<TypeConfig> {
    Unreachable::from_string(error.to_string())
}

/// Returns the vote that a leader adopts when the member `from` reports a higher one.
///
/// That vote can name the leader itself, if the leader has lost it with a disk. The library would then neither lead nor
/// step down. A vote for `from` binds the leader to nothing, because `from` has voted in that term, and cannot campaign.
fn adoptable(higher: Vote, leader: u64, from: u64) -> Vote {
    if higher.leader_id.voted_for == leader { Vote::new(higher.leader_id.term, from) } else { higher }
}

impl RaftClient {
    async fn request_vote(&self, request: Request) -> RpcResult<VoteResponse<TypeConfig>> {
        match self.peer.call_slow(request).await.map_err(unreachable)? {
            Response::Vote(response) => Ok(wire::read_vote_response(response)),
            _ => Err(unreachable(unexpected()).into()),
        }
    }
}

impl NetBackoff<TypeConfig> for RaftClient {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(iter::repeat(self.retry_interval)))
    }
}

impl NetStreamAppend<TypeConfig> for RaftClient {
    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let (status, own_status) = (&self.status, Arc::clone(&self.status));
        let (sends_entries, follower) = (self.heartbeats.is_none(), self.peer.id);
        let responses = match &mut self.heartbeats {
            Some(sender) => {
                let requests = requests.map(|request| wire::write_append(&request));
                let requests = requests.inspect(move |request| own_status.sending(request));
                stream::unfold((sender, requests), async |(sender, mut requests)| {
                    Some((
                        sender.send(requests.next().await?).await.map(|response| (response, None)),
                        (sender, requests),
                    ))
                })
                .boxed()
            }
            None => {
                let requests = Notices::stream(requests.boxed(), follower, own_status, Arc::clone(&self.members));
                Arc::clone(&self.peer).append(self.sampler.clone(), requests.boxed()).boxed()
            }
        };
        let results = responses.map(move |response| {
            let result = response.and_then(|response| wire::read_append_result(response).ok_or_else(unexpected));
            match result.map_err(unreachable)? {
                // After an error, the library purges the log and sends a snapshot.
                Ok(Some(matched)) if sends_entries && status.is_overdue(position_of(&matched).index) => {
                    Err(unreachable("the follower is too far behind").into())
                }
                Err(AppendError::HigherVote(vote)) => {
                    Ok(Err(AppendError::HigherVote(adoptable(vote, status.member_id, follower))))
                }
                result => Ok(result),
            }
        });
        Box::pin(ready(Ok(results.boxed())))
    }
}

impl NetVote<TypeConfig> for RaftClient {
    async fn vote(&mut self, rpc: VoteRequest<TypeConfig>, _: RPCOption) -> RpcResult<VoteResponse<TypeConfig>> {
        let response = self.request_vote(Request::Vote(wire::write_vote_request(&rpc))).await?;
        if response.vote_granted {
            self.peer.record_acceptance(rpc.vote.leader_id.term);
        }
        Ok(response)
    }

    async fn pre_vote(&mut self, rpc: VoteRequest<TypeConfig>, _: RPCOption) -> RpcResult<VoteResponse<TypeConfig>> {
        let response = self.request_vote(Request::PreVote(wire::write_vote_request(&rpc))).await?;
        if !response.vote_granted {
            self.status.election_timer().refused_at = Some(tokio::time::Instant::now());
        } else if self.status.election_timer().has_yielded() {
            return Err(unreachable("another candidate goes first").into());
        }
        Ok(response)
    }
}

impl NetTransferLeader<TypeConfig> for RaftClient {
    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        _: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let request = pb::TransferRequest {
            vote: Some(wire::write_vote(*rpc.from_leader())),
            target: *rpc.to_node_id(),
            last: rpc.last_log_id().copied().map(wire::write_position),
        };
        match self.peer.call_slow(Request::Transfer(request)).await.map_err(unreachable)? {
            Response::Refusal(refusal) => Err(unreachable(refusal.detail).into()),
            _ => Ok(Ok(())),
        }
    }
}

impl NetSnapshot<TypeConfig> for RaftClient {
    type SnapshotData = SnapshotData;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = snapshot_sender::send(&self.peer, &self.disk_thread, vote, snapshot) => {
                let theirs = sent.map_err(unreachable)?;
                let is_higher = theirs.leader_id.term > vote.leader_id.term;
                let theirs = if is_higher { adoptable(theirs, self.status.member_id, self.peer.id) } else { theirs };
                Ok(SnapshotResponse::new(theirs))
            }
        }
    }
}
