//! The rise of an old and of a new store to the minimum feature level, and the hold that follows.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;

use super::{
    cluster::{Cluster, ELECTION_TIMEOUT, simulate},
    stack::{Stack, backup},
};
use crate::{
    base::{
        config::Settings,
        error::ApiError,
        proto::{
            etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction},
            revgatepb::command::Request,
        },
    },
    service::Caller,
    store::{
        apply::{DELETED_KEYS_MAX, fixture},
        members::{FEATURE_LEVEL, FEATURE_LEVEL_MIN},
        usage::Quota,
    },
};

const HOLD: Duration = Duration::from_secs(30);
const OLD_LEVEL: u64 = 2;

/// Starts the members of an old store. They have no leader yet.
async fn old_store(configure: fn(u64, &mut Settings)) -> Arc<Cluster> {
    let (cluster, _) = Stack::start(move |state, settings| {
        state.members.raise_feature_level(OLD_LEVEL);
        settings.upgrade_hold = HOLD;
        configure(state.members.local_id(), settings);
    })
    .await;
    cluster
}

async fn upgraded(configure: fn(u64, &mut Settings)) -> Arc<Cluster> {
    let cluster = old_store(configure).await;
    cluster.settle().await;
    cluster.run_for(ELECTION_TIMEOUT).await;
    cluster
}

/// Returns an old store that keeps its level, because each member takes the two others for too old.
async fn stuck() -> Arc<Cluster> {
    let cluster = old_store(|_, _| {}).await;
    cluster.network.lock().old_members = [1, 2, 3].map(|id| (id, FEATURE_LEVEL_MIN - 1)).into();
    cluster.settle().await;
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
        assert_eq!(
            (level(&cluster), cluster.view().await.upgrade.unwrap().hold_left_seconds),
            (FEATURE_LEVEL_MIN, None)
        );

        cluster.repair().await;
        *cluster.clock.step.lock() += Duration::from_secs(10 * 86_400);
        cluster.run_for(HOLD - 5 * ELECTION_TIMEOUT).await;
        assert_eq!(
            (level(&cluster), cluster.view().await.upgrade.unwrap().hold_left_seconds),
            (FEATURE_LEVEL_MIN, Some(5))
        );
        cluster.settle().await.consensus.resign("the test needs another leader").await;
        cluster.run_for(7 * ELECTION_TIMEOUT).await;
        assert_eq!(level(&cluster), FEATURE_LEVEL);
    });
}

#[test]
fn an_old_store_rises_to_the_minimum_without_a_write_and_without_one_member() {
    simulate(1, async {
        let cluster = old_store(|_, settings| settings.upgrade_hold = Duration::ZERO).await;
        cluster.crash(3).await;
        cluster.settle().await;
        cluster.run_for(HOLD).await;
        assert_eq!(level(&cluster), FEATURE_LEVEL_MIN);
        cluster.repair().await;
        cluster.run_until("the end of the hold", || (level(&cluster) == FEATURE_LEVEL).then_some(())).await;
        cluster.finish().await;
    });
}

#[test]
fn writes_on_a_follower_raise_the_level_first_if_a_majority_supports_it() {
    simulate(1, async {
        let cluster = stuck().await;
        let leader = cluster.settle().await;
        let follower = cluster.member(leader.id % 3 + 1).unwrap();
        assert_eq!(follower.put("key", "value").await, Err(ApiError::UnhealthyCluster));
        assert_eq!((level(&cluster), follower.state.store.revision()), (OLD_LEVEL, 1));

        // The leader still finds no majority, so it stands for one of the previous release that holds the level.
        cluster.network.lock().old_members.insert(leader.id, FEATURE_LEVEL_MIN);
        let before = leader.consensus.status().last_log_index;
        let grants = join_all((0..20).map(|_| follower.grant())).await;
        assert!(grants.iter().all(Result::is_ok), "{grants:?}");
        assert_eq!(level(&cluster), FEATURE_LEVEL_MIN);
        assert!(leader.consensus.status().last_log_index <= before + 3, "the writes share one rise");

        let lease = Cluster::fill_lease(&follower, 3 * DELETED_KEYS_MAX).await.unwrap();
        let before = follower.state.store.revision();
        follower.revoke(lease).await.unwrap();
        assert_eq!(follower.state.store.revision(), before + 1);
        cluster.finish().await;
    });
}

