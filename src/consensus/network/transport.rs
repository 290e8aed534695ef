//! Interface of the network between members. `api` implements it with frames and gRPC, tests in memory.

use std::{fmt::Debug, future::ready};

use futures_util::{TryStreamExt as _, future::BoxFuture, stream::BoxStream};
use thiserror::Error;

use crate::proto::{
    peerpb::{
        AppendRequest, AppendResponse, ControlRequest, ControlResponse, Empty, Position, SnapshotChunk,
        SnapshotResponse, control_request::Request,
    },
    privatepb::EntrySample,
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

    /// Sends log entries in order, without waiting for responses.
    fn append(
        &self,
        to: u64,
        requests: BoxStream<'static, AppendRequest>,
    ) -> BoxStream<'static, Result<AppendResponse, PeerError>>;

    /// Like [`append`](Self::append), with hints. The member may omit a response that equals the previous one.
    fn replicate(
        &self,
        to: u64,
        requests: BoxStream<'static, AppendRequest>,
    ) -> BoxStream<'static, Result<HintedResponse, PeerError>> {
        Box::pin(self.append(to, requests).map_ok(|response| (response, None)))
    }

    /// Like [`replicate`](Self::replicate). The member first compares its log with these samples of the leader's.
    fn replicate_with_samples(
        &self,
        to: u64,
        _samples: Vec<EntrySample>,
        requests: BoxStream<'static, AppendRequest>,
    ) -> BoxStream<'static, Result<HintedResponse, PeerError>> {
        self.replicate(to, requests)
    }

    /// Asks the leader for a read index. `term` is the term of this member, read after its reads began.
    fn read_index(&self, to: u64, _term: u64) -> PeerCall<ControlResponse> {
        self.control(to, ControlRequest { request: Some(Request::ReadIndex(Empty {})) })
    }

    /// Asks a member for its term. Members of older releases refuse.
    fn term(&self, _to: u64) -> PeerCall<u64> {
        no_peer()
    }

    /// Waits until the connection to a member closes. Succeeds if the member then refuses new ones.
    fn crash(&self, _to: u64) -> PeerCall<()> {
        no_peer()
    }

    /// Sends a part of a snapshot.
    fn snapshot(&self, to: u64, chunk: SnapshotChunk) -> PeerCall<SnapshotResponse>;

    /// Asks a member for its encoded profile. Members of older releases refuse.
    fn profile(&self, _to: u64) -> PeerCall<Vec<u8>> {
        no_peer()
    }

    /// Asks a member for its wall clock, in milliseconds since the Unix epoch. Members of older releases refuse.
    fn clock(&self, _to: u64) -> PeerCall<u64> {
        no_peer()
    }

    /// Asks the process at these peer URLs for the incarnation with which it requests an id, which is 0 if it
    /// requests none. The result is `None` for a process of an older release.
    fn claim(&self, _peer_urls: Vec<String>) -> PeerCall<Option<u64>> {
        Box::pin(ready(Ok(None)))
    }

    /// Makes later entries, snapshots and large requests use new connections, because a transfer has stalled.
    fn reconnect(&self, _to: u64) {}
}

pub(super) fn no_peer<T: Send + 'static>() -> PeerCall<T> {
    Box::pin(ready(Err(PeerError::NotSent("this member was started without peers".into()))))
}
