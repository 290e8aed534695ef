//! Tests of the bytes that members exchange for values that compress.

use std::fs;

use serde_json::{Value, json};

use super::harness::Cluster;
use crate::support::{base64, noise};

const VALUES: usize = 200;

/// Returns text that shrinks to about a quarter, like a pod.
fn pod(number: usize) -> String {
    let mut random = fastrand::Rng::with_seed(number as u64);
    (0..250)
        .map(|_| format!(r#""f:resources":{{".":{{}},"f:limits":{{}}}},"uid":"{:016x}","#, random.u64(..)))
        .collect()
}

fn id(cluster: &Cluster, member: usize) -> u64 {
    cluster.status(member)["header"]["member_id"].as_str().unwrap().parse().unwrap()
}

fn sent_bytes(cluster: &Cluster, from: usize, to: usize) -> f64 {
    cluster.client(from).metric(&format!(r#"etcd_network_peer_sent_bytes_total{{To="{:x}"}}"#, id(cluster, to)))
}

fn log_line(cluster: &Cluster, member: usize, message: &str) -> Value {
    let output = cluster.members[&member].output();
    serde_json::from_str(output.lines().find(|line| line.contains(message)).unwrap()).unwrap()
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn writes_and_snapshots_travel_compressed_and_a_new_member_reads_its_file_once() {
    let mut cluster = Cluster::start(3, &[]);
    let [leader, writer, other] = [0, 1, 2].map(|step| (cluster.leader() + step) % 3);
    let value_bytes = (VALUES * pod(0).len()) as f64;
    (0..VALUES).for_each(|number| _ = cluster.put(writer, &format!("pods/{number}"), &pod(number)));
    cluster.assert_equal();
    for (from, to) in [(writer, leader), (leader, other)] {
        let share = sent_bytes(&cluster, from, to) / value_bytes;
        assert!((0.1..0.35).contains(&share), "{share}");
    }

    cluster.kill(other);
    fs::remove_dir_all(cluster.data_dir(other)).unwrap();
    cluster.start_all();
    cluster.wait_for_output(other, "installed a snapshot");
    let output = cluster.members[&other].output();
    assert!(output.contains("receiving a snapshot") && output.contains(r#""is_read_again":false"#), "{output}");
    // The counters of both members also have the entries that the leader offers until it turns to a snapshot.
    cluster.wait_for_output(leader, "sent a snapshot");
    let snapshot_bytes = log_line(&cluster, leader, "sent a snapshot")["sent_bytes"].as_f64().unwrap();
    let share = snapshot_bytes / value_bytes;
    assert!((0.1..0.35).contains(&share), "{share}");
    let received = format!(r#"etcd_network_peer_received_bytes_total{{From="{:x}"}}"#, id(&cluster, leader));
    let received_bytes = cluster.client(other).metric(&received);
    assert!(received_bytes >= snapshot_bytes, "{received_bytes} of {snapshot_bytes}");

    let secret = base64(noise(20_000));
    cluster.call(writer, "/v3/kv/put", &json!({"key": base64("secret"), "value": secret}));
    assert_eq!(cluster.call(other, "/v3/kv/range", &json!({"key": base64("secret")}))["kvs"][0]["value"], secret);
    assert!(cluster.client(other).metric(&received) >= received_bytes + 20_000.0, "the new member goes on counting");
    assert_eq!(cluster.get(other, "pods/7"), pod(7));
    cluster.assert_equal();
}
