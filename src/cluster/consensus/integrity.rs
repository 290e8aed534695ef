//! Stops a member whose files are damaged, or whose past contradicts that of its leader.

use std::{io, sync::atomic::Ordering, time::Duration};

use tokio::time::Instant;

use super::{
    handle::Consensus, network::transport::PeerCall, read_index::wait_for_apply, state_machine::snapshot::SnapshotData,
};
use crate::{
    base::proto::{peerpb as pb, revgatepb::command::Request},
    store::{mvcc::LogPosition, wal::EntryReader},
};

/// Returns true if no log can contain both positions.
pub(crate) fn contradicts(applied: LogPosition, other: pb::Position) -> bool {
    (other.index <= applied.index && other.term > applied.term)
        || (other.index >= applied.index && other.term < applied.term)
}

impl Consensus {
    /// Stops the member as after a fatal failure. Its files must be replaced, or verified by a new start.
    pub(crate) fn condemn(&self, reason: String) {
        self.inner.member.status.condemn(reason);
    }

    /// Stops the member because the others lack entries that it has applied. It keeps its files, and stays out.
    pub(crate) fn diverge(&self, reason: String) {
        self.inner.store.faults().set_difference(Some(reason.clone()));
        self.inner.member.status.diverge(reason);
    }

    /// Returns true if the member has failed because of the content of its files.
    pub(crate) fn is_condemned(&self) -> bool {
        let status = &self.inner.member.status;
        status.is_condemned() || (status.has_stopped() && self.inner.store.faults().damage().is_some())
    }

    /// Returns true if the member has stopped because a leader lacks entries that it has applied. Its files are intact.
    pub(crate) fn has_diverged(&self) -> bool {
        self.inner.member.status.has_diverged.load(Ordering::Acquire)
    }

    /// Returns the first applied entry from this index on whose term is in memory, or else the last applied entry.
    pub(crate) fn applied_near(&self, index: u64) -> LogPosition {
        let applied = self.inner.member.status.applied_position();
        let found = self.inner.member.log.cache().position_from(index).map(|(position, _)| position);
        found.filter(|found| found.index < applied.index).unwrap_or(applied)
    }

    /// Returns true if the log may have keys, users or roles that are not applied. After a crash, they can have been
    /// acknowledged: a member learns only from a leader which of its entries are committed.
    pub(crate) fn has_unapplied_writes(&self) -> bool {
        let applied = self.inner.member.status.applied_position();
        let is_write = |request: &Request| {
            matches!(request, Request::Put(_) | Request::Txn(_) | Request::AuthUserAdd(_) | Request::AuthRoleAdd(_))
        };
        self.inner.member.log.cache().may_have_after(applied.index, is_write)
    }

    /// Returns true after a fatal failure. Takes no lock.
    pub(crate) fn has_failed(&self) -> bool {
        self.inner.member.status.failure.initialized()
    }

    /// Stops the member and returns false if the log of a leader lacks entries that this member has applied. `positions`
    /// are in the log of the leader of `term`.
    ///
    /// That happens only if other members have lost entries. The Raft library would skip the applied positions without
    /// a comparison, and so join two different logs.
    pub(super) fn check_past(&self, term: u64, positions: impl IntoIterator<Item = pb::Position>) -> bool {
        let status = &self.inner.member.status;
        // In this order, the entry was committed in the term that is read next, or earlier.
        let applied = status.applied_position();
        if term < status.term() || !positions.into_iter().any(|position| contradicts(applied, position)) {
            return true;
        }
        let reason = format!(
            "the leader of term {term} lacks entry {} of term {}, which this member has applied: other members have \
             lost writes, or have started from older copies",
            applied.index, applied.term
        );
        self.diverge(reason);
        false
    }

    /// Like [`check_past`](Self::check_past), for an entry that is not applied yet, and that the Raft library would take
    /// for the one with the lineage of the leader. A cluster that has formed twice repeats its terms and indexes.
    pub(super) fn check_lineage(&self, leader: u64, mut positions: impl Iterator<Item = pb::Position>) -> bool {
        let Some(lineage) = self.inner.members.lineage_of(leader) else { return true };
        let Some((own, id)) = self.inner.member.log.cache().position_from(lineage.index) else { return true };
        let is_other = own.index == lineage.index
            && own.index > self.inner.member.status.applied_position().index
            && id.max(1) != lineage.id
            && positions.any(|position| position.term == own.term && position.index >= own.index);
        if is_other {
            self.diverge(format!("entry {} of the leader differs: the cluster has formed twice", own.index));
        }
        !is_other
    }

