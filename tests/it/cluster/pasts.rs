//! Members whose data is intact, but has another past, and the advice for their operators.

use std::{fs, os::unix::fs::symlink, path::PathBuf};

use serde_json::json;

use super::{
    damage::{BALANCE, bank, copy_dir, damage, data_file},
    harness::{Cluster, WAIT_MAX, number, try_call},
};
use crate::{
    files::revgate,
    support::{Server, binary, wait_until},
};

const SHORT_LOG: &[&str] = &["--snapshot-count=100", "--snapshot-catchup-entries=10"];

impl Cluster {
    fn endpoint(&self, member: usize) -> String {
        format!("--endpoint=http://{}", self.addresses[member])
    }

    /// Waits until a member stays out, and until `doctor` on it and on another member reports these texts.
    fn expect_conflict(&mut self, member: usize, texts: &[&str]) {
        self.wait_for_output(member, "this member has another past, and stays out");
        for asked in [member, (member + 1) % 3] {
            wait_until("the report of both sides", WAIT_MAX, || {
                let (code, report, _) = revgate(&["doctor", "--json", &self.endpoint(asked)]);
                (code != 0 && texts.iter().all(|text| report.contains(text))).then_some(())
            });
        }
        assert_eq!(self.client(member).get("/readyz").unwrap().status, 503);
        assert_eq!(fs::read_dir(self.data_dir(member)).unwrap().count(), 1);
    }

    /// Returns the first command in the log of a member that begins with `program`, without that word.
    fn advised_command(&self, member: usize, program: &str) -> Vec<String> {
        let output = self.members[&member].output();
        let command = output.split_once(&format!("`{program} ")).unwrap().1.split_once('`').unwrap().0;
        command.split(' ').map(Into::into).collect()
    }

    fn term(&self) -> i64 {
        number(&self.status(self.leader())["raftTerm"])
    }

    fn moved_data_dir(&self, member: usize) -> PathBuf {
        self.data_dir(member).with_extension("moved")
    }

    /// Moves the data dirs of the stopped members away, runs `snapshot restore` for each, and starts them.
    fn restore_all(&mut self, arguments: &[&str]) {
        (0..3).for_each(|member| fs::rename(self.data_dir(member), self.moved_data_dir(member)).unwrap());
        for member in 0..3 {
            let mut flags = self.identity_flags(member);
            flags.push(format!("--data-dir={}", self.data_dir(member).display()));
            let flags = Vec::from_iter(flags.iter().map(String::as_str));
            let (code, _, error) = revgate(&[&["snapshot", "restore"], arguments, &flags].concat());
            assert_eq!(code, 0, "{error}");
        }
        self.start_all();
    }

    /// Follows the advice to keep the data of the majority.
    fn keep_majority(&mut self, member: usize) {
        let command = [self.advised_command(member, "revgate"), vec![self.endpoint((member + 1) % 3)]].concat();
        let command = Vec::from_iter(command.iter().map(String::as_str).chain(["--command-timeout=60s"]));
        assert_eq!(revgate(&command).0, 0);
        self.kill(member);
        self.flags.push("--rejoin".into());
        self.start_all();
        self.expect_three_equal_voters();
    }
}

/// Returns a cluster whose members 1 and 2 have lost the key `lost`, which only the stopped member 0 has.
fn with_lost_writes(flags: &[&str]) -> Cluster {
    with_writes_lost_after(flags, |cluster| (0..2).for_each(|member| cluster.stop(member)))
}

/// Like [`with_lost_writes`]. `end` ends the members 0 and 1, which both have the key then.
fn with_writes_lost_after(flags: &[&str], end: fn(&mut Cluster)) -> Cluster {
    let mut cluster = bank(flags);
    let old = cluster.dir.path().join("old");
    cluster.stop(1);
    copy_dir(&cluster.data_dir(1), &old);
    cluster.start_all();
    cluster.stop(2);
    (0..10).for_each(|_| _ = cluster.put(0, "lost", "value"));
    end(&mut cluster);
    fs::rename(cluster.data_dir(1), cluster.dir.path().join("newer")).unwrap();
    fs::rename(&old, cluster.data_dir(1)).unwrap();
    (1..3).for_each(|member| cluster.spawn(member));
    (0..20).for_each(|_| _ = cluster.put(1, "new", "value"));
    cluster
}

