//! Members that start before their volumes are mounted.

use std::{fs, panic::catch_unwind, path::Path, sync::Arc};

use tokio::time::sleep;

use super::{
    cluster::{Cluster, SECOND, with_cluster},
    machine::{BALANCE, Machine},
};
use crate::{
    base::proto::etcdserverpb as pb,
    cluster::node::Mode,
    service::tests::cluster::seeds,
    store::{
        disk::{
            RealDisk,
            sim::{Call, EIO, Failure, Fault},
        },
        wal::Wal,
    },
};

/// Hides the files of a stopped member, so that it starts on the disk below its mount point.
fn unmount(dir: &Path) {
    fs::rename(dir, dir.with_extension("volume")).unwrap();
}

/// Brings a volume back. It covers the files below it, which a running process keeps open.
fn mount(dir: &Path) {
    fs::create_dir_all(dir).unwrap();
    fs::rename(dir, dir.with_extension("below")).unwrap();
    fs::rename(dir.with_extension("volume"), dir).unwrap();
}

impl Machine {
    async fn mount(self: &Arc<Self>, is_stopped: bool) {
        tracing::info!(self.number, is_stopped, "mount");
        if is_stopped {
            self.kill().await;
        }
        mount(&self.dir());
        self.start();
    }

    fn is_being_replaced(&self) -> bool {
        let members = self.running().map(|running| running.state.members);
        members.map_or_else(|| self.has_set_files_aside(), |members| !members.voters().contains(&members.local_id()))
    }

    fn has_set_files_aside(&self) -> bool {
        fs::read_dir(self.dir()).is_ok_and(|entries| entries.count() > 1)
    }
}

impl Cluster {
    async fn start_without_volumes(&self, late: &[Arc<Machine>]) {
        for machine in late {
            machine.kill().await;
        }
        late.iter().for_each(|machine| unmount(&machine.dir()));
        late.iter().for_each(Machine::start);
    }

    /// Follows the manual if a volume has covered the data of a voter while another member had none. No Raft cluster
    /// outlasts two such losses by itself. Returns false if the cluster has kept its quorum.
    async fn regain_quorum_by_unmounting(&self, machine: &Arc<Machine>) -> bool {
        sleep(40 * SECOND).await;
        if self.leader().is_some() {
            return false;
        }
        eprintln!("a volume has covered the quorum");
        machine.kill().await;
        unmount(&machine.dir());
        fs::rename(machine.dir().with_extension("below"), machine.dir()).unwrap();
        machine.start();
        self.expect_service("the unmount", &self.machines).await;
        self.commit_files();
        machine.mount(true).await;
        true
    }

    /// Starts all members without their volumes, and waits until they have formed an empty cluster.
    async fn form_empty_cluster(&self) {
        self.start_without_volumes(&self.machines).await;
        self.wait("an empty cluster", || self.machines.iter().all(|each| each.mode() == Some(Mode::Serving))).await;
        sleep(3 * SECOND).await;
        self.commit_files();
    }
}

async fn pause() {
    sleep(SECOND * fastrand::u32(..if fastrand::bool() { 400 } else { 15_000 }) / 1_000).await;
}

fn run_seed(seed: u64) {
    with_cluster(seed, if seed % 5 == 4 { 5 } else { 3 }, async move |cluster| {
        let mut late = cluster.machines.clone();
        fastrand::shuffle(&mut late);
        late.truncate(if seed % 2 == 1 { late.len() } else { fastrand::usize(1..late.len()) });
        cluster.start_without_volumes(&late).await;
        let mut second_loss = None;
        for machine in &late {
            pause().await;
            cluster.commit_files();
            if machine.ids.lock().len() > 1 && cluster.machines.iter().any(|other| other.is_being_replaced()) {
                second_loss = Some(machine);
            }
            machine.mount(fastrand::bool()).await;
        }
        // A running member looks at its files twice a second.
        sleep(SECOND).await;
        if let Some(machine) = second_loss {
            cluster.regain_quorum_by_unmounting(machine).await;
        }
        cluster.expect_service("I23: a late volume needs help", &cluster.machines).await;
        cluster.machines.iter().for_each(|machine| assert_eq!(*machine.exits.lock(), [""; 0], "I23"));
    });
}

