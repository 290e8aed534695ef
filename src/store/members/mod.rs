//! Members of the cluster: their ids, names and addresses, as stored in the bucket `members`.
//!
//! Ids are computed as in etcd, so that a data dir keeps its identity whether etcd or revgate opens it. This module
//! does not depend on the leader, the network, or the client that requests a change.

mod change;
mod cluster;
mod following;
mod levels;
mod lineage;
mod peer_urls;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};
use tokio::sync::SetOnce;

use crate::{
    base::{sort, sync::RwLock},
    store::{
        mvcc::{BucketWrite, buckets},
        usage::Quotas,
    },
};

pub(crate) use self::{
    change::NewMember,
    cluster::{Downgrade, PAGE_KEY_BYTES},
    levels::FEATURE_LEVEL,
    peer_urls::checked_peer_urls,
};
pub(crate) use self::{
    following::{FollowState, Following, VerifiedHash},
    levels::{FEATURE_LEVEL_MIN, Feature},
    lineage::{LINEAGE_HEADER, Lineage},
};

/// A member as the `members` bucket stores it (JSON with etcd's field names: id, peerURLs, isLearner, name,
/// clientURLs).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    /// Id of the member; see [`member_id`].
    pub(crate) id: u64,
    /// URLs for peers.
    #[serde(rename = "peerURLs", default, deserialize_with = "null_as_default")]
    pub(crate) peer_urls: Vec<String>,
    /// True if the member is a learner: it replicates the log but does not vote.
    #[serde(rename = "isLearner", default, deserialize_with = "null_as_default", skip_serializing_if = "is_false")]
    pub(crate) is_learner: bool,
    /// Configured name. Empty until the member has started once.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "String::is_empty")]
    pub(crate) name: String,
    /// URLs for clients.
    #[serde(
        rename = "clientURLs",
        default,
        deserialize_with = "null_as_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub(crate) client_urls: Vec<String>,
}

/// A record of the bucket `members`. etcd and older releases ignore the further field.
#[derive(Serialize, Deserialize)]
struct StoredMember {
    #[serde(flatten)]
    member: Member,
    #[serde(rename = "revgateFormerName", default, skip_serializing_if = "Option::is_none")]
    former_name: Option<String>,
}

/// Returns the id of an initial member: the first 8 bytes, big-endian, of SHA-1(concatenated sorted peer URLs + cluster
/// token). Members that are added later get random ids.
pub(crate) fn member_id(peer_urls: &[String], cluster_token: &str) -> u64 {
    let mut sorted = peer_urls.to_vec();
    sort::ascending(&mut sorted);
    hashed_id((sorted.concat() + cluster_token).as_bytes())
}

/// Returns the id of a cluster: the first 8 bytes, big-endian, of SHA-1(sorted ids of the initial members, 8 bytes
/// big-endian each).
pub(crate) fn cluster_id(member_ids: &[u64]) -> u64 {
    let mut sorted = member_ids.to_vec();
    sort::ascending(&mut sorted);
    hashed_id(&sorted.into_iter().flat_map(u64::to_be_bytes).collect::<Vec<u8>>())
}

/// Returns the first 8 bytes of the SHA-1 hash.
fn hashed_id(data: &[u8]) -> u64 {
    digest(&SHA1_FOR_LEGACY_USE_ONLY, data).as_ref().iter().take(8).fold(0, |id, byte| (id << 8) | u64::from(*byte))
}

/// The members of this cluster. Thread-safe.
#[derive(Debug)]
pub(crate) struct Members {
    cluster_id: u64,
    local_id: u64,
    by_id: RwLock<BTreeMap<u64, Member>>,
    removed: RwLock<BTreeSet<u64>>,
    downgrade: RwLock<Downgrade>,
    page_key: RwLock<Option<[u8; PAGE_KEY_BYTES]>>,
    feature_level: AtomicU64,
    /// Members whose calls this process has refused, because their release is too old.
    outdated: RwLock<BTreeSet<u64>>,
    compacts_by_default: AtomicBool,
    pasts: RwLock<lineage::Pasts>,
    pub(crate) follow: FollowState,
    pub(crate) quotas: Quotas,
    /// Peer URLs from log entries that may not be applied yet. Raft uses a membership as soon as it is in the log.
    appended_urls: RwLock<BTreeMap<u64, Vec<String>>>,
    /// For each learner that has not started yet, the name of the member that it replaces.
    former_names: RwLock<BTreeMap<u64, String>>,
    may_be_copy: AtomicBool,
    has_refused_cluster: AtomicBool,
    has_peers: SetOnce<()>,
    is_local_removed: SetOnce<()>,
}

