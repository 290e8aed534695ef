//! Small troubles that a repair must not turn into outages.

use std::{fs, sync::Arc};

use tokio::time::sleep;

use super::{
    cluster::{Cluster, Copied, SECOND, with_cluster},
    machine::{BALANCE, Files, Machine, copy_dir},
};
use crate::{
    base::{error::ApiError, memory::CACHE_BYTES_MAX, proto::etcdserverpb::AlarmType},
    cluster::node::Mode,
    server::repair::kept,
    service::tests::cluster::seeds,
    store::mvcc::{BucketWrite, buckets},
};

/// Runs a test with the leader and two followers.
fn scenario<F: Future<Output = ()> + Send>(
    test: impl FnOnce(Arc<Cluster>, [Arc<Machine>; 3]) -> F + Copy + Send + 'static,
) {
    for seed in seeds() {
        with_cluster(seed, 3, move |cluster| {
            let (leader, mut machines) = (cluster.leader().unwrap().number, cluster.machines.clone());
            machines.sort_by_key(|machine| machine.number != leader);
            test(cluster, machines.try_into().ok().unwrap())
        });
    }
}

impl Machine {
    pub(super) fn mode(&self) -> Option<Mode> {
        Some(self.running()?.services.core.mode())
    }

    fn repairs(&self) -> usize {
        self.ids.lock().len() - 1
    }

    fn has_alarm(&self) -> bool {
        self.running().unwrap().state.alarms.is_raised(AlarmType::Corrupt)
    }

    pub(super) async fn restart(self: &Arc<Self>) {
        self.kill().await;
        self.start();
    }

    async fn wipe(self: &Arc<Self>) {
        self.kill().await;
        fs::remove_dir_all(self.dir()).unwrap();
        self.start();
    }

    pub(super) async fn expect_finding(&self, text: &str) {
        let findings = self.doctor().await;
        assert!(findings.contains(text), "{findings}");
    }
}

impl Cluster {
    /// Checks that all members serve, that no process has exited, and the total number of repairs.
    async fn expect_recovery(&self, repairs: usize) {
        sleep(5 * SECOND).await;
        self.expect_service("the recovery", &self.machines).await;
        assert_eq!(self.machines.iter().map(|machine| machine.repairs()).sum::<usize>(), repairs);
        self.machines.iter().for_each(|machine| assert_eq!(*machine.exits.lock(), [""; 0]));
    }

    async fn wait_for_new_id(&self, machine: &Machine) {
        let old = self.listed_id(machine);
        self.wait("the leader replaces the member", || self.listed_id(machine).is_some_and(|id| Some(id) != old)).await;
    }
}

#[test]
fn a_leader_repeats_failed_reads_of_its_log_for_a_follower() {
    scenario(|cluster, [leader, a, b]| async move {
        a.kill().await;
        let (value, mut revision) = ("v".repeat(200_000), 0);
        // The first of these entries stay only on the disk.
        for _ in 0..CACHE_BYTES_MAX / value.len() + 4 {
            revision = leader.put("key", &value).await.unwrap();
        }
        [&leader, &b].iter().for_each(|machine| machine.fail_reads());
        a.start();
        sleep(3 * SECOND).await;
        let has_caught_up = || a.running().is_some_and(|running| running.state.store.revision() >= revision);
        assert!(!has_caught_up());
        [&leader, &b].iter().for_each(|machine| machine.heal());
        cluster.wait("the follower catches up", has_caught_up).await;
        cluster.expect_recovery(0).await;
    });
}

#[test]
fn read_errors_on_a_majority_fail_no_request() {
    for seconds in [2, 25] {
        scenario(move |cluster, [leader, a, b]| async move {
            [&a, &b].iter().for_each(|machine| machine.fail_reads());
            for _ in 0..seconds {
                a.put("key", "value").await.unwrap();
                assert_eq!(b.get("account").await.unwrap().1, BALANCE);
                sleep(SECOND).await;
            }
            leader.expect_finding("file_unreadable").await;
            a.heal();
            sleep(SECOND).await;
            b.heal();
            cluster.expect_recovery(0).await;
        });
    }
}

#[test]
fn read_errors_that_last_on_one_member_condemn_its_files() {
    scenario(async |cluster, [leader, ..]| {
        leader.fail_reads();
        cluster.wait("the files are closed", || leader.running().is_none()).await;
        leader.heal();
        cluster.expect_recovery(1).await;
    });
}

#[test]
fn members_outlast_errors_at_their_start() {
    scenario(async |cluster, [without_data, unreadable, unmounted]| {
        unreadable.fail_reads();
        unmounted.hide(Files::Log);
        without_data.hide(Files::Data);
        for machine in [without_data, unreadable, unmounted] {
            machine.restart().await;
            sleep(3 * SECOND).await;
            machine.heal();
        }
        sleep(10 * SECOND).await;
        cluster.expect_recovery(0).await;
    });
}

