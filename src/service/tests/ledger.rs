//! The ledger: under random faults and wrong clocks, each repeated addition counts once, and no long lease ends early.

use std::{
    panic::{catch_unwind, resume_unwind},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    clients::next_member,
    cluster::{Cluster, seeds, simulate},
    random::inject,
};
use crate::cluster::consensus::sim::spawn;

const CLIENTS: usize = 6;
const EVENTS_PER_RUN: usize = 16;
/// Longer than a run, because a client repeats its request until it has a result.
const KEY_TTL_SECS: u32 = 600;
const LEASE_TTL: Duration = Duration::from_secs(31);

/// Adds until the end of the run. Returns the sums.
async fn add(cluster: Arc<Cluster>, client: usize, stop: CancellationToken) -> Vec<u64> {
    let mut sums = Vec::new();
    while !stop.is_cancelled() {
        sums.push(repeat(&cluster, &format!("{client}/{}", sums.len())).await);
    }
    sums
}

/// Repeats an addition until it has a result.
async fn repeat(cluster: &Cluster, key: &str) -> u64 {
    loop {
        let (member, key) = (next_member(cluster, 400, &CancellationToken::new()).await.unwrap(), key.to_owned());
        // An attempt continues after its client has given up, as behind a proxy.
        let attempt = spawn(async move { member.add_once(member.key(&key, KEY_TTL_SECS)).await });
        let result = timeout(Duration::from_millis(fastrand::u64(1..3_000)), attempt).await;
        let result = result.map(|joined| joined.unwrap_or_else(|error| resume_unwind(error.into_panic())));
        let is_lost = fastrand::u8(..5) == 0;
        if let Ok(Ok((sum, _))) = result
            && !is_lost
        {
            return sum;
        }
    }
}

/// Renews a lease at random times. Returns the time until which it must exist.
async fn renew(cluster: Arc<Cluster>, lease: i64, mut promised: Instant, stop: CancellationToken) -> Instant {
    while let Some(member) = next_member(&cluster, 15_000, &stop).await {
        let began = Instant::now();
        match member.renew(lease).await {
            Ok(true) => promised = began + LEASE_TTL,
            Ok(false) => assert!(Instant::now() >= promised, "I7: a lease has expired early"),
            Err(_) => {}
        }
    }
    promised
}

async fn run() {
    let (cluster, stop) = (Cluster::start(if fastrand::bool() { 3 } else { 5 }, None).await, CancellationToken::new());
    let (leader, began) = (cluster.settle().await, Instant::now());
    let lease = leader.grant_for(LEASE_TTL).await.unwrap();
    drop(leader);
    let holder = spawn(renew(cluster.clone(), lease, began + LEASE_TTL, stop.clone()));
    let clients = Vec::from_iter((0..CLIENTS).map(|client| spawn(add(cluster.clone(), client, stop.clone()))));
    for _ in 0..EVENTS_PER_RUN {
        cluster.run_for(Duration::from_millis(fastrand::u64(..5_000))).await;
        *cluster.clock.skews.lock().entry(cluster.random_id()).or_default() =
            Duration::from_secs(fastrand::u64(..7_200));
        inject(&cluster).await;
    }
    cluster.repair().await;
    stop.cancel();
    let results = async { (join_all(clients).await, holder.await) };
    let (sums, promised) = cluster.run_during(Duration::from_secs(60), results).await.expect("a client has no result");
    let mut sums = Vec::from_iter(
        sums.into_iter().flat_map(|sums| sums.unwrap_or_else(|error| resume_unwind(error.into_panic()))),
    );
    sums.sort_unstable();
    assert_eq!(sums, Vec::from_iter(1..=sums.len() as u64), "each caller gets its own sum");

    let promised = promised.unwrap_or_else(|error| resume_unwind(error.into_panic()));
    cluster.crash(cluster.settle().await.id).await;
    cluster.repair().await;
    let has_ended = || cluster.members().iter().any(|member| !member.state.lessor.contains(lease)).then_some(());
    cluster.settle().await;
    cluster.run_within(LEASE_TTL + Duration::from_secs(5), "the lease has ended", has_ended).await;
    assert!(Instant::now() >= promised, "I7: a lease was revoked early");

    let total = cluster.settle().await.get("total", false).await.unwrap().1;
    assert_eq!(total, sums.len().to_string(), "the total is exact");
    cluster.finish().await;
}

#[test]
fn the_ledger_is_exact_under_faults_and_wrong_clocks() {
    let fails = |seed: &u64| catch_unwind(|| simulate(*seed, run())).is_err();
    let failed: Vec<u64> = seeds().filter(fails).take(5).collect();
    assert!(failed.is_empty(), "seeds {failed:?} have failed");
}