#[test]
fn late_volumes_need_no_help() {
    let failed: Vec<u64> = seeds()
        .filter(|seed| catch_unwind(|| run_seed(*seed)).inspect_err(|_| eprintln!("in seed {seed}")).is_err())
        .take(10)
        .collect();
    assert!(failed.is_empty(), "seeds {failed:?} have failed");
}

#[test]
fn the_logs_of_a_cluster_that_has_formed_twice_are_not_joined() {
    run_seed(1611);
}

#[test]
fn a_divergence_ends_although_another_member_has_only_a_later_snapshot() {
    run_seed(2459);
}

#[test]
fn a_volume_that_covers_the_plan_of_a_repair_ends_no_process() {
    run_seed(6207);
}

#[test]
fn a_volume_that_covers_a_received_snapshot_ends_no_process() {
    run_seed(7457);
}

#[test]
fn a_failed_write_ends_a_serving_process_unless_its_volume_has_arrived() {
    for has_arrived in [false, true] {
        with_cluster(1, 1, async move |cluster| {
            let machine = &cluster.machines[0];
            cluster.form_empty_cluster().await;
            // A lease gives the commit something to write. The store still has no keys, so it may yield to the volume.
            let request = pb::LeaseGrantRequest { id: 0, ttl: 60 };
            machine.call(|services, caller| async move { services.lease.grant(&caller, request).await }).await.unwrap();
            let consensus = machine.running().unwrap().services.core.consensus.clone();
            if has_arrived {
                machine.mount(false).await;
            }
            machine.disk.fail(Fault::after(0, &[Call::Write], Failure::Errno(EIO)));
            cluster.commit_files();
            // The backend thread reports the failure in real time. An `await` would let simulated time run ahead.
            let began = std::time::Instant::now();
            while !consensus.has_failed() {
                assert!(began.elapsed() < 60 * SECOND, "the commit has not failed");
                std::thread::yield_now();
            }
            let reason = consensus.failed().await;
            drop(consensus);
            assert!(reason.contains("os error 5"), "the write must fail before the monitor looks: {reason}");

            if has_arrived {
                cluster.expect_service("the mount", &cluster.machines).await;
                assert_eq!(*machine.exits.lock(), [""; 0]);
            } else {
                cluster.wait("the process exits", || machine.exits.lock().contains(&reason)).await;
            }
        });
    }
}

#[test]
fn a_store_whose_first_keys_are_only_in_its_log_is_not_taken_for_an_unused_one() {
    with_cluster(1, 3, async |cluster| {
        let returned = &cluster.machines[0];
        for machine in &cluster.machines {
            machine.kill().await;
            fs::remove_dir_all(machine.dir()).unwrap();
        }
        cluster.machines.iter().for_each(Machine::start);
        cluster.wait("a new cluster", || cluster.machines.iter().all(|each| each.mode() == Some(Mode::Serving))).await;
        sleep(3 * SECOND).await;
        cluster.commit_files();
        let data_file = returned.dir().join("member/snap/db");
        let before = fs::read(&data_file).unwrap();
        returned.put("first", "value").await.unwrap();
        returned.kill().await;
        fs::write(&data_file, before).unwrap();

        cluster.form_empty_cluster().await;
        returned.mount(true).await;
        sleep(40 * SECOND).await;
        assert_eq!((returned.mode(), returned.has_set_files_aside()), (Some(Mode::Quarantined), false));
        returned.expect_finding("no change except in its log").await;
        for machine in &cluster.machines[1..] {
            machine.mount(true).await;
        }
        cluster
            .wait("the volumes serve", || cluster.machines.iter().all(|each| each.mode() == Some(Mode::Serving)))
            .await;
        assert_eq!(returned.get("first").await.unwrap().1, "value");
    });
}

