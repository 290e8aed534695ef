//! Specific faults on slow networks, with slow disks, and during a long apply.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, future::join_all, stream};
use tokio::time::{Instant, sleep};

use super::{
    cluster::{Cluster, Conditions, ELECTION_TIMEOUT, SYNC_TIME, seeds, simulate},
    episodes::{LARGE_VALUE_BYTES, RATE, SLOW},
    scenarios::scenario,
};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{LeaseKeepAliveRequest, LeaseRevokeRequest},
            revgatepb::command::Request,
        },
    },
    cluster::{consensus::sim::spawn, node::Core},
    service::{Caller, Renewals},
    store::apply::DELETED_KEYS_MAX,
};

const SLOW_NETWORK: Conditions = Conditions { round_trip: SLOW, sync_time: SYNC_TIME };
const SLOW_DISKS: Conditions = Conditions { round_trip: Duration::ZERO, sync_time: SLOW };
const BOTH_SLOW: Conditions = Conditions { round_trip: SLOW, sync_time: SLOW };

/// Runs a test with three members that have started in these conditions.
fn in_conditions<F: Future<Output = ()> + Send>(
    conditions: Conditions,
    test: impl FnOnce(Arc<Cluster>) -> F + Copy + Send + 'static,
) {
    for seed in seeds() {
        simulate(seed, async move {
            let cluster = Cluster::start_in(conditions, 3, None).await;
            cluster.expect_writes(&cluster.members(), Duration::ZERO, "the start").await;
            test(Arc::clone(&cluster)).await;
            cluster.finish().await;
        });
    }
}

#[test]
fn an_idle_cluster_keeps_its_leader_when_the_network_becomes_slow() {
    for round_trip in [Duration::from_millis(120), SLOW] {
        scenario(3, async move |cluster, _, _| {
            cluster.conditions.lock().round_trip = round_trip;
            cluster.repair().await;
            cluster.stay_idle().await;
        });
    }
}

#[test]
fn a_slow_cluster_replaces_its_leader_in_one_election() {
    for conditions in [SLOW_NETWORK, SLOW_DISKS, BOTH_SLOW] {
        in_conditions(conditions, async |cluster| {
            let term = cluster.settle().await.consensus.term();
            cluster.crash_leader().await;
            assert_eq!(cluster.settle().await.consensus.term(), term + 1);
        });
    }
}

#[test]
fn a_new_leader_commits_a_write_within_two_round_trips_whatever_the_length_of_the_log() {
    scenario(3, async |cluster, leader, _| {
        // More than two requests of the library can hold.
        for number in 0..700 {
            leader.put("key", &number.to_string()).await.unwrap();
        }
        cluster.conditions.lock().round_trip = SLOW;
        cluster.repair().await;
        cluster.settle().await;
        cluster.crash_leader().await;
        let elected = || cluster.members().into_iter().find(|member| member.consensus.elected_term().is_some());
        let (leader, began) = (cluster.run_until("a member is elected", elected).await, Instant::now());
        cluster.run_within(SLOW / 5, "the leader is reported", || cluster.leader()).await;
        leader.put("key", "new").await.unwrap();
        assert!(began.elapsed() < SLOW * 5 / 2, "{:?}", began.elapsed());
    });
}

#[test]
fn a_leader_stays_while_all_disks_are_slow() {
    in_conditions(Conditions { sync_time: Duration::from_millis(700), ..BOTH_SLOW }, async |cluster| {
        let leader = cluster.settle().await;
        let term = leader.consensus.term();
        for number in 0..100 {
            let member = cluster.member(cluster.random_id()).unwrap();
            spawn(async move { member.put("key", &number.to_string()).await });
            cluster.run_for(Duration::from_millis(130)).await;
            assert!(leader.consensus.status().is_leader);
        }
        assert_eq!(cluster.settle().await.consensus.term(), term);
    });
}

#[test]
fn a_slow_cluster_transfers_its_leadership() {
    in_conditions(BOTH_SLOW, async |cluster| {
        let leader = cluster.settle().await;
        let target = leader.id % 3 + 1;
        leader.put("key", "new").await.unwrap();
        leader.consensus.transfer_leadership(target).await.unwrap();
        assert_eq!(cluster.settle().await.id, target);
    });
}

#[test]
fn a_read_on_an_idle_leader_takes_one_round_trip() {
    in_conditions(SLOW_NETWORK, async |cluster| {
        let leader = cluster.settle().await;
        for _ in 0..10 {
            cluster.run_for(ELECTION_TIMEOUT + SLOW.mul_f64(fastrand::f64())).await;
            let began = Instant::now();
            leader.get("key", false).await.unwrap();
            assert!((SLOW..SLOW * 5 / 4).contains(&began.elapsed()), "{:?}", began.elapsed());
        }
    });
}

