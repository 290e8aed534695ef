//! The hold after an upgrade, for a store of feature level 2.

use std::{sync::Arc, time::Duration};

use super::{
    cluster::{Cluster, ELECTION_TIMEOUT, simulate},
    stack::{Stack, backup},
};
use crate::{apply::DELETED_KEYS_MAX, config::Settings, members::FEATURE_LEVEL, service::Caller, usage::Quota};

const HOLD: Duration = Duration::from_secs(30);

async fn upgraded(configure: fn(u64, &mut Settings)) -> Arc<Cluster> {
    let (cluster, _) = Stack::start(move |state, settings| {
        state.members.raise_feature_level(2);
        settings.upgrade_hold = HOLD;
        configure(state.members.local_id(), settings);
    })
    .await;
    cluster.settle().await;
    cluster.run_for(ELECTION_TIMEOUT).await;
    cluster
}

fn level(cluster: &Cluster) -> u64 {
    cluster.members().iter().map(|member| member.state.members.feature_level()).max().unwrap()
}

#[test]
fn the_hold_begins_with_the_last_member_and_ignores_wall_clocks_and_elections() {
    simulate(1, async {
        let cluster =
            upgraded(|id, settings| settings.upgrade_hold = if id == 3 { HOLD } else { Duration::ZERO }).await;
        cluster.crash(3).await;
        cluster.run_for(HOLD).await;
        assert_eq!((level(&cluster), cluster.view().await.upgrade.unwrap().hold_left_seconds), (2, None));

        cluster.repair().await;
        *cluster.clock.step.lock() += Duration::from_secs(10 * 86_400);
        cluster.run_for(HOLD - 5 * ELECTION_TIMEOUT).await;
        assert_eq!((level(&cluster), cluster.view().await.upgrade.unwrap().hold_left_seconds), (2, Some(5)));
        cluster.settle().await.consensus.resign("the test needs another leader").await;
        cluster.run_for(7 * ELECTION_TIMEOUT).await;
        assert_eq!(level(&cluster), FEATURE_LEVEL);
    });
}

#[test]
fn a_command_on_a_follower_raises_the_level_only_if_it_needs_to_and_can() {
    for sets_quota in [false, true] {
        simulate(1, async move {
            let (cluster, caller) = (upgraded(|_, _| {}).await, Caller::default());
            let leader = cluster.settle().await.id;
            let follower = cluster.member(leader % 3 + 1).unwrap();
            let features = &follower.services.features;
            let change = |quota| features.usage.change(&caller, "a/".into(), quota);
            let raise = async || match sets_quota {
                true => change(Some(Quota { keys: Some(1), ..Quota::default() })).await.map(drop),
                false => features.upgrade.finish(&caller).await.map(drop),
            };
            change(None).await.unwrap_err();
            change(Some(Quota::default())).await.unwrap_err();
            cluster.network.lock().old_members.insert(leader, 5);
            assert!(raise().await.unwrap_err().to_string().contains("runs an older version"));
            assert_eq!(level(&cluster), 2);

            cluster.network.lock().old_members.clear();
            raise().await.unwrap();
            cluster.settle().await;
            assert_eq!(level(&cluster), FEATURE_LEVEL);
            assert!(follower.state.members.lineage().id > 1);
            cluster.finish().await;
        });
    }
}

#[test]
fn a_backup_raises_the_level_but_a_new_member_does_not() {
    simulate(1, async {
        assert_eq!(level(&*upgraded(|_, settings| settings.backup = backup()).await), FEATURE_LEVEL);
        let cluster = upgraded(|_, _| {}).await;
        cluster.start_new(cluster.settle().await.add(false).await.unwrap()).await;
        cluster.run_for(HOLD / 2).await;
        assert_eq!((level(&cluster), cluster.settle().await.state.members.voters().len()), (2, 4));
    });
}

#[test]
fn a_bucket_that_does_not_work_keeps_the_way_back_open() {
    simulate(1, async {
        let (cluster, stack) = Stack::start(|state, settings| {
            state.members.raise_feature_level(2);
            settings.backup = backup();
        })
        .await;
        stack.bucket.faults.lock().refused = 100;
        cluster.run_for(HOLD).await;
        assert_eq!(level(&cluster), 2);
    });
}

#[test]
fn a_single_member_leaves_no_large_delete_for_the_previous_release_to_replay() {
    simulate(1, async {
        let cluster = Cluster::start(1, None).await;
        let member = cluster.settle().await;
        member.state.members.raise_feature_level(2);
        member.revoke(Cluster::fill_lease(&member, 2 * DELETED_KEYS_MAX).await.unwrap()).await.unwrap();
        assert_eq!(member.state.store.durable_position().index, member.consensus.status().applied);
    });
}

#[test]
fn the_hold_needs_a_unit() {
    let hold = |text: &str| Settings::from_flags(["--upgrade-hold", text]).ok().map(|settings| settings.upgrade_hold);
    assert_eq!(["30s", "0", "24"].map(hold), [Some(HOLD), Some(Duration::ZERO), None]);
}
