//! Upgrades from a released program and back, while a client writes.

use std::{
    env,
    ffi::OsString,
    fs,
    net::{SocketAddr, TcpListener},
    process::Command,
    time::Instant,
};

use serde_json::{Value, json};

use super::{
    harness::{Cluster, WAIT_MAX, number, try_call},
    membership::Writer,
};
use crate::{
    files::revgate,
    support::{base64, wait_until},
};

/// Feature level of the released program.
const RELEASED_LEVEL: u64 = 10;

fn released() -> OsString {
    env::var_os("REVGATE_OLD_BINARY").expect("REVGATE_OLD_BINARY names a released program")
}

impl Cluster {
    fn start_released(size: usize) -> Cluster {
        let mut cluster = Cluster::new(size, &[]);
        cluster.program = Some(released());
        cluster.start_all();
        cluster
    }

    /// Starts the released program on the recorded cluster of an older release, whose level it then holds. The listener
    /// keeps other tests away from the recorded addresses.
    fn start_recorded(commit: &str) -> (Cluster, TcpListener) {
        let mut cluster = Cluster::new(3, &[]);
        let archive = format!("{}/tests/released/releases/{commit}/cluster.tar.gz", env!("CARGO_MANIFEST_DIR"));
        assert!(Command::new("tar").args(["-xzf", &archive]).current_dir(&cluster.dir).status().unwrap().success());
        let recorded: Value =
            serde_json::from_slice(&fs::read(cluster.dir.path().join("expected.json")).unwrap()).unwrap();
        for member in 0..3 {
            let mut flags = recorded["members"][format!("m{member}")].as_array().unwrap().iter();
            let peer = flags.find_map(|flag| flag.as_str()?.strip_prefix("--listen-peer-urls=http://")).unwrap();
            let peer: SocketAddr = peer.parse().unwrap();
            cluster.peer_urls[member] = format!("http://{peer}");
            cluster.addresses[member] = SocketAddr::new(peer.ip(), peer.port() - 1);
        }
        let lock_address = (cluster.addresses[0].ip(), cluster.addresses[0].port() + 2);
        let lock = wait_until("the recorded addresses", WAIT_MAX, || TcpListener::bind(lock_address).ok());
        cluster.program = Some(released());
        (0..3).for_each(|member| cluster.spawn(member));
        cluster.open_to_all();
        cluster.start_all();
        (cluster, lock)
    }

    /// Ends the alarms and the authentication of a recorded cluster.
    fn open_to_all(&self) {
        let login = self.call(0, "/v3/auth/authenticate", &json!({"name": "root", "password": "password of root"}));
        let mut client = self.client(0);
        client.set_token(login["token"].as_str().map(str::to_owned));
        wait_until("no authentication", WAIT_MAX, || try_call(&mut client, "/v3/auth/disable", &json!({})));
        for alarm in self.call(0, "/v3/maintenance/alarm", &json!({}))["alarms"].as_array().into_iter().flatten() {
            let disarm = json!({"action": "DEACTIVATE", "memberID": alarm["memberID"], "alarm": alarm["alarm"]});
            self.call(0, "/v3/maintenance/alarm", &disarm);
        }
    }

    /// Restarts a member with the released or the current program.
    fn restart(&mut self, member: usize, is_old: bool) {
        self.stop(member);
        self.program = is_old.then(released);
        self.start_all();
        let running = fs::read(format!("/proc/{}/exe", self.members[&member].process_id())).unwrap();
        assert_eq!(running == fs::read(released()).unwrap(), is_old, "the old and the new program must differ");
    }

    /// Like [`restart`](Self::restart), and lets the member lead.
    fn switch(&mut self, member: usize, is_old: bool) {
        self.restart(member, is_old);
        self.elect(member);
        let output = self.members[&member].output();
        assert!(!output.contains("waiting for the first snapshot"), "member {member} has given up its files");
    }

    fn command(&self, arguments: &[&str]) -> (i32, String, String) {
        revgate(&[arguments, &[&format!("--endpoint=http://{}", self.addresses[0]), "--command-timeout=60s"]].concat())
    }

    fn upgrade_status(&self) -> Value {
        serde_json::from_str::<Value>(&self.command(&["status", "--json"]).1).unwrap()["upgrade"].take()
    }

    /// Upgrades all members, rolls them back, upgrades them again, and ends the hold.
    fn upgrade_with_rollback(&mut self, writer: &Writer) {
        let size = self.size;
        for (name, is_old) in [("upgrade", false), ("roll back", true), ("upgrade again", false)] {
            writer.step(&format!("{size} members: {name}"), self, |cluster| {
                for member in 0..size {
                    cluster.switch(member, is_old);
                    writer.progress();
                }
            });
            assert_eq!(self.upgrade_status()["feature_level"], RELEASED_LEVEL, "{name}");
        }
        writer.step("finish", self, |cluster| {
            let (code, _, errors) = cluster.command(&["upgrade", "finish"]);
            assert_eq!((code, &cluster.upgrade_status()["is_held"]), (0, &json!(false)), "{errors}");
        });
    }
}

#[test]
#[ignore = "needs a released program: .ci/run upgrade"]
fn an_upgrade_and_its_rollback_lose_no_acknowledged_write() {
    for size in [3, 1] {
        let mut cluster = Cluster::start_released(size);
        let writer = Writer::start(&cluster);
        cluster.upgrade_with_rollback(&writer);
        if size > 1 {
            writer.step("shrink to 1", &mut cluster, Cluster::shrink_to_one);
        }
    }
}

