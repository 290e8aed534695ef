//! Tests that all members have the same times of changes.

use std::{fs, time::Duration};

use serde_json::{Value, json};

use super::harness::Cluster;
use crate::support::wait_until;

const WAIT_MAX: Duration = Duration::from_secs(60);

#[test]
#[ignore = "starts a cluster: .ci/run cluster"]
fn times_are_equal_on_all_members_after_a_change_of_the_leader() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    for member in 0..3 {
        cluster.put(member, "key", "before");
    }
    cluster.kill(leader);
    let follower = (leader + 1) % 3;
    wait_until("a write with the new leader", WAIT_MAX, || {
        cluster.client(follower).request("PUT", "/kv/key", b"after").ok().filter(|response| response.status == 200)
    });
    cluster.start_all();
    let histories =
        [0, 1, 2].map(|member| cluster.client(member).get("/kv/key?history").unwrap().json()["history"].clone());
    assert!(histories.iter().all(|history| *history == histories[0]), "{histories:?}");
    let entries: &[Value] = histories[0].as_array().unwrap();
    let times = Vec::from_iter(entries.iter().rev().map(|entry| entry["time"].as_str().unwrap()));
    assert!(times.len() >= 4 && times.is_sorted() && times[0] < times[times.len() - 1], "{times:?}");
}

#[test]
#[ignore = "starts a cluster: .ci/run cluster"]
fn a_snapshot_has_the_times_of_values_from_before_the_compact_revision() {
    let mut cluster = Cluster::start(3, &[]);
    let [leader, follower] = [0, 1].map(|step| (cluster.leader() + step) % 3);
    cluster.put(leader, "key", "value");
    let entry = cluster.client(leader).get("/kv/key?meta").unwrap().json();
    assert!(entry["time"].is_string(), "{entry}");
    let revision = cluster.put(leader, "other", "value");
    cluster.call(leader, "/v3/kv/compaction", &json!({"revision": revision, "physical": true}));
    cluster.kill(follower);
    fs::remove_dir_all(cluster.data_dir(follower)).unwrap();
    cluster.start_all();
    cluster.wait_for_output(follower, "installed a snapshot");
    assert_eq!(cluster.client(follower).get("/kv/key?meta").unwrap().json(), entry);
}
