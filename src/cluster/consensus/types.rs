//! Types that configure the Raft library, and their encoding in the log and in the backend file.
//!
//! The library numbers entries from 0, the log and etcd number them from 1. [`position_of`] and [`log_id_of`] convert
//! between the two. Outside the `consensus` module, every index is an index of the log.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use bytes::Bytes;
use openraft::{RaftTypeConfig, impls, vote::RaftLeaderId};
use prost::Message;
use serde::{Deserialize, Serialize};

use super::{batch::ProposalBatch, compressed_commands};
use crate::{
    base::{compression, proto::revgatepb::CommandBatch},
    store::{
        members::NewMember,
        mvcc::{BucketWrite, LogPosition, buckets},
        wal,
    },
};

/// Type configuration of the Raft library. Implemented by hand because the library's macro cannot set the responder.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Ord, PartialOrd)]
pub(super) struct TypeConfig;

/// Leader id that allows one leader per term, as in etcd.
pub(super) type LeaderId = impls::leader_id_std::LeaderId<u64, u64>;
pub(super) type CommittedLeaderId = <LeaderId as RaftLeaderId>::Committed;
pub(super) type Vote = openraft::Vote<LeaderId>;
pub(super) type LogId = openraft::LogId<CommittedLeaderId>;
pub(super) type Payload = openraft::EntryPayload<ProposalBatch, Membership>;
pub(super) type Entry = openraft::Entry<CommittedLeaderId, Payload>;
pub(super) type Membership = openraft::Membership<u64, NewMember>;
pub(super) type StoredMembership = openraft::StoredMembership<CommittedLeaderId, Membership>;
pub(super) type SnapshotMeta = openraft::SnapshotMeta<CommittedLeaderId, Membership>;

impl RaftTypeConfig for TypeConfig {
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, NewMember>;
    type D = ProposalBatch;
    // The state machine sends outcomes directly to the waiting requests. The library only signals completion.
    type R = ();
    type NodeId = u64;
    type Node = NewMember;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Payload = Payload;
    type Entry = Entry;
    #[cfg(not(test))]
    type AsyncRuntime = openraft::TokioRuntime;
    #[cfg(test)]
    type AsyncRuntime = super::pause::PausableRuntime;
    type Responder<T>
        = impls::OneshotResponder<Self, T>
    where
        T: Send + 'static;
    type Batch<T>
        = impls::InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = impls::BoxedErrorSource;
}

/// Converts a log id of the library to a position in the log.
pub(super) fn position_of(log_id: &LogId) -> LogPosition {
    LogPosition { term: log_id.leader_id.term, index: log_id.index + 1 }
}

/// Converts a position in the log to a log id of the library. Returns `None` for the position before the first entry.
pub(super) fn log_id_of(position: LogPosition) -> Option<LogId> {
    let index = position.index.checked_sub(1)?;
    Some(LogId { leader_id: LeaderId { term: position.term, voted_for: 0 }.to_committed(), index })
}

/// Key of the membership in the bucket `meta`.
pub(super) const MEMBERSHIP_KEY: &[u8] = b"confState";

/// Kinds of entries in the log.
mod kind {
    pub(super) const BATCH: u32 = 0;
    pub(super) const MEMBERSHIP: u32 = 1;
    pub(super) const BLANK: u32 = 2;
}

pub(super) fn encode_entry(entry: &Entry) -> wal::LogEntry {
    let LogPosition { term, index } = position_of(&entry.log_id);
    let (kind, data) = match &entry.payload {
        Payload::Normal(batch) => (kind::BATCH, batch.encoded().clone()),
        Payload::Membership(membership) => (kind::MEMBERSHIP, Bytes::from(encode_membership(membership))),
        Payload::Blank => (kind::BLANK, Bytes::new()),
    };
    wal::LogEntry { index, term, kind, data }
}

/// Returns false for the entries that change no data: those of a new leader and of a new membership.
pub(crate) fn has_commands(entry: &wal::LogEntry) -> bool {
    ![kind::BLANK, kind::MEMBERSHIP].contains(&entry.kind)
}

