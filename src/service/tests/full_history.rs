//! `--compact-before-full` with little memory, and while the cluster follows an etcd.

use std::time::Duration;

use super::{
    cluster::simulate,
    scenarios::scenario,
    stack::{Stack, follow},
};
use crate::{
    config::Settings,
    member::{Core, Mode},
    service::before_full,
};

#[test]
fn a_follower_with_little_memory_compacts_a_part_of_the_history() {
    scenario(3, async |cluster, leader, followers| {
        for _ in 0..100 {
            leader.put("key", "").await.unwrap();
        }
        let (follower, full_bytes) = (&followers[0], leader.state.store.key_memory_bytes());
        let settings = Settings { compacts_before_full: true, ..follower.services.core.settings.clone() };
        let mut core =
            Core::new(&settings, follower.state.clone(), follower.consensus.clone(), None, &follower.metrics);
        core.quota_mut().unwrap().key_memory_bytes_max = full_bytes;
        cluster.run_during(Duration::from_secs(3), before_full::run(core, follower.services.features.clone())).await;
        let compacted = leader.state.store.compact_revision();
        assert!((35..45).contains(&compacted), "{compacted}");
    });
}

#[test]
fn compacts_only_if_the_cluster_follows_no_etcd() {
    const QUOTA_BYTES: u64 = 1 << 20;
    for mode in [Mode::Serving, Mode::Following] {
        simulate(1, async move {
            let (cluster, _stack) = Stack::start(move |_, settings| {
                settings.follow = follow(false).filter(|_| mode == Mode::Following);
                settings.compacts_before_full = true;
                settings.quota_backend_bytes = QUOTA_BYTES as i64;
            })
            .await;
            let leader = cluster.run_until("a leader", || cluster.leader()).await;
            cluster.reach_mode(&leader, mode).await;
            let (store, before) = (&leader.state.store, leader.state.store.compact_revision());
            for _ in 0..14 {
                leader.put("key", &"v".repeat(60_000)).await.unwrap();
            }
            cluster.run_for(Duration::from_secs(3)).await;
            assert_eq!(store.compact_revision() > before, mode == Mode::Serving);
        });
    }
}
