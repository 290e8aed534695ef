//! Upgrades from a released program and back, while a client writes.

use std::{env, ffi::OsString, fs};

use serde_json::{Value, json};

use super::{
    harness::{Cluster, WAIT_MAX},
    membership::Writer,
};
use crate::{files::revgate, support::wait_until};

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

    /// Restarts a member with the released or the current program, and lets it lead.
    fn switch(&mut self, member: usize, is_old: bool) {
        self.stop(member);
        self.program = is_old.then(released);
        self.start_all();
        let running = fs::read(format!("/proc/{}/exe", self.members[&member].process_id())).unwrap();
        assert_eq!(running == fs::read(released()).unwrap(), is_old, "the old and the new program must differ");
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
}

#[test]
#[ignore = "needs a released program: .ci/run upgrade"]
fn an_upgrade_and_its_rollback_lose_no_acknowledged_write() {
    for size in [3, 1] {
        let mut cluster = Cluster::start_released(size);
        let writer = Writer::start(&cluster);
        for (name, is_old) in [("upgrade", false), ("roll back", true), ("upgrade again", false)] {
            writer.step(&format!("{size} members: {name}"), &mut cluster, |cluster| {
                for member in 0..size {
                    cluster.switch(member, is_old);
                    writer.progress();
                }
            });
        }
        writer.step("finish", &mut cluster, |cluster| {
            let (code, _, errors) = cluster.command(&["upgrade", "finish"]);
            assert_eq!((code, &cluster.upgrade_status()["is_held"]), (0, &json!(false)), "{errors}");
        });
        if size > 1 {
            writer.step("shrink to 1", &mut cluster, Cluster::shrink_to_one);
        }
    }
}

#[test]
#[ignore = "needs a released program: .ci/run upgrade"]
fn a_hold_outlasts_a_restart_and_ends_with_a_command_that_says_so() {
    const DAY_SECS: u64 = 86_400;
    const QUOTAS_LEVEL: u64 = 7;
    let mut cluster = Cluster::start_released(1);
    let left = |cluster: &Cluster| cluster.upgrade_status()["hold_left_seconds"].as_u64().unwrap();
    cluster.switch(0, false);
    let before = wait_until("the hold passes", WAIT_MAX, || Some(left(&cluster)).filter(|left| *left < DAY_SECS - 2));
    cluster.switch(0, false);
    assert!((DAY_SECS / 2..=before).contains(&left(&cluster)));
    assert!(cluster.command(&["status"]).1.contains("the way back to the previous release stays open for 23 h"));
    let lacks_quotas = cluster.upgrade_status()["feature_level"].as_u64().unwrap() < QUOTAS_LEVEL;
    for warns in [lacks_quotas, false] {
        let (code, _, errors) = cluster.command(&["quota", "set", "a/", "--keys", "1"]);
        assert_eq!((code, errors.contains("this ends the way back")), (0, warns), "{errors}");
    }
    assert_eq!(cluster.upgrade_status()["is_held"], !lacks_quotas);
    cluster.flags.push("--force-new-cluster".into());
    cluster.switch(0, false);
    cluster.wait_for_output(0, "ends the hold of an upgrade");
    assert_eq!(cluster.upgrade_status()["is_held"], false);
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
    // The release with feature level 1 decodes the log before it checks the level.
    let is_first_release = released().to_string_lossy().ends_with("bb319e8");
    let reason = if is_first_release { "failed to decode" } else { "install the newer version again" };
    assert!(output.contains(reason), "{output}");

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
