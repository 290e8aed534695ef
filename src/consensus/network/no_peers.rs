//! The transport of a single voter in tests.

use futures_util::stream::{self, BoxStream};

use super::transport::{PeerCall, PeerError, Transport, no_peer};
use crate::proto::peerpb::{
    AppendRequest, AppendResponse, ControlRequest, ControlResponse, SnapshotChunk, SnapshotResponse,
};

#[derive(Debug)]
pub(crate) struct NoPeers;

impl Transport for NoPeers {
    fn control(&self, _: u64, _: ControlRequest) -> PeerCall<ControlResponse> {
        no_peer()
    }

    fn append(
        &self,
        _: u64,
        _: BoxStream<'static, AppendRequest>,
    ) -> BoxStream<'static, Result<AppendResponse, PeerError>> {
        Box::pin(stream::once(no_peer()))
    }

    fn snapshot(&self, _: u64, _: SnapshotChunk) -> PeerCall<SnapshotResponse> {
        no_peer()
    }
}
