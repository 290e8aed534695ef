//! Faults of processes, disks and the network while clients use the cluster.

use std::{
    collections::BTreeMap,
    env, fs, thread,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use serde_json::json;

use super::{
    harness::{Cluster, WAIT_MAX, try_call},
    history::Outcome,
    load::Load,
};
use crate::{files::revgate, full_disk::SmallDisk, support::wait_until};

/// Usual duration of a round of faults. The number of rounds does not depend on the speed of the machine.
const ROUND_SECONDS: u64 = 4;
const FAULTS: [&str; 9] =
    ["kill", "pause", "isolate", "deaf", "mute", "slow disk", "hung disk", "full disk", "kill all"];

/// Prepares a cluster in which each member has its own file system.
fn with_own_disks(size: usize) -> (Cluster, Vec<SmallDisk>) {
    let mut cluster = Cluster::new(size, &[]);
    let disks = (0..size).map(|member| SmallDisk::mount(&cluster.data_dir(member), 96 << 20)).collect();
    cluster.allow_sync_delays();
    cluster.start_all();
    (cluster, disks)
}

fn inject(cluster: &mut Cluster, disks: &[SmallDisk], member: usize, fault: &str) {
    let all = 0..disks.len();
    match fault {
        "kill" => cluster.kill(member),
        "kill all" => cluster.members.clear(),
        "pause" => cluster.members[&member].send(Signal::STOP),
        "isolate" => cluster.isolate(member),
        "deaf" => cluster.network.cut.send_modify(|cut| cut.extend(all.map(|other| (other, member)))),
        "mute" => cluster.network.cut.send_modify(|cut| cut.extend(all.map(|other| (member, other)))),
        "slow disk" => cluster.set_sync_delay(member, fastrand::u64(20..400)),
        "hung disk" => cluster.set_sync_delay(member, 3_600_000),
        "full disk" => disks[member].fill(),
        other => panic!("unknown fault {other}"),
    }
}

fn repair(cluster: &mut Cluster, disks: &[SmallDisk]) {
    cluster.reconnect();
    cluster.members.values().for_each(|member| member.send(Signal::CONT));
    for (member, disk) in disks.iter().enumerate() {
        cluster.set_sync_delay(member, 0);
        fs::write(disk.ballast(), "").unwrap();
    }
    cluster.start_all();
}

/// `REVGATE_CLUSTER_SECONDS` sets the approximate duration, and `REVGATE_CLUSTER_HISTORIES` a directory for the history.
fn survive_faults(size: usize) {
    let seconds = env::var("REVGATE_CLUSTER_SECONDS").map_or(20, |seconds| seconds.parse().unwrap());
    let (mut cluster, disks) = with_own_disks(size);
    let (load, started, mut counts) = (Load::start(&cluster), Instant::now(), BTreeMap::new());
    fastrand::seed(crate::support::seed() + size as u64);
    // Each kind of fault occurs once before any occurs again.
    let mut faults = std::iter::repeat(FAULTS).flat_map(|mut faults| {
        fastrand::shuffle(&mut faults);
        faults
    });
    for _ in 0..u64::div_ceil(seconds, ROUND_SECONDS) {
        crate::support::watchdog::arm();
        // A long run must also check many operations.
        load.wait_for((seconds * 5).clamp(1_000, 3_000));
        let leader = cluster.leader();
        try_call(&mut cluster.client(leader), "/v3/kv/compaction", &json!({"revision": load.watched()}));
        let first = if fastrand::bool() { leader } else { fastrand::usize(..size) };
        for member in (first..first + size / 2).map(|member| member % size) {
            let fault = faults.next().unwrap();
            if cluster.members.contains_key(&member) {
                println!("{:?}: {fault} on member {member}, the leader is {leader}", started.elapsed());
                *counts.entry(fault).or_insert(0) += 1;
                inject(&mut cluster, &disks, member, fault);
            }
        }
        // The length of a fault is part of the test. The majority must serve clients before it ends.
        thread::sleep(Duration::from_millis(fastrand::u64(..5_000)));
        if !cluster.members.is_empty() {
            load.wait_for(50);
        }
        repair(&mut cluster, &disks);
    }
    let (history, _) = load.finish(&cluster);
    let unknown = history.operations.iter().filter(|operation| operation.outcome == Outcome::Unknown).count();
    println!(
        "cluster: {size} members, {} operations, {unknown} of them failed, faults: {counts:?}",
        history.operations.len()
    );
    if let Ok(dir) = env::var("REVGATE_CLUSTER_HISTORIES") {
        let written: Vec<_> = history.changes.values().map(|(_, value)| value).collect();
        let file = serde_json::to_vec(&(&history.operations, written)).unwrap();
        fs::write(format!("{dir}/{size}.json"), file).unwrap();
    }
    cluster.members.clear();
    for member in 0..size {
        let (code, report, errors) = revgate(&["check", cluster.data_dir(member).to_str().unwrap()]);
        assert_eq!(code, 0, "{report}{errors}");
    }
}

#[test]
#[ignore = "mounts file systems: .ci/run cluster"]
fn three_members_survive_faults() {
    survive_faults(3);
}

#[test]
#[ignore = "mounts file systems: .ci/run cluster"]
fn five_members_survive_faults() {
    survive_faults(5);
}

#[test]
#[ignore = "mounts file systems: .ci/run cluster"]
fn a_leader_whose_disk_hangs_or_is_full_is_replaced() {
    let (mut cluster, disks) = with_own_disks(3);
    let load = Load::start(&cluster);
    for fault in ["hung disk", "full disk"] {
        let leader = cluster.leader();
        let (id, other) = (cluster.status(leader)["header"]["member_id"].clone(), (leader + 1) % 3);
        inject(&mut cluster, &disks, leader, fault);
        wait_until("another leader", WAIT_MAX, || {
            cluster.status(other).get("leader").filter(|leader| **leader != id).cloned()
        });
        cluster.put(other, "k", fault);
        repair(&mut cluster, &disks);
    }
    load.finish(&cluster);
    cluster.members.clear();
}

/// A follower then acknowledges its writes long before the leader learns that they are committed.
#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn reads_see_every_write_while_the_leader_gets_late_acknowledgments() {
    let mut cluster = Cluster::start(3, &[]);
    // Early commits need the current feature level.
    let endpoint = format!("--endpoint=http://{}", cluster.addresses[0]);
    let (code, _, errors) = revgate(&["upgrade", "finish", &endpoint, "--command-timeout=60s"]);
    assert_eq!(code, 0, "{errors}");
    *cluster.network.acknowledgment_delay.lock().unwrap() = Duration::from_millis(20);
    let load = Load::start(&cluster);
    load.wait_for(1_000);
    cluster.kill(cluster.leader());
    cluster.start_all();
    load.wait_for(1_000);
    load.finish(&cluster);
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_rolling_restart_fails_only_requests_to_the_stopping_member() {
    // The long election timeout prevents unplanned elections on a busy machine.
    let mut cluster = Cluster::start(3, &["--election-timeout=4000"]);
    let load = Load::start(&cluster);
    for member in [0, 1, 2, 0, 1, 2] {
        load.wait_for(500);
        cluster.stop(member);
        load.wait_for(500);
        cluster.start_all();
    }
    let (history, errors) = load.finish(&cluster);
    println!("cluster: rolling restart, {} operations, error responses: {errors:?}", history.operations.len());
    assert!(errors.keys().all(|error| error.contains("server stopped")), "{errors:?}");
}
