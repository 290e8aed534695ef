//! Executes commands that change the cluster itself: its members, its downgrade target and its key for page tokens.

use super::{Applied, ReplicatedState};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{self as pb, MemberRemoveRequest, MemberUpdateRequest},
            revgatepb::{ClusterMemberAttrSetRequest, DowngradeInfoSetRequest, PageKeySetRequest},
        },
    },
    store::members::{Downgrade, Member},
};

pub(super) fn add_member(state: &ReplicatedState, member: &pb::Member) -> Result<Applied, ApiError> {
    let member = Member {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_ur_ls.clone(),
        client_urls: member.client_ur_ls.clone(),
        is_learner: member.is_learner,
    };
    state.store.stage(vec![state.members.add_legacy_learner(member)?]);
    Ok(Applied::Members(state.members.list()))
}

pub(super) fn update_member(state: &ReplicatedState, request: &MemberUpdateRequest) -> Result<Applied, ApiError> {
    state.store.stage(vec![state.members.update(request.id, request.peer_ur_ls.clone())?]);
    Ok(Applied::Members(state.members.list()))
}

pub(super) fn remove_member(state: &ReplicatedState, request: MemberRemoveRequest) -> Result<Applied, ApiError> {
    state.store.stage(state.members.remove_legacy_learner(request.id)?);
    Ok(Applied::Members(state.members.list()))
}

pub(super) fn set_attributes(
    state: &ReplicatedState,
    request: &ClusterMemberAttrSetRequest,
) -> Result<Applied, ApiError> {
    let attributes = request.member_attributes.clone().unwrap_or_default();
    state.store.stage(vec![state.members.set_attributes(
        request.member_id,
        attributes.name,
        attributes.client_urls,
    )?]);
    Ok(Applied::Members(state.members.list()))
}

pub(super) fn set_page_key(state: &ReplicatedState, request: &PageKeySetRequest) -> Result<Applied, ApiError> {
    let secret = request.key.as_ref().try_into();
    let secret = secret.map_err(|_| ApiError::Malformed("the key of page tokens has the wrong length".into()))?;
    state.store.stage(state.members.set_page_key(secret).into_iter().collect());
    Ok(Applied::PageKey)
}

pub(super) fn set_downgrade(state: &ReplicatedState, request: &DowngradeInfoSetRequest) -> Result<Applied, ApiError> {
    let target_version = if request.enabled { checked_version(&request.ver)? } else { String::new() };
    if request.enabled && state.members.downgrade().enabled {
        return Err(ApiError::DowngradeInProgress);
    }
    state.store.stage(vec![state.members.set_downgrade(Downgrade { target_version, enabled: request.enabled })]);
    Ok(Applied::Downgrade)
}

/// Checks that a version consists of three numbers, and returns it without leading zeros. `service` checks if the
/// cluster can be downgraded to it, because that depends on the version of the member.
fn checked_version(version: &str) -> Result<String, ApiError> {
    let numbers: Option<Vec<u64>> = version.split('.').take(4).map(|number| number.parse().ok()).collect();
    match numbers.as_deref() {
        Some([major, minor, patch]) => Ok(format!("{major}.{minor}.{patch}")),
        _ => Err(ApiError::DowngradeVersionFormat),
    }
}
