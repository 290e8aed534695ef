//! Damaged files.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use revgate::testing::edit_records;
use serde_json::{Value, json};

use super::harness::{Cluster, WAIT_MAX, number, text, try_call};
use crate::{
    files::revgate,
    support::{base64, wait_until},
};

pub(super) const BALANCE: &str = "balance=1000";

pub(super) fn data_file(cluster: &Cluster, member: usize) -> PathBuf {
    cluster.data_dir(member).join("member/snap/db")
}

fn segment(dir: &Path) -> PathBuf {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|end| end == "wal")).min().unwrap()
}

/// Changes one bit in every copy of a text, as soon as the file contains it.
pub(super) fn damage(path: &Path, text: &str) {
    let (bytes, places) = wait_until(text, WAIT_MAX, || {
        let bytes = fs::read(path).unwrap();
        let places: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(text.as_bytes())).collect();
        (!places.is_empty()).then_some((bytes, places))
    });
    let file = fs::File::options().write(true).open(path).unwrap();
    places.into_iter().for_each(|at| file.write_all_at(&[bytes[at] ^ 8], at as u64).unwrap());
}

pub(super) fn copy_dir(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Changes the balance in a stopped member as another program would, so that no checksum shows it.
fn edit_balance(path: &Path, balance: &str) {
    let edit = |record: &[u8]| Some([record.strip_suffix(BALANCE.as_bytes())?, balance.as_bytes()].concat());
    edit_records(path, &edit).unwrap();
}

/// Starts three members whose files contain [`BALANCE`].
pub(super) fn bank(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(3, flags);
    cluster.put(0, "account", BALANCE);
    (0..3).for_each(|member| cluster.wait_for_file(member));
    cluster
}

impl Cluster {
    /// Waits until the data file of a member has all writes.
    pub(super) fn wait_for_file(&self, member: usize) {
        self.get(member, "account");
        self.call(member, "/v3/maintenance/defragment", &json!({}));
        self.call(member, "/v3/maintenance/hash", &json!({}));
    }

    fn alarms(&self, member: usize) -> Vec<Value> {
        let response = self.call(member, "/v3/maintenance/alarm", &json!({"action": "GET"}));
        response["alarms"].as_array().cloned().unwrap_or_default()
    }

    /// Waits for the end of a repair, and checks that the member never returns another balance.
    pub(super) fn expect_repair(&mut self, member: usize, cause: &str) {
        let read = json!({"key": base64("account"), "serializable": true});
        wait_until("the repair", WAIT_MAX, || {
            assert!(self.members.get_mut(&member).unwrap().is_alive(), "{}", self.members[&member].output());
            if let Some(response) = try_call(&mut self.client(member), "/v3/kv/range", &read) {
                assert_eq!(text(&response["kvs"][0]["value"]), BALANCE);
            }
            self.members[&member].output().contains("repaired this member").then_some(())
        });
        let entries = fs::read_dir(self.data_dir(member)).unwrap();
        let notes: Vec<_> =
            entries.flat_map(|entry| fs::read_to_string(entry.unwrap().path().join("damage.txt"))).collect();
        assert!(notes.iter().any(|note| note.contains(cause)), "{notes:?}");
        assert!(!self.members[&member].output().contains("snapshot restore"));
        self.wait_for_probe(member, "/readyz");
        assert_eq!(self.get(member, "account"), BALANCE);
    }

    pub(super) fn expect_three_equal_voters(&self) {
        self.put(0, "after", "repair");
        let members = self.call(0, "/v3/cluster/member/list", &json!({"linearizable": true}))["members"].clone();
        let voters = members.as_array().unwrap().iter().filter(|member| member["isLearner"] != true);
        assert_eq!((voters.count(), self.alarms(0)), (3, Vec::new()), "{members}");
        self.assert_equal();
    }
}

#[test]
fn a_leader_that_reads_a_damaged_value_repairs_itself() {
    let mut cluster = bank(&[]);
    let leader = cluster.leader();
    cluster.put(leader, "later", "write");
    cluster.wait_for_file(leader);
    damage(&data_file(&cluster, leader), BALANCE);
    cluster.expect_repair(leader, "the value does not match its checksum");
    cluster.expect_three_equal_voters();
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_follower_that_compares_a_damaged_value_in_a_transaction_does_not_diverge() {
    let mut cluster = bank(&[]);
    let (leader, follower) = (cluster.leader(), (cluster.leader() + 1) % 3);
    cluster.put(leader, "later", "write");
    cluster.wait_for_file(follower);
    damage(&data_file(&cluster, follower), BALANCE);
    let compare = json!({"key": base64("account"), "target": "VALUE", "value": base64(BALANCE)});
    let pay = json!({"request_put": {"key": base64("paid"), "value": base64("yes")}});
    cluster.call(leader, "/v3/kv/txn", &json!({"compare": [compare], "success": [pay]}));
    cluster.wait_for_output(follower, "repairing this member");
    cluster.expect_repair(follower, "the value does not match its checksum");
    assert_eq!(cluster.get(follower, "paid"), "yes");
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn each_damage_of_a_stopped_member_is_repaired_and_only_proven_copies_are_deleted() {
    // These flags would make an empty member fail, and would create a second cluster.
    let mut cluster = bank(&["--initial-cluster-state=new"]);
    let (file, log) = (data_file(&cluster, 0), cluster.data_dir(0).join("member/wal"));
    let damages: [(&str, &dyn Fn()); 5] = [
        ("damaged at offset", &|| damage(&segment(&log), BALANCE)),
        ("the value does not match", &|| damage(&file, BALANCE)),
        ("has a wrong key", &|| damage(&file, "account")),
        ("truncated", &|| fs::File::options().write(true).open(&file).unwrap().set_len(9_000).unwrap()),
        ("log is missing", &|| fs::remove_dir_all(&log).unwrap()),
    ];
    for (cause, damage) in damages {
        cluster.stop(0);
        damage();
        cluster.size = 1;
        cluster.spawn(0);
        cluster.size = 3;
        cluster.expect_repair(0, cause);
    }
    cluster.expect_three_equal_voters();
    let dirs = fs::read_dir(cluster.data_dir(0)).unwrap().map(|entry| entry.unwrap().path());
    let notes = Vec::from_iter(dirs.flat_map(|dir| fs::read_to_string(dir.join("damage.txt"))));
    let count = |text: &str| notes.iter().filter(|note| note.contains(text)).count();
    // Files that do not show their past may hold the only copy of a write.
    assert_eq!(
        (count("truncated"), count("the value does not match"), count("log is missing")),
        (1, 0, 1),
        "{notes:?}"
    );
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn the_scrubber_finds_damage_that_no_client_reads() {
    let mut cluster = Cluster::new(3, &["--corrupt-check-time=200ms"]);
    cluster.flags.push(format!("--wal-dir={}/log{{}}", cluster.dir.path().display()));
    cluster.start_all();
    cluster.put(0, "account", BALANCE);
    cluster.put(0, "unread", "forgotten");
    cluster.put(0, "newest", "entry");
    (0..3).for_each(|member| cluster.wait_for_file(member));
    damage(&data_file(&cluster, 1), "forgotten");
    cluster.expect_repair(1, "the value does not match");
    damage(&segment(&cluster.dir.path().join("log2")), "forgotten");
    cluster.expect_repair(2, "damaged at offset");
    fs::rename(cluster.data_dir(1), cluster.dir.path().join("gone")).unwrap();
    wait_until("a second repair", WAIT_MAX, || cluster.members[&1].output().matches("repaired this").nth(1).map(drop));
    cluster.expect_three_equal_voters();
    let metrics = cluster.client(0).get("/metrics").unwrap().text();
    assert!(metrics.contains("revgate_damaged 0") && !metrics.contains("revgate_scrub_completed_timestamp_seconds 0"));
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_running_member_whose_files_are_removed_gets_them_back() {
    let mut cluster = bank(&[]);
    fs::rename(cluster.data_dir(1).join("member"), cluster.dir.path().join("gone")).unwrap();
    cluster.expect_repair(1, "was removed");
    cluster.kill(1);
    cluster.start_all();
    cluster.expect_three_equal_voters();
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn without_the_automatic_repair_a_damaged_member_serves_nothing_and_its_advice_works() {
    let mut cluster = bank(&["--auto-repair=false"]);
    cluster.put(0, "other", "value");
    cluster.stop(1);
    damage(&data_file(&cluster, 1), BALANCE);
    cluster.spawn(1);
    cluster.wait_for_probe(1, "/livez");
    let read = json!({"key": base64("other"), "serializable": true}).to_string();
    assert!(cluster.client(1).post("/v3/kv/range", read).unwrap().text().contains("corrupt cluster"));
    assert_eq!(cluster.client(1).get("/readyz").unwrap().status, 503);
    cluster.put(0, "others", "continue");
    cluster.kill(1);
    damage(&segment(&cluster.data_dir(1).join("member/wal")), BALANCE);
    cluster.spawn(1);
    cluster.wait_for_output(1, "start this member without --auto-repair=false");
    assert!(!cluster.members[&1].output().contains("snapshot restore"));
    assert_eq!(cluster.members.remove(&1).unwrap().wait().code(), Some(1));
    assert_eq!(fs::read_dir(cluster.data_dir(1)).unwrap().count(), 1);
    cluster.flags.clear();
    cluster.spawn(1);
    cluster.expect_repair(1, "damaged at offset");
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn two_damaged_members_raise_the_alarm_and_follow_the_intact_one_after_the_manual_steps() {
    let mut cluster = bank(&["--rejoin"]);
    (1..3).for_each(|member| cluster.stop(member));
    (1..3).for_each(|member| damage(&data_file(&cluster, member), BALANCE));
    (1..3).for_each(|member| cluster.spawn(member));
    wait_until("two alarms", WAIT_MAX, || (cluster.alarms(0).len() == 2).then_some(()));
    assert_eq!(cluster.get(0, "account"), BALANCE);
    (1..3).for_each(|member| assert_eq!(fs::read_dir(cluster.data_dir(member)).unwrap().count(), 1));

    (0..3).for_each(|member| cluster.stop(member));
    cluster.flags.push("--force-new-cluster".into());
    cluster.spawn(0);
    cluster.put(0, "alarms", "are gone");
    cluster.stop(0);
    cluster.flags.pop();
    cluster.spawn(0);
    for member in 1..3 {
        cluster.spawn(member);
        cluster.wait_for_probe(member, "/readyz");
        assert_eq!(cluster.get(member, "account"), BALANCE);
    }
    cluster.expect_three_equal_voters();
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn the_leader_reports_a_follower_that_has_lost_acknowledged_entries() {
    let mut cluster = bank(&["--election-timeout=4000"]);
    let (leader, old) = (cluster.leader(), cluster.dir.path().join("old"));
    let follower = (leader + 1) % 3;
    let reversions = |cluster: &Cluster| {
        let metrics = cluster.client(leader).get("/metrics").unwrap().text();
        number(&metrics.split("\nrevgate_follower_log_reversions_total ").nth(1).unwrap().lines().next().into())
    };
    cluster.stop(follower);
    copy_dir(&cluster.data_dir(follower), &old);
    cluster.start_all();
    (0..5).for_each(|_| _ = cluster.put(follower, "key", "value"));
    cluster.stop(follower);
    assert_eq!(reversions(&cluster), 0);
    fs::remove_dir_all(cluster.data_dir(follower)).unwrap();
    fs::rename(&old, cluster.data_dir(follower)).unwrap();
    cluster.start_all();
    cluster.wait_for_output(leader, "follower has lost entries that it had acknowledged");
    assert_eq!(reversions(&cluster), 1);
    cluster.expect_three_equal_voters();
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_differing_member_that_starts_before_the_quorum_answers_no_linearizable_request() {
    let mut cluster = bank(&[]);
    (0..3).for_each(|member| cluster.stop(member));
    edit_balance(&data_file(&cluster, 0), "balance=9000");
    cluster.spawn(0);
    cluster.wait_for_probe(0, "/livez");
    (1..3).for_each(|member| cluster.spawn(member));
    let compare = json!({"key": base64("account"), "target": "VALUE", "value": base64("balance=9000")});
    let pay = json!({"compare": [compare], "success": [{"request_put": {"key": base64("paid")}}]});
    std::thread::scope(|scope| {
        scope.spawn(|| assert_ne!(cluster.call(0, "/v3/kv/txn", &pay)["succeeded"], true));
        assert_eq!(cluster.get(0, "account"), BALANCE);
    });
    cluster.expect_repair(0, "differs from that of");
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_cluster_that_is_forced_from_one_of_three_different_members_has_no_alarm() {
    let mut cluster = bank(&[]);
    (0..3).for_each(|member| cluster.stop(member));
    (1..3).for_each(|member| edit_balance(&data_file(&cluster, member), &format!("balance=200{member}")));
    (0..3).for_each(|member| cluster.spawn(member));
    wait_until("three alarms", WAIT_MAX, || (cluster.alarms(0).len() == 3).then_some(()));
    (0..3).for_each(|member| cluster.stop(member));
    cluster.flags.push("--force-new-cluster".into());
    cluster.spawn(0);
    cluster.wait_for_probe(0, "/readyz");
    cluster.put(0, "alarms", "are gone");
    assert_eq!(cluster.get(0, "account"), BALANCE);
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn the_repair_begins_when_the_missing_member_returns() {
    // The missing member stops before it has any entry.
    let mut cluster = Cluster::new(3, &["--election-timeout=4000"]);
    (0..3).for_each(|member| cluster.spawn(member));
    (0..3).for_each(|member| cluster.wait_for_output(member, "opened the log"));
    (0..3).for_each(|member| cluster.kill(member));
    cluster.flags.clear();
    (0..2).for_each(|member| cluster.spawn(member));
    cluster.put(0, "account", BALANCE);
    cluster.wait_for_file(1);
    cluster.stop(1);
    damage(&data_file(&cluster, 1), BALANCE);
    cluster.spawn(1);
    cluster.wait_for_output(1, "the repair waits");
    cluster.put(0, "the damaged member", "still votes");
    cluster.spawn(2);
    cluster.expect_repair(1, "the value does not match");
    cluster.expect_three_equal_voters();
}

#[test]
fn a_single_member_refuses_only_the_damaged_key_and_its_advice_works() {
    let mut cluster = Cluster::start(1, &["--scrub-interval=200ms"]);
    cluster.put(0, "account", BALANCE);
    cluster.put(0, "other", "value");
    cluster.stop(0);
    damage(&data_file(&cluster, 0), BALANCE);
    let (file, restored) = (data_file(&cluster, 0).display().to_string(), cluster.dir.path().join("restored"));
    let (code, report, _) = revgate(&["check", &file]);
    assert!(code == 1 && report.contains(r#"key "account""#), "{report}");
    assert_ne!(revgate(&["snapshot", "restore", &file, "--data-dir", restored.to_str().unwrap()]).0, 0);

    cluster.start_all();
    cluster.wait_for_output(0, "write or delete these keys again, and compact");
    assert!(cluster.members[&0].output().contains(r#""keys":"[\"account\"]""#));
    let compare = json!({"key": base64("account"), "target": "VALUE", "value": base64(BALANCE)});
    for (path, body) in [("range", json!({"key": base64("account")})), ("txn", json!({"compare": [compare]}))] {
        let refusal = cluster.client(0).post(&format!("/v3/kv/{path}"), body.to_string()).unwrap().json();
        assert!(refusal["code"] == 15 && refusal["message"].as_str().unwrap().contains("account"), "{refusal}");
    }
    let (backup, endpoint) = (format!("{file}.backup"), format!("--endpoint=http://{}", cluster.addresses[0]));
    assert_ne!(revgate(&["snapshot", "save", &backup, &endpoint]).0, 0);
    cluster.kill(0);
    cluster.start_all();
    assert_eq!(cluster.get(0, "other"), "value");

    let revision = cluster.put(0, "account", "balance=0");
    cluster.call(0, "/v3/kv/compaction", &json!({"revision": revision, "physical": true}));
    wait_until("a clean scrub", WAIT_MAX, || {
        cluster.client(0).get("/metrics").unwrap().text().find("revgate_damaged 0")
    });
    assert_eq!(revgate(&["snapshot", "save", &backup, &endpoint]).0, 0);
}

#[test]
fn a_single_member_stops_when_a_file_is_removed() {
    for file in ["member/snap/db", "member/wal"] {
        let mut cluster = Cluster::start(1, &[]);
        cluster.put(0, "key", "value");
        fs::rename(cluster.data_dir(0).join(file), cluster.dir.path().join("gone")).unwrap();
        cluster.wait_for_output(0, "found damage");
        assert_eq!(cluster.members.remove(&0).unwrap().wait().code(), Some(1));
    }
}
