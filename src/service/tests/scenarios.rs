//! Specific faults that have broken other Raft systems.

use std::{sync::Arc, time::Duration};

use prost::Message as _;
use tokio::time::Instant;

use super::cluster::{Cluster, ELECTION_TIMEOUT, Member, drain, seeds, simulate, watch_all};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{self as pb, watch_request::RequestUnion},
            peerpb::{self, control_request::Request},
            revgatepb::CommandBatch,
        },
    },
    cluster::consensus::sim::spawn,
    service::{Caller, WatchOutput},
    store::mvcc::{KeyRange, RangeQuery},
};

/// Runs a test with a cluster, its leader and its followers. Afterwards, all members must converge.
pub(super) fn scenario<F>(
    size: u64,
    test: impl FnOnce(Arc<Cluster>, Arc<Member>, Vec<Arc<Member>>) -> F + Copy + Send + 'static,
) where
    F: Future<Output = ()> + Send,
{
    for seed in seeds() {
        simulate(seed, async move {
            let cluster = Cluster::start(size, None).await;
            cluster.settle().await.put("key", "old").await.unwrap();
            let leader = cluster.settle().await;
            let followers = cluster.members().into_iter().filter(|member| member.id != leader.id).collect();
            test(Arc::clone(&cluster), leader, followers).await;
            cluster.finish().await;
        });
    }
}

async fn successor(cluster: &Cluster, former: &Member) -> Arc<Member> {
    cluster.run_until("another member leads", || cluster.leader().filter(|leader| leader.id != former.id)).await
}

async fn put_megabytes(member: &Member, count: usize) {
    for number in 0..count {
        member.put("large", &format!("{number:010}").repeat(100_000)).await.unwrap();
    }
}

#[test]
fn an_isolated_leader_accepts_no_writes_and_serves_no_old_data() {
    scenario(3, async |cluster, leader, _| {
        cluster.isolate(leader.id);
        cluster.run_for(ELECTION_TIMEOUT).await;
        assert_eq!((leader.consensus.status().is_leader, leader.services.has_leader()), (false, false));
        successor(&cluster, &leader).await.put("key", "new").await.unwrap();
        assert_eq!(leader.get("key", false).await, Err(ApiError::NoLeader));
        assert_eq!(leader.put("key", "lost").await, Err(ApiError::NoLeader));
        assert_eq!(leader.get("key", true).await.unwrap().1, "old");
    });
}

#[test]
fn responses_that_were_sent_before_a_read_do_not_confirm_the_leader() {
    scenario(3, async |cluster, leader, _| {
        let set_delay = |millis| cluster.network.lock().delays.insert(leader.id, Duration::from_millis(millis));
        // Two entries arrive quickly, but their responses are slow. After the first response, the leader sends the new
        // commit index in a request without entries.
        for value in ["first", "second"] {
            set_delay(30);
            let leader = Arc::clone(&leader);
            spawn(async move { leader.put("key", value).await });
            cluster.run_for(Duration::from_millis(20)).await;
            set_delay(300);
            cluster.run_for(Duration::from_millis(50)).await;
        }
        cluster.isolate(leader.id);
        let read_index = leader.consensus.receive_control(Request::ReadIndex(peerpb::Empty {})).await;
        assert_eq!(read_index, Err(ApiError::NotLeader));
    });
}

#[test]
fn a_txn_that_races_with_a_compaction_has_one_outcome_on_all_members() {
    scenario(3, async |cluster, leader, followers| {
        use pb::request_op::Request::{RequestPut, RequestRange};
        let txn = |value: &'static str| {
            let read = |revision| RequestRange(pb::RangeRequest { key: "key".into(), revision, ..Default::default() });
            let put = RequestPut(pb::PutRequest { key: "key".into(), value: value.into(), ..Default::default() });
            let success = [read(0), put, read(0), read(2)].map(|request| pb::RequestOp { request: Some(request) });
            pb::TxnRequest { success: success.into(), ..Default::default() }
        };
        // This member applies all of the following commands at once, after its restart.
        cluster.crash(followers[1].id).await;
        let (kv, caller) = (&followers[0].services.kv, &Caller::default());
        kv.txn(caller, txn("before")).await.unwrap();
        let compaction = leader.services.kv.compact(caller, pb::CompactionRequest { revision: 3, physical: false });
        let (during, compacted) = tokio::join!(kv.txn(caller, txn("during")), compaction);
        compacted.unwrap();
        assert!(kv.txn(caller, txn("after")).await.is_err());
        assert_eq!(leader.get("key", false).await.unwrap().1, if during.is_ok() { "during" } else { "before" });
    });
}