impl Members {
    /// Creates the list of members from the configuration.
    pub(crate) fn new(cluster_id: u64, local_id: u64, initial: Vec<Member>) -> Members {
        let by_id = RwLock::new(initial.into_iter().map(|m| (m.id, m)).collect());
        let members = Members {
            cluster_id,
            local_id,
            by_id,
            removed: RwLock::default(),
            downgrade: RwLock::default(),
            page_key: RwLock::default(),
            feature_level: AtomicU64::new(1),
            outdated: RwLock::default(),
            compacts_by_default: false.into(),
            pasts: RwLock::default(),
            follow: FollowState::default(),
            quotas: Quotas::default(),
            appended_urls: RwLock::default(),
            former_names: RwLock::default(),
            may_be_copy: false.into(),
            has_refused_cluster: false.into(),
            has_peers: SetOnce::new(),
            is_local_removed: SetOnce::new(),
        };
        members.notify();
        members
    }

    /// Wakes the tasks that wait for a peer, or for the removal of this member.
    fn notify(&self) {
        let has_others = self.by_id.read().values().any(|member| member.id != self.local_id || member.is_learner);
        if has_others || !self.appended_urls.read().is_empty() {
            let _ = self.has_peers.set(());
        }
        if self.is_removed(self.local_id) {
            self.set_local_removed();
        }
    }

    /// Returns true if the cluster has had another member at any time since this member started.
    pub(crate) fn has_peers(&self) -> bool {
        self.has_peers.initialized()
    }

    /// Returns a signal that is set when [`has_peers`](Self::has_peers) becomes true.
    pub(crate) fn first_peer(&self) -> &SetOnce<()> {
        &self.has_peers
    }

    /// Returns true if this member is the only one, both in the list and in the log.
    pub(crate) fn is_alone(&self) -> bool {
        let is_only = self.by_id.read().keys().eq([&self.local_id]);
        is_only && !self.voters().is_empty() && self.appended_urls.read().is_empty()
    }

    /// Returns true if any member was ever removed.
    pub(crate) fn has_removed(&self) -> bool {
        !self.removed.read().is_empty()
    }

    /// Returns true if the member with this id was removed.
    pub(crate) fn is_removed(&self, id: u64) -> bool {
        self.removed.read().contains(&id)
    }

    /// Records that this member was removed. Usually a peer reports the removal, because a removed member gets no more
    /// log entries.
    pub(crate) fn set_local_removed(&self) {
        let _ = self.is_local_removed.set(());
    }

    /// Returns a signal that is set when the removal of this member is detected.
    pub(crate) fn local_removal(&self) -> &SetOnce<()> {
        &self.is_local_removed
    }

    /// Records the peer URLs that a log entry contains for a member.
    pub(crate) fn set_appended_urls(&self, id: u64, peer_urls: &[String]) {
        self.appended_urls.write().insert(id, peer_urls.to_vec());
        self.notify();
    }

    /// Returns the peer URLs of a member, even if the entry that adds it is not applied yet.
    pub(crate) fn peer_urls(&self, id: u64) -> Vec<String> {
        let applied = self.get(id).map(|member| member.peer_urls);
        applied.or_else(|| self.appended_urls.read().get(&id).cloned()).unwrap_or_default()
    }

    /// Replaces the members with those stored in the bucket `members`, unless the bucket is empty.
    ///
    /// # Errors
    /// A record cannot be decoded. The error names it, and the members stay unchanged.
    pub(crate) fn restore(&self, stored: &[(Bytes, Bytes)]) -> Result<(), String> {
        let members = stored.iter().map(|(key, value)| decode(key, value)).collect::<Result<Vec<_>, _>>()?;
        if !members.is_empty() {
            *self.former_names.write() =
                members.iter().filter_map(|m| Some((m.member.id, m.former_name.clone()?))).collect();
            *self.by_id.write() = members.into_iter().map(|m| (m.member.id, m.member)).collect();
        }
        self.notify();
        Ok(())
    }

