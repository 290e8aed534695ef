//! What a member tells the tools that watch its log.

use serde_json::json;

use super::harness::{Cluster, WAIT_MAX};
use crate::support::wait_until;

const READY: &str = "ready to serve client requests";

#[test]
fn a_member_reports_that_it_is_ready_only_with_a_quorum() {
    let mut cluster = Cluster::start(3, &[]);
    (0..3).for_each(|member| cluster.kill(member));
    let link = cluster.dir.path().join("etcd");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_revgate"), &link).unwrap();
    cluster.program = Some(link.into());
    cluster.spawn(0);
    cluster.wait_for_probe(0, "/livez");
    assert_eq!(cluster.status(0).get("leader"), None);
    assert!(!cluster.members[&0].output().contains(READY));
    cluster.spawn(1);
    cluster.wait_for_output(0, READY);
}

#[test]
fn a_transfer_and_a_clean_stop_log_no_warning() {
    // A busy machine must not cause a real loss of the leader.
    let mut cluster = Cluster::start(3, &["--election-timeout=3000", "--warning-unary-request-duration=1m"]);
    let leader = cluster.leader();
    let successor = (leader + 1) % 3;
    let marks = [0, 1, 2].map(|member| cluster.members[&member].output().len());
    let target = json!({"targetID": cluster.status(successor)["header"]["member_id"]});
    cluster.call(leader, "/v3/maintenance/transfer-leadership", &target);
    let stopping = cluster.members.get_mut(&successor).unwrap();
    stopping.terminate();
    assert!(wait_until("the end of the member", WAIT_MAX, || stopping.exit_status()).success());
    cluster.put(leader, "key", "value");
    for (member, mark) in marks.into_iter().enumerate() {
        let output = cluster.members[&member].output();
        assert!(!output[mark..].contains("WARN") && !output[mark..].contains("ERROR"), "{}", &output[mark..]);
    }
}
