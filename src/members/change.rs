//! Changes of the membership. Each change returns the writes to store. A refused change has no effect.

use bytes::Bytes;

use super::{Member, Members, bucket_key, peer_urls::checked_peer_urls};
use crate::{
    error::ApiError,
    mvcc::{BucketWrite, buckets},
};

const LEARNERS_MAX: usize = 1;
/// Value of every key in the bucket `members_removed`, as in etcd.
const REMOVED: &[u8] = b"removed";

impl Members {
    /// Adds a member.
    pub fn add(&self, member: Member) -> Result<BucketWrite, ApiError> {
        checked_peer_urls(&member.peer_urls)?;
        if !member.is_learner {
            return Err(ApiError::VoterChangeUnsupported);
        }
        if self.removed.read().contains(&member.id) {
            return Err(ApiError::MemberNotFound);
        }
        if self.get(member.id).is_some() {
            return Err(ApiError::MemberExists);
        }
        self.check_urls_free(member.id, &member.peer_urls)?;
        let learners = self.by_id.read().values().filter(|other| other.is_learner).count();
        if learners >= LEARNERS_MAX {
            return Err(ApiError::TooManyLearners);
        }
        Ok(self.set(member))
    }

    /// Replaces the peer URLs of a member.
    pub fn update(&self, id: u64, peer_urls: Vec<String>) -> Result<BucketWrite, ApiError> {
        checked_peer_urls(&peer_urls)?;
        let member = self.get(id).ok_or(ApiError::MemberNotFound)?;
        self.check_urls_free(id, &peer_urls)?;
        Ok(self.set(Member { peer_urls, ..member }))
    }

    /// Replaces the name and the client URLs of a member.
    pub fn set_attributes(&self, id: u64, name: String, client_urls: Vec<String>) -> Result<BucketWrite, ApiError> {
        let member = self.get(id).ok_or(ApiError::MemberNotFound)?;
        Ok(self.set(Member { name, client_urls, ..member }))
    }

    /// Removes a member. Its id can never be used again.
    pub fn remove(&self, id: u64) -> Result<Vec<BucketWrite>, ApiError> {
        self.check_removable(id)?;
        // The member would still vote, because Raft does not learn of changes of this list.
        if self.voters().contains(&id) {
            return Err(ApiError::VoterChangeUnsupported);
        }
        self.by_id.write().remove(&id).ok_or(ApiError::MemberNotFound)?;
        self.removed.write().insert(id);
        let key = Bytes::from(bucket_key(id));
        Ok(vec![
            BucketWrite { bucket: buckets::MEMBERS, key: key.clone(), value: None },
            BucketWrite { bucket: buckets::MEMBERS_REMOVED, key, value: Some(Bytes::from_static(REMOVED)) },
        ])
    }

    /// Checks that the cluster keeps a working majority without this member: more than half of the remaining voters
    /// must have started once. A member has a name once it has started.
    pub fn check_removable(&self, id: u64) -> Result<(), ApiError> {
        let members = self.by_id.read();
        if members.get(&id).is_some_and(|member| member.is_learner) {
            return Ok(());
        }
        let left = || members.values().filter(|member| !member.is_learner && member.id != id);
        let started = left().filter(|member| !member.name.is_empty()).count();
        if started <= left().count() / 2 { Err(ApiError::NotEnoughStartedMembers) } else { Ok(()) }
    }

    fn check_urls_free(&self, id: u64, peer_urls: &[String]) -> Result<(), ApiError> {
        let members = self.by_id.read();
        let mut others = members.values().filter(|member| member.id != id);
        if others.any(|member| member.peer_urls.iter().any(|url| peer_urls.contains(url))) {
            return Err(ApiError::PeerUrlExists);
        }
        Ok(())
    }
}
