//! A follower that returns after many changes: the alarms that it raises, and the choice between log and snapshot.

use std::{sync::Arc, time::Duration};

use super::{
    cluster::{Cluster, Member, seeds, simulate},
    scenarios::scenario,
    stack::Stack,
};
use crate::{
    base::{
        error::ApiError,
        proto::etcdserverpb::{AlarmType, CompactionRequest},
    },
    service::Caller,
    store::members::Feature,
};

const SMALL_QUOTA_BYTES: i64 = 512 << 10;
const SMALL_MEMBER: u64 = 3;
const ENTRY_TIME: Duration = Duration::from_millis(20);

/// Runs a test with a leader, while the only member with a small quota is down. The log keeps all entries for it.
fn with_absent_member<F: Future<Output = ()> + Send>(
    test: impl FnOnce(Arc<Cluster>, Arc<Member>) -> F + Copy + Send + 'static,
) {
    for seed in seeds() {
        simulate(seed, async move {
            let (cluster, _stack) = Stack::start(|state, settings| {
                if state.members.local_id() == SMALL_MEMBER {
                    settings.quota_backend_bytes = SMALL_QUOTA_BYTES;
                }
            })
            .await;
            *cluster.segment_bytes.lock() = 16 << 20;
            for id in cluster.ids() {
                cluster.crash(id).await;
            }
            cluster.repair().await;
            cluster.settle().await.put("key", "old").await.unwrap();
            cluster.settle().await;
            cluster.crash(SMALL_MEMBER).await;
            test(Arc::clone(&cluster), cluster.settle().await).await;
        });
    }
}

/// Writes 10 KB under each name, and returns the last revision.
async fn write(cluster: &Cluster, leader: &Member, names: impl Iterator<Item = u32>) -> i64 {
    for name in names {
        leader.put(&name.to_string(), &format!("{:020}", fastrand::u64(..)).repeat(500)).await.unwrap();
    }
    cluster.check();
    leader.state.store.revision()
}

async fn compact(leader: &Member, revision: i64) {
    let request = CompactionRequest { revision, physical: false };
    leader.call(leader.services.kv.compact(&Caller::default(), request)).await.unwrap();
}

/// Starts the absent member with a slow apply, so that it checks its size many times during the replay.
async fn bring_back(cluster: &Cluster) -> Arc<Member> {
    cluster.restart(SMALL_MEMBER).await;
    let member = cluster.member(SMALL_MEMBER).unwrap();
    member.pause.apply_times.lock().per_entry = ENTRY_TIME;
    member
}

fn is_over_quota(member: &Member) -> bool {
    member.state.store.used_bytes() > SMALL_QUOTA_BYTES as u64
}

#[test]
fn a_replay_raises_no_alarm_for_a_size_that_the_cluster_has_left_behind() {
    with_absent_member(async |cluster, leader| {
        compact(&leader, write(&cluster, &leader, (0..150).map(|_| 0)).await).await;
        let member = bring_back(&cluster).await;
        cluster.run_until("the replay exceeds the quota", || is_over_quota(&member).then_some(())).await;
        let put = cluster.run_during(Duration::from_secs(10), member.put("key", "new")).await;
        assert!(matches!(put, Some(Ok(_))), "{put:?}");
        cluster.run_for(Duration::from_secs(2)).await;
        assert_eq!((member.metrics.nospace_raised.get(), member.metrics.snapshots_installed.get()), (0, 0));
    });
}

#[test]
fn a_member_that_stays_full_raises_the_alarm_although_it_never_catches_up() {
    with_absent_member(async |cluster, leader| {
        write(&cluster, &leader, 0..100).await;
        let member = bring_back(&cluster).await;
        member.pause.apply_times.lock().per_entry = 10 * ENTRY_TIME;
        // The leader writes and compacts faster than the member applies.
        for round in 0.. {
            match leader.put("key", &round.to_string()).await {
                Ok(revision) => {
                    cluster.run_for(15 * ENTRY_TIME).await;
                    compact(&leader, revision).await;
                }
                Err(ApiError::NoSpace) => break,
                Err(error) => panic!("{error}"),
            }
            assert!(round < 300, "no alarm");
        }
        assert!(leader.state.alarms.is_raised_by(SMALL_MEMBER, AlarmType::Nospace));
        assert!(member.consensus.status().applied + 10 < leader.consensus.status().applied);
    });
}

#[test]
fn a_follower_that_misses_many_compressed_bytes_gets_a_snapshot() {
    for (values, restarts, snapshots) in [(1, false, 0), (20, false, 1), (20, true, 1)] {
        scenario(3, async move |cluster, mut leader, followers| {
            cluster.run_until("compression", || leader.state.members.allows(Feature::Compression).then_some(())).await;
            cluster.settle().await;
            cluster.crash(followers[0].id).await;
            let before = leader.metrics.wal_write_bytes.get();
            for number in 0..values {
                let revision = leader.put("large", &format!("{number:010}").repeat(10_000)).await.unwrap();
                cluster.check();
                compact(&leader, revision).await;
            }
            assert!(leader.metrics.wal_write_bytes.get() - before < 64 << 10);
            if restarts {
                cluster.crash(followers[1].id).await;
                cluster.crash(leader.id).await;
                cluster.restart(followers[1].id).await;
                cluster.restart(leader.id).await;
                leader = cluster.settle().await;
            }
            leader.put("key", "new").await.unwrap();
            cluster.run_for(Duration::from_secs(2)).await;
            cluster.repair().await;
            cluster.settle().await;
            assert_eq!(cluster.member(followers[0].id).unwrap().metrics.snapshots_installed.get(), snapshots);
        });
    }
}
