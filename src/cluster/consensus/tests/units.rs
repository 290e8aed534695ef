//! Unit tests of the member's state, the encodings and the queues.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt;
use proptest::prelude::*;
use prost::Message;

use super::super::{
    batch::{DecodedBudget, ProposalBatch},
    member_status::MemberStatus,
    proposer::{ProposalCost, proposal_queue},
    types::{
        Entry, LeaderId, Membership, Payload, StoredMembership, Vote, decode_entry, decode_stored_membership,
        decode_vote, encode_entry, encode_stored_membership, encode_vote, log_id_of, position_of,
    },
};
use crate::{
    base::{
        clock::{SourcedTime, TimeSource},
        error::ApiError,
        memory::BATCH_BYTES_MAX,
        metrics::Metrics,
        proto::revgatepb::{Command, command::Request},
    },
    cluster::consensus::proposal_time::ProposalTime,
    store::lease::LeaderTime,
    store::{
        apply::fixture::{command, put},
        mvcc::LogPosition,
    },
};

const ME: u64 = 7;

fn membership(configs: &[&[u64]], learners: &[u64]) -> Membership {
    let configs = configs.iter().map(|voters| voters.iter().copied().collect::<BTreeSet<u64>>()).collect();
    Membership::new_with_defaults(configs, learners.iter().copied())
}

fn leader_of_one() -> MemberStatus {
    let status = MemberStatus::new(ME);
    status.membership_appended(1, &membership(&[&[ME]], &[]));
    status.membership_applied(1, &membership(&[&[ME]], &[]));
    status.voted(&Vote::new(3, ME));
    status.voted(&Vote::new_committed(3, ME));
    status
}

#[test]
fn a_sole_voter_is_ready_after_applying_an_entry_of_its_term() {
    let status = leader_of_one();
    status.entry_applied(2, 5);
    assert!(!status.is_ready(), "an entry of an earlier term says nothing");
    status.entry_applied(3, 6);
    assert!(status.is_ready());
    assert_eq!(status.applied(), 6);
}

#[test]
fn readiness_ends_before_another_member_can_lead() {
    type Change = fn(&MemberStatus);
    let changes: [(&str, Change); 4] = [
        ("a second voter is appended", |status| status.membership_appended(7, &membership(&[&[ME, 8]], &[]))),
        ("a joint membership is appended", |status| {
            status.membership_appended(7, &membership(&[&[ME], &[ME, 8]], &[]));
        }),
        ("a vote for another", |status| status.voted(&Vote::new(4, 8))),
        ("a failure", |status| status.fail("broken".into())),
    ];
    for (what, change) in changes {
        let status = leader_of_one();
        status.entry_applied(3, 6);
        change(&status);
        assert!(!status.is_ready(), "{what}");
        status.entry_applied(3, 7);
        assert!(!status.is_ready(), "{what}, and an entry applied after it");
    }
}

#[test]
fn readiness_depends_on_voters_only() {
    let status = leader_of_one();
    status.entry_applied(3, 6);
    status.membership_appended(7, &membership(&[&[ME]], &[8]));
    assert!(status.is_ready(), "a learner does not vote");
    // Applying an older membership does not replace a newer one in the log.
    status.membership_appended(8, &membership(&[&[ME, 8]], &[]));
    status.membership_applied(7, &membership(&[&[ME]], &[8]));
    status.entry_applied(3, 7);
    assert!(!status.is_ready());
}

#[test]
fn keeps_the_first_failure() {
    let status = MemberStatus::new(ME);
    status.fail("first".into());
    status.fail("second".into());
    assert_eq!(status.failed().now_or_never().as_deref(), Some("first"));
}

#[test]
fn log_positions_start_at_one() {
    assert_eq!(log_id_of(LogPosition::default()), None);
    let first = log_id_of(LogPosition { term: 0, index: 1 }).unwrap();
    assert_eq!((first.leader_id.term, first.index), (0, 0));
    assert_eq!(position_of(&first), LogPosition { term: 0, index: 1 });
}

fn batch_of(commands: &[Command]) -> ProposalBatch {
    ProposalBatch::new(&commands.iter().map(Message::encode_to_vec).collect::<Vec<_>>(), Vec::new(), None)
}