#[test]
fn writes_wait_while_a_file_is_missing() {
    for files in [Files::Data, Files::Log] {
        scenario(move |cluster, all| async move {
            all.iter().for_each(|machine| machine.hide(files));
            sleep(SECOND).await;
            assert_eq!(all[0].put("key", "value").await, Err(ApiError::TimeoutWaitApplied));
            assert_eq!((all[1].mode(), &*all[1].get("account").await.unwrap().1), (Some(Mode::Suspended), BALANCE));
            all[0].expect_finding("file_missing").await;
            all.iter().for_each(|machine| machine.heal());
            cluster.expect_recovery(0).await;
        });
    }
}

#[test]
fn waiting_members_report_their_reason_and_return_with_their_files() {
    scenario(async |cluster, [leader, a, b]| {
        a.hide(Files::Data);
        b.hide(Files::Log);
        sleep(30 * SECOND).await;
        leader.expect_finding("no_quorum").await;
        leader.expect_finding("db was removed").await;
        [a, b].iter().for_each(|machine| machine.heal());
        cluster.expect_service("the files are back", &cluster.machines).await;
    });
}

#[test]
fn a_member_that_has_lost_the_end_of_its_log_does_not_vote_again() {
    scenario(async |cluster, [leader, follower, behind]| {
        behind.kill().await;
        let segment = follower.dir().join("member/wal/0000000000000000-0000000000000000.wal");
        let older = fs::read(&segment).unwrap();
        leader.put("key", "acknowledged").await.unwrap();
        fs::write(segment, older).unwrap();
        leader.kill().await;
        cluster.wait("the loss is found", || follower.running().is_none()).await;
        behind.start();
        sleep(30 * SECOND).await;
        assert!(cluster.leader().is_none());
        leader.start();
        cluster.expect_recovery(1).await;
        assert_eq!(behind.get("key").await.unwrap().1, "acknowledged");
    });
}

#[test]
fn a_damaged_follower_that_reaches_only_the_leader_stops_no_write() {
    scenario(async |cluster, [leader, intact, damaged]| {
        cluster.cut(&intact, &damaged);
        damaged.set_damaged(Files::Data, true);
        for _ in 0..25 {
            leader.put("key", "value").await.unwrap();
            sleep(SECOND).await;
        }
        cluster.expect_recovery(1).await;
    });
}

#[test]
fn a_damaged_member_keeps_its_vote_while_the_cluster_needs_it() {
    scenario(async |cluster, [damaged, intact, down]| {
        down.kill().await;
        damaged.set_damaged(Files::Data, true);
        sleep(20 * SECOND).await;
        intact.put("key", "value").await.unwrap();
        intact.expect_finding("The repair waits").await;
        down.start();
        cluster.expect_recovery(1).await;
    });
}

#[test]
fn the_quarantine_and_the_alarm_end_with_their_reason() {
    for is_found_at_start in [false, true] {
        scenario(move |cluster, [leader, returning, down]| async move {
            for machine in [&returning, &down] {
                machine.set_damaged(Files::Data, true);
                if is_found_at_start {
                    machine.restart().await;
                }
            }
            drop(tokio::join!(returning.get("account"), down.get("account")));
            cluster.wait("two alarms", || leader.running().unwrap().state.alarms.list().len() == 2).await;
            down.kill().await;
            returning.set_damaged(Files::Data, false);
            cluster.expect_service("the damage is gone", &[Arc::clone(&returning)]).await;
            assert!(!leader.has_alarm() && returning.repairs() == 0 && returning.exits.lock().is_empty());
        });
    }
}

#[test]
fn no_copy_replaces_its_original_or_takes_its_removal_back() {
    for how in Copied::ALL {
        scenario(move |cluster, [_, _, original]| async move {
            cluster.start_copy(&original, how);
            original.kill().await;
            sleep(15 * SECOND).await;
            original.start();
            cluster.expect_recovery(0).await;
            cluster.remove(&original).await.unwrap();
            sleep(3 * SECOND).await;
            assert_eq!(cluster.listed_id(&original), None);
        });
    }
}

#[test]
fn a_copy_is_not_elected_beside_the_leader() {
    scenario(async |cluster, [leader, away, original]| {
        let copy = cluster.start_copy(&original, Copied::Whole);
        [&leader, &original]
            .iter()
            .for_each(|machine| [&away, &copy].iter().for_each(|other| cluster.cut(machine, other)));
        sleep(15 * SECOND).await;
        leader.put("key", "value").await.unwrap();
        assert!(copy.put("key", "other").await.is_err());
    });
}

#[test]
fn a_member_that_is_removed_by_name_during_its_repair_stays_removed() {
    for rejoins in [false, true] {
        scenario(move |cluster, [leader, other, damaged]| async move {
            damaged.settings.lock().peers.rejoin = rejoins;
            damaged.restart().await;
            cluster.expect_recovery(0).await;
            damaged.set_damaged(Files::Data, true);
            cluster.wait_for_new_id(&damaged).await;
            for machine in [&leader, &other] {
                cluster.cut(machine, &damaged);
            }
            cluster.commit_files();
            leader.restart().await;
            cluster.expect_service("the restart", &[leader]).await;
            cluster.remove(&damaged).await.unwrap();
            cluster.network.cut.lock().clear();
            // With `--rejoin`, the next start is a new request of the operator.
            cluster.wait("the member exits", || damaged.exits.lock().len() > usize::from(!rejoins)).await;
            assert!(damaged.exits.lock().iter().all(|reason| reason.contains("was removed")));
            assert_eq!(cluster.listed_id(&damaged), None);
            cluster.expect_service("--rejoin", rejoins.then_some(damaged).as_slice()).await;
        });
    }
}

