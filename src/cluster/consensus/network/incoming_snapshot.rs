//! The chunks of a snapshot that the leader sends to this member.

use std::io;

use openraft::async_runtime::watch::WatchReceiver as _;

use super::wire;
use crate::{
    base::proto::peerpb::{self as pb, snapshot_response::Outcome},
    cluster::consensus::handle::Consensus,
};

impl Consensus {
    /// Stores a part of a snapshot. Installs the snapshot after the last part.
    pub(crate) async fn receive_snapshot(&self, chunk: pb::SnapshotChunk) -> pb::SnapshotResponse {
        let outcome = self.receive_chunk(chunk).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to receive a snapshot");
            Outcome::Failed(error.to_string())
        });
        pb::SnapshotResponse { outcome: Some(outcome) }
    }

    async fn receive_chunk(&self, chunk: pb::SnapshotChunk) -> io::Result<Outcome> {
        let member = &self.inner.member;
        let mut queue = member.snapshots.lock().await;
        let (vote, position) = (wire::read_vote(chunk.vote), chunk.position.unwrap_or_default());
        if vote.committed && chunk.position.is_some() && !self.check_past(vote.leader_id.term, [position]) {
            return Err(io::Error::other("the follower has applied entries that the snapshot lacks"));
        }
        let own_vote = member.raft.metrics().borrow_watched().vote;
        // The second condition holds if the response to the last chunk was lost.
        if own_vote > vote || (own_vote == vote && self.inner.store.durable_position().index >= position.index) {
            return Ok(Outcome::Finished(wire::write_vote(own_vote)));
        }
        self.check_may_overwrite()?;
        let snapshot = queue.receive(member.log.snapshot_thread(), chunk).await?;
        let Some(mut snapshot) = snapshot else { return Ok(Outcome::Stored(pb::Empty {})) };
        if !vote.committed
            || position.term > vote.leader_id.term
            || snapshot.meta.last_log_id != wire::read_position(position)
        {
            return Err(io::Error::other("the log position of the snapshot does not match the request"));
        }
        self.compare_with_snapshot(vote.leader_id.voted_for, &mut snapshot.snapshot).await;
        self.check_may_overwrite()?;
        let response = member.raft.install_full_snapshot(vote, snapshot).await.map_err(io::Error::other)?;
        Ok(Outcome::Finished(wire::write_vote(response.vote)))
    }
}
