//! Interface of the network between members. `api` implements it with frames and gRPC, tests in memory.

use std::fmt::Debug;

use futures_util::{future::BoxFuture, stream::BoxStream};
use thiserror::Error;

use crate::base::proto::peerpb::{
    AppendRequest, AppendResponse, ControlRequest, ControlResponse, EntrySample, Position, SnapshotChunk,
    SnapshotResponse,
};

/// Maximum size of a control request that may delay other control requests, in bytes.
pub(crate) const CONTROL_BYTES_MAX: usize = 16 << 10;

/// A failed call to another member.
#[derive(Clone, Debug, Error)]
pub(crate) enum PeerError {
    /// The request has certainly not reached the member.
    #[error("{0}")]
    NotSent(String),
    /// The member may have executed the request.
    #[error("{0}")]
    Unknown(String),
}

/// An in-flight call to another member. Dropping it cancels the call.
pub(crate) type PeerCall<T> = BoxFuture<'static, Result<T, PeerError>>;

/// A response, and for a conflict some positions in the follower's log, which shorten the leader's search.
pub(crate) type HintedResponse = (AppendResponse, Option<Vec<Position>>);

/// Sends requests to the member with the id `to`. A transport never repeats a request, and sets no deadlines.
pub(crate) trait Transport: Debug + Send + Sync + 'static {
    /// Sends a request that must not wait behind log entries or snapshots.
    fn control(&self, to: u64, request: ControlRequest) -> PeerCall<ControlResponse>;

    /// Sends log entries in order, without waiting for responses. The member first compares its log with these samples
    /// of the leader's. It may omit a response that equals the previous one.
    fn append(
        &self,
        to: u64,
        samples: Vec<EntrySample>,
        requests: BoxStream<'static, AppendRequest>,
    ) -> BoxStream<'static, Result<HintedResponse, PeerError>>;

    /// Asks the leader for a read index. `term` is the term of this member, read after its reads began.
    fn read_index(&self, to: u64, term: u64) -> PeerCall<ControlResponse>;

    /// Asks a member for its term. Fails if the member accepts no frames.
    fn term(&self, to: u64) -> PeerCall<u64>;

    /// Waits until the connection to a member closes. Succeeds if the member then refuses new ones.
    fn crash(&self, to: u64) -> PeerCall<()>;

    /// Sends a part of a snapshot.
    fn snapshot(&self, to: u64, chunk: SnapshotChunk) -> PeerCall<SnapshotResponse>;

    /// Asks a member for its encoded profile.
    fn profile(&self, to: u64) -> PeerCall<Vec<u8>>;

    /// Asks a member for its wall clock, in milliseconds since the Unix epoch.
    fn clock(&self, to: u64) -> PeerCall<u64>;

    /// Asks the process at these peer URLs for the incarnation with which it requests an id, which is 0 if it
    /// requests none.
    fn claim(&self, peer_urls: Vec<String>) -> PeerCall<u64>;

    /// Makes later entries, snapshots and large requests use new connections, because a transfer has stalled.
    fn reconnect(&self, to: u64);
}
