//! Tests of a whole member: acknowledged writes, restarts and failures.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;

use super::fixture::Member;
use crate::{
    base::{
        error::ApiError,
        proto::{etcdserverpb as pb, revgatepb::command::Request},
    },
    cluster::consensus::{ConsensusError, ConsensusOptions, handle::Status},
    store::{
        apply::{
            Applied,
            fixture::{CLUSTER_ID, MEMBER_ID, put},
        },
        disk::sim::{Call, EIO, Failure, Fault},
        mvcc::LogPosition,
        wal::WalError,
    },
};

fn revision(outcome: Result<Applied, ApiError>) -> i64 {
    match outcome.unwrap() {
        Applied::Put(response, _) => response.header.unwrap().revision,
        other => panic!("a put came to {other:?}"),
    }
}

#[tokio::test]
async fn a_new_member_becomes_leader_during_start() {
    let member = Member::start().await;
    // The log holds the membership and the first entry of the term.
    let first = Status {
        leader: MEMBER_ID,
        term: 1,
        last_log_index: 2,
        cluster_committed: 2,
        committed: 2,
        applied: 2,
        is_leader: true,
    };
    assert_eq!(*member.consensus.leadership().borrow(), Some(1));
    assert_eq!(member.consensus.status(), first);
    member.consensus.ensure_linearizable().await.unwrap();
    assert_eq!(revision(member.propose(put("a", "1")).await), 2);
    assert_eq!(member.value("a").as_deref(), Some("1"));
    assert_eq!(
        member.consensus.status(),
        Status { last_log_index: 3, cluster_committed: 3, committed: 3, applied: 3, ..first }
    );
    assert_eq!((member.metrics.has_leader.get(), member.metrics.is_leader.get()), (1, 1));
    assert_eq!(member.metrics.leader_changes_seen.get(), 1);
    assert_eq!(member.metrics.proposals_pending.get(), 0);
    member.crash().await;
}