#[test]
fn an_operator_can_end_a_corrupt_alarm_that_keeps_the_level_from_rising() {
    simulate(1, async {
        let cluster = stuck().await;
        let leader = cluster.settle().await;
        let alarm = |action: AlarmAction| AlarmRequest {
            action: action.into(),
            member_id: leader.id,
            alarm: AlarmType::Corrupt.into(),
        };
        leader.consensus.propose(fixture::command(Request::Alarm(alarm(AlarmAction::Activate)))).await.unwrap();
        cluster.network.lock().old_members.clear();
        assert_eq!((leader.put("key", "value").await, level(&cluster)), (Err(ApiError::Corrupt), OLD_LEVEL));
        leader.services.maintenance.alarm(&Caller::default(), alarm(AlarmAction::Deactivate)).await.unwrap();
        leader.put("key", "value").await.unwrap();
        assert_eq!(level(&cluster), FEATURE_LEVEL_MIN);
        cluster.finish().await;
    });
}

#[test]
fn a_new_store_gets_the_highest_level_of_its_running_members_at_once() {
    for (is_down, expected) in [(true, FEATURE_LEVEL), (false, FEATURE_LEVEL_MIN)] {
        simulate(1, async move {
            let cluster = Cluster::start(3, None).await;
            if is_down {
                cluster.crash(3).await;
            } else {
                cluster.network.lock().old_members = [1, 2, 3].map(|id| (id, FEATURE_LEVEL_MIN)).into();
            }
            let leader = cluster.run_until("a leader", || cluster.leader()).await;
            let members = &leader.state.members;
            cluster.run_within(ELECTION_TIMEOUT / 4, "the rise", || members.has_min_level().then_some(())).await;
            assert_eq!((members.feature_level(), members.compacts_by_default()), (expected, is_down));
            cluster.finish().await;
        });
    }
}

#[test]
fn finishing_on_a_follower_needs_every_member() {
    simulate(1, async {
        let cluster = upgraded(|_, _| {}).await;
        let leader = cluster.settle().await.id;
        let (follower, other) = (cluster.member(leader % 3 + 1).unwrap(), (leader + 1) % 3 + 1);
        let finish = async || follower.services.features.upgrade.finish(&Caller::default()).await;
        cluster.network.lock().old_members.insert(leader, FEATURE_LEVEL_MIN);
        let refusal = finish().await.unwrap_err().to_string();
        assert!(refusal.contains(&format!("member {leader} runs an older version")), "{refusal}");

        cluster.network.lock().old_members.clear();
        cluster.crash(other).await;
        let refusal = finish().await.unwrap_err().to_string();
        assert!(refusal.contains(&format!("the version of member {other} is unknown")), "{refusal}");
        assert_eq!(level(&cluster), FEATURE_LEVEL_MIN);

        cluster.repair().await;
        cluster.settle().await;
        finish().await.unwrap();
        assert_eq!(level(&cluster), FEATURE_LEVEL);
        cluster.finish().await;
    });
}

#[test]
fn a_backup_a_quota_and_a_new_member_keep_the_hold() {
    simulate(1, async {
        let cluster = upgraded(|_, settings| settings.backup = backup()).await;
        let (leader, quota) = (cluster.settle().await, Quota { keys: Some(1), ..Quota::default() });
        leader.services.features.usage.change(&Caller::default(), "a/".into(), Some(quota)).await.unwrap();
        cluster.start_new(leader.add(false).await.unwrap()).await;
        cluster.run_for(HOLD / 2).await;
        assert_eq!((level(&cluster), leader.state.members.voters().len()), (FEATURE_LEVEL_MIN, 4));
        assert!(leader.services.features.backup.saved_revision() > Some(0));
    });
}

#[test]
fn the_hold_needs_a_unit() {
    let hold = |text: &str| Settings::from_flags(["--upgrade-hold", text]).ok().map(|settings| settings.upgrade_hold);
    assert_eq!(["30s", "0", "24"].map(hold), [Some(HOLD), Some(Duration::ZERO), None]);
}
