//! The upgrade of a cluster from a released program, while a client writes.

use std::{env, fs};

use serde_json::json;

use super::{
    harness::{Cluster, WAIT_MAX, try_call},
    membership::Writer,
};
use crate::support::wait_until;

/// Upgrades one member after another. Rolls back the first one once, and lets members of both versions lead.
#[test]
#[ignore = "needs a released program: .ci/run upgrade"]
fn an_upgrade_loses_no_acknowledged_write() {
    let old = env::var_os("REVGATE_OLD_BINARY").expect("REVGATE_OLD_BINARY names a released program");
    let old_bytes = fs::read(&old).unwrap();
    let mut cluster = Cluster::new(3, &[]);
    cluster.program = Some(old.clone());
    cluster.start_all();
    let writer = Writer::start(&cluster);
    writer.step("upgrade", &mut cluster, |cluster| {
        for (member, is_old) in [(0, false), (0, true), (1, false), (2, false), (0, false)] {
            cluster.stop(member);
            cluster.program = is_old.then(|| old.clone());
            cluster.start_all();
            let running = fs::read(format!("/proc/{}/exe", cluster.members[&member].process_id())).unwrap();
            assert_eq!(running == old_bytes, is_old, "the old and the new program must differ");
            let target = json!({"targetID": cluster.status(member)["header"]["member_id"]});
            wait_until("a transfer", WAIT_MAX, || {
                try_call(&mut cluster.client(cluster.leader()), "/v3/maintenance/transfer-leadership", &target)
            });
            writer.progress();
            let output = cluster.members[&member].output();
            assert!(!output.contains("waiting for the first snapshot"), "member {member} has given up its files");
        }
    });
    writer.step("shrink to 1", &mut cluster, Cluster::shrink_to_one);
}