// On a slow disk, the member leads well before it is ready. The start used to hang here, because it held a borrow of
// one watch channel while it waited for the other.
#[tokio::test]
async fn starts_on_a_slow_disk() {
    let member = Member::start_on_slow_disk(std::time::Duration::from_millis(5)).await;
    assert_eq!(revision(member.propose(put("a", "1")).await), 2);
    member.crash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_proposals_share_log_entries() {
    const PROPOSALS: usize = 2_000;
    let member = Member::start().await;
    let proposals = (0..PROPOSALS).map(|n| {
        let (consensus, state) = (member.consensus.clone(), member.state.clone());
        tokio::spawn(async move {
            let key = format!("k{n}");
            let outcome = consensus.propose(crate::store::apply::fixture::command(put(&key, &n.to_string()))).await;
            consensus.ensure_linearizable().await.unwrap();
            let revision = revision(outcome);
            let kv = state.store.get(key.as_bytes(), 0).unwrap().unwrap();
            assert_eq!((kv.mod_revision, kv.value.as_ref()), (revision, n.to_string().as_bytes()));
            revision
        })
    });
    let revisions: BTreeSet<i64> = join_all(proposals).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(revisions, (2..2 + PROPOSALS as i64).collect());
    let entries = member.consensus.status().last_log_index - 2;
    assert!(entries < PROPOSALS as u64 / 4, "{PROPOSALS} proposals took {entries} entries");
    assert_eq!(member.metrics.proposal_batch_requests.get_sample_count(), entries);
    member.crash().await;
}

#[tokio::test]
async fn acknowledged_writes_are_applied_once_after_a_crash() {
    let mut member = Member::start().await;
    let mut revision_before = 1;
    for round in 0..4 {
        for n in 0..5 {
            revision(member.propose(put("k", &format!("{round}.{n}"))).await);
            if round % 2 == 1 && n == 2 {
                member.flush().await;
            }
        }
        revision_before += 5;
        let status = member.consensus.status();
        let dir = member.crash().await;
        member = Member::start_in(dir, |_| {}).await.unwrap();
        let now = member.consensus.status();
        assert_eq!(now.term, status.term + 1, "each start begins a new term");
        assert_eq!((now.applied, now.committed), (status.applied + 1, status.applied + 1));
        assert_eq!(member.state.store.revision(), revision_before);
        assert_eq!(member.value("k"), Some(format!("{round}.4")));
        let kv = member.state.store.get(b"k", 0).unwrap().unwrap();
        assert_eq!(kv.version, revision_before - 1, "no put is applied twice");
    }
    member.crash().await;
}

#[tokio::test]
async fn failed_commands_fail_again_on_replay() {
    let member = Member::start().await;
    let leased = crate::store::apply::fixture::put_leased("a", 9);
    assert_eq!(member.propose(leased).await.unwrap_err(), ApiError::LeaseNotFound);
    assert_eq!(revision(member.propose(put("b", "1")).await), 2);
    let member = Member::start_in(member.crash().await, |_| {}).await.unwrap();
    assert_eq!((member.value("a"), member.value("b").as_deref(), member.state.store.revision()), (None, Some("1"), 2));
    member.crash().await;
}

#[tokio::test]
async fn purges_only_entries_that_the_backend_file_holds() {
    let few = |options: &mut crate::cluster::consensus::ConsensusOptions| {
        options.snapshot_count = 20;
        options.snapshot_catchup_entries = 5;
    };
    let member = Member::start_in(tempfile::tempdir().unwrap(), few).await.unwrap();
    for n in 0..200 {
        member.propose(put("k", &n.to_string())).await.unwrap();
    }
    let raft = member.consensus.inner.member.raft.clone();
    let purged = raft
        .wait(None)
        .metrics(|metrics| metrics.purged.is_some_and(|purged| purged.index >= 64), "entries are purged")
        .await
        .unwrap()
        .purged
        .unwrap();
    let durable = member.state.store.durable_position();
    assert!(purged.index < durable.index, "{purged} is purged, {} is in the file", durable.index);
    let member = Member::start_in(member.crash().await, few).await.unwrap();
    assert_eq!((member.value("k").as_deref(), member.state.store.revision()), (Some("199"), 201));
    assert_eq!(revision(member.propose(put("k", "more")).await), 202);
    member.crash().await;
}

#[tokio::test]
async fn purges_entries_when_they_take_too_much_memory() {
    let member = Member::start().await;
    let large = "x".repeat(1024 * 1024);
    // These 40 values take 80 MiB of memory, because entries are kept both encoded and decoded.
    for n in 0..40 {
        member.propose(put(&format!("k{n}"), &large)).await.unwrap();
    }
    let raft = member.consensus.inner.member.raft.clone();
    let oldest_gone = |metrics: &openraft::RaftMetrics<_>| metrics.purged.is_some_and(|purged| purged.index >= 5);
    raft.wait(None).metrics(oldest_gone, "the oldest entries are purged").await.unwrap();
    let member = Member::start_in(member.crash().await, |_| {}).await.unwrap();
    assert_eq!(member.value("k0").map(|value| value.len()), Some(large.len()));
    assert_eq!(member.state.store.revision(), 41);
    member.crash().await;
}

/// Each request is small, but writes a large value again.
#[tokio::test]
async fn limits_applied_data_that_is_not_in_the_backend_file() {
    const LIMIT_BYTES: u64 = 64 << 20;
    const VALUE_BYTES: usize = 1 << 20;
    let member = Member::start().await;
    member.propose(put("k", &"x".repeat(VALUE_BYTES))).await.unwrap();
    let again = pb::PutRequest { key: "k".into(), ignore_value: true, ..Default::default() };
    for _ in 0..80 {
        member.propose(Request::Put(again.clone())).await.unwrap();
        let unwritten_bytes = member.state.store.unwritten_bytes();
        assert!(unwritten_bytes < LIMIT_BYTES + 3 * VALUE_BYTES as u64, "{unwritten_bytes}");
    }
    let dir = member.crash().await;
    // Without its backend file, the member applies the whole log again.
    std::fs::remove_file(dir.path().join("db")).unwrap();
    let member = Member::start_in(dir, |_| {}).await.unwrap();
    assert_eq!(member.state.store.revision(), 82);
    assert!(member.state.store.unwritten_bytes() < LIMIT_BYTES + 3 * VALUE_BYTES as u64);
    member.crash().await;
}

/// A new log would forget acknowledged writes, and the votes of this member.
#[tokio::test]
async fn refuses_to_start_without_the_log_of_the_backend_file() {
    let member = Member::start().await;
    member.propose(put("a", "1")).await.unwrap();
    member.flush().await;
    let dir = member.crash().await;
    let (wal, kept) = (dir.path().join("wal"), dir.path().join("kept"));
    std::fs::rename(&wal, &kept).unwrap();
    let error = Member::refused_in(&dir, |_| {}).await;
    assert!(matches!(error, ConsensusError::Wal(WalError::Missing { .. })), "{error}");
    assert!(!wal.exists(), "a refused start creates no log");

    std::fs::rename(&kept, &wal).unwrap();
    let member = Member::start_in(dir, |_| {}).await.unwrap();
    assert_eq!(member.value("a").as_deref(), Some("1"));
    member.crash().await;
}

#[tokio::test]
async fn replays_a_complete_log_without_a_backend_file() {
    let member = Member::start().await;
    member.propose(put("a", "1")).await.unwrap();
    member.flush().await;
    let dir = member.crash().await;
    std::fs::remove_file(dir.path().join("db")).unwrap();
    let member = Member::start_in(dir, |_| {}).await.unwrap();
    assert_eq!(member.value("a").as_deref(), Some("1"));
    member.crash().await;
}

#[tokio::test]
async fn rejects_a_log_that_does_not_match_the_backend_file() {
    let dir = Member::start().await.crash().await;
    let error = Member::start_in(dir, |options| options.cluster_id = CLUSTER_ID + 1).await.err().unwrap();
    assert!(error.to_string().contains("belongs to another member or cluster"), "{error}");

    // The backend file is ahead of the log.
    let member = Member::start().await;
    for _ in 0..3 {
        member.propose(put("a", "1")).await.unwrap();
    }
    member.flush().await;
    let ahead = member.crash().await;
    let behind = Member::start().await.crash().await;
    std::fs::copy(ahead.path().join("db"), behind.path().join("db")).unwrap();
    let error = Member::start_in(behind, |_| {}).await.err().unwrap();
    assert!(matches!(error, ConsensusError::Apart(_)), "{error}");
}

#[tokio::test]
async fn rejects_a_backend_file_older_than_the_purged_entries() {
    let purging = |options: &mut ConsensusOptions| {
        options.snapshot_count = 20;
        options.snapshot_catchup_entries = 5;
    };
    let member = Member::start_in(tempfile::tempdir().unwrap(), purging).await.unwrap();
    member.propose(put("a", "1")).await.unwrap();
    member.flush().await;
    let dir = member.crash().await;
    let old = std::fs::read(dir.path().join("db")).unwrap();

    // Write until the log has purged entries that the old file does not hold.
    let member = Member::start_in(dir, purging).await.unwrap();
    let raft = member.consensus.inner.member.raft.metrics();
    while raft.borrow_watched().purged.is_none_or(|purged| purged.index < 60) {
        member.propose(put("a", "2")).await.unwrap();
    }
    member.flush().await;
    let dir = member.crash().await;
    let path = dir.path().join("db");
    let newest = std::fs::read(&path).unwrap();

    // The member must refuse an old file, and a missing one.
    std::fs::write(&path, &old).unwrap();
    let error = Member::refused_in(&dir, purging).await;
    assert!(matches!(error, ConsensusError::Apart(_)), "{error}");
    std::fs::remove_file(&path).unwrap();
    let error = Member::refused_in(&dir, purging).await;
    assert!(matches!(error, ConsensusError::Apart(_)), "{error}");

    // The refused starts changed nothing: with its own file, the member starts.
    std::fs::write(&path, &newest).unwrap();
    let member = Member::start_in(dir, purging).await.unwrap();
    assert_eq!(member.value("a").as_deref(), Some("2"));
    member.crash().await;
}

#[tokio::test]
async fn a_failed_sync_stops_the_member() {
    let member = Member::start().await;
    member.propose(put("a", "1")).await.unwrap();
    member.disk.fail(Fault::every(&[Call::SyncData], Failure::Errno(EIO)));
    let outcomes = join_all((0..10).map(|n| member.propose(put("b", if n % 2 == 0 { "1" } else { "2" })))).await;
    for outcome in outcomes {
        assert_eq!(outcome.unwrap_err(), ApiError::Stopped);
    }
    let reason = member.consensus.failed().await;
    assert!(reason.contains("syncing"), "{reason}");
    assert_eq!(member.value("b"), None);
    assert_eq!(member.propose(put("c", "1")).await.unwrap_err(), ApiError::Stopped);
    assert_eq!(member.consensus.ensure_linearizable().await.unwrap_err(), ApiError::Stopped);
    member.consensus.leadership().wait_for(Option::is_none).await.unwrap();
    assert!(member.consensus.shutdown().await.is_err());
    member.state.hub.close();
}

// Here the Raft thread itself writes to the log, so a blocked disk blocks the thread.
#[tokio::test]
async fn a_request_whose_client_gives_up_counts_as_failed() {
    let member = Member::start_in(tempfile::tempdir().unwrap(), |_| {}).await.unwrap();
    member.propose(put("a", "1")).await.unwrap();
    assert_eq!(member.metrics.proposals_failed.get(), 0);
    member.disk.hold(Call::SyncData);
    assert!(tokio::time::timeout(Duration::ZERO, member.propose(put("a", "2"))).await.is_err());
    member.disk.release();
    member.propose(put("a", "3")).await.unwrap();
    assert_eq!((member.metrics.proposals_failed.get(), member.metrics.proposals_pending.get()), (1, 0));
}

#[tokio::test]
async fn requests_time_out_while_the_disk_hangs() {
    let adjust = |options: &mut ConsensusOptions| options.request_timeout = Duration::from_millis(50);
    let member = Member::start_in(tempfile::tempdir().unwrap(), adjust).await.unwrap();
    // Write until the Raft thread itself syncs the log.
    while !member.disk.was_called_by(Call::SyncData, "revgate-raft") {
        let _either = member.propose(put("before", "1")).await;
    }
    let (syncs, failed_before) = (member.disk.calls(Call::SyncData), member.metrics.proposals_failed.get());
    member.disk.hold(Call::SyncData);
    let mut failed = 0;
    // On a busy machine, the first requests may time out before they are proposed.
    while member.disk.calls(Call::SyncData) == syncs {
        assert_eq!(member.propose(put("a", "1")).await.unwrap_err(), ApiError::Timeout);
        failed += 1;
    }
    assert_eq!(member.propose(put("b", "1")).await.unwrap_err(), ApiError::Timeout);
    assert_eq!(member.metrics.proposals_failed.get(), failed_before + failed + 1);
    assert_eq!(member.metrics.proposals_pending.get(), 0);
    assert_eq!(member.value("a"), None, "a write is applied only when it is durable");
    member.disk.release();
    while let Err(error) = member.propose(put("c", "1")).await {
        assert_eq!(error, ApiError::Timeout);
    }
    assert_eq!(member.value("a").as_deref(), Some("1"), "the write was in the log");
    assert_eq!(member.value("b"), None, "the write was never proposed");
    member.crash().await;
}

#[tokio::test]
async fn a_failing_backend_file_stops_the_member() {
    let member = Member::start().await;
    member.propose(put("a", "1")).await.unwrap();
    member.file_disk.fail(Fault::every(&[Call::SyncData], Failure::Errno(EIO)));
    let (sender, refused) = tokio::sync::oneshot::channel();
    member.state.store.flush(Box::new(move |result| drop(sender.send(result))));
    assert!(refused.await.unwrap().is_err());
    let reason = member.consensus.failed().await;
    assert!(reason.contains("syncing"), "{reason}");
    // The next command finds the backend file broken. The member stops, and the outcome stays unknown.
    assert_eq!(member.propose(put("b", "1")).await.unwrap_err(), ApiError::Stopped);
    member.consensus.shutdown().await.unwrap();
    member.state.hub.close();
}

#[tokio::test]
async fn a_disconnected_client_does_not_affect_others() {
    let member = Member::start().await;
    for n in 0..20 {
        let mut abandoned = Box::pin(member.propose(put("abandoned", &n.to_string())));
        // Polling once puts the request into the queue. If this thread is preempted, the response may be ready too.
        drop(futures_util::poll!(&mut abandoned));
        drop(abandoned);
        member.propose(put("k", &n.to_string())).await.unwrap();
    }
    assert_eq!(member.value("k").as_deref(), Some("19"));
    assert_eq!(member.metrics.proposals_pending.get(), 0);
    member.crash().await;
}

#[tokio::test]
async fn shutdown_responds_to_all_requests() {
    let member = Member::start().await;
    let consensus = member.consensus.clone();
    let keys: Vec<String> = (0..100).map(|n| format!("k{n}")).collect();
    let proposals = keys.iter().map(|key| member.propose(put(key, "1")));
    let (outcomes, stopped) = tokio::join!(join_all(proposals), consensus.shutdown());
    stopped.unwrap();
    let mut acknowledged = Vec::new();
    for (n, outcome) in outcomes.into_iter().enumerate() {
        match outcome {
            Ok(_) => acknowledged.push(format!("k{n}")),
            Err(error) => assert_eq!(error, ApiError::Stopped),
        }
    }
    assert_eq!(member.propose(put("late", "1")).await.unwrap_err(), ApiError::Stopped);
    assert_eq!(consensus.ensure_linearizable().await.unwrap_err(), ApiError::Stopped);
    consensus.shutdown().await.unwrap();
    drop(consensus);
    let member = Member::start_in(member.crash().await, |_| {}).await.unwrap();
    assert_eq!(member.value("late"), None);
    for key in acknowledged {
        assert!(member.value(&key).is_some(), "{key} was acknowledged");
    }
    member.crash().await;
}

#[tokio::test]
async fn rejects_commands_that_are_too_large_or_too_deep() {
    let small = |options: &mut crate::cluster::consensus::ConsensusOptions| options.request_bytes_max = 1_000;
    let member = Member::start_in(tempfile::tempdir().unwrap(), small).await.unwrap();
    assert_eq!(member.propose(put("a", &"x".repeat(1_000))).await.unwrap_err(), ApiError::RequestTooLarge);
    member.propose(put("a", &"x".repeat(900))).await.unwrap();

    let nested = |levels: usize| {
        let leaf = pb::PutRequest { key: "deep".into(), ..Default::default() };
        let op = |request| vec![pb::RequestOp { request: Some(request) }];
        let innermost = pb::TxnRequest { success: op(pb::request_op::Request::RequestPut(leaf)), ..Default::default() };
        let wrap =
            |inner, _| pb::TxnRequest { success: op(pb::request_op::Request::RequestTxn(inner)), ..Default::default() };
        Request::Txn((0..levels).fold(innermost, wrap))
    };
    assert_eq!(member.propose(nested(32)).await.unwrap_err(), ApiError::TooManyOps);
    member.propose(nested(31)).await.unwrap();
    // Every accepted command can be decoded from the log.
    let member = Member::start_in(member.crash().await, |_| {}).await.unwrap();
    assert!(member.value("deep").is_some());
    member.crash().await;
}

#[tokio::test]
async fn rejects_requests_when_apply_is_behind_and_lease_revocations_later() {
    let member = Member::start().await;
    let status = &member.consensus.inner.member.status;
    let revoke = || Request::LeaseRevoke(pb::LeaseRevokeRequest { id: 9 });
    let applied = status.applied();
    status.set_committed(applied + 5_001);
    assert_eq!(member.propose(put("a", "1")).await.unwrap_err(), ApiError::TooManyRequests);
    assert_eq!(member.propose(revoke()).await.unwrap_err(), ApiError::LeaseNotFound);
    status.set_committed(status.applied() + 10_001);
    assert_eq!(member.propose(revoke()).await.unwrap_err(), ApiError::TooManyRequests);
    status.set_committed(status.applied());
    member.propose(put("a", "1")).await.unwrap();
    member.crash().await;
}

#[tokio::test]
async fn the_backend_file_contains_the_log_position() {
    let member = Member::start().await;
    member.propose(put("a", "1")).await.unwrap();
    member.flush().await;
    assert_eq!(member.state.store.durable_position(), LogPosition { term: 1, index: 3 });
    let meta = member.state.store.bucket_pairs(crate::store::mvcc::buckets::META).unwrap();
    let conf_state = meta.iter().find(|(key, _)| key.as_ref() == b"confState").unwrap();
    let expected = format!(r#"{{"voters":[{MEMBER_ID}],"auto_leave":false,"revgate_position":[0,1]}}"#);
    assert_eq!(std::str::from_utf8(&conf_state.1).unwrap(), expected);
    member.crash().await;
}

#[tokio::test]
async fn serves_read_index_requests() {
    let member = Member::start().await;
    member.propose(put("a", "1")).await.unwrap();
    let read_indexes = &member.consensus.inner.member.read_indexes;
    for passed in join_all((0..100).map(|_| read_indexes.wait())).await {
        passed.unwrap();
    }
    member.crash().await;
}
