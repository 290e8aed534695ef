//! Lets one of three voters commit the writes that it has forwarded, without a second round trip to the leader.
//!
//! The leader of term T announces that its log is durable up to an entry of T. The follower has accepted that entry in T,
//! and waits for its own sync. Two of three voters have then stored an entry of T in T, which is Raft's rule for a commit:
//! each later leader needs the vote of one of them, and gets it only with a log that has the entry. The leader would
//! find the same one message later. The follower passes the result to the Raft library as a commit index of that leader.
//!
//! | condition | without it |
//! | --- | --- |
//! | The leader announces after its sync. | It may lose the entry in a crash, and elect the third voter. |
//! | The follower commits after its sync. | The same, for the follower. |
//! | The entry has the leader's term. | A candidate with a later last term may replace it, although a majority has it. |
//! | The leader still has that term after its sync. | Another entry may be the durable one at that index. |
//! | The follower is one of exactly three voters. | A majority can avoid both. |
//! | The newest membership is applied. | The entry may count under other voters. A later change needs the entry first. |
//! | Every read index covers the announced entry. | The follower acknowledges a write that the leader's commit index lacks. |
//!
//! A read index can therefore name an entry that is never committed. Its read begins again in the next term.
//!
//! `network::notices` is the leader's part. `service/tests/early_commits.rs` has scenarios for the two syncs, the
//! number of voters and the read indexes.

use openraft::{raft::AppendEntriesRequest, type_config::TypeConfigExt as _};

use super::{
    state_machine::RaftHandle,
    types::{LogId, TypeConfig, Vote},
};

/// The durable ends of the leader's log and of this follower's log, for one stream of entries.
#[derive(Debug, Default)]
pub(super) struct EarlyCommit {
    /// The leader, and the last entry that it has announced as durable.
    announced: Option<(Vote, LogId)>,
    /// The last entry of the leader that is durable on this member.
    synced: Option<LogId>,
    /// The last commit that the library has received.
    committed: Option<LogId>,
}

impl EarlyCommit {
    /// Takes a request of the leader, and its announcement. Raises its commit index if this member was faster.
    pub(super) fn receive(&mut self, request: &mut AppendEntriesRequest<TypeConfig>, announced: Option<LogId>) {
        self.committed = self.committed.max(request.leader_commit);
        if let Some(announced) = announced {
            self.announced = Some((request.vote, announced));
            request.leader_commit = request.leader_commit.max(self.advance());
        }
    }

    /// Records that this member has the leader's log on its disk up to `synced`. Commits if the leader was faster.
    pub(super) fn record_sync(&mut self, synced: Option<LogId>, raft: &RaftHandle) {
        self.synced = self.synced.max(synced);
        let (Some(commit), Some((vote, _))) = (self.advance(), self.announced) else { return };
        let notice = AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: Some(commit) };
        let raft = raft.clone();
        // The response says nothing new, and an error means that the member has stopped.
        drop(TypeConfig::spawn(async move { drop(raft.append_entries(notice).await) }));
    }

    /// Returns the last entry that both members have on their disks, if it is newly committed.
    fn advance(&mut self) -> Option<LogId> {
        let ((_, announced), synced) = (self.announced?, self.synced?);
        let shared = announced.min(synced);
        if synced.leader_id != announced.leader_id || Some(shared) <= self.committed {
            return None;
        }
        self.committed = Some(shared);
        self.committed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{cluster::consensus::types::log_id_of, store::mvcc::LogPosition};

    fn at(term: u64, index: u64) -> Option<LogId> {
        log_id_of(LogPosition { term, index })
    }

    /// Returns the commit index of a request that commits entry 4, and announces entry 9 of term 3.
    fn commit_after(synced: Option<LogId>) -> Option<LogId> {
        let vote = Vote::new_committed(3, 1);
        let mut request =
            AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: at(2, 4) };
        EarlyCommit { synced, ..EarlyCommit::default() }.receive(&mut request, at(3, 9));
        request.leader_commit
    }

    #[test]
    fn an_entry_of_the_term_is_committed_once_both_members_have_it() {
        assert_eq!([at(3, 8), at(3, 9), at(3, 10)].map(commit_after), [at(3, 8), at(3, 9), at(3, 9)]);
    }

    #[test]
    fn an_entry_of_another_term_commits_nothing() {
        assert_eq!([None, at(2, 7), at(4, 10)].map(commit_after), [at(2, 4); 3]);
    }
}