#[test]
fn a_member_that_returns_causes_no_election() {
    scenario(3, async |cluster, leader, followers| {
        let term = leader.consensus.term();
        cluster.isolate(followers[0].id);
        cluster.run_for(10 * ELECTION_TIMEOUT).await;
        assert!(!followers[0].services.has_leader());
        cluster.repair().await;
        cluster.run_for(3 * ELECTION_TIMEOUT).await;
        assert_eq!(cluster.settle().await.consensus.term(), term);
    });
}

#[test]
fn a_follower_that_was_once_cut_off_still_protects_its_leader() {
    scenario(3, async |cluster, leader, followers| {
        let term = leader.consensus.term();
        cluster.isolate(followers[0].id);
        cluster.run_for(2 * ELECTION_TIMEOUT).await;
        cluster.repair().await;
        cluster.run_for(3 * ELECTION_TIMEOUT).await;
        cluster.network.lock().cut.extend([(leader.id, followers[1].id), (followers[1].id, leader.id)]);
        cluster.run_for(10 * ELECTION_TIMEOUT).await;
        assert_eq!(followers[0].consensus.term(), term);
    });
}

#[test]
fn a_refused_early_campaign_is_repeated_after_a_crash() {
    scenario(3, async |cluster, leader, followers| {
        // The survey of the logs after the start must have ended.
        cluster.run_for(ELECTION_TIMEOUT).await;
        // Only the first follower can win, and it campaigns while the second one still protects the leader.
        cluster.network.lock().rates.insert((leader.id, followers[1].id), 20_000);
        leader.put("large", &"x".repeat(100_000)).await.unwrap();
        cluster.network.lock().cut.insert((leader.id, followers[0].id));
        cluster.run_for(ELECTION_TIMEOUT / 5).await;
        cluster.network.lock().cut.clear();
        cluster.crash(leader.id).await;
        cluster.run_within(ELECTION_TIMEOUT * 45 / 100, "a new leader", || cluster.leader()).await;
    });
}

#[test]
fn a_leader_steps_down_for_a_vote_of_its_own_that_it_has_lost() {
    scenario(3, async |cluster, leader, followers| {
        let term = leader.consensus.term() + 1;
        let vote = Some(peerpb::Vote { term, candidate: leader.id, committed: false });
        let last = Some(peerpb::Position { term: term - 1, index: leader.consensus.status().last_log_index });
        let request = Request::Vote(peerpb::VoteRequest { vote, last, is_transfer: true });
        followers[0].consensus.receive_control(request).await.unwrap();
        let later = || cluster.leader().filter(|leader| leader.consensus.term() > term);
        cluster.run_until("a later term has a leader", later).await.put("key", "new").await.unwrap();
    });
}

#[test]
fn a_leader_with_a_minority_does_not_prevent_an_election() {
    scenario(5, async |cluster, leader, followers| {
        cluster.crash(followers[0].id).await;
        let links = followers[2..].iter().flat_map(|other| [(leader.id, other.id), (other.id, leader.id)]);
        cluster.network.lock().cut.extend(links);
        successor(&cluster, &leader).await.put("key", "new").await.unwrap();
    });
}

#[test]
fn a_leader_that_gets_no_responses_is_replaced() {
    scenario(3, async |cluster, leader, followers| {
        cluster.network.lock().cut.extend(followers.iter().map(|follower| (follower.id, leader.id)));
        successor(&cluster, &leader).await.put("key", "new").await.unwrap();
    });
}

