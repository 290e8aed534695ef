//! Changes of the membership. Each change returns the writes to store. A refused change has no effect.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Member, Members, bucket_key, peer_urls::checked_peer_urls};
use crate::{
    base::error::ApiError,
    store::mvcc::{BucketWrite, buckets},
};

/// Value of every key in the bucket `members_removed`, as in etcd.
const REMOVED_MEMBER: &[u8] = b"removed";

/// Settings with which a member was added. They are part of the Raft membership, and empty for an initial member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewMember {
    /// Initial URLs for peers.
    pub(crate) peer_urls: Vec<String>,
    /// True if the leader promotes the learner when it has caught up.
    pub(crate) is_auto_promoted: bool,
}

impl Members {
    /// Adds, promotes and removes members so that the list equals a Raft membership. Cannot fail, because the
    /// membership is already in effect.
    pub(crate) fn set_membership(&self, all: &BTreeMap<u64, NewMember>, voters: &BTreeSet<u64>) -> Vec<BucketWrite> {
        let removed = Vec::from_iter(self.list().into_iter().filter(|member| !all.contains_key(&member.id)));
        let mut writes: Vec<_> = removed.iter().flat_map(|member| self.remove(member.id)).collect();
        for (&id, added) in all {
            let former = removed.iter().find(|former| former.peer_urls.iter().any(|url| added.peer_urls.contains(url)));
            self.former_names.write().extend(former.map(|former| (id, former.name.clone())));
            let new = || Member { id, peer_urls: added.peer_urls.clone(), ..Member::default() };
            writes.push(self.set(Member { is_learner: !voters.contains(&id), ..self.get(id).unwrap_or_else(new) }));
        }
        writes
    }

    /// Adds a learner outside the Raft membership. Only logs of feature level 1 contain this change.
    pub(crate) fn add_legacy_learner(&self, member: Member) -> Result<BucketWrite, ApiError> {
        checked_peer_urls(&member.peer_urls)?;
        if !member.is_learner {
            return Err(ApiError::MemberNotLearner);
        }
        if self.removed.read().contains(&member.id) {
            return Err(ApiError::MemberNotFound);
        }
        if self.get(member.id).is_some() {
            return Err(ApiError::MemberExists);
        }
        self.check_urls_free(member.id, &member.peer_urls)?;
        if self.by_id.read().values().any(|other| other.is_learner) {
            return Err(ApiError::TooManyLearners);
        }
        Ok(self.set(member))
    }

    /// Replaces the peer URLs of a member.
    pub(crate) fn update(&self, id: u64, peer_urls: Vec<String>) -> Result<BucketWrite, ApiError> {
        checked_peer_urls(&peer_urls)?;
        let member = self.get(id).ok_or(ApiError::MemberNotFound)?;
        self.check_urls_free(id, &peer_urls)?;
        Ok(self.set(Member { peer_urls, ..member }))
    }

    /// Replaces the name and the client URLs of a member.
    pub(crate) fn set_attributes(
        &self,
        id: u64,
        name: String,
        client_urls: Vec<String>,
    ) -> Result<BucketWrite, ApiError> {
        let member = self.get(id).ok_or(ApiError::MemberNotFound)?;
        Ok(self.set(Member { name, client_urls, ..member }))
    }

    /// Removes a learner that is not in the Raft membership. Only logs of feature level 1 contain this change.
    pub(crate) fn remove_legacy_learner(&self, id: u64) -> Result<Vec<BucketWrite>, ApiError> {
        let member = self.get(id).ok_or(ApiError::MemberNotFound)?;
        if member.is_learner { Ok(self.remove(id).into()) } else { Err(ApiError::MemberNotLearner) }
    }

    /// Removes a member. Its id can never be used again.
    fn remove(&self, id: u64) -> [BucketWrite; 2] {
        self.by_id.write().remove(&id);
        self.appended_urls.write().remove(&id);
        self.former_names.write().remove(&id);
        self.removed.write().insert(id);
        let key = Bytes::from(bucket_key(id));
        [
            BucketWrite { bucket: buckets::MEMBERS, key: key.clone(), value: None },
            BucketWrite { bucket: buckets::MEMBERS_REMOVED, key, value: Some(Bytes::from_static(REMOVED_MEMBER)) },
        ]
    }

    /// Checks that no member except `id` has one of these URLs.
    pub(crate) fn check_urls_free(&self, id: u64, peer_urls: &[String]) -> Result<(), ApiError> {
        let members = self.by_id.read();
        let mut others = members.values().filter(|member| member.id != id);
        if others.any(|member| member.peer_urls.iter().any(|url| peer_urls.contains(url))) {
            return Err(ApiError::PeerUrlExists);
        }
        Ok(())
    }
}
