//! The claims of a running member on its disk space, and the space that its log can give up.

use std::sync::Arc;

use super::{
    demand::claim_logged,
    handle::Consensus,
    raft_thread::Member,
    types::{Entry, Payload},
};
use crate::{
    base::{error::ApiError, proto::revgatepb::command::Request},
    store::space::{Claim, Role, SpaceAccount, Work},
};

impl Consensus {
    /// Returns the account of the member's disk space.
    pub(crate) fn space(&self) -> &Arc<SpaceAccount> {
        self.inner.store.space()
    }

    /// Claims the space of the leader's entries. Returns the number of entries that this member can take.
    pub(super) async fn claim_entries(&self, entries: &[Entry]) -> usize {
        let Member { log, leadership, decoded, .. } = &self.inner.member;
        for (count, entry) in entries.iter().enumerate() {
            let Payload::Normal(batch) = &entry.payload else { continue };
            if log.has_taken(&entry.log_id) {
                continue;
            }
            let claim = match batch.inspect(decoded, |commands| claim_logged(&self.inner.state, batch, commands)) {
                Ok(claim) => claim,
                Err(error) => {
                    tracing::warn!(%error, "rejected an invalid append request");
                    return count;
                }
            };
            match leadership.admission.settle(claim, Role::Follower).await {
                Ok(claim) => batch.set_claim(claim),
                Err(_) => return count,
            }
        }
        entries.len()
    }

    /// Claims the space for the import of a write that this member is about to send to a followed etcd. Keep the claim
    /// until the write is imported.
    pub(crate) async fn expect_import(&self, request: &Request) -> Result<Claim, ApiError> {
        let (admission, demand) = (&self.inner.member.leadership.admission, self.inner.state.demand(request));
        self.space().check(demand.work)?;
        admission.check_peers(demand.work)?;
        // Each of the other members may send a write of this size at the same time, and no member sees their claims.
        let senders = if demand.work == Work::Adds { self.inner.members.voters().len().max(1) } else { 1 };
        let (demand, bytes) = (std::iter::repeat_n(demand, senders).sum(), request.encoded_len() * senders);
        admission.settle(self.space().expect(demand, bytes as u64), Role::Proposer).await
    }

    /// Returns the disk space that the log is about to free while the disk is short, in bytes. Waits for the disk.
    pub(crate) fn spare_log_bytes(&self) -> u64 {
        let Member { log, leadership, .. } = &self.inner.member;
        let (entries, purged) = log.stored();
        let is_purging = leadership.peers.snapshot_transfers.is_empty();
        let due = log.purge_point(false, purged, self.inner.store.used_bytes()).filter(|_| is_purging);
        let last_due = due.unwrap_or(0).min(leadership.last_unneeded(log.last_before_newest_segment()));
        // A purge waits for the data file, which a full disk may stop.
        let last = last_due.min(self.inner.store.durable_position().index).max(purged);
        // If the directory cannot be read, the log cannot remove its files either.
        entries.spare_bytes(last).unwrap_or(0)
    }
}
