//! Members whose data differs, although no checksum fails.

use std::sync::Arc;

use futures_util::FutureExt as _;
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, ELECTION_TIMEOUT, Member, drain, seeds, simulate, watch_all};
use crate::{
    base::{error::ApiError, proto::etcdserverpb::AlarmType},
    cluster::node::Mode,
    service::WatchOutput,
    store::mvcc::{BucketWrite, buckets},
};

/// Runs a test with the leader and two followers. The members need not converge.
fn diverging<F>(test: impl FnOnce(Arc<Cluster>, [Arc<Member>; 3]) -> F + Copy + Send + 'static)
where
    F: Future<Output = ()> + Send,
{
    for seed in seeds() {
        simulate(seed, async move {
            let cluster = Cluster::start(3, None).await;
            cluster.settle().await.put("key", "old").await.unwrap();
            let (leader, mut members) = (cluster.settle().await.id, cluster.members());
            members.sort_by_key(|member| member.id != leader);
            test(cluster, members.try_into().ok().unwrap()).await;
        });
    }
}

/// Gives a member a record that the others lack, as a defect in apply would.
pub(super) fn set_record(member: &Member, value: Option<&'static str>) {
    let write = BucketWrite { bucket: buckets::AUTH_ROLES, key: "role".into(), value: value.map(Into::into) };
    member.state.store.stage(vec![write]);
}

async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            sleep(ELECTION_TIMEOUT / 10).await;
        }
    };
    timeout(30 * ELECTION_TIMEOUT, wait).await.expect(what);
}

#[test]
fn a_leader_that_differs_from_the_majority_resigns_and_stops() {
    diverging(async |_cluster, [leader, followers @ ..]| {
        set_record(&leader, Some("extra"));
        leader.put("key", "new").await.unwrap();
        let reason = timeout(6 * ELECTION_TIMEOUT, leader.consensus.failed()).await.unwrap();
        assert!(reason.ends_with("differs from that of the majority") && leader.consensus.is_condemned(), "{reason}");
        assert!(followers.iter().any(|member| member.consensus.status().is_leader));
        assert_eq!(leader.get("key", true).await, Err(ApiError::Stopped));
        sleep(15 * ELECTION_TIMEOUT).await;
        for member in followers {
            assert!(!member.state.store.faults().is_any() && member.metrics.state_agreed.get() > 0);
            member.put("key", "newer").await.unwrap();
        }
    });
}

#[test]
fn two_members_that_differ_refuse_keys_without_an_alarm_until_the_third_one_decides() {
    diverging(async |cluster, [leader, differing, away]| {
        cluster.isolate(away.id);
        let mut watch = watch_all(&differing.services, 1);
        set_record(&differing, Some("extra"));
        leader.put("key", "new").await.unwrap();
        sleep(30 * ELECTION_TIMEOUT).await;
        assert!(!leader.state.alarms.is_raised(AlarmType::Corrupt));
        for member in [&leader, &differing] {
            assert_eq!(member.get("key", true).await, Err(ApiError::Corrupt));
            assert_eq!(member.consensus.failed().now_or_never(), None);
        }
        assert!(!drain(&mut watch).iter().any(|output| matches!(output, WatchOutput::Events { .. })));
        cluster.network.lock().cut.clear();
        wait_until("a verdict", || differing.consensus.is_condemned()).await;
        wait_until("an end of the quarantine", || !leader.state.store.faults().is_any()).await;
        assert!(!away.state.store.faults().is_any());
    });
}

#[test]
fn three_different_members_change_nothing() {
    diverging(async |_cluster, members| {
        set_record(&members[1], Some("one"));
        set_record(&members[2], Some("two"));
        members[0].put("key", "new").await.unwrap();
        wait_until("three alarms", || members[0].state.alarms.list().len() == 3).await;
        sleep(20 * ELECTION_TIMEOUT).await;
        assert!(
            members
                .iter()
                .all(|member| member.services.core.mode() == Mode::Quarantined && !member.consensus.is_condemned())
        );
    });
}
