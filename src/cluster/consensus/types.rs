//! Types that configure the Raft library, and their encoding in the log and in the backend file.
//!
//! The library numbers entries from 0, the log and etcd number them from 1. [`position_of`] and [`log_id_of`] convert
//! between the two. Outside the `consensus` module, every index is an index of the log.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use openraft::{RaftTypeConfig, impls, vote::RaftLeaderId};
use prost::Message;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;

use super::{
    compressed_commands, log::entry_times::EntryTimes, proposal_time::ProposalTime, proposer::wakeups::Recipient,
};
use crate::{
    base::{
        compression,
        error::ApiError,
        metrics::StageTimes,
        proto::revgatepb::{Command, CommandBatch},
        sync::Mutex,
    },
    store::{
        apply::Applied,
        members::NewMember,
        mvcc::{BucketWrite, LogPosition, buckets},
        space::{Claim, Demand, Role},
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

/// The outcome of a request, and the time that it spent in each stage if it reached the applier.
pub(super) type Response = (Result<Applied, ApiError>, Option<StageTimes>);

/// A request that waits for its response.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) recipient: Recipient<Response>,
    pub(super) submitted_at: Duration,
    /// Disk space of the command, and the role in which a leader takes it.
    pub(super) demand: (Demand, Role),
    /// Permit of a heavy command. Dropping it admits the next one.
    pub(super) _permit: Option<OwnedSemaphorePermit>,
}

/// The encoded commands of one log entry. Cheap to clone.
///
/// On the member that proposed the entry, the batch also holds one waiter per command. If the entry is dropped without
/// being applied, its waiters are dropped too.
#[derive(Clone)]
pub(super) struct ProposalBatch(Arc<BatchInner>);

struct BatchInner {
    id: u64,
    /// Time of the proposal. Entries of earlier releases have none.
    time: Option<ProposalTime>,
    encoded: Bytes,
    /// Bytes by which compression has shortened `encoded`.
    saved_bytes: usize,
    waiters: Arc<Mutex<Vec<Waiter>>>,
    times: EntryTimes,
    /// Disk space on this member, until the entry is written and applied.
    claim: Mutex<Option<Claim>>,
}

impl ProposalBatch {
    /// Creates a batch to propose from encoded commands. `waiters` has one item per command.
    pub(super) fn new(commands: &[Vec<u8>], waiters: Vec<Waiter>, time: Option<ProposalTime>) -> ProposalBatch {
        let id = fastrand::u64(1..);
        let encoded = CommandBatch::encode_parts(commands, id, &time.map(ProposalTime::encode).unwrap_or_default());
        // The proposer keeps a batch within the bound.
        let saved_bytes = compressed_commands::saved_bytes(commands).unwrap_or(0);
        ProposalBatch::from_parts((id, time), (encoded.into(), saved_bytes), waiters)
    }

    /// Creates a batch that was read from the log or received from another member. Fails if it is malformed. Of a
    /// compressed command, it checks only the size.
    pub(super) fn decode(encoded: Bytes) -> io::Result<ProposalBatch> {
        let CommandBatch { commands, id } = CommandBatch::decode(encoded.clone())?;
        let saved_bytes = compressed_commands::saved_bytes(&commands)?;
        for command in commands.into_iter().filter(|command| !compression::is_frame(command)) {
            Command::decode(command)?;
        }
        let time = Some(ProposalTime::decode(&encoded)?);
        Ok(ProposalBatch::from_parts((id, time), (encoded, saved_bytes), Vec::new()))
    }

    /// Like [`decode`](Self::decode), for a batch that gets the time of the leader. A follower with a wrong clock could
    /// otherwise raise the time of all later revisions.
    pub(super) fn decode_forwarded(encoded: &[u8], time: ProposalTime) -> io::Result<ProposalBatch> {
        ProposalBatch::decode([encoded, &time.encode().encode_to_vec()].concat().into())
    }

    fn from_parts(
        (id, time): (u64, Option<ProposalTime>),
        (encoded, saved_bytes): (Bytes, usize),
        waiters: Vec<Waiter>,
    ) -> ProposalBatch {
        ProposalBatch(Arc::new(BatchInner {
            id,
            time: time.filter(|time| time.wall.millis > 0),
            encoded,
            saved_bytes,
            waiters: Arc::new(Mutex::new(waiters)),
            times: EntryTimes::default(),
            claim: Mutex::default(),
        }))
    }

    /// Returns the batch with another time. Both have the same waiters.
    pub(super) fn dated(&self, time: ProposalTime) -> ProposalBatch {
        let encoded = [&self.0.encoded[..], &time.encode().encode_to_vec()].concat().into();
        let (id, waiters) = (self.0.id, Arc::clone(&self.0.waiters));
        ProposalBatch(Arc::new(BatchInner {
            id,
            time: Some(time),
            encoded,
            saved_bytes: self.0.saved_bytes,
            waiters,
            times: EntryTimes::default(),
            claim: Mutex::default(),
        }))
    }

    pub(super) fn time(&self) -> Option<ProposalTime> {
        self.0.time
    }

    /// Returns the number that identifies the batch on the member that received its requests.
    pub(super) fn id(&self) -> u64 {
        self.0.id
    }

    pub(super) fn encoded(&self) -> &Bytes {
        &self.0.encoded
    }

    /// Returns the size of the batch without compression, in bytes.
    pub(super) fn plain_bytes(&self) -> usize {
        self.0.encoded.len() + self.0.saved_bytes
    }

    /// Decodes the commands. Each gets its own buffer, so that a small value cannot keep the whole entry in memory.
    pub(super) fn commands(&self) -> io::Result<Vec<Command>> {
        // Decoding from a slice copies the commands.
        let encoded = compressed_commands::decompress(CommandBatch::decode(&self.0.encoded[..])?.commands)?;
        let mut commands = Vec::with_capacity(encoded.len());
        for command in encoded {
            commands.push(Command::decode(command)?);
        }
        Ok(commands)
    }

    /// Moves the commands and their waiters into two new batches. Returns `None` for a batch with a single command.
    pub(super) fn split(&self) -> Option<[ProposalBatch; 2]> {
        let commands = CommandBatch::decode(self.0.encoded.clone()).ok()?.commands;
        let commands: Vec<Vec<u8>> = commands.into_iter().map(Vec::from).collect();
        let mut waiters = self.0.waiters.lock();
        if commands.len() < 2 || waiters.len() != commands.len() {
            return None;
        }
        let (first, second) = commands.split_at(commands.len() / 2);
        let of_second = waiters.split_off(first.len());
        let halves = [(first, std::mem::take(&mut *waiters)), (second, of_second)];
        Some(halves.map(|(commands, waiters)| ProposalBatch::new(commands, waiters, self.time())))
    }

    /// Returns the commands for an estimate of their effect, without copies. Fails if a command is malformed.
    pub(super) fn shared_commands(&self) -> io::Result<Vec<Command>> {
        let mut commands = Vec::new();
        for command in compressed_commands::plain_commands(self.0.encoded.clone())? {
            commands.push(Command::decode(command)?);
        }
        Ok(commands)
    }

    /// Returns the demands of the commands whose clients wait on this member.
    pub(super) fn demands(&self) -> Vec<(Demand, Role)> {
        self.0.waiters.lock().iter().map(|waiter| waiter.demand).collect()
    }

    /// Keeps the disk space of the batch, even if its proposal times out.
    pub(super) fn set_claim(&self, claim: Claim) {
        *self.0.claim.lock() = Some(claim);
    }

    /// Records that this member has applied the batch.
    pub(super) fn set_applied(&self) {
        self.0.claim.lock().iter_mut().for_each(Claim::applied);
    }

    /// Records that the batch is durable in the log of this member.
    pub(super) fn set_written(&self, times: wal::WriteTimes) {
        let _ = self.0.times.written.set(times);
        self.0.claim.lock().iter_mut().for_each(Claim::written);
    }

    pub(super) fn times(&self) -> &EntryTimes {
        &self.0.times
    }

    /// Returns true if clients of this member wait for the outcomes. This is not the case for entries that are applied
    /// again after a start.
    pub(super) fn has_waiters(&self) -> bool {
        !self.0.waiters.lock().is_empty()
    }

    /// Takes the waiters out of the batch. The caller must send the responses.
    pub(super) fn take_waiters(&self) -> Vec<Waiter> {
        std::mem::take(&mut self.0.waiters.lock())
    }
}

/// The library shows batches in its log messages.
impl fmt::Display for ProposalBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes of commands", self.0.encoded.len())
    }
}

impl fmt::Debug for ProposalBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl PartialEq for ProposalBatch {
    fn eq(&self, other: &Self) -> bool {
        self.0.encoded == other.0.encoded
    }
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
        Payload::Normal(batch) => (kind::BATCH, batch.0.encoded.clone()),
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

/// Returns the memory of an entry without compression, in bytes. The limits on entries count this size, so that they
/// also bound the work of apply.
pub(super) fn plain_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        Payload::Normal(batch) => memory_bytes(entry) + batch.0.saved_bytes,
        Payload::Membership(_) | Payload::Blank => memory_bytes(entry),
    }
}

/// Estimates the memory that an entry takes, in bytes.
pub(super) fn memory_bytes(entry: &Entry) -> usize {
    const ENTRY_BYTES: usize = 256;
    match &entry.payload {
        Payload::Normal(batch) => ENTRY_BYTES + batch.0.encoded.len(),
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
