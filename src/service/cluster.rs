//! The cluster service: lists and changes the members.
//!
//! The voters are fixed when the cluster is created. Learners can be added, changed and removed. They receive no data,
//! so none of them can be promoted.

use super::{
    caller::Caller,
    core::{Core, wrong_outcome},
};
use crate::{
    apply::Applied,
    clock::{Clock, SystemClock},
    error::ApiError,
    members::{self, Member},
    proto::{etcdserverpb as pb, revgatepb::internal_raft_request::Request},
};

/// The service for cluster membership. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ClusterService {
    pub(super) core: Core,
}

impl ClusterService {
    /// Returns all members, ordered by ID. Reads the local state without a read index, unless the client asks for a
    /// linearizable response.
    pub async fn member_list(
        &self,
        caller: &Caller,
        request: pb::MemberListRequest,
    ) -> Result<pb::MemberListResponse, ApiError> {
        self.core.require_user(caller)?;
        if request.linearizable {
            self.core.consensus.ensure_linearizable().await?;
        }
        let members = self.core.state.members.list().into_iter().map(wire_member).collect();
        Ok(pb::MemberListResponse { header: self.header(), members })
    }

    /// Adds a learner. Its ID is derived from its peer URLs and the time.
    pub async fn member_add(
        &self,
        caller: &Caller,
        request: pb::MemberAddRequest,
    ) -> Result<pb::MemberAddResponse, ApiError> {
        self.core.require_admin(caller)?;
        let mut peer_urls = members::checked_peer_urls(&request.peer_ur_ls)?;
        // As in etcd, peer URLs are sorted when a member is added, but not when they are changed.
        peer_urls.sort_unstable();
        if !request.is_learner {
            return Err(ApiError::VoterChangeUnsupported);
        }
        let id = members::member_id(&peer_urls, &SystemClock::new().unix_time().as_secs().to_string());
        let member = pb::Member { id, peer_ur_ls: peer_urls, is_learner: true, ..Default::default() };
        let members = self.change(caller, Request::MemberAdd(member.clone())).await?;
        Ok(pb::MemberAddResponse { header: self.header(), member: Some(member), members })
    }

    /// Changes the peer URLs of a member.
    pub async fn member_update(
        &self,
        caller: &Caller,
        mut request: pb::MemberUpdateRequest,
    ) -> Result<pb::MemberUpdateResponse, ApiError> {
        self.core.require_admin(caller)?;
        // etcd does not validate the URLs here, and some invalid URLs prevent it from restarting.
        request.peer_ur_ls = members::checked_peer_urls(&request.peer_ur_ls)?;
        let members = self.change(caller, Request::MemberUpdate(request)).await?;
        Ok(pb::MemberUpdateResponse { header: self.header(), members })
    }

    /// Removes a member permanently.
    pub async fn member_remove(
        &self,
        caller: &Caller,
        request: pb::MemberRemoveRequest,
    ) -> Result<pb::MemberRemoveResponse, ApiError> {
        self.core.require_admin(caller)?;
        self.core.state.members.check_removable(request.id)?;
        let members = self.change(caller, Request::MemberRemove(request)).await?;
        Ok(pb::MemberRemoveResponse { header: self.header(), members })
    }

    /// Promotes a learner to a voting member. Always fails, because no learner can be in sync with the leader.
    pub async fn member_promote(
        &self,
        caller: &Caller,
        request: pb::MemberPromoteRequest,
    ) -> Result<pb::MemberPromoteResponse, ApiError> {
        self.core.require_admin(caller)?;
        self.core.consensus.ensure_linearizable().await?;
        Err(match self.core.state.members.get(request.id) {
            None => ApiError::MemberNotFound,
            Some(member) if member.is_learner => ApiError::LearnerNotReady,
            Some(_) => ApiError::MemberNotLearner,
        })
    }

    async fn change(&self, caller: &Caller, change: Request) -> Result<Vec<pb::Member>, ApiError> {
        let applied = self.core.propose(caller, change).await?.response;
        let Applied::Members(members) = applied else { return Err(wrong_outcome("membership change")) };
        Ok(members.into_iter().map(wire_member).collect())
    }

    /// Returns a header without a revision, as etcd does for membership requests.
    fn header(&self) -> Option<pb::ResponseHeader> {
        Some(self.core.header(0))
    }
}

fn wire_member(member: Member) -> pb::Member {
    pb::Member {
        id: member.id,
        name: member.name,
        peer_ur_ls: member.peer_urls,
        client_ur_ls: member.client_urls,
        is_learner: member.is_learner,
    }
}