#[test]
fn unmounting_restores_a_quorum_that_a_volume_has_covered() {
    with_cluster(1, 3, async |cluster| {
        let (late, emptied) = (&cluster.machines[0], &cluster.machines[1]);
        cluster.start_without_volumes(&cluster.machines[..1]).await;
        cluster.expect_service("the start without a volume", &cluster.machines).await;
        emptied.kill().await;
        fs::remove_dir_all(emptied.dir()).unwrap();
        emptied.start();
        cluster.wait("the replacement", || emptied.is_being_replaced()).await;
        cluster.commit_files();
        late.mount(true).await;
        assert!(cluster.regain_quorum_by_unmounting(late).await);
        cluster.expect_service("the second mount", &cluster.machines).await;
    });
}

#[test]
fn a_returned_volume_stays_out_of_a_cluster_with_other_writes_until_the_operator_chooses() {
    with_cluster(1, 3, async |cluster| {
        cluster.form_empty_cluster().await;
        let (returned, other) = (&cluster.machines[0], &cluster.machines[1]);
        other.put("account", "meanwhile").await.unwrap();
        // The chart always sets this flag, so it is no consent.
        returned.settings.lock().peers.rejoin = true;
        returned.mount(true).await;
        sleep(40 * SECOND).await;
        assert_eq!((returned.mode(), returned.has_set_files_aside()), (Some(Mode::Quarantined), false));
        for machine in [returned, other] {
            for text in ["m0 has 2 keys, revision 3, last change 2027-", "m1 has 1 key, revision 2", "member del m0"] {
                machine.expect_finding(text).await;
            }
        }
        cluster.remove(returned).await.unwrap();
        cluster.wait("the member joins", || returned.mode() == Some(Mode::Serving)).await;
        assert_eq!(returned.get("account").await.unwrap().1, "meanwhile");
        assert!(returned.has_set_files_aside());
    });
}

#[test]
fn a_volume_under_a_running_member_hides_no_write_until_a_restart() {
    for size in [1, 3] {
        with_cluster(1, size, async |cluster| {
            cluster.form_empty_cluster().await;
            cluster.machines[0].put("account", "meanwhile").await.unwrap();
            sleep(SECOND).await;
            for machine in &cluster.machines {
                machine.mount(false).await;
            }
            sleep(40 * SECOND).await;
            for machine in &cluster.machines {
                assert_eq!(
                    (machine.mode(), machine.has_set_files_aside(), machine.exits.lock().len()),
                    (None, false, 0)
                );
            }
            for machine in &cluster.machines {
                machine.restart().await;
            }
            cluster.expect_service("the restart", &cluster.machines).await;
        });
    }
}

#[test]
fn leftover_empty_stores_form_no_quorum_at_a_later_boot() {
    // A process that sees its volume arrive marks its store, so it needs no member with data to tell it.
    for (is_stopped_for_mount, is_witness_up) in [(false, false), (false, true), (true, true)] {
        with_cluster(1, 3, async move |cluster| {
            let (witness, late) = (&cluster.machines[0], &cluster.machines[1..]);
            cluster.form_empty_cluster().await;
            for machine in &cluster.machines {
                machine.mount(is_stopped_for_mount).await;
            }
            sleep(SECOND).await;
            cluster.expect_service("the first boot", &cluster.machines).await;
            for machine in &cluster.machines {
                machine.kill().await;
            }
            for machine in late {
                unmount(&machine.dir());
                fs::rename(machine.dir().with_extension("below"), machine.dir()).unwrap();
                machine.start();
            }
            if is_witness_up {
                witness.start();
            }
            for _ in 0..200 {
                sleep(SECOND / 10).await;
                assert!(late.iter().all(|machine| machine.mode().is_none()), "{is_stopped_for_mount}");
            }
            witness.start();
            for machine in late {
                machine.mount(false).await;
            }
            sleep(SECOND).await;
            cluster.expect_service("the second boot", &cluster.machines).await;
        });
    }
}