    /// Records a difference if the digest of the leader, or the history in its snapshot, contradicts the data of this
    /// member. The regular comparison may come too late, and only the history survives a restart of the leader.
    pub(super) async fn compare_with_snapshot(&self, leader: u64, snapshot: &mut SnapshotData) {
        let (store, SnapshotData::Received(received)) = (&self.inner.store, snapshot) else { return };
        let (index, own) = store.newest_digest();
        // Up to that index, a member has only its own files and flags.
        if index <= LogPosition::RESTORED.index || store.faults().is_any() {
            return;
        }
        let differs = store.has_changes_missing_in(&received.file)
            || matches!(
                self.ask(leader, pb::control_request::Request::State(index)).await,
                Some(pb::control_response::Response::State(state))
                    if !state.is_damaged && state.digest.is_some_and(|digest| digest != own)
            );
        if differs {
            let what = format!("after log entry {index}, the data of this member differs from that of the leader");
            tracing::error!(what, "found damage");
            store.faults().set_difference(Some(what));
        }
    }

    /// Fails while the data differs from that of other members, because it may hold the only copy of a write.
    pub(super) fn check_may_overwrite(&self) -> io::Result<()> {
        let Some(difference) = self.inner.store.faults().difference() else { return Ok(()) };
        self.inner.member.status.has_refused_snapshot.store(true, Ordering::Relaxed);
        Err(io::Error::other(format!("the follower keeps its files until its repair: {difference}")))
    }

    /// Returns true if a difference has made this member refuse a snapshot since the last call.
    pub(crate) fn take_refused_snapshot(&self) -> bool {
        self.inner.member.status.has_refused_snapshot.swap(false, Ordering::Relaxed)
    }

    /// Returns the digest of the state after a log entry. Waits a short time for the entry.
    pub(crate) async fn state_after(&self, index: u64) -> pb::StateResponse {
        let (member, store) = (&self.inner.member, &self.inner.store);
        let deadline = Instant::now() + member.leadership.election_timeout / 2;
        // After a timeout, the digest is missing.
        drop(wait_for_apply(&member.raft, move |applied| applied.index >= index, deadline).await);
        pb::StateResponse { digest: store.digest_at(index), is_damaged: store.faults().damage().is_some() }
    }

    /// Returns a reader of the log on the disk, and the index of the last purged entry.
    pub(crate) fn stored_log(&self) -> (EntryReader, u64) {
        self.inner.member.log.stored()
    }

    /// Transfers the leadership to any voter that has the whole log, even if its data is disputed.
    pub(crate) async fn rotate_leader(&self) {
        let (leadership, mut followers) = (&self.inner.member.leadership, self.followers());
        followers.retain(|each| each.is_voter && each.is_reachable && each.matched >= self.status().last_log_index);
        if let Some(target) = fastrand::choice(followers)
            && let Err(error) = leadership.hand_to(target.id).await
        {
            tracing::warn!(%error, "failed to transfer the leadership");
        }
    }

    /// Returns the position of the last entry in the log.
    pub(crate) fn log_end(&self) -> LogPosition {
        self.inner.member.log.last_position()
    }

    /// Returns true if a leader has called within this time.
    pub(crate) fn has_heard_within(&self, limit: Duration) -> bool {
        self.inner.member.status.has_heard_within(limit)
    }

    /// Asks the process at these peer URLs for its claim. See [`Transport::claim`](super::Transport::claim).
    pub(crate) fn claim_at(&self, peer_urls: Vec<String>) -> PeerCall<u64> {
        self.inner.member.leadership.peers.transport.claim(peer_urls)
    }

    /// Returns true while a snapshot arrives or replaces the data file.
    pub(crate) fn is_installing_snapshot(&self) -> bool {
        self.inner.member.snapshots.try_lock().is_err()
    }

    /// Like [`is_installing_snapshot`](Self::is_installing_snapshot), but also true between two chunks.
    pub(crate) fn is_receiving_snapshot(&self) -> bool {
        self.inner.member.snapshots.try_lock().ok().is_none_or(|receiver| receiver.has_transfer())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_terms_of_one_log_never_decrease() {
        let applied = LogPosition { term: 3, index: 10 };
        let found = [2, 3, 4].map(|term| [9, 10, 11].map(|index| contradicts(applied, pb::Position { term, index })));
        assert_eq!(found, [[false, true, true], [false, false, false], [true, true, false]]);
    }
}
