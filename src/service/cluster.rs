//! The cluster service: lists and changes the members.

mod hooks;
pub(super) mod membership;
pub(super) mod membership_tasks;
pub(super) mod peer;

use self::membership::Membership;
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb as pb,
            peerpb::membership_request::{Add, Change},
            revgatepb::{Attributes, ClusterMemberAttrSetRequest, command::Request},
        },
        sort,
    },
    cluster::node::{Caller, Core, WorkKind, audit::AuditedChange, wrong_outcome},
    store::{
        apply::Applied,
        members::{self, Member},
    },
};

/// The service for cluster membership. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ClusterService {
    pub(super) core: Core,
    pub(super) membership: Membership,
}

impl ClusterService {
    /// Returns all members, ordered by ID. Reads the local state without a read index, unless the client asks for a
    /// linearizable response.
    pub(crate) async fn member_list(
        &self,
        caller: &Caller,
        request: pb::MemberListRequest,
    ) -> Result<pb::MemberListResponse, ApiError> {
        self.core.require_user(caller)?;
        if request.linearizable {
            self.core.confirm(WorkKind::Membership).await?;
        }
        let members =
            self.core.members.list().into_iter().map(|member| wire_member(self.core.members.named(member))).collect();
        Ok(pb::MemberListResponse { header: self.header(), members })
    }

    /// Adds a member as a learner. The member becomes a voter once it has caught up, unless the request asks for a
    /// learner.
    pub(crate) async fn member_add(
        &self,
        caller: &Caller,
        request: pb::MemberAddRequest,
    ) -> Result<pb::MemberAddResponse, ApiError> {
        self.core.require_admin(caller)?;
        let mut peer_urls = members::checked_peer_urls(&request.peer_ur_ls)?;
        // As in etcd, peer URLs are sorted when a member is added, but not when they are changed.
        sort::ascending(&mut peer_urls);
        let add = Add { peer_urls: peer_urls.clone(), is_auto_promoted: !request.is_learner };
        let (id, members) = self.change(caller, Change::Add(add)).await?;
        let member = pb::Member { id, peer_ur_ls: peer_urls, is_learner: true, ..Default::default() };
        Ok(pb::MemberAddResponse { header: self.header(), member: Some(member), members })
    }

    /// Changes the peer URLs of a member.
    pub(crate) async fn member_update(
        &self,
        caller: &Caller,
        mut request: pb::MemberUpdateRequest,
    ) -> Result<pb::MemberUpdateResponse, ApiError> {
        self.core.require_admin(caller)?;
        // etcd does not validate the URLs here, and some invalid URLs prevent it from restarting.
        request.peer_ur_ls = members::checked_peer_urls(&request.peer_ur_ls)?;
        let (change, id) = (AuditedChange::begin(&self.core, caller, "update member"), request.id);
        let applied = self.core.propose(caller, Request::MemberUpdate(request)).await;
        change.end(Some(id), applied.as_ref().err());
        let Applied::Members(members) = applied?.response else { return Err(wrong_outcome("member update")) };
        let members = members.into_iter().map(|member| wire_member(self.core.members.named(member))).collect();
        Ok(pb::MemberUpdateResponse { header: self.header(), members })
    }

    /// Removes a member permanently.
    pub(crate) async fn member_remove(
        &self,
        caller: &Caller,
        request: pb::MemberRemoveRequest,
    ) -> Result<pb::MemberRemoveResponse, ApiError> {
        self.core.require_admin(caller)?;
        let (_, members) = self.change(caller, Change::Remove(request.id)).await?;
        Ok(pb::MemberRemoveResponse { header: self.header(), members })
    }

    /// Promotes a learner to a voter. The learner must have caught up.
    pub(crate) async fn member_promote(
        &self,
        caller: &Caller,
        request: pb::MemberPromoteRequest,
    ) -> Result<pb::MemberPromoteResponse, ApiError> {
        self.core.require_admin(caller)?;
        let (_, members) = self.change(caller, Change::Promote(request.id)).await?;
        Ok(pb::MemberPromoteResponse { header: self.header(), members })
    }

    /// Waits until this member has caught up, and publishes its name and its client URLs if they have changed.
    ///
    /// The only member of a cluster also publishes `peer_urls`, so that members that are added later can reach it.
    pub(crate) async fn publish(
        &self,
        name: &str,
        client_urls: &[String],
        peer_urls: Option<&[String]>,
    ) -> Result<(), ApiError> {
        self.core.confirm(WorkKind::Membership).await?;
        let members = &self.core.members;
        let local = members.get(members.local_id()).ok_or(ApiError::MemberNotFound)?;
        if let Some(urls) = peer_urls.filter(|urls| *urls != local.peer_urls && members.list().len() == 1) {
            let request = pb::MemberUpdateRequest { id: local.id, peer_ur_ls: urls.to_vec() };
            self.core.propose_own(Request::MemberUpdate(request)).await?;
        }
        if local.name != name || local.client_urls != client_urls {
            let member_attributes = Some(Attributes { name: name.to_owned(), client_urls: client_urls.to_vec() });
            let request = ClusterMemberAttrSetRequest { member_id: local.id, member_attributes };
            self.core.propose_own(Request::ClusterMemberAttrSet(request)).await?;
        }
        Ok(())
    }

    /// Executes a change. Returns the ID of the changed member, and the resulting member list.
    async fn change(&self, caller: &Caller, change: Change) -> Result<(u64, Vec<pb::Member>), ApiError> {
        // The applier cannot refuse a membership entry, so the permissions must be up to date here.
        self.core.confirm(WorkKind::Membership).await?;
        self.core.require_admin(caller)?;
        let removes_local = change == Change::Remove(self.core.members.local_id());
        let (action, named) = match &change {
            Change::Remove(id) => ("remove member", Some(*id)),
            Change::Promote(id) => ("promote member", Some(*id)),
            _ => ("add member", None),
        };
        let audited = AuditedChange::begin(&self.core, caller, action);
        let id = self.membership.change(change).await;
        audited.end(named.or(id.as_ref().ok().copied()), id.as_ref().err());
        let id = id?;
        // A removed member may never receive the entry.
        if !removes_local {
            self.core.confirm(WorkKind::Membership).await.map_err(|_| ApiError::Timeout)?;
        }
        let members = self.core.members.list().into_iter().filter(|member| !(removes_local && member.id == id));
        Ok((id, members.map(|member| wire_member(self.core.members.named(member))).collect()))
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