#[test]
fn a_forwarded_batch_gets_the_time_of_the_leader() {
    let commands = [command(put("a", "1"))];
    let follower = SourcedTime { millis: 9_000, source: TimeSource { id: 1, refuted: 1, ..Default::default() } };
    let leader = SourcedTime { millis: 7, source: TimeSource { id: 2, ..Default::default() } };
    let follower = ProposalTime { wall: follower, cluster: LeaderTime { term: 2, millis: 50 } };
    let leader = ProposalTime { wall: leader, cluster: LeaderTime { term: 3, millis: 20 } };
    let sent = ProposalBatch::new(&[commands[0].encode_to_vec()], Vec::new(), Some(follower));
    assert_eq!(ProposalBatch::decode(sent.encoded().clone()).unwrap().time(), Some(follower));
    let logged = ProposalBatch::decode_forwarded(sent.encoded(), leader).unwrap();
    let replicated = ProposalBatch::decode(logged.encoded().clone()).unwrap();
    assert_eq!((replicated.time(), replicated.id()), (Some(leader), sent.id()));
    assert_eq!(replicated.commands().unwrap(), commands);
    assert_eq!(ProposalBatch::decode(batch_of(&commands).encoded().clone()).unwrap().time(), None);
}

#[test]
fn a_batch_encodes_its_commands_as_nested_messages() {
    #[derive(Message)]
    struct NestedBatch {
        #[prost(message, repeated, tag = "1")]
        commands: Vec<Command>,
        #[prost(fixed64, tag = "2")]
        id: u64,
    }
    let commands = vec![command(put("a", "1")), Command::default(), command(put("b", &"2".repeat(300)))];
    let batch = batch_of(&commands);
    assert_eq!(batch.commands().unwrap(), commands);
    assert_eq!(batch.encoded(), &NestedBatch { commands, id: batch.id() }.encode_to_vec());
}

#[test]
fn a_batch_with_a_malformed_command_fails_its_check() {
    for padding in [0, BATCH_BYTES_MAX] {
        let padded = command(put("a", &"1".repeat(padding))).encode_to_vec();
        let batch = ProposalBatch::new(&[padded, b"\xff\xff".to_vec()], Vec::new(), None);
        assert!(batch.inspect(&DecodedBudget::default(), |_| ()).is_err() && batch.take_commands().is_err());
    }
}

#[test]
fn checked_commands_are_kept_for_apply_within_a_budget() {
    let value_of = |commands: &[Command]| match &commands[0].request {
        Some(Request::Put(put)) => put.value.clone(),
        _ => panic!("not a put"),
    };
    let budget = DecodedBudget::default();
    let check = || {
        let batch = batch_of(&[command(put("a", &"1".repeat(BATCH_BYTES_MAX / 2)))]);
        (batch.inspect(&budget, value_of).unwrap(), batch)
    };
    let is_kept = |(checked, batch): &(Bytes, ProposalBatch)| {
        let applied = value_of(&batch.take_commands().unwrap());
        assert!(applied == checked && !batch.encoded().as_ptr_range().contains(&applied.as_ptr()));
        applied.as_ptr() == checked.as_ptr()
    };
    let checked = [check(), check()];
    assert_eq!(checked.each_ref().map(is_kept), [true, false]);
    assert!(is_kept(&check()), "apply returns the budget");
}

#[test]
fn values_do_not_keep_their_entry_in_memory() {
    let batch = ProposalBatch::decode(batch_of(&[command(put("a", "1"))]).encoded().clone()).unwrap();
    let Some(Request::Put(put)) = batch.commands().unwrap().remove(0).request else { panic!("not a put") };
    assert!(!batch.encoded().as_ptr_range().contains(&put.value.as_ptr()));
}