#[test]
fn a_repair_survives_a_kill_at_each_step() {
    for millis in (0..80).step_by(8) {
        scenario(move |cluster, [_, _, damaged]| async move {
            damaged.set_damaged(Files::Data, true);
            cluster.wait("the files are closed", || damaged.running().is_none()).await;
            sleep(SECOND * millis / 1_000).await;
            damaged.restart().await;
            cluster.expect_recovery(1).await;
        });
    }
}

#[test]
fn repairs_slow_down_and_end_until_the_operator_acts() {
    scenario(async |cluster, [leader, _, bad]| {
        for second in 0..60 {
            bad.set_damaged(Files::Data, true);
            sleep(SECOND).await;
            assert!(second > 25 || bad.repairs() < 5);
        }
        *cluster.clocks.step.lock() += 30 * 86_400 * SECOND;
        bad.restart().await;
        sleep(10 * SECOND).await;
        assert_eq!((bad.repairs(), bad.mode(), kept::copies(&bad.dir()).len()), (5, Some(Mode::Quarantined), 2));
        assert_eq!(bad.running().unwrap().services.core.metrics.recent_repairs.get(), 5);
        leader.expect_finding("5 repairs in a row: replace this disk").await;
        fs::remove_file(bad.dir().join("member/repairs.json")).unwrap();
        cluster.expect_recovery(6).await;
    });
}

#[test]
fn empty_members_create_a_cluster_after_they_have_met_the_former_one() {
    for has_joined in [false, true] {
        scenario(move |cluster, [last, a, b]| async move {
            for machine in [&a, &b] {
                machine.settings.lock().peers.rejoin = true;
                machine.wipe().await;
                cluster.expect_service("the rolling update", &cluster.machines).await;
            }
            a.wipe().await;
            if has_joined {
                let log = a.dir().join("member/wal/0000000000000000-0000000000000000.wal");
                cluster.wait("the learner has a log", || log.exists()).await;
                last.kill().await;
            }
            b.wipe().await;
            sleep(4 * SECOND).await;
            last.wipe().await;
            cluster
                .wait("a new cluster", || cluster.machines.iter().all(|each| each.mode() == Some(Mode::Serving)))
                .await;
            assert_eq!(a.put("key", "first").await, Ok(2));
        });
    }
}

#[test]
fn a_leader_that_cannot_apply_hands_over_unless_all_are_as_slow() {
    for slow in [1, 3] {
        scenario(move |cluster, all| async move {
            all[..slow].iter().for_each(|machine| machine.pause.apply_times.lock().per_entry = 60 * SECOND);
            assert_eq!(all[1].put("key", "value").await.is_ok(), slow == 1);
            sleep(7 * SECOND).await;
            assert_eq!(cluster.leader().unwrap().number == all[0].number, slow == 3);
        });
    }
}

#[test]
fn an_older_copy_in_place_of_the_files_is_no_damage() {
    for (part, stays) in [("member", false), ("member/wal", false), ("member", true)] {
        scenario(move |cluster, [leader, a, b]| async move {
            let swap = |machine: &Arc<Machine>, new: &str, old: &str| {
                fs::rename(machine.dir().join(part), machine.dir().join(old)).unwrap();
                fs::rename(machine.dir().join(new), machine.dir().join(part)).unwrap();
            };
            let followers = [a, b];
            followers.iter().for_each(|each| copy_dir(&each.dir().join(part), &each.dir().join("copy")));
            followers.iter().for_each(|each| swap(each, "copy", "original"));
            leader.put("key", "acknowledged").await.unwrap();
            sleep(3 * SECOND).await;
            assert_eq!(followers[0].mode(), Some(Mode::Suspended));
            if stays {
                cluster.expect_service("the leader has the entries", &cluster.machines).await;
            } else {
                followers.iter().for_each(|each| swap(each, "original", "copy"));
                cluster.expect_recovery(0).await;
            }
            assert_eq!(followers[1].get("key").await.unwrap().1, "acknowledged");
        });
    }
}

#[test]
fn a_leader_that_differs_does_not_keep_the_deciding_member_behind() {
    scenario(async |cluster, [leader, a, b]| {
        cluster.cut(&leader, &b);
        let write = BucketWrite { bucket: buckets::AUTH_ROLES, key: "role".into(), value: Some("extra".into()) };
        leader.running().unwrap().state.store.stage(vec![write]);
        leader.put("key", "value").await.unwrap();
        // The follower notices first, and therefore refuses an ordinary transfer.
        a.running().unwrap().state.store.faults().set_difference(Some("differs from the leader".into()));
        cluster.expect_service("the followers agree", &[a, b]).await;
    });
}