/// Decodes an entry that was read from the log.
pub(super) fn decode_entry(entry: wal::LogEntry) -> io::Result<Entry> {
    let damaged =
        |what: String| io::Error::new(io::ErrorKind::InvalidData, format!("log entry {}: {what}", entry.index));
    let log_id = log_id_of(LogPosition { term: entry.term, index: entry.index })
        .ok_or_else(|| damaged("the first entry has index 1".into()))?;
    let payload = match entry.kind {
        kind::BATCH => {
            Payload::Normal(ProposalBatch::decode(entry.data.clone()).map_err(|error| damaged(error.to_string()))?)
        }
        kind::MEMBERSHIP => Payload::Membership(decode_membership(&entry.data).map_err(damaged)?),
        kind::BLANK => Payload::Blank,
        other => return Err(damaged(format!("unknown kind {other}"))),
    };
    Ok(Entry { log_id, payload })
}

/// Returns the bytes by which compression has shortened an entry of the log. [`decode_entry`] reports a malformed one.
pub(super) fn saved_bytes(entry: &wal::LogEntry) -> usize {
    // Most entries have only small commands, and the search costs less than their decoding.
    let may_be_compressed = entry.kind == kind::BATCH && compression::may_contain_frame(&entry.data);
    let batch = may_be_compressed.then(|| CommandBatch::decode(entry.data.clone()).ok()).flatten();
    batch.and_then(|batch| compressed_commands::saved_bytes(&batch.commands).ok()).unwrap_or(0)
}

/// Memory of an entry without its commands, in bytes.
const ENTRY_BYTES: usize = 256;

/// Returns the memory of an entry without compression, in bytes. The limits on entries count this size, so that they
/// also bound the work of apply.
pub(super) fn plain_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        Payload::Normal(batch) => ENTRY_BYTES + batch.plain_bytes(),
        Payload::Membership(_) | Payload::Blank => ENTRY_BYTES,
    }
}

/// Estimates the memory that an entry takes, in bytes.
pub(super) fn memory_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        Payload::Normal(batch) => ENTRY_BYTES + batch.encoded().len(),
        Payload::Membership(_) | Payload::Blank => ENTRY_BYTES,
    }
}

/// A membership in etcd's JSON format of `meta/confState` (`raftpb.ConfState`). etcd and revgate can read each other's
/// records. etcd ignores the fields that begin with `revgate_`.
#[derive(Serialize, Deserialize)]
struct ConfState {
    #[serde(default)]
    voters: BTreeSet<u64>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    learners: BTreeSet<u64>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    voters_outgoing: BTreeSet<u64>,
    #[serde(default)]
    auto_leave: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revgate_position: Option<(u64, u64)>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    revgate_added: BTreeMap<u64, NewMember>,
}

impl ConfState {
    fn new(membership: &Membership, position: Option<LogPosition>) -> ConfState {
        let mut configs = membership.get_joint_config().iter().rev();
        let added = membership.nodes().filter(|(_, node)| **node != NewMember::default());
        ConfState {
            voters: configs.next().cloned().unwrap_or_default(),
            voters_outgoing: configs.next().cloned().unwrap_or_default(),
            learners: membership.non_write_voter_ids().collect(),
            auto_leave: false,
            revgate_added: added.map(|(id, node)| (*id, node.clone())).collect(),
            revgate_position: position.map(|position| (position.term, position.index)),
        }
    }

    fn membership(self) -> Result<Membership, String> {
        let ids = self.voters.iter().chain(&self.voters_outgoing).chain(&self.learners);
        let nodes: BTreeMap<_, _> =
            ids.map(|id| (*id, self.revgate_added.get(id).cloned().unwrap_or_default())).collect();
        let configs = [self.voters_outgoing, self.voters].into_iter().filter(|voters| !voters.is_empty()).collect();
        Membership::new(configs, nodes).map_err(|error| error.to_string())
    }
}

fn encode_membership(membership: &Membership) -> Vec<u8> {
    to_json(&ConfState::new(membership, None))
}

fn decode_membership(encoded: &[u8]) -> Result<Membership, String> {
    let state: ConfState = serde_json::from_slice(encoded).map_err(|error| error.to_string())?;
    state.membership()
}

/// Encodes the current membership for the backend file.
pub(super) fn encode_stored_membership(membership: &StoredMembership) -> Bytes {
    let position = membership.log_id().as_ref().map(position_of);
    Bytes::from(to_json(&ConfState::new(membership.membership(), position)))
}

/// Decodes the membership that is stored in the backend file. A record written by etcd has no position. Its membership
/// cannot be newer than `applied`, so `applied` is used instead.
pub(super) fn decode_stored_membership(encoded: &[u8], applied: LogPosition) -> Result<StoredMembership, String> {
    let state: ConfState = serde_json::from_slice(encoded).map_err(|error| error.to_string())?;
    let position = match state.revgate_position {
        Some((term, index)) => LogPosition { term, index },
        None => applied,
    };
    Ok(StoredMembership::new(log_id_of(position), state.membership()?))
}