#[test]
#[ignore = "needs a released program: .ci/run upgrade"]
fn an_upgrade_and_its_rollback_keep_every_lease() {
    const TTL: i64 = 3_600;
    let (mut cluster, mut leases) = (Cluster::start_released(3), Vec::new());
    for (name, is_old) in [("upgrade", false), ("roll back", true), ("upgrade again", false), ("finish", false)] {
        if name == "finish" {
            assert_eq!(cluster.command(&["upgrade", "finish"]).0, 0);
        }
        for member in 0..3 {
            let (key, began) = (base64(format!("{name}/{member}")), Instant::now());
            let id = cluster.call(member, "/v3/lease/grant", &json!({"TTL": TTL}))["ID"].take();
            cluster.call(member, "/v3/kv/put", &json!({"key": key, "lease": id}));
            leases.push((id, key, began));
            cluster.switch(member, is_old);
            for (id, key, began) in &leases {
                let lease = cluster.call(member, "/v3/lease/timetolive", &json!({"ID": id, "keys": true}));
                assert_eq!((number(&lease["grantedTTL"]), &lease["keys"]), (TTL, &json!([key])), "{name}");
                // The response rounds down.
                let least = TTL - began.elapsed().as_secs() as i64 - 1;
                assert!(number(&lease["TTL"]) >= least, "{name}: {lease} has less than {least} s");
            }
        }
    }
    assert_eq!(cluster.upgrade_status()["feature_level"], revgate::testing::FEATURE_LEVEL);
}

#[test]
#[ignore = "needs a released program: .ci/run upgrade"]
fn a_cluster_that_the_release_holds_at_a_lower_level_upgrades_and_rolls_back() {
    for (commit, held_level) in [("71d319f", 9), ("84c466f", 2)] {
        let (mut cluster, _lock) = Cluster::start_recorded(commit);
        let writer = Writer::start(&cluster);
        writer.progress();
        assert_eq!(cluster.upgrade_status()["feature_level"], held_level);
        writer.step(&format!("level {held_level}: write to an upgraded follower"), &mut cluster, |cluster| {
            cluster.elect(1);
            cluster.restart(0, false);
            cluster.put(0, "first write", "to this release");
            assert_eq!(cluster.upgrade_status()["feature_level"], RELEASED_LEVEL);
        });
        cluster.upgrade_with_rollback(&writer);
    }
}

#[test]
#[ignore = "needs a released program: .ci/run upgrade"]
fn a_hold_outlasts_a_restart_and_ends_with_a_command_that_says_so() {
    const DAY_SECS: u64 = 86_400;
    let mut cluster = Cluster::start_released(1);
    let left = |cluster: &Cluster| cluster.upgrade_status()["hold_left_seconds"].as_u64().unwrap();
    cluster.switch(0, false);
    let before = wait_until("the hold passes", WAIT_MAX, || Some(left(&cluster)).filter(|left| *left < DAY_SECS - 2));
    cluster.switch(0, false);
    assert!((DAY_SECS / 2..=before).contains(&left(&cluster)));
    assert!(cluster.command(&["status"]).1.contains("the way back to the previous release stays open for 23 h"));
    assert_eq!(cluster.command(&["quota", "set", "a/", "--keys", "1"]).0, 0);
    assert_eq!(cluster.upgrade_status()["is_held"], true);
    cluster.flags.push("--force-new-cluster".into());
    cluster.switch(0, false);
    cluster.wait_for_output(0, "ends the hold of an upgrade");
    assert_eq!(cluster.upgrade_status()["is_held"], false);
}

#[test]
#[ignore = "needs a released program: .ci/run upgrade"]
fn copies_and_long_transactions_wait_for_the_end_of_the_hold() {
    let mut cluster = Cluster::start_released(1);
    let revision = cluster.put(0, "a/x", "1");
    let transactions = [
        json!({"do": [{"copy": "a/", "to": "b/"}]}),
        json!({"if": [{"key": "a/", "unchanged_since": revision}], "do": [{"put": "c", "value": ""}]}),
        json!({"do": vec![json!({"delete": "c"}); 129]}),
    ];
    let statuses = |cluster: &Cluster| {
        transactions.each_ref().map(|txn| cluster.client(0).post("/kv", txn.to_string()).unwrap().status)
    };
    cluster.switch(0, false);
    assert_eq!(statuses(&cluster), [400; 3]);
    cluster.switch(0, true);
    assert_eq!(cluster.put(0, "after the rollback", ""), revision + 1);
    cluster.switch(0, false);
    assert_eq!(cluster.command(&["upgrade", "finish"]).0, 0);
    assert_eq!(statuses(&cluster), [200; 3]);
}

#[test]
#[ignore = "needs a released program: .ci/run upgrade"]
fn an_upgraded_store_is_refused_by_its_feature_level_even_after_a_kill() {
    let mut cluster = Cluster::start(1, &["--backend-batch-interval=60s"]);
    let value = "compressible".repeat(1_000);
    cluster.put(0, "key", &value);
    cluster.kill(0);
    cluster.program = Some(released());
    cluster.spawn(0);
    cluster.wait_for_output(0, "failed to start");
    let output = cluster.members[&0].output();
    assert!(output.contains("install the newer version again"), "{output}");

    wait_until("the end", WAIT_MAX, || cluster.members.get_mut(&0).unwrap().exit_status());
    cluster.members.remove(&0);
    cluster.program = None;
    cluster.start_all();
    assert_eq!(cluster.get(0, "key"), value);
}

#[test]
fn a_new_store_starts_at_the_highest_level() {
    let cluster = Cluster::start(1, &[]);
    wait_until("the level", WAIT_MAX, || {
        (cluster.upgrade_status()["feature_level"] == revgate::testing::FEATURE_LEVEL).then_some(())
    });
    assert!(!cluster.members[&0].output().contains("way back"));
}