#[test]
fn a_leader_whose_disk_hangs_is_replaced() {
    scenario(3, async |cluster, leader, followers| {
        leader.sync_time.send_replace(Duration::from_secs(3600));
        followers[0].put("key", "during").await.unwrap();
        successor(&cluster, &leader).await.put("key", "after").await.unwrap();
    });
}

#[test]
fn writes_continue_if_the_target_of_a_transfer_crashes() {
    for millis in [0, 3, 6, 9, 12] {
        scenario(3, async move |cluster, leader, followers| {
            let target = followers[0].id;
            spawn(async move { leader.consensus.transfer_leadership(target).await });
            cluster.run_for(Duration::from_millis(millis)).await;
            cluster.crash(target).await;
            cluster.run_for(ELECTION_TIMEOUT).await;
            cluster.settle().await.put("key", "new").await.unwrap();
        });
    }
}

#[test]
fn a_planned_handover_delays_a_write_by_less_than_100_ms() {
    scenario(3, async |_, leader, followers| {
        let handover = spawn(async move { leader.consensus.retire().await });
        for number in 0..20 {
            let began = Instant::now();
            followers[number % 2].put("key", &number.to_string()).await.unwrap();
            assert!(began.elapsed() < Duration::from_millis(100), "{:?}", began.elapsed());
        }
        assert!(handover.is_finished() && followers.iter().any(|member| member.consensus.status().is_leader));
    });
}

#[test]
fn a_write_that_misses_the_former_leader_during_a_vote_reaches_the_next_one() {
    scenario(3, async |cluster, leader, followers| {
        let (former, term) = (leader.id, leader.consensus.term());
        let (target, voter) = (followers[0].id, &followers[1]);
        voter.sync_time.send_replace(ELECTION_TIMEOUT / 5);
        spawn(async move { leader.consensus.transfer_leadership(target).await });
        cluster.run_until("the vote begins", || (voter.consensus.term() > term).then_some(())).await;
        assert_eq!(voter.consensus.status().leader, former);
        cluster.network.lock().cut.insert((voter.id, former));
        voter.put("key", "new").await.unwrap();
    });
}

#[test]
fn a_replaced_leader_revokes_no_renewed_lease() {
    scenario(3, async |cluster, leader, followers| {
        let lease = leader.grant().await.unwrap();
        cluster.isolate(leader.id);
        successor(&cluster, &leader).await;
        for second in 0..10 {
            if second == 5 {
                cluster.repair().await;
            }
            assert_eq!(followers[second % 2].renew(lease).await, Ok(true));
            cluster.run_for(Duration::from_secs(1)).await;
        }
        cluster.run_until("the lease has expired", || (!leader.state.lessor.contains(lease)).then_some(())).await;
        // A client that was paused can no longer write with its key as the condition.
        let key = lease.to_string();
        assert!(!leader.put_if(&key, "late", Some(&key), 0).await.unwrap().succeeded);
    });
}

#[test]
fn watches_leases_and_open_reads_survive_snapshots() {
    scenario(3, async |cluster, leader, followers| {
        let away = &followers[0];
        let request = pb::RangeRequest { key: "key".into(), ..Default::default() };
        let query = RangeQuery { range: KeyRange::From("k".into()), ..crate::store::apply::range_query(&request) };
        let mut cursor = away.state.store.range(&query).unwrap();
        for round in 1..=2 {
            cluster.isolate(away.id);
            leader.put("key", &round.to_string()).await.unwrap();
            let lease = pb::LeaseGrantRequest { id: round, ttl: 600 };
            leader.services.lease.grant(&Caller::default(), lease).await.unwrap();
            leader.consensus.purge_log().await.unwrap();
            cluster.run_for(5 * ELECTION_TIMEOUT).await;
            cluster.repair().await;
            cluster.settle().await;
            assert_eq!(
                (away.metrics.snapshots_installed.get(), away.state.lessor.contains(round)),
                (round as u64, true)
            );
        }
        let mut values = Vec::new();
        cursor.next_chunk(10, &mut |kv| values.push(kv.value.to_vec())).unwrap();
        assert_eq!(values, [b"old"]);
    });
}

