//! Repairs on small disks and on mount points. The suite selects the tests that mount by `whose_disk` in their names.

use std::{fs, path::PathBuf};

use serde_json::json;

use super::{
    damage::{BALANCE, damage, data_file},
    harness::Cluster,
};
use crate::{
    files::revgate,
    full_disk::SmallDisk,
    support::{base64, noise},
};

/// Starts three members with 4 MB of data. Member 2 has a file system of its own at a path in its data dir.
fn with_volume(path: &str) -> (Cluster, SmallDisk) {
    with_volume_after(path, |_| {})
}

/// Like [`with_volume`], with a step before the data is written.
fn with_volume_after(path: &str, step: impl FnOnce(&mut Cluster)) -> (Cluster, SmallDisk) {
    let mut cluster = Cluster::new(3, &["--scrub-interval=200ms"]);
    let disk = SmallDisk::mount(&cluster.data_dir(2).join(path), 48 << 20);
    cluster.start_all();
    cluster.put(0, "account", BALANCE);
    step(&mut cluster);
    (0..40).for_each(|number| _ = cluster.put(0, &number.to_string(), &base64(noise(75_000))));
    cluster.wait_for_file(2);
    (cluster, disk)
}

/// Leaves 2 MiB, which suffice for a start, but not for a second data file.
fn fill_nearly(disk: &SmallDisk) {
    let spare = disk.ballast().with_file_name("spare");
    fs::write(&spare, vec![1; 2 << 20]).unwrap();
    disk.fill();
    fs::remove_file(spare).unwrap();
}

fn kept(cluster: &Cluster) -> Vec<PathBuf> {
    let paths = fs::read_dir(cluster.data_dir(2)).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.join("damage.txt").exists()).collect()
}

/// Damages member 2, and checks that it keeps its vote and its files, and that `doctor` gives the reason.
fn expect_wait(cluster: &Cluster, reason: &str) {
    let members = || cluster.call(0, "/v3/cluster/member/list", &json!({"linearizable": true}))["members"].clone();
    let before = (members(), kept(cluster));
    damage(&data_file(cluster, 2), BALANCE);
    cluster.wait_for_output(2, reason);
    let (_, report, _) = revgate(&["doctor", "--json", &format!("--endpoint=http://{}", cluster.addresses[2])]);
    assert!(report.contains("The repair waits"), "{report}");
    assert_eq!((members(), kept(cluster)), before);
}

#[test]
#[ignore = "mounts file systems: .ci/run cluster"]
fn a_member_whose_disk_is_nearly_full_deletes_only_dispensable_files() {
    // Nothing proves that the others have the writes of files that do not open.
    let (mut cluster, disk) = with_volume_after("", |cluster| {
        cluster.wait_for_file(2);
        cluster.stop(2);
        fs::File::options().write(true).open(data_file(cluster, 2)).unwrap().set_len(9_000).unwrap();
        cluster.spawn(2);
        cluster.expect_repair(2, "truncated");
        cluster.stop(2);
        cluster.start_all();
    });
    let only_copy = kept(&cluster).remove(0);
    fill_nearly(&disk);
    damage(&data_file(&cluster, 2), BALANCE);
    cluster.expect_repair(2, "the value does not match");
    cluster.expect_three_equal_voters();
    assert_eq!(Vec::from_iter(kept(&cluster).into_iter().filter(|dir| dir.join("snap/db").exists())), [only_copy]);
}

#[test]
#[ignore = "mounts file systems: .ci/run cluster"]
fn a_member_whose_disk_cannot_hold_the_data_of_the_leader_keeps_its_files() {
    let (mut cluster, disk) = with_volume("");
    cluster.stop(2);
    (0..20).for_each(|number| _ = cluster.put(0, &number.to_string(), &"y".repeat(1_000_000)));
    (0..2).for_each(|member| cluster.wait_for_file(member));
    damage(&data_file(&cluster, 2), "account");
    disk.fill();
    cluster.spawn(2);
    cluster.wait_for_output(2, "more free space");
    assert_eq!(kept(&cluster).len(), 0);
    fs::remove_file(disk.ballast()).unwrap();
    cluster.expect_repair(2, "has a wrong key");
}

#[test]
#[ignore = "mounts file systems: .ci/run cluster"]
fn a_member_whose_disk_is_mounted_below_its_data_dir_keeps_its_vote() {
    for path in ["member", "member/wal"] {
        let (mut cluster, _disk) = with_volume(path);
        expect_wait(&cluster, "is a mount point");
        cluster.stop(1);
        cluster.put(0, "the damaged member", "still votes");
    }
}