    /// Loads the ids of removed members from the bucket `members_removed`.
    pub(crate) fn restore_removed(&self, stored: &[(Bytes, Bytes)]) -> Result<(), String> {
        let id = |key: &Bytes| std::str::from_utf8(key).ok().and_then(|text| u64::from_str_radix(text, 16).ok());
        let ids = stored.iter().map(|(key, _)| {
            id(key).ok_or_else(|| format!("members_removed bucket: {} is not an id", key.escape_ascii()))
        });
        *self.removed.write() = ids.collect::<Result<_, _>>()?;
        self.notify();
        Ok(())
    }

    /// Returns the id of the cluster.
    pub(crate) fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// Returns the id of this member.
    pub(crate) fn local_id(&self) -> u64 {
        self.local_id
    }

    /// Returns all members, sorted by id.
    pub(crate) fn list(&self) -> Vec<Member> {
        self.by_id.read().values().cloned().collect()
    }

    /// Returns the ids of all members that are not learners.
    pub(crate) fn voters(&self) -> BTreeSet<u64> {
        self.by_id.read().values().filter(|member| !member.is_learner).map(|member| member.id).collect()
    }

    /// Returns the member with this id.
    pub(crate) fn get(&self, id: u64) -> Option<Member> {
        self.by_id.read().get(&id).cloned()
    }

    /// Returns the name of a member for a message, or its id if it has none.
    pub(crate) fn name_of(&self, id: u64) -> String {
        let name = self.get(id).map(|member| member.name).filter(|name| !name.is_empty());
        name.unwrap_or_else(|| format!("{id:x}"))
    }

    /// Returns a member as operators know it: a replacement has the name of its predecessor until it has started.
    pub(crate) fn named(&self, member: Member) -> Member {
        match self.former_names.read().get(&member.id).filter(|_| member.name.is_empty()) {
            Some(name) => Member { name: name.clone(), ..member },
            None => member,
        }
    }

    /// Returns true if the flags give another peer URL than the data, and no member has called this process yet.
    pub(crate) fn may_be_copy(&self) -> bool {
        self.may_be_copy.load(Ordering::Relaxed)
    }

    pub(crate) fn set_may_be_copy(&self, may_be_copy: bool) {
        self.may_be_copy.store(may_be_copy, Ordering::Relaxed);
    }

    /// Returns true if this process has refused a call from a cluster that has already formed.
    pub(crate) fn has_refused_cluster(&self) -> bool {
        self.has_refused_cluster.load(Ordering::Relaxed)
    }

    pub(crate) fn note_refused_cluster(&self) {
        self.has_refused_cluster.store(true, Ordering::Relaxed);
    }

    /// Adds or replaces a member. Returns the change to store.
    pub(crate) fn set(&self, member: Member) -> BucketWrite {
        let former_name = self.former_names.read().get(&member.id).filter(|_| member.name.is_empty()).cloned();
        let json = serde_json::to_vec(&StoredMember { member: member.clone(), former_name })
            .expect("numbers, strings and lists of them always have a JSON form");
        let key = bucket_key(member.id);
        self.by_id.write().insert(member.id, member);
        self.notify();
        BucketWrite { bucket: buckets::MEMBERS, key: key.into(), value: Some(json.into()) }
    }
}

/// Checks a stored pair of the buckets `members` and `members_removed`. Pairs of other buckets are always valid.
pub(crate) fn check_record(bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(), String> {
    match bucket {
        buckets::MEMBERS => decode(key, value).map(drop),
        buckets::MEMBERS_REMOVED => {
            let stored = [(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))];
            Members::new(0, 0, Vec::new()).restore_removed(&stored)
        }
        _ => Ok(()),
    }
}

/// Returns the key of a member: its id as lower-case hexadecimal text without leading zeros, as in etcd.
fn bucket_key(id: u64) -> String {
    format!("{id:x}")
}

fn decode(key: &[u8], value: &[u8]) -> Result<StoredMember, String> {
    let shown = key.escape_ascii();
    let stored: StoredMember =
        serde_json::from_slice(value).map_err(|e| format!("members bucket: record of member {shown}: {e}"))?;
    if bucket_key(stored.member.id).as_bytes() != key {
        return Err(format!("members bucket: record of member {shown} is about member {:x}", stored.member.id));
    }
    Ok(stored)
}

/// Reads `null` as the default value. Go's encoder writes `null` for an empty list.
fn null_as_default<'de, T, D>(deserializer: D) -> Result<T, D::Error>
where
    T: Default + Deserialize<'de>,
    D: Deserializer<'de>,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde calls it with a reference")]
fn is_false(value: &bool) -> bool {
    !value
}