/// Like [`with_lost_writes`], but both sides have written in the same term, unless an election has needed two terms.
fn with_repeated_term(flags: &[&str], new_writes: usize) -> Cluster {
    let mut cluster = bank(flags);
    let old = cluster.dir.path().join("old");
    (0..3).for_each(|member| cluster.kill(member));
    copy_dir(&cluster.data_dir(1), &old);
    (0..2).for_each(|member| cluster.spawn(member));
    (0..10).for_each(|_| _ = cluster.put(0, "lost", "value"));
    let term = cluster.term();
    (0..2).for_each(|member| cluster.wait_for_file(member));
    (0..2).for_each(|member| cluster.kill(member));
    fs::rename(cluster.data_dir(1), cluster.dir.path().join("newer")).unwrap();
    fs::rename(&old, cluster.data_dir(1)).unwrap();
    (1..3).for_each(|member| cluster.spawn(member));
    while cluster.term() < term {
        cluster.elect(3 - cluster.leader());
    }
    (0..new_writes).for_each(|_| _ = cluster.put(1, "new", "value"));
    cluster
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_data_dir_from_before_a_restore_does_not_take_over_the_restored_cluster() {
    let mut cluster = bank(&[]);
    let (file, old) = (cluster.dir.path().join("backup").display().to_string(), cluster.dir.path().join("old"));
    assert!(revgate(&["snapshot", "save", &file, &format!("--endpoint=http://{}", cluster.addresses[0])]).0 == 0);
    // The old data dir gets a higher term and a longer log.
    for _ in 0..3 {
        cluster.stop(cluster.leader());
        cluster.start_all();
        cluster.put(2, "discarded", "value");
    }
    (0..3).for_each(|member| cluster.stop(member));
    copy_dir(&cluster.data_dir(2), &old);
    cluster.restore_all(&[&file]);
    wait_until("the lineage", WAIT_MAX, || {
        cluster.members.values().find_map(|all| all.output().find("raised the feature"))
    });
    cluster.put(0, "acknowledged", "value");
    cluster.assert_equal();
    cluster.stop(2);
    fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    fs::rename(&old, cluster.data_dir(2)).unwrap();
    cluster.spawn(2);
    cluster.expect_conflict(2, &["m2 has 2 keys, revision", "m0 has 2 keys, revision", ", last change 20"]);
    cluster.keep_majority(2);
    assert_eq!([cluster.get(2, "acknowledged"), cluster.get(2, "discarded")], ["value", ""]);
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_member_with_writes_that_the_majority_has_lost_stays_out_and_can_become_the_cluster() {
    stays_out_and_becomes_the_cluster(with_lost_writes(SHORT_LOG));
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_repeated_term_does_not_hide_lost_writes_from_a_member_with_a_shorter_log() {
    stays_out_and_becomes_the_cluster(with_repeated_term(SHORT_LOG, 20));
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_repeated_term_does_not_hide_lost_writes_from_a_member_with_a_longer_log() {
    stays_out_and_becomes_the_cluster(with_repeated_term(SHORT_LOG, 3));
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_repeated_term_does_not_hide_lost_writes_from_a_member_without_a_log() {
    let mut cluster = with_repeated_term(&[], 3);
    fs::remove_dir_all(cluster.data_dir(0).join("member/wal")).unwrap();
    cluster.spawn(0);
    cluster.wait_for_output(0, "To keep the data of m0");
    (0..20).for_each(|_| _ = cluster.put(1, "new", "value"));
    cluster.wait_for_output(0, "this member has another past, and stays out: it has 2 keys");

    // A forced start needs the log.
    cluster.wait_for_output(0, "restore its member/snap/db on all members");
    (0..3).for_each(|member| cluster.kill(member));
    let file = cluster.moved_data_dir(0).join("member/snap/db");
    cluster.restore_all(&[file.to_str().unwrap()]);
    assert_eq!([cluster.get(1, "lost"), cluster.get(1, "new")], ["value", ""]);
    cluster.expect_three_equal_voters();
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn lost_writes_in_a_data_file_with_a_damaged_value_can_be_restored() {
    let mut cluster = with_lost_writes(&[]);
    damage(&data_file(&cluster, 0), BALANCE);
    cluster.spawn(0);
    cluster.wait_for_output(0, "restore its member/snap/db on all members");
    (0..3).for_each(|member| cluster.kill(member));

    let (file, unused) = (data_file(&cluster, 0), cluster.dir.path().join("unused"));
    let (code, _, error) = revgate(&[
        "snapshot",
        "restore",
        file.to_str().unwrap(),
        "--skip-log-check",
        "--data-dir",
        unused.to_str().unwrap(),
    ]);
    assert!(code != 0 && error.contains("--skip-hash-check"), "{error}");

    let file = cluster.moved_data_dir(0).join("member/snap/db");
    cluster.restore_all(&[file.to_str().unwrap(), "--skip-log-check", "--skip-hash-check"]);
    assert_eq!([cluster.get(1, "lost"), cluster.get(1, "new")], ["value", ""]);
    // The manual warns that the damaged value now counts as correct.
    assert_eq!(cluster.get(1, "account"), "jalance=1000");
    cluster.expect_three_equal_voters();
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_snapshot_does_not_overwrite_writes_that_its_history_lacks() {
    let mut cluster = with_lost_writes(SHORT_LOG);
    cluster.forget_entries_and_digests();
    keeps_lost_writes_through_a_repair(cluster, "differs from that of the leader");
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_snapshot_without_a_history_does_not_overwrite_data_with_another_digest() {
    let mut cluster = with_lost_writes(&[]);
    cluster.forget_entries_and_history();
    // A repair could begin before the leader sends its snapshot.
    cluster.flags.push("--auto-repair=false".into());
    cluster.spawn(0);
    cluster.wait_for_output(0, "the follower keeps its files until its repair");
    cluster.kill(0);
    cluster.flags.pop();
    keeps_lost_writes_through_a_repair(cluster, "differs from that of the");
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_member_that_is_only_behind_installs_a_snapshot() {
    let mut cluster = bank(SHORT_LOG);
    for forget in [Cluster::forget_entries_and_digests, Cluster::forget_entries_and_history] {
        cluster.stop(0);
        forget(&mut cluster);
        cluster.start_all();
        cluster.wait_for_output(0, "installed a snapshot");
        cluster.expect_three_equal_voters();
        assert!(!cluster.members[&0].output().contains("found damage"));
    }
}

/// Ways in which the members 1 and 2 lose the entries that the stopped member 0 needs.
impl Cluster {
    /// Needs [`SHORT_LOG`].
    fn forget_entries_and_digests(&mut self) {
        (0..30).for_each(|_| _ = self.put(1, "new", "value"));
        (1..3).for_each(|member| self.wait_for_file(member));
        (1..3).for_each(|member| self.stop(member));
        (1..3).for_each(|member| self.spawn(member));
    }

    fn forget_entries_and_history(&mut self) {
        let first_segment = |member| self.data_dir(member).join("member/wal/0000000000000000-0000000000000000.wal");
        wait_until("the purge", WAIT_MAX, || {
            let revision = self.put(1, "new", &String::from_iter((0..60_000).map(|_| fastrand::alphanumeric())));
            try_call(&mut self.client(1), "/v3/kv/compaction", &json!({"revision": revision}));
            (1..3).all(|member| !first_segment(member).exists()).then_some(())
        });
    }
}

fn keeps_lost_writes_through_a_repair(mut cluster: Cluster, cause: &str) {
    cluster.put(1, "new", "value");
    cluster.spawn(0);
    cluster.expect_repair(0, cause);
    cluster.expect_three_equal_voters();
    let mut dirs = fs::read_dir(cluster.data_dir(0)).unwrap().map(|entry| entry.unwrap().path());
    let kept = dirs.find(|dir| dir.join("damage.txt").exists()).unwrap();
    assert!(!kept.join("dispensable").exists());
    let (file, copy) = (kept.join("snap/db"), cluster.dir.path().join("copy"));
    let (code, _, error) = revgate(&[
        "snapshot",
        "restore",
        file.to_str().unwrap(),
        "--skip-log-check",
        "--data-dir",
        copy.to_str().unwrap(),
    ]);
    assert_eq!(code, 0, "{error}");
    let reader = Server::start(&copy);
    assert_eq!(reader.client().get("/kv/lost").unwrap().status, 200);
}

fn stays_out_and_becomes_the_cluster(mut cluster: Cluster) {
    cluster.spawn(0);
    cluster.expect_conflict(0, &["m0 has 2 keys", "m1 has 2 keys", "start m0 with --force-new-cluster"]);
    // The snapshot that the leader would now send no longer shows the difference.
    cluster.kill(0);
    (0..400).for_each(|_| _ = cluster.put(1, "new", "value"));
    cluster.spawn(0);
    cluster.expect_conflict(0, &["m0 has 2 keys"]);

    (0..3).for_each(|member| cluster.kill(member));
    (1..3)
        .for_each(|member| fs::rename(cluster.data_dir(member), cluster.dir.path().join(member.to_string())).unwrap());
    cluster.flags.push("--force-new-cluster".into());
    cluster.spawn(0);
    assert_eq!([cluster.get(0, "lost"), cluster.get(0, "new")], ["value", ""]);
    cluster.stop(0);
    cluster.flags.pop();
    for member in 0..3 {
        cluster.spawn(member);
        cluster.wait_for_probe(member, "/readyz");
    }
    cluster.expect_three_equal_voters();
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_member_with_lost_writes_returns_by_itself_with_the_other_copy_of_them() {
    returns_with_the_other_copy(with_lost_writes(&[]));
    returns_with_the_other_copy(with_repeated_term(&[], 20));
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_member_with_lost_writes_returns_with_a_copy_that_has_them_only_in_its_log() {
    returns_with_the_other_copy(with_writes_lost_after(&["--backend-batch-interval=1h"], |cluster| {
        cluster.kill(1);
        cluster.stop(0);
    }));
}

fn returns_with_the_other_copy(mut cluster: Cluster) {
    cluster.spawn(0);
    cluster.expect_conflict(0, &["m0 has 2 keys"]);
    (1..3).for_each(|member| cluster.kill(member));
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    fs::rename(cluster.dir.path().join("newer"), cluster.data_dir(1)).unwrap();
    cluster.spawn(1);
    assert_eq!(cluster.get(0, "lost"), "value");
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn lost_writes_in_files_that_do_not_open_are_not_dispensable() {
    for has_data_file in [true, false] {
        let mut cluster = with_lost_writes(&[]);
        if has_data_file {
            fs::remove_dir_all(cluster.data_dir(0).join("member/wal")).unwrap();
            cluster.spawn(0);
            cluster.wait_for_output(0, "this member has another past, and stays out: it has 2 keys");
            cluster.keep_majority(0);
        } else {
            fs::File::options().write(true).open(data_file(&cluster, 0)).unwrap().set_len(9_000).unwrap();
            cluster.spawn(0);
            cluster.expect_repair(0, "may hold the only copy");
        }
        let dirs = Vec::from_iter(fs::read_dir(cluster.data_dir(0)).unwrap().map(|entry| entry.unwrap().path()));
        assert!(dirs.len() == 2 && dirs.iter().all(|dir| !dir.join("dispensable").exists()), "{dirs:?}");
    }
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn under_the_name_etcd_a_removed_member_stays_out_until_it_is_added() {
    let mut cluster = Cluster::new(4, &[]);
    let link = cluster.dir.path().join("etcd");
    symlink(binary(), &link).unwrap();
    (cluster.program, cluster.size) = (Some(link.into()), 3);
    cluster.start_all();
    cluster.put(0, "account", BALANCE);
    // No member was ever removed, so the new one needs no command.
    cluster.size = 4;
    cluster.start_all();
    assert_eq!(revgate(&["member", "del", "m3", &cluster.endpoint(0), "--command-timeout=60s"]).0, 0);
    let mut command = Vec::new();
    for state in ["auto", "existing"] {
        cluster.members.remove(&3);
        fs::remove_dir_all(cluster.data_dir(3)).unwrap();
        cluster.flags = vec![format!("--initial-cluster-state={state}")];
        cluster.spawn(3);
        cluster.wait_for_output(3, "the cluster does not list this member");
        command = cluster.advised_command(3, "etcdctl");
        assert_eq!(cluster.members.remove(&3).unwrap().wait().code(), Some(1));
    }
    cluster.expect_three_equal_voters();
    assert_eq!(command[..4], ["member", "add", "m3", "--peer-urls"]);
    cluster.call(0, "/v3/cluster/member/add", &json!({"peerURLs": [command[4]]}));
    cluster.start_all();
    // The cluster still lists a member that has only lost its disk.
    cluster.kill(2);
    fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    cluster.start_all();
    assert_eq!([cluster.get(2, "account"), cluster.get(3, "account")], [BALANCE; 2]);
}