/// Returns the position and the membership of a backend file. `pairs` is the content of its bucket `meta`.
pub(super) fn snapshot_meta(pairs: &[(Bytes, Bytes)], position: LogPosition) -> io::Result<SnapshotMeta> {
    let stored = pairs.iter().find(|(key, _)| key.as_ref() == MEMBERSHIP_KEY);
    let membership = stored.map(|(_, encoded)| decode_stored_membership(encoded, position)).transpose();
    let damaged = |what| io::Error::other(format!("meta/confState in the backend file is damaged: {what}"));
    Ok(SnapshotMeta {
        last_log_id: log_id_of(position),
        last_membership: membership.map_err(damaged)?.unwrap_or_default(),
    })
}

/// Returns the write that sets the voters of a restored backend file, whose new log contains no membership yet.
pub(crate) fn restored_voters(voters: BTreeSet<u64>) -> BucketWrite {
    let membership = Membership::new_with_defaults(vec![voters], []);
    let log_id = log_id_of(LogPosition::RESTORED);
    membership_write(&StoredMembership::new(log_id, membership))
}

/// Returns the write that stores the current membership in the backend file.
pub(super) fn membership_write(membership: &StoredMembership) -> BucketWrite {
    BucketWrite {
        bucket: buckets::META,
        key: Bytes::from_static(MEMBERSHIP_KEY),
        value: Some(encode_stored_membership(membership)),
    }
}

fn to_json(state: &ConfState) -> Vec<u8> {
    serde_json::to_vec(state).expect("numbers and lists always have a JSON form")
}

/// Returns true if this member is the only voter.
pub(super) fn is_sole_voter(membership: &Membership, member_id: u64) -> bool {
    membership.get_joint_config().len() == 1 && membership.voter_ids().eq([member_id])
}

const VOTE_VERSION: u8 = 1;
const VOTE_BYTES: usize = 18;

/// Encodes a vote as a state record: version (1 byte), term (8 bytes, big endian), candidate (8 bytes, big endian), and
/// 1 byte that is 1 if a quorum granted the vote.
pub(super) fn encode_vote(vote: &Vote) -> Bytes {
    let mut encoded = Vec::with_capacity(VOTE_BYTES);
    encoded.push(VOTE_VERSION);
    encoded.extend_from_slice(&vote.leader_id.term.to_be_bytes());
    encoded.extend_from_slice(&vote.leader_id.voted_for.to_be_bytes());
    encoded.push(u8::from(vote.committed));
    Bytes::from(encoded)
}

/// Decodes a vote from a state record.
pub(super) fn decode_vote(encoded: &[u8]) -> io::Result<Vote> {
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the log's state record is damaged");
    let encoded: &[u8; VOTE_BYTES] = encoded.try_into().map_err(|_| damaged())?;
    let [version, rest @ .., committed] = encoded;
    let (term, candidate) = rest.split_at(8);
    let number = |bytes: &[u8]| bytes.iter().fold(0u64, |number, byte| number << 8 | u64::from(*byte));
    if *version != VOTE_VERSION || *committed > 1 {
        return Err(damaged());
    }
    Ok(Vote { leader_id: LeaderId { term: number(term), voted_for: number(candidate) }, committed: *committed == 1 })
}

/// Encodes a state record: the vote, and then the position of the last received snapshot if there is one (term and
/// index, 8 bytes each, big endian).
pub(super) fn encode_hard_state(vote: &Vote, snapshot: Option<LogPosition>) -> Bytes {
    let position = snapshot.into_iter().flat_map(|position| [position.term, position.index]);
    encode_vote(vote).into_iter().chain(position.flat_map(u64::to_be_bytes)).collect()
}

pub(super) fn decode_hard_state(encoded: &[u8]) -> io::Result<(Vote, Option<LogPosition>)> {
    match encoded.get(VOTE_BYTES..).unwrap_or_default().as_chunks() {
        ([term, index], []) => {
            let position = LogPosition { term: u64::from_be_bytes(*term), index: u64::from_be_bytes(*index) };
            Ok((decode_vote(&encoded[..VOTE_BYTES])?, Some(position)))
        }
        _ => Ok((decode_vote(encoded)?, None)),
    }
}