#[test]
fn files_that_replace_those_of_an_empty_store_are_not_marked_as_abandoned() {
    with_cluster(1, 1, async |cluster| {
        let machine = &cluster.machines[0];
        cluster.form_empty_cluster().await;
        for name in ["member/wal", "member/snap"] {
            fs::remove_dir_all(machine.dir().join(name)).unwrap();
            fs::rename(machine.dir().with_extension("volume").join(name), machine.dir().join(name)).unwrap();
        }
        sleep(3 * SECOND).await;
        assert_eq!(machine.get("account").await.unwrap().1, BALANCE);
    });
}

#[test]
fn an_empty_cluster_serves_again_without_one_of_its_members() {
    with_cluster(1, 3, async |cluster| {
        cluster.form_empty_cluster().await;
        for machine in &cluster.machines {
            machine.kill().await;
        }
        let returned = &cluster.machines[1..];
        returned.iter().for_each(Machine::start);
        cluster.wait("a quorum", || returned.iter().all(|each| each.mode() == Some(Mode::Serving))).await;
        returned[0].put("first", "value").await.unwrap();
    });
}

#[test]
fn a_single_member_switches_to_its_late_volume() {
    with_cluster(1, 1, async |cluster| {
        let machine = &cluster.machines[0];
        cluster.form_empty_cluster().await;
        machine.mount(false).await;
        sleep(3 * SECOND).await;
        assert_eq!((&*machine.get("account").await.unwrap().1, machine.exits.lock().len()), (BALANCE, 0));
    });
}

#[test]
fn the_volumes_of_the_data_and_of_the_log_can_arrive_in_any_order() {
    for (size, late, is_log_first) in [(1, 1, true), (3, 3, true), (3, 3, false), (3, 2, true)] {
        with_cluster(1, size, async move |cluster| {
            let (late, log) = (&cluster.machines[..late], |machine: &Machine| {
                machine.dir().with_file_name(format!("log{}", machine.number))
            });
            for machine in late {
                machine.kill().await;
                fs::rename(machine.dir().join("member/wal"), log(machine)).unwrap();
                machine.settings.lock().wal_dir = Some(log(machine));
                machine.start();
            }
            cluster.expect_service("the move of the log", &cluster.machines).await;
            for machine in late {
                machine.kill().await;
                unmount(&log(machine));
            }
            cluster.start_without_volumes(late).await;
            sleep(5 * SECOND).await;
            for machine in late {
                let dirs = if is_log_first { [log(machine), machine.dir()] } else { [machine.dir(), log(machine)] };
                for dir in dirs {
                    cluster.commit_files();
                    mount(&dir);
                    sleep(15 * SECOND).await;
                }
            }
            cluster.expect_service("the mounts", &cluster.machines).await;
            cluster.machines.iter().for_each(|machine| assert_eq!(*machine.exits.lock(), [""; 0]));
            assert!(!late[0].has_set_files_aside());
        });
    }
}

#[test]
fn volumes_return_to_an_empty_cluster_of_which_one_member_has_missed_the_lineage() {
    with_cluster(1, 3, async |cluster| {
        cluster.start_without_volumes(&cluster.machines).await;
        let has_log = |machine: &Arc<Machine>| Wal::exists(&RealDisk, &machine.dir().join("member/wal")).unwrap();
        cluster.wait("a new cluster", || cluster.machines.iter().all(has_log)).await;
        cluster.machines[0].kill().await;
        sleep(5 * SECOND).await;
        assert_ne!(cluster.leader().unwrap().running().unwrap().state.members.lineage().id, 0);
        for machine in &cluster.machines {
            machine.mount(false).await;
        }
        sleep(SECOND).await;
        cluster.expect_service("the mounts", &cluster.machines).await;
    });
}