#[test]
fn concurrent_writes_each_take_one_round_trip_and_consecutive_reads_too() {
    in_conditions(SLOW_NETWORK, async |cluster| {
        let (leader, limit) = (&cluster.settle().await, SLOW * 11 / 10);
        join_all((0..20).map(async |number| {
            sleep(SLOW * number / 20).await;
            let began = Instant::now();
            leader.put("key", &number.to_string()).await.unwrap();
            assert!(began.elapsed() < limit, "{:?}", began.elapsed());
        }))
        .await;
        let began = Instant::now();
        for _ in 0..10 {
            leader.get("key", false).await.unwrap();
        }
        assert!(began.elapsed() < 10 * limit, "{:?}", began.elapsed());
    });
}

#[test]
fn the_renewals_of_a_stream_share_their_round_trips() {
    in_conditions(SLOW_NETWORK, async |cluster| {
        let leader = cluster.settle().await;
        let grants = join_all((1..=60).map(|ttl| leader.grant_for(Duration::from_secs(100 + ttl)))).await;
        let mut wanted: Vec<_> = grants.into_iter().zip(101..).map(|(id, ttl)| Ok((id.unwrap(), ttl))).collect();
        wanted.extend([Ok((7, 0)), Err(ApiError::Canceled)]);
        for member in cluster.members() {
            let requests = stream::iter(wanted.clone()).then(async |request| {
                sleep(Duration::from_millis(1)).await;
                request.map(|(id, _)| LeaseKeepAliveRequest { id })
            });
            let began = Instant::now();
            let responses = Renewals::new(member.services.lease.clone(), Caller::default()).serve(requests);
            let responses: Vec<_> =
                responses.map(|response| response.map(|lease| (lease.id, lease.ttl))).collect().await;
            assert_eq!(responses, wanted);
            assert!(began.elapsed() < 5 * SLOW, "{:?}", began.elapsed());
        }
    });
}

#[test]
fn many_abandoned_leases_end_in_time_on_a_slow_network() {
    in_conditions(SLOW_NETWORK, async |cluster| {
        let (leader, ttl) = (cluster.settle().await, Duration::from_secs(2));
        join_all((0..500).map(|_| leader.grant_for(ttl))).await.into_iter().for_each(|id| _ = id.unwrap());
        cluster
            .run_within(ttl + 5 * SLOW, "all leases have ended", || leader.state.lessor.ids().is_empty().then_some(()))
            .await;
    });
}

#[test]
fn a_late_heartbeat_response_does_not_confirm_a_read() {
    in_conditions(SLOW_NETWORK, async |cluster| {
        let leader = cluster.settle().await;
        // Responses keep arriving for a while, but no further request does.
        cluster.network.lock().cut.extend(cluster.ids().into_iter().map(|other| (leader.id, other)));
        assert!(leader.get("key", false).await.is_err());
    });
}

#[test]
fn a_large_entry_passes_a_slow_link_once() {
    for is_proxied in [false, true] {
        scenario(3, async move |cluster, leader, followers| {
            if is_proxied {
                cluster.network.lock().proxied.extend(followers.iter().map(|follower| follower.id));
            }
            cluster.put_large_value(leader.id, LARGE_VALUE_BYTES).await;
            let transferred = cluster.network.lock().transferred[&(leader.id, followers[0].id)] as usize;
            assert!((LARGE_VALUE_BYTES..LARGE_VALUE_BYTES + RATE).contains(&transferred), "{transferred}");
        });
    }
}

#[test]
fn a_snapshot_passes_a_link_on_which_a_chunk_takes_a_minute() {
    scenario(3, async |cluster, leader, followers| {
        let away = &followers[0];
        cluster.isolate(away.id);
        leader.put("large", &super::episodes::noise(LARGE_VALUE_BYTES)).await.unwrap();
        leader.consensus.purge_log().await.unwrap();
        cluster.run_for(5 * ELECTION_TIMEOUT).await;
        cluster.repair().await;
        cluster.network.lock().rates.insert((leader.id, away.id), 2_500);
        let is_installed = || (away.metrics.snapshots_installed.get() == 1).then_some(());
        cluster.run_within(Duration::from_secs(300), "the snapshot is installed", is_installed).await;
    });
}

#[test]
fn a_lagging_follower_renews_a_lease_at_once() {
    scenario(3, async |cluster, leader, followers| {
        let (lease, follower) = (leader.grant().await.unwrap(), &followers[0]);
        let renew = async {
            for _ in 0..15 {
                let began = Instant::now();
                assert_eq!(follower.renew(lease).await, Ok(true));
                assert!(began.elapsed() < ELECTION_TIMEOUT / 2);
                cluster.run_for(ELECTION_TIMEOUT).await;
            }
        };
        tokio::join!(cluster.let_lag(follower.id), renew);
    });
}

