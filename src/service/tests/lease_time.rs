//! The remaining time of leases through elections, restarts and snapshots.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::{
    cluster::{Cluster, ELECTION_TIMEOUT},
    scenarios::scenario,
};
use crate::{base::proto::etcdserverpb::LeaseTimeToLiveRequest, service::Caller};

const SEC: Duration = Duration::from_secs(1);
const HOUR_SECS: i64 = 3_600;
const HOUR: Duration = Duration::from_secs(HOUR_SECS as u64);

async fn remaining_secs(cluster: &Cluster, id: i64) -> i64 {
    let leader = cluster.settle().await;
    leader
        .services
        .lease
        .time_to_live(&Caller::default(), LeaseTimeToLiveRequest { id, keys: false })
        .await
        .unwrap()
        .ttl
}

async fn restart_all(cluster: &Cluster, downtime: Duration) {
    for id in cluster.ids() {
        cluster.crash(id).await;
    }
    cluster.run_for(downtime).await;
    cluster.repair().await;
}

#[test]
fn a_lease_gains_at_most_30_s_from_each_election_or_restart() {
    for size in [1, 3] {
        scenario(size, async |cluster, leader, followers| {
            let lease = leader.grant_for(HOUR).await.unwrap();
            drop((leader, followers));
            for round in 0..4 {
                cluster.run_for(fastrand::u32(25..65) * SEC).await;
                let before = remaining_secs(&cluster, lease).await;
                let leader = cluster.settle().await.id;
                *cluster.clock.skews.lock().entry(leader).or_default() += HOUR;
                if round % 2 == 0 && cluster.size > 1 {
                    cluster.crash(leader).await;
                } else {
                    restart_all(&cluster, 200 * SEC).await;
                }
                let gain = remaining_secs(&cluster, lease).await - before;
                assert!((-1..=30).contains(&gain), "{gain} s in round {round}");
                cluster.repair().await;
            }
        });
    }
}

#[test]
fn a_renewal_of_a_long_lease_reaches_a_member_that_gets_a_snapshot() {
    scenario(3, async |cluster, leader, followers| {
        let (lease, absent) = (leader.grant_for(HOUR).await.unwrap(), followers[0].id);
        cluster.crash(absent).await;
        cluster.run_for(20 * SEC).await;
        assert_eq!(followers[1].renew(lease).await, Ok(true));
        cluster.run_for(32 * SEC).await;
        for member in cluster.members() {
            member.consensus.purge_log().await;
        }
        cluster.run_for(5 * ELECTION_TIMEOUT).await;
        cluster.repair().await;
        cluster.settle().await.consensus.transfer_leadership(absent).await.unwrap();
        let leader = cluster.settle().await;
        assert_eq!((leader.id, leader.metrics.snapshots_installed.get()), (absent, 1));
        let used_secs = HOUR_SECS - remaining_secs(&cluster, lease).await;
        assert!((27..=40).contains(&used_secs), "{used_secs}");
    });
}

#[test]
fn an_acknowledged_renewal_outlives_its_leader() {
    scenario(3, async |cluster, leader, _| {
        let lease = leader.grant_for(40 * SEC).await.unwrap();
        cluster.run_for(35 * SEC).await;
        assert_eq!(leader.renew(lease).await, Ok(true));
        cluster.crash(leader.id).await;
        assert!(remaining_secs(&cluster, lease).await >= 39);
    });
}

#[test]
fn only_long_leases_cause_log_entries_and_idle_ones_share_one_in_30_s() {
    scenario(3, async |cluster, leader, followers| {
        let entries = || leader.consensus.status().last_log_index;
        let short = leader.grant_for(30 * SEC).await.unwrap();
        let before = entries();
        for _ in 0..4 {
            cluster.run_for(10 * SEC).await;
            assert_eq!(followers[0].renew(short).await, Ok(true));
        }
        leader.revoke(short).await.unwrap();
        assert_eq!(entries(), before + 1);

        let long = join_all((0..500).map(|_| leader.grant_for(HOUR))).await.pop().unwrap().unwrap();
        let before = entries();
        cluster.run_for(88 * SEC).await;
        assert_eq!(entries(), before + 2);
        for _ in 0..20 {
            assert_eq!(leader.renew(long).await, Ok(true));
        }
        assert_eq!(entries(), before + 3, "one record covers the renewals of a second");
    });
}

#[test]
fn a_long_lease_expires_although_the_leader_changes_more_often_than_its_ttl() {
    scenario(3, async |cluster, leader, _| {
        let (began, ttl) = (Instant::now(), 100 * SEC);
        let (lease, mut elections) = (leader.grant_for(ttl).await.unwrap(), 0);
        while cluster.settle().await.state.lessor.contains(lease) {
            assert!(began.elapsed() < ttl + elections * 31 * SEC + SEC, "after {elections} elections");
            cluster.run_for(SEC).await;
            if began.elapsed() > (elections + 1) * 35 * SEC {
                cluster.crash(cluster.settle().await.id).await;
                cluster.repair().await;
                elections += 1;
            }
        }
        assert!(began.elapsed() >= ttl && elections >= 3);
    });
}
