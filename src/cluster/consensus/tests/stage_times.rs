//! Tests of the time measured per stage of a write, with a manual clock and a simulated disk.

use std::{sync::Arc, time::Duration};

use super::{super::ProposalCost, fixture::Member};
use crate::{
    base::{
        clock::{Clock, ManualClock},
        metrics::{Detail, Metrics, Stage, StageTimes, Time},
    },
    store::{
        apply::fixture::{command, put},
        disk::sim::Call,
    },
};

const SECOND: Duration = Duration::from_secs(1);

async fn start() -> (Member, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::default());
    let now = Arc::clone(&clock);
    let metrics = Metrics::with(Time::new(move || now.monotonic()), Detail::default());
    (Member::start_measured(metrics).await, clock)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn measures_the_time_in_the_queue_and_in_the_sync() {
    crate::base::clock::watchdog::arm();
    let (member, clock) = start().await;
    let syncs = member.disk.calls(Call::SyncData);
    member.disk.hold(Call::SyncData);
    let propose = |key: &'static str| {
        let consensus = member.consensus.clone();
        tokio::spawn(async move { consensus.propose_timed(command(put(key, "1")), ProposalCost::default()).await })
    };
    let first = propose("a");
    let disk = member.disk.clone();
    tokio::task::spawn_blocking(move || disk.wait_for_calls(Call::SyncData, syncs + 1)).await.unwrap();
    let stages = member.metrics.stages.clone();
    assert_eq!(stages.of(Stage::Fsync).recent().running, Some(Duration::ZERO));
    clock.advance(3 * SECOND);
    assert_eq!(stages.of(Stage::Fsync).recent().running, Some(3 * SECOND));
    assert_eq!(member.consensus.oldest_write_age(), Some(3 * SECOND));

    let second = propose("b");
    // The second write is now in the queue. It waits for the sync of the first.
    while member.metrics.proposals_pending.get() < 2 {
        tokio::task::yield_now().await;
    }
    clock.advance(4 * SECOND);
    member.disk.release();
    let (outcome, times) = first.await.unwrap();
    outcome.unwrap();
    let applied_at = 7 * SECOND;
    assert_eq!(times.as_deref(), Some(&StageTimes { fsync: 7 * SECOND, applied_at, ..StageTimes::default() }));
    let (outcome, times) = second.await.unwrap();
    outcome.unwrap();
    assert_eq!(times.as_deref(), Some(&StageTimes { queue: 4 * SECOND, applied_at, ..StageTimes::default() }));

    let recent = |stage| stages.of(stage).recent();
    assert_eq!((recent(Stage::Fsync).max, recent(Stage::Fsync).running), (7 * SECOND, None));
    assert_eq!((recent(Stage::Queue).count, recent(Stage::Queue).max), (2, 4 * SECOND));
    assert_eq!((recent(Stage::Replicate).count, recent(Stage::CommitToApply).count), (2, 2));
    // This includes the two entries of the start.
    assert_eq!(recent(Stage::Apply).count, 4);
    // The proposer is notified shortly after the client.
    while member.consensus.oldest_write_age().is_some() {
        tokio::task::yield_now().await;
    }
    clock.advance(70 * SECOND);
    assert_eq!(recent(Stage::Fsync), Default::default(), "the last minute only");
    member.crash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_an_apply_that_is_still_running() {
    crate::base::clock::watchdog::arm();
    let (member, clock) = start().await;
    let consensus = member.consensus.clone();
    let (begun, let_go) = (std::sync::Barrier::new(2), std::sync::Barrier::new(2));
    let apply = member.metrics.stages.of(Stage::Apply).clone();
    let proposal = std::thread::scope(|scope| {
        // An open write transaction blocks the apply loop.
        scope.spawn(|| {
            let write = member.state.store.write();
            begun.wait();
            let_go.wait();
            drop(write);
        });
        begun.wait();
        let proposal =
            tokio::spawn(async move { consensus.propose_timed(command(put("a", "1")), ProposalCost::default()).await });
        while apply.recent().running.is_none() {
            std::thread::yield_now();
        }
        clock.advance(5 * SECOND);
        assert_eq!(apply.recent().running, Some(5 * SECOND));
        let status = member.consensus.status();
        assert_eq!((status.last_log_index, status.committed, status.applied), (3, 3, 2));
        assert_eq!(member.metrics.apply_lag_entries.get(), 1, "told while it lasts");
        let_go.wait();
        proposal
    });
    let (outcome, times) = proposal.await.unwrap();
    outcome.unwrap();
    assert_eq!(times.map(|times| times.apply), Some(5 * SECOND));
    // The metric is updated shortly after the response.
    while member.metrics.apply_lag_entries.get() != 0 {
        tokio::task::yield_now().await;
    }
    member.crash().await;
}
