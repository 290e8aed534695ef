//! The transport of a member that has no peers, for tests.

use std::future::ready;

use futures_util::stream::{self, BoxStream};

use super::transport::{HintedResponse, PeerCall, PeerError, Transport};
use crate::base::proto::peerpb::{
    AppendRequest, ControlRequest, ControlResponse, EntrySample, SnapshotChunk, SnapshotResponse,
};

/// Fails every call.
#[derive(Debug)]
pub(crate) struct NoPeers;

fn no_peer<T: Send + 'static>() -> PeerCall<T> {
    Box::pin(ready(Err(PeerError::NotSent("this member was started without peers".into()))))
}

impl Transport for NoPeers {
    fn control(&self, _: u64, _: ControlRequest) -> PeerCall<ControlResponse> {
        no_peer()
    }

    fn append(
        &self,
        _: u64,
        _: Vec<EntrySample>,
        _: BoxStream<'static, AppendRequest>,
    ) -> BoxStream<'static, Result<HintedResponse, PeerError>> {
        Box::pin(stream::once(no_peer()))
    }

    fn read_index(&self, _: u64, _: u64) -> PeerCall<ControlResponse> {
        no_peer()
    }

    fn term(&self, _: u64) -> PeerCall<u64> {
        no_peer()
    }

    fn crash(&self, _: u64) -> PeerCall<()> {
        no_peer()
    }

    fn snapshot(&self, _: u64, _: SnapshotChunk) -> PeerCall<SnapshotResponse> {
        no_peer()
    }

    fn profile(&self, _: u64) -> PeerCall<Vec<u8>> {
        no_peer()
    }

    fn clock(&self, _: u64) -> PeerCall<u64> {
        no_peer()
    }

    fn claim(&self, _: Vec<String>) -> PeerCall<u64> {
        no_peer()
    }

    fn reconnect(&self, _: u64) {}
}
