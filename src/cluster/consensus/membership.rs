//! Changes of the Raft membership. Each change is one log entry that adds, promotes or removes one member.
//!
//! The applier derives the member list from these entries, so the list and the Raft membership cannot diverge.
//! The `service` module decides whether to allow a change.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{
    async_runtime::watch::WatchReceiver as _,
    errors::{ClientWriteError, RaftError},
    raft::Precondition,
};

use super::{
    handle::Consensus,
    types::{LogId, Membership, Payload, position_of},
};
use crate::{
    base::error::ApiError,
    store::{members::NewMember, space::Work},
};

/// A copy of the membership that can be edited and proposed.
#[derive(Clone, Debug)]
pub(crate) struct MembershipDraft {
    /// All voters and learners, by id.
    pub(crate) members: BTreeMap<u64, NewMember>,
    /// Ids of the voters. One proposal may change at most one of them.
    pub(crate) voters: BTreeSet<u64>,
    /// Entry from which the copy was made.
    base: Option<LogId>,
}

impl Consensus {
    /// Returns the newest membership, or `None` while this member has not applied it.
    pub(crate) fn membership(&self) -> Option<MembershipDraft> {
        let member = &self.inner.member;
        let newest = member.raft.metrics().borrow_watched().membership_config.clone();
        let base = *newest.log_id();
        (position_of(&base?).index <= member.status.applied()).then(|| MembershipDraft {
            members: newest.nodes().map(|(id, node)| (*id, node.clone())).collect(),
            voters: newest.voter_ids().collect(),
            base,
        })
    }

    /// Returns true if a follower of this member has the committed entries and can store more.
    pub(crate) async fn is_up_to_date(&self, id: u64) -> bool {
        self.inner.member.leadership.is_up_to_date(id).await
    }

    /// Commits a membership, and waits without a time limit until this member has applied it.
    ///
    /// # Errors
    /// Fails with [`ApiError::NotLeader`] if this member cannot lead, or if the membership has changed since the draft
    /// was made. The caller may then start again. After [`ApiError::LeaderChanged`], the outcome is unknown.
    pub(crate) async fn propose_membership(&self, draft: MembershipDraft) -> Result<(), ApiError> {
        let MembershipDraft { members, voters, base } = draft;
        self.space().check(Work::Control)?;
        let membership =
            Membership::new(vec![voters], members).map_err(|error| ApiError::Internal(error.to_string()))?;
        let is_unchanged = Precondition::LastMembershipLogId { last_membership_log_id: base };
        let _reconfiguring = self.inner.member.leadership.reconfiguring.lock().await;
        match self.inner.member.raft.append_membership(membership, Payload::Blank, [is_unchanged]).await {
            Ok(_) => Ok(()),
            Err(RaftError::Fatal(_)) => Err(ApiError::Stopped),
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => Err(ApiError::LeaderChanged),
            Err(RaftError::APIError(_)) => Err(ApiError::NotLeader),
        }
    }
}
