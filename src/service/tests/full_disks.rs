//! Writes while the disks of followers are full.

use std::time::Duration;

use super::{
    cluster::{Cluster, Member},
    scenarios::scenario,
};
use crate::{
    base::{
        error::ApiError,
        proto::{etcdserverpb::DeleteRangeRequest, revgatepb::command::Request},
    },
    service::Caller,
    store::space::Lack,
};

/// Space that is left in the log of a full member, in bytes. The simulation never uses it up.
const LEFT_BYTES: u64 = 1 << 20;
/// Time in which a leader learns the state of the other disks.
const NOTICED_MAX: Duration = Duration::from_secs(1);

/// Puts a large value twice, and returns the outcome of the second put.
async fn put_twice(cluster: &Cluster, member: &Member) -> Result<i64, ApiError> {
    // The checks of the simulation need a new value for each write.
    let value = || fastrand::u64(..).to_string() + &super::episodes::noise(100_000);
    member.put("large", &value()).await?;
    cluster.run_for(NOTICED_MAX).await;
    member.put("large", &value()).await
}

#[test]
fn puts_are_refused_and_deletes_pass_while_the_majority_needs_a_full_disk() {
    scenario(3, async |cluster, leader, followers| {
        followers.iter().for_each(|follower| follower.consensus.set_disk_full(Some(LEFT_BYTES)));
        let error = put_twice(&cluster, &leader).await.unwrap_err();
        let names_follower = followers.iter().any(|full| error.to_string().contains(&format!("member {:x}", full.id)));
        assert!(matches!(error, ApiError::DiskFull(_)) && names_follower, "{error}");

        followers[0].consensus.set_disk_full(None);
        cluster.run_for(NOTICED_MAX).await;
        put_twice(&cluster, &leader).await.unwrap();

        cluster.crash(followers[0].id).await;
        let error = put_twice(&cluster, &leader).await.unwrap_err();
        assert!(error.to_string().contains(&format!("member {:x}", followers[1].id)), "{error}");
        for (member, key) in [(&leader, "key"), (&followers[1], "large")] {
            let request = Request::DeleteRange(DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() });
            let before = leader.state.store.revision();
            assert_eq!(member.services.core.propose(&Caller::default(), request).await.err(), None);
            assert_eq!(member.state.store.revision(), before + 1);
        }
    });
}

#[test]
fn puts_pass_while_a_majority_has_space() {
    scenario(5, async |cluster, leader, followers| {
        followers[..2].iter().for_each(|follower| follower.consensus.set_disk_full(Some(LEFT_BYTES)));
        put_twice(&cluster, &leader).await.unwrap();
        followers[2].consensus.set_disk_full(Some(LEFT_BYTES));
        let outcome = put_twice(&cluster, &followers[3]).await;
        assert!(matches!(outcome, Err(ApiError::DiskFull(_))), "{outcome:?}");
    });
}

#[test]
fn a_put_that_no_majority_can_store_does_not_block_deletes() {
    scenario(3, async |cluster, leader, followers| {
        // Enough for deletes, but not for puts.
        followers.iter().for_each(|follower| follower.consensus.set_disk_full(Some(200 << 10)));
        assert!(leader.put("other", "lost").await.is_err());
        let member = cluster.settle().await;
        let request = Request::DeleteRange(DeleteRangeRequest { key: "key".into(), ..DeleteRangeRequest::default() });
        assert_eq!(member.services.core.propose(&Caller::default(), request).await.err(), None);
        let member = cluster.settle().await;
        assert_eq!([&b"key"[..], b"other"].map(|key| member.state.store.mod_revision(key)), [None, None]);
        assert!(matches!(leader.put("other", "refused").await, Err(ApiError::DiskFull(_))));
    });
}

#[test]
fn a_full_follower_keeps_the_entries_of_a_member_that_restarts() {
    for (absence, snapshots) in [(Duration::from_secs(5), 0), (Duration::from_secs(20), 1)] {
        scenario(3, async move |cluster, leader, followers| {
            let (full, absent) = (&followers[0], followers[1].id);
            cluster.crash(absent).await;
            for number in 0..10 {
                leader.put("key", &number.to_string()).await.unwrap();
            }
            full.consensus.set_disk_full(Some(LEFT_BYTES));
            cluster.run_for(absence).await;
            cluster.crash(leader.id).await;
            cluster.restart(absent).await;
            cluster.settle().await;
            assert_eq!(cluster.member(absent).unwrap().metrics.snapshots_installed.get(), snapshots, "{absence:?}");
        });
    }
}

#[test]
fn a_short_disk_loses_the_segments_that_a_start_has_skipped() {
    scenario(3, async |cluster, _, _| {
        *cluster.segment_bytes.lock() = 2 << 20;
        let restart_all = async || {
            for id in cluster.ids() {
                cluster.crash(id).await;
            }
            cluster.repair().await;
            cluster.settle().await
        };
        let leader = restart_all().await;
        for number in 0..150 {
            leader.put(&number.to_string(), &format!("{number}{}", super::episodes::noise(100_000))).await.unwrap();
        }
        for member in cluster.members() {
            member.services.core.flush().await.unwrap();
        }
        restart_all().await;
        for member in cluster.members() {
            assert!(member.consensus.spare_log_bytes() > 0, "the start has skipped no segment");
            let is_freed = || {
                member.consensus.space().set_compacting_soon(true);
                (member.consensus.spare_log_bytes() == 0).then_some(())
            };
            cluster.run_until("the log has freed its spare segments", is_freed).await;
        }
    });
}

#[test]
fn a_member_forgets_an_entry_that_did_not_fit_and_never_returns() {
    scenario(1, async |cluster, member, _| {
        // The write must be refused, and not wait for a compaction.
        member.state.members.set_compacts_by_default(false);
        let lack = Lack { bytes: 1, reason: "an import of a lost etcd".into(), is_for_log: false };
        for _ in 0..10 {
            member.consensus.space().set_lack(Some(lack.clone()));
            cluster.run_for(NOTICED_MAX).await;
            assert!(matches!(member.put("key", "refused").await, Err(ApiError::DiskFull(_))));
        }
        cluster.run_until("the disk has space", || member.consensus.disk_full_reason().is_none().then_some(())).await;
        member.put("key", "new").await.unwrap();
    });
}
