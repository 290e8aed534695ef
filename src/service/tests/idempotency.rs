//! Writes with an idempotency key, through restarts, snapshots, delays and limits.

use std::{sync::Arc, time::Duration};

use super::{
    cluster::{ELECTION_TIMEOUT, Member},
    scenarios::scenario,
};
use crate::{
    base::{error::ApiError, memory::Use, proto::etcdserverpb::CompactionRequest},
    service::{Add, Caller, Conditions, IdempotencyKey, Outcome, Write},
};

impl Member {
    pub(super) fn key(&self, key: &str, ttl_secs: u32) -> IdempotencyKey {
        self.services.kv.idempotency_key(key.to_owned().into(), ttl_secs)
    }

    /// Adds 1 to the total. Returns the sum, and true if it is replayed.
    pub(super) async fn add_once(&self, key: IdempotencyKey) -> Result<(u64, bool), ApiError> {
        let add = Add { key: "total".into(), amount: 1, ttl_secs: None, conditions: Conditions::default() };
        let result = self.call(self.services.kv.write_once(&Caller::default(), Write::Add(add), key)).await?.response;
        let Outcome::Added { sum } = &result.outcome else { panic!("{result:?}") };
        Ok((str::from_utf8(sum).unwrap().parse().unwrap(), result.is_replayed))
    }
}

#[test]
fn a_record_survives_a_compaction_a_snapshot_and_a_restart_of_all_members() {
    scenario(3, async |cluster, leader, followers| {
        let absent = followers[0].id;
        cluster.crash(absent).await;
        assert_eq!(leader.add_once(leader.key("first", 600)).await, Ok((1, false)));
        assert_eq!(leader.add_once(leader.key("second", 600)).await, Ok((2, false)));
        cluster.run_for(Duration::from_millis(100)).await;
        let compaction = CompactionRequest { revision: leader.state.store.revision(), physical: false };
        leader.services.kv.compact(&Caller::default(), compaction).await.unwrap();
        for member in cluster.members() {
            member.consensus.purge_log().await;
        }
        cluster.run_for(5 * ELECTION_TIMEOUT).await;
        cluster.repair().await;
        cluster.settle().await;
        let returned = cluster.member(absent).unwrap();
        assert_eq!(returned.metrics.snapshots_installed.get(), 1);
        assert_eq!(returned.add_once(returned.key("first", 600)).await, Ok((1, true)));
        drop((leader, followers, returned));
        for id in cluster.ids() {
            cluster.crash(id).await;
        }
        // Time without a leader does not count.
        cluster.run_for(Duration::from_secs(700)).await;
        cluster.repair().await;
        cluster.settle().await;
        for member in cluster.members() {
            assert_eq!(member.add_once(member.key("first", 600)).await, Ok((1, true)));
        }
    });
}

#[test]
fn a_record_expires_on_an_idle_cluster_whatever_the_wall_clocks_show() {
    scenario(3, async |cluster, leader, followers| {
        let member = &followers[0];
        let table_bytes = |member: &Arc<Member>| member.state.store.memory().used(Use::Idempotency);
        assert_eq!(member.add_once(member.key("key", 20)).await, Ok((1, false)));
        *cluster.clock.step.lock() += Duration::from_secs(86_400);
        cluster.run_for(Duration::from_millis(19_900)).await;
        assert_eq!(member.add_once(member.key("key", 20)).await, Ok((1, true)));
        assert!(table_bytes(&leader) > 0);
        cluster.run_for(Duration::from_secs(2)).await;
        assert_eq!(cluster.members().iter().map(table_bytes).sum::<u64>(), 0);
        // The member's time is old after such a pause, and must not make the request look late.
        cluster.run_for(Duration::from_secs(25)).await;
        assert_eq!(member.add_once(member.key("key", 20)).await, Ok((2, false)));
    });
}

#[test]
fn a_first_request_that_is_overtaken_gets_the_result_or_is_dropped() {
    scenario(3, async |cluster, leader, followers| {
        let slow = &followers[0];
        let (delayed, late) = (slow.key("key", 5), slow.key("key", 5));
        assert_eq!(leader.add_once(leader.key("key", 5)).await, Ok((1, false)));
        assert_eq!(slow.add_once(delayed).await, Ok((1, true)));
        cluster.run_for(Duration::from_secs(7)).await;
        assert_eq!(slow.add_once(late).await, Err(ApiError::RequestExpired));
        assert_eq!(leader.get("total", false).await.unwrap().1, "1");
    });
}

#[test]
fn a_repetition_gets_its_result_on_a_full_disk() {
    scenario(1, async |_, member, _| {
        assert_eq!(member.add_once(member.key("old", 600)).await, Ok((1, false)));
        member.consensus.set_disk_full(Some(1 << 20));
        assert!(matches!(member.add_once(member.key("new", 600)).await, Err(ApiError::DiskFull(_))));
        assert_eq!(member.add_once(member.key("old", 600)).await, Ok((1, true)));
        member.consensus.set_disk_full(None);
        assert_eq!(member.add_once(member.key("new", 600)).await, Ok((2, false)));
    });
}
