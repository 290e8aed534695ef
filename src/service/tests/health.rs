//! The checks of a cluster, as a follower reports them.

use std::time::Duration;

use super::{
    backup::catch_up,
    cluster::{Cluster, ELECTION_TIMEOUT, simulate},
    stack::{Stack, backup, follow},
};
use crate::{
    base::{
        error::ApiError,
        proto::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction},
    },
    features::backup::Kind,
    service::{Caller, ClusterView},
};

impl Cluster {
    pub(super) async fn view(&self) -> ClusterView {
        let follower = self.members().into_iter().find(|member| !member.consensus.status().is_leader).unwrap();
        Box::pin(follower.services.status.cluster(&Caller::default())).await.unwrap().1
    }

    /// Returns the checks that have not passed.
    async fn open_checks(&self) -> Vec<String> {
        let view = self.view().await;
        let findings = view.findings(false);
        let mut checks = view.checks(&findings);
        checks.retain(|check| check.outcome != "passed");
        assert_eq!(view.verdict(&findings).starts_with("All is well"), checks.is_empty());
        checks.iter().map(|check| format!("{} {}: {}", check.name, check.outcome, check.detail)).collect()
    }

    /// Waits for a leader, and for a regular comparison.
    async fn warm_up(&self) {
        self.settle().await;
        self.run_for(6 * ELECTION_TIMEOUT).await;
    }
}

#[test]
fn a_deleted_backup_fails_its_check_at_once_and_is_uploaded_again() {
    for kind in [Kind::Snapshot, Kind::Changes] {
        simulate(1, async move {
            let (cluster, stack) = Stack::start(|_, settings| settings.backup = backup()).await;
            cluster.warm_up().await;
            let leader = cluster.settle().await;
            leader.put("key", "old").await.unwrap();
            catch_up(&cluster).await;
            let revision = leader.put("key", "new").await.unwrap();
            catch_up(&cluster).await;
            assert_eq!(cluster.open_checks().await, [""; 0]);

            stack.bucket.faults.lock().refused = 100;
            assert!(cluster.open_checks().await.concat().starts_with("backup not_checked"));
            stack.bucket.faults.lock().refused = 0;

            let bucket = stack.bucket.writer().bucket;
            let timeline = bucket.timelines().await.unwrap()[0];
            // The newest changes stay.
            bucket.delete_through(timeline, kind, leader.consensus.status().applied - 1).await.unwrap();
            let open = cluster.open_checks().await.concat();
            assert!(open.starts_with("backup failed") && open.contains("were deleted"), "{open}");
            cluster.run_for(ELECTION_TIMEOUT).await;
            assert_eq!(bucket.list(timeline, Kind::Snapshot, 0).await.unwrap().pop().unwrap().to.revision, revision);
        });
    }
}

#[test]
fn writes_that_a_followed_etcd_refuses_fail_a_check() {
    simulate(1, async {
        let (cluster, stack) = Stack::start(|_, settings| settings.follow = follow(false)).await;
        let (source, member) = (&stack.source.member, cluster.settle().await);
        cluster.warm_up().await;
        assert_eq!(cluster.open_checks().await, [""; 0]);

        // etcd still answers reads, and has no alarm.
        source.consensus.set_disk_full(Some(1 << 20));
        for _ in 0..2 {
            assert_eq!(member.put("key", "new").await.map(drop).map_err(drop), Err(()));
        }
        assert!(cluster.open_checks().await.concat().starts_with("writes failed"));
        source.consensus.set_disk_full(None);
        member.put("key", "new").await.unwrap();
        assert_eq!(cluster.open_checks().await, [""; 0]);

        let alarm =
            AlarmRequest { action: AlarmAction::Activate.into(), member_id: 1, alarm: AlarmType::Nospace.into() };
        source.services.maintenance.alarm(&Caller::default(), alarm).await.unwrap();
        cluster.warm_up().await;
        assert_eq!(member.put("key", "newer").await, Err(ApiError::NoSpace));
        assert_eq!(
            cluster.open_checks().await,
            ["following failed: The followed etcd has the alarm NOSPACE: it refuses writes."]
        );
    });
}

#[test]
fn members_compare_their_settings() {
    simulate(1, async {
        let (cluster, _) = Stack::start(|state, settings| {
            settings.backup = backup();
            let backup = settings.backup.as_mut().unwrap();
            match state.members.local_id() {
                1 => backup.url.push('/'),
                _ => backup.recipients.push(super::stack::RECIPIENT.into()),
            }
        })
        .await;
        // A leader without a recipient would also refuse to upload.
        let leader = cluster.settle().await;
        if leader.id != 2 {
            leader.consensus.transfer_leadership(2).await.unwrap();
        }
        cluster.warm_up().await;
        assert_eq!(
            cluster.open_checks().await,
            ["settings failed: The members have different values of --backup-recipient."]
        );
        let [finding] = cluster.view().await.findings(false).try_into().unwrap();
        assert_eq!(finding.evidence, [&format!("2 and 3: {}", super::stack::RECIPIENT), "1: not set"]);
    });
}

#[test]
fn a_wrong_clock_is_named_but_a_slow_network_is_not() {
    simulate(1, async {
        let (cluster, _) = Stack::start(|_, _| {}).await;
        cluster.warm_up().await;
        for wrong in 1..=3 {
            for (is_ahead, side) in [(true, "ahead of"), (false, "behind")] {
                let ahead = (1..=3).filter(|id| (*id == wrong) == is_ahead);
                *cluster.clock.skews.lock() = ahead.map(|id| (id, Duration::from_secs(90))).collect();
                let [finding] = cluster.view().await.findings(false).try_into().unwrap();
                assert!(finding.sentence.starts_with(&format!("The clock of {wrong} is 90 s {side}")), "{finding:?}");
            }
        }
        *cluster.clock.skews.lock() = [(3, Duration::from_millis(900))].into();
        cluster.network.lock().base_delay = Duration::from_millis(300);
        assert_eq!(cluster.open_checks().await, [""; 0]);

        cluster.repair().await;
        cluster.crash(3).await;
        assert!(cluster.open_checks().await.contains(&"clocks not_checked: 3: no response".into()));
    });
}