#[test]
fn entries_round_trip() {
    let batch = batch_of(&[command(put("a", "1")), command(put("b", "2"))]);
    let memberships = [membership(&[&[1]], &[]), membership(&[&[1, 2], &[2, 3]], &[4])];
    let mut payloads = vec![Payload::Blank, Payload::Normal(batch)];
    payloads.extend(memberships.into_iter().map(Payload::Membership));
    for (index, payload) in payloads.into_iter().enumerate() {
        let log_id = log_id_of(LogPosition { term: 3, index: index as u64 + 1 }).unwrap();
        let entry = Entry { log_id, payload };
        let encoded = encode_entry(&entry);
        assert_eq!((encoded.term, encoded.index), (3, index as u64 + 1));
        assert_eq!(decode_entry(encoded.clone()).unwrap(), entry);
        let unknown = crate::store::wal::LogEntry { kind: 9, ..encoded };
        assert!(decode_entry(unknown).unwrap_err().to_string().contains("unknown kind 9"));
    }
}

#[test]
fn damaged_entries_fail_to_decode() {
    for kind in [0, 1] {
        let entry = crate::store::wal::LogEntry { index: 5, term: 1, kind, data: Bytes::from_static(b"\xff\xff") };
        assert!(decode_entry(entry).unwrap_err().to_string().starts_with("log entry 5: "));
    }
    assert!(decode_entry(crate::store::wal::LogEntry { index: 0, term: 1, kind: 2, data: Bytes::new() }).is_err());
}

#[test]
fn decodes_a_membership_written_by_etcd() {
    let applied = LogPosition { term: 4, index: 90 };
    let stored = decode_stored_membership(br#"{"voters":[10501334649042878790],"auto_leave":false}"#, applied).unwrap();
    assert_eq!(stored.membership(), &membership(&[&[10_501_334_649_042_878_790]], &[]));
    assert_eq!(stored.log_id().map(|id| position_of(&id)), Some(applied));
    assert!(decode_stored_membership(b"{", applied).is_err());
}

#[test]
fn memberships_round_trip() {
    let position = LogPosition { term: 2, index: 7 };
    for members in [membership(&[&[1]], &[]), membership(&[&[1], &[1, 2]], &[3])] {
        let stored = StoredMembership::new(log_id_of(position), members);
        let decoded = decode_stored_membership(&encode_stored_membership(&stored), LogPosition::default()).unwrap();
        assert_eq!(decoded, stored);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn votes_round_trip(term: u64, voted_for: u64, committed: bool, cut in 0usize..18) {
        let vote = Vote { leader_id: LeaderId { term, voted_for }, committed };
        let encoded = encode_vote(&vote);
        prop_assert_eq!(decode_vote(&encoded).unwrap(), vote);
        prop_assert!(decode_vote(&encoded[..cut]).is_err());
    }
}

#[tokio::test]
async fn a_full_queue_rejects_requests() {
    let metrics = Metrics::new();
    let (queue, proposer) = proposal_queue(Duration::from_secs(7), &metrics);
    let propose = |bytes| {
        queue.propose(
            vec![0; bytes],
            false,
            ProposalCost::default(),
            (Default::default(), crate::store::space::Role::Proposer),
        )
    };
    let quarter = 64 * 1024 * 1024;
    let mut waiting = Vec::new();
    for _ in 0..4 {
        let mut proposal = Box::pin(propose(quarter).unwrap());
        assert!(futures_util::poll!(&mut proposal).is_pending());
        waiting.push(proposal);
    }
    assert_eq!(metrics.proposals_pending.get(), 4);
    assert_eq!(propose(1).err(), Some(ApiError::TooManyRequests));
    drop(proposer);
    for proposal in waiting {
        assert_eq!(proposal.await.0.unwrap_err(), ApiError::Stopped);
    }
    assert_eq!(propose(1).err(), Some(ApiError::Stopped));
    assert_eq!(metrics.proposals_pending.get(), 0);
}

#[test]
fn a_batch_is_encoded_into_a_buffer_of_its_size() {
    let time = SourcedTime { millis: 1_800_000_000_000, source: TimeSource::default() };
    let batch = ProposalBatch::new(&[vec![7; 1_000]], Vec::new(), Some(time.into()));
    let encoded = batch.encoded().clone();
    drop(batch);
    // The log keeps this buffer, and counts only its length.
    let buffer = encoded.try_into_mut().unwrap();
    assert_eq!(buffer.capacity(), buffer.len());
}