#[test]
fn a_member_restarts_after_a_crash_at_the_end_of_an_installation() {
    scenario(3, async |cluster, leader, followers| {
        let away = &followers[0];
        cluster.isolate(away.id);
        let revision = leader.put("key", "new").await.unwrap();
        leader.consensus.purge_log().await.unwrap();
        cluster.run_for(5 * ELECTION_TIMEOUT).await;
        cluster.repair().await;
        away.sync_time.send_replace(Duration::from_millis(50));
        cluster.run_until("the file is replaced", || (away.metrics.snapshots_installed.get() == 1).then_some(())).await;
        // With this seed, no unsynced record survives the crash.
        fastrand::seed((0..).find(|seed| fastrand::Rng::with_seed(*seed).usize(..=1) == 0).unwrap());
        cluster.crash(away.id).await;
        Box::pin(cluster.restart(away.id)).await;
        assert_eq!(cluster.member(away.id).unwrap().state.store.revision(), revision);
        leader.put("key", "newer").await.unwrap();
    });
}

#[test]
fn an_interrupted_snapshot_resumes_and_the_log_covers_the_writes_in_between() {
    scenario(3, async |cluster, leader, followers| {
        let away = &followers[0];
        cluster.isolate(away.id);
        put_megabytes(&leader, 4).await;
        leader.consensus.purge_log().await.unwrap();
        cluster.run_for(5 * ELECTION_TIMEOUT).await;
        cluster.repair().await;
        cluster.network.lock().delays.insert(away.id, Duration::from_millis(30));
        cluster.run_until("two chunks have arrived", || cluster.network.lock().chunk_offsets.get(1).copied()).await;
        cluster.isolate(away.id);
        for number in 0..100 {
            leader.put("key", &number.to_string()).await.unwrap();
        }
        cluster.repair().await;
        cluster.settle().await;
        assert!(cluster.network.lock().chunk_offsets.is_sorted());
        assert_eq!(away.metrics.snapshots_installed.get(), 1);
    });
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn a_follower_with_a_hung_disk_limits_its_backlog_and_catches_up_from_the_log() {
    scenario(3, async |cluster, leader, followers| {
        followers[0].sync_time.send_replace(Duration::from_secs(3600));
        let began = Instant::now();
        put_megabytes(&leader, 50).await;
        assert!(began.elapsed() < ELECTION_TIMEOUT, "the follower has slowed down the leader");
        cluster.run_for(20 * ELECTION_TIMEOUT).await;
        assert!(followers[0].consensus.status().last_log_index < 35, "{:?}", followers[0].consensus.status());
        cluster.repair().await;
        cluster.settle().await;
        assert_eq!(followers[0].metrics.snapshots_installed.get(), 0);
    });
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn a_follower_whose_apply_hangs_goes_on_storing_and_voting() {
    scenario(3, async |cluster, leader, followers| {
        let (healthy, stuck) = (&followers[0], &followers[1]);
        stuck.pause.apply_times.lock().per_entry = Duration::from_secs(3600);
        // By default, the library's queues for the state machine hold about 2,048 commits.
        for _ in 0..2_500 {
            leader.put("key", "").await.unwrap();
        }
        cluster.run_for(ELECTION_TIMEOUT).await;
        assert_eq!(stuck.consensus.status().last_log_index, leader.consensus.status().last_log_index);
        cluster.crash(leader.id).await;
        cluster.run_for(10 * ELECTION_TIMEOUT).await;
        healthy.put("key", "committed with the stuck member").await.unwrap();
        // Only a restart ends the apply.
        cluster.crash(stuck.id).await;
    });
}

#[test]
fn a_watch_on_a_member_that_is_behind_reports_nothing_before_its_start() {
    scenario(3, async |cluster, leader, followers| {
        cluster.isolate(followers[0].id);
        leader.put("key", "skipped").await.unwrap();
        let start = leader.put("key", "also skipped").await.unwrap() + 1;
        let mut session = watch_all(&followers[0].services, start);
        session.handle(pb::WatchRequest { request_union: Some(RequestUnion::ProgressRequest(Default::default())) });
        cluster.repair().await;
        leader.put("key", "wanted").await.unwrap();
        cluster.settle().await;
        let mut revisions = Vec::new();
        for output in drain(&mut session) {
            match output {
                WatchOutput::Events { events, .. } => {
                    revisions.extend(events.iter().map(|event| event.record.revision.main))
                }
                WatchOutput::Control(response) => {
                    assert!(response.created || response.header.unwrap().revision >= start - 1)
                }
            }
        }
        assert_eq!(revisions, [start]);
    });
}

#[test]
fn the_leader_refuses_an_unknown_command() {
    scenario(3, async |_, leader, _| {
        let batch = CommandBatch { commands: vec![Default::default()], id: 1 }.encode_to_vec().into();
        let request = Request::Forward(peerpb::ForwardRequest { term: leader.consensus.term(), batch, from: 0 });
        assert_eq!(leader.consensus.receive_control(request).await, Err(ApiError::UnknownMethod));
    });
}

#[test]
fn a_follower_refuses_a_damaged_snapshot() {
    scenario(3, async |_, leader, followers| {
        use sha2::{Digest as _, Sha256};
        let term = leader.consensus.term();
        let plain = peerpb::PackedChunk { data: vec![0; 20_000].into(), ..Default::default() }.encode_to_vec();
        let packed = |bytes: usize, flipped: u8| {
            let mut frame = crate::base::compression::Compressor::default().compress(&vec![7; bytes]).unwrap();
            *frame.last_mut().unwrap() ^= flipped;
            peerpb::PackedChunk { data: frame.into(), is_compressed: true, leaves: vec![u64::MAX] }.encode_to_vec()
        };
        for (data, is_hashed, symptom) in [
            (plain.clone(), false, "SHA-256"),
            (plain, true, "incoming-"),
            (vec![0; 20_000], true, "failed to decode"),
            (packed(20_000, 0), false, "SHA-256"),
            (packed(20_000, 0), true, "incoming-"),
            (packed(20_000, 1), true, "compressed data is damaged"),
            (packed(2 << 20, 0), true, "are allowed"),
        ] {
            let sha256 = if is_hashed { Sha256::digest(&data).to_vec() } else { vec![0; 32] };
            let chunk = peerpb::SnapshotChunk {
                vote: Some(peerpb::Vote { term, candidate: leader.id, committed: true }),
                position: Some(peerpb::Position { term, index: 99 }),
                data: data.into(),
                sha256: sha256.into(),
                ..Default::default()
            };
            let response = format!("{:?}", followers[0].services.peer.snapshot(chunk).await);
            assert!(response.contains("Failed") && response.contains(symptom), "{response}");
        }
    });
}

#[test]
fn a_member_that_is_behind_does_not_let_a_revoked_token_change_users() {
    use crate::base::proto::revgatepb::command::Request as Command;
    scenario(3, async |cluster, leader, followers| {
        let (root, hashed_password) = (|| "root".to_owned(), || "aGFzaA==".to_owned());
        for command in [
            Command::AuthUserAdd(pb::AuthUserAddRequest {
                name: root(),
                hashed_password: hashed_password(),
                ..Default::default()
            }),
            Command::AuthUserGrantRole(pb::AuthUserGrantRoleRequest { user: root(), role: root() }),
            Command::AuthEnable(Default::default()),
        ] {
            leader.services.core.propose_own(command).await.unwrap();
        }
        cluster.settle().await;
        let (behind, caller) = (&followers[0], Caller::new(Some("token".into()), None));
        behind.state.auth.assign_token("root", "token", behind.state.auth.revision()).unwrap();
        cluster.network.lock().delays.insert(behind.id, Duration::from_millis(200));
        let change = pb::AuthUserChangePasswordRequest {
            name: root(),
            hashed_password: hashed_password(),
            ..Default::default()
        };
        leader.services.core.propose_own(Command::AuthUserChangePassword(change)).await.unwrap();
        assert!(behind.services.auth.is_known(&caller));
        assert_eq!(behind.services.auth.disable(&caller, Default::default()).await, Err(ApiError::InvalidAuthToken));
        leader.services.core.propose_own(Command::AuthDisable(Default::default())).await.unwrap();
    });
}