#[test]
fn a_renewal_keeps_its_lease_while_it_waits_for_a_long_apply() {
    scenario(3, async |cluster, leader, followers| {
        let large = Cluster::fill_lease(&leader, DELETED_KEYS_MAX).await.unwrap();
        let lease = leader.grant().await.unwrap();
        leader.pause.apply_times.lock().per_key = 4 * ELECTION_TIMEOUT / DELETED_KEYS_MAX as u32;
        followers[0].revoke(large).await.unwrap();
        assert_eq!(followers[0].renew(lease).await, Ok(true));
        assert!(cluster.leader().is_some_and(|current| current.id == leader.id));
    });
}

#[test]
fn a_long_apply_causes_no_election() {
    scenario(3, async |cluster, _, _| cluster.end_large_leases().await);
}

#[test]
fn an_apply_that_waits_for_a_cold_file_causes_no_election() {
    scenario(3, async |cluster, leader, _| {
        let term = leader.consensus.term();
        for member in cluster.members() {
            member.state.store.record_cache_miss();
        }
        leader.pause.apply_times.lock().per_key = 3 * ELECTION_TIMEOUT;
        leader.put("key", "value").await.unwrap();
        leader.pause.apply_times.lock().per_key = Duration::ZERO;
        assert_eq!(cluster.settle().await.consensus.term(), term);
    });
}

#[test]
fn a_large_deletion_is_all_or_nothing() {
    for is_revocation in [false, true] {
        in_conditions(Conditions { round_trip: Duration::from_millis(80), ..Conditions::FAST }, async move |cluster| {
            for _ in 0..4 {
                cluster.crash_during_deletion(is_revocation).await;
                cluster.repair().await;
            }
        });
    }
}

#[test]
fn a_revocation_that_would_exhaust_the_memory_is_refused_unless_the_lease_has_expired() {
    scenario(1, async |_, leader, _| {
        let keys = 3 * DELETED_KEYS_MAX;
        let id = Cluster::fill_lease(&leader, keys).await.unwrap();
        let revoke = || Request::LeaseRevoke(LeaseRevokeRequest { id });
        let (state, consensus) = (leader.state.clone(), leader.consensus.clone());
        let mut core = Core::new(&leader.services.core.settings, state, consensus, None, &leader.metrics);
        // The memory suffices to delete two thirds of the keys, but not all.
        let free_bytes = leader.state.deletion(&revoke()).memory_bytes() / 6 * 5;
        let bytes_max = (leader.state.store.key_memory_bytes() + free_bytes) / 4 * 3;
        core.quota_mut().unwrap().set_key_memory_bytes_max(bytes_max);
        let refusal = core.propose(&Caller::default(), revoke()).await.unwrap_err().to_string();
        assert!(refusal.contains("fits into the memory"), "{refusal}");
        assert_eq!(leader.state.lessor.key_count(id), keys);
        core.propose_own(revoke()).await.unwrap();
        assert_eq!(leader.state.lessor.key_count(id), keys - DELETED_KEYS_MAX);
        core.propose(&Caller::default(), revoke()).await.unwrap();
        assert!(!leader.state.lessor.contains(id));
    });
}

#[test]
fn a_read_takes_one_round_trip_at_each_of_three_members() {
    in_conditions(SLOW_NETWORK, async |cluster| {
        cluster.run_for(4 * SLOW).await;
        for member in cluster.members() {
            let began = Instant::now();
            member.get("key", false).await.unwrap();
            assert!(began.elapsed() < SLOW * 5 / 4, "{:?}", began.elapsed());
        }
    });
}

#[test]
fn a_crashed_leader_is_replaced_at_once_and_one_that_only_refuses_connections_stays() {
    scenario(3, async |cluster, leader, _| {
        // A recent election must not delay the next one.
        leader.consensus.transfer_leadership(leader.id % 3 + 1).await.unwrap();
        cluster.run_for(ELECTION_TIMEOUT / 4).await;
        cluster.crash(leader.id % 3 + 1).await;
        let leader = cluster.run_within(ELECTION_TIMEOUT * 3 / 10, "a new leader", || cluster.leader()).await;
        cluster.repair().await;
        cluster.network.lock().refused.extend(cluster.ids().into_iter().map(|id| (id, leader.id)));
        let term = leader.consensus.term();
        cluster.run_for(5 * ELECTION_TIMEOUT).await;
        assert_eq!(leader.consensus.term(), term);
        cluster.repair().await;
    });
}
