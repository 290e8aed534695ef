//! Reads on all members while the leader changes. These clients never wait, because clients that do soon hang in their
//! writes to a replaced leader, and then read nothing.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use super::cluster::{Cluster, Defect, Member, seeds, simulate};
use crate::{
    base::{
        error::{ApiError, Code},
        proto::etcdserverpb::RangeRequest,
    },
    cluster::{consensus::sim::spawn, node::Caller},
};

const FAULTS_PER_RUN: usize = 4;

pub(super) async fn run(defect: Option<Defect>) {
    let cluster = Cluster::start(if fastrand::u8(..4) == 0 { 5 } else { 3 }, defect).await;
    let (acknowledged, mut reads) = (Arc::new(AtomicI64::new(0)), Vec::new());
    let mut load = async |steps: u32| {
        for _ in 0..steps {
            for member in cluster.members() {
                let (acknowledged, floor) = (Arc::clone(&acknowledged), acknowledged.load(Relaxed));
                if fastrand::u8(..8) == 0 {
                    let value = fastrand::u64(..).to_string();
                    spawn(async move {
                        member.put("key", &value).await.map(|revision| acknowledged.fetch_max(revision, Relaxed))
                    });
                } else {
                    reads.push(spawn(
                        async move { member.get("key", false).await.map(|(revision, _)| revision - floor) },
                    ));
                }
            }
            cluster.run_for(Duration::from_millis(fastrand::u64(..60))).await;
        }
    };
    for _ in 0..FAULTS_PER_RUN {
        let (leader, other) = (cluster.settle().await.id, cluster.random_id());
        cluster.network.lock().delays.insert(cluster.random_id(), Duration::from_millis(fastrand::u64(..80)));
        // A slow disk on the third member makes a follower commit long before the leader.
        let slow = cluster.member(cluster.random_id()).unwrap();
        slow.sync_time.send_replace(Duration::from_millis(fastrand::u64(1..200)));
        drop(slow);
        load(10).await;
        if fastrand::u8(..3) == 0 {
            cluster.crash(leader).await;
        } else {
            let rest = cluster.ids().into_iter().filter(|id| ![leader, other].contains(id));
            cluster
                .network
                .lock()
                .cut
                .extend(rest.flat_map(|id| [(id, leader), (leader, id), (id, other), (other, id)]));
        }
        if fastrand::bool() {
            load(60).await;
        } else {
            // The read queue of the former leader stays free.
            cluster.run_for(Duration::from_secs(2)).await;
            if let Some(member) = cluster.leader()
                && let Ok(revision) = member.put("key", &fastrand::u64(..).to_string()).await
            {
                acknowledged.fetch_max(revision, Relaxed);
            }
        }
        cluster.network.lock().cut.clear();
        load(5).await;
        cluster.repair().await;
    }
    cluster
        .run_within(Duration::from_secs(20), "all reads end", || {
            reads.iter().all(|read| read.is_finished()).then_some(())
        })
        .await;
    let leads = futures_util::future::join_all(reads).await.into_iter().flat_map(Result::unwrap);
    assert!(leads.min().expect("a successful read") >= 0, "stale read");
    cluster.finish().await;
}

#[test]
fn no_read_misses_an_acknowledged_write() {
    seeds().for_each(|seed| simulate(seed, run(None)));
}

/// Returns the key on a page of one key, and the token of the next page.
async fn page(member: &Member, serializable: bool, token: &str) -> Result<(String, String), ApiError> {
    let range = RangeRequest { key: "a".into(), range_end: "z".into(), limit: 1, serializable, ..Default::default() };
    let request = RangeRequest { r#continue: token.into(), ..range };
    let mut read = member.call(member.services.kv.range(&Caller::default(), &request)).await?;
    let mut key = String::new();
    while read.cursor.next_chunk(1, &mut |kv| key = String::from_utf8_lossy(kv.key).into()).unwrap() {}
    let token = read.cursor.page_end().map(|after| read.page_tokens.unwrap().encode(after, 2));
    Ok((key, token.unwrap_or_default()))
}

#[test]
fn a_member_that_lacks_the_revision_or_the_key_of_a_token_waits_or_is_unavailable() {
    // A linearizable first page creates the replicated key, which the follower then lacks too.
    for is_first_serializable in [true, false] {
        simulate(1, async move {
            let cluster = Cluster::start(3, None).await;
            let leader = cluster.settle().await;
            let follower = cluster.members().into_iter().find(|member| member.id != leader.id).unwrap();
            cluster.isolate(follower.id);
            let pages = async {
                leader.put("a", "").await.unwrap();
                leader.put("b", "").await.unwrap();
                let (_, token) = page(&leader, is_first_serializable, "").await.unwrap();
                assert_eq!(page(&follower, true, &token).await.unwrap_err().code(), Code::Unavailable);
                cluster.network.lock().cut.clear();
                assert_eq!(page(&follower, true, &token).await, Ok(("b".into(), String::new())));
                assert_eq!(page(&follower, true, "AAAA").await, Err(ApiError::PageTokenInvalid));
            };
            cluster.run_during(Duration::from_secs(60), pages).await.unwrap();
            cluster.finish().await;
        });
    }
}
