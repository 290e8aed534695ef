//! Reads on all members while the leader changes. These clients never wait, because clients that do soon hang in their
//! writes to a replaced leader, and then read nothing.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use super::cluster::{Cluster, Defect, seeds, simulate};
use crate::consensus::sim::spawn;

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
