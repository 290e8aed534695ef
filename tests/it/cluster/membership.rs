//! Operations that change the members of a cluster while a client writes.

use std::{
    collections::BTreeSet,
    fs,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use serde_json::json;

use super::harness::{Cluster, WAIT_MAX, text, try_call};
use crate::{
    files::revgate,
    support::{Client, base64, wait_until},
};

/// Interval between two writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(2);

/// A client that writes new keys until it is dropped. After an error, it uses the next member.
pub(super) struct Writer {
    acknowledged: Arc<Mutex<Vec<(String, Instant)>>>,
}

impl Writer {
    pub(super) fn start(cluster: &Cluster) -> Writer {
        let acknowledged = Arc::new(Mutex::new(Vec::new()));
        let (shared, addresses) = (Arc::downgrade(&acknowledged), cluster.addresses.clone());
        thread::spawn(move || {
            let (mut member, mut client) = (0, Client::new(addresses[0]));
            while let Some(acknowledged) = shared.upgrade() {
                let key = format!("k{:x}", fastrand::u64(..));
                if try_call(&mut client, "/v3/kv/put", &json!({"key": base64(&key)})).is_some() {
                    acknowledged.lock().unwrap().push((key, Instant::now()));
                } else {
                    member = (member + 1) % addresses.len();
                    client = Client::new(addresses[member]);
                }
                thread::sleep(WRITE_INTERVAL);
            }
        });
        Writer { acknowledged }
    }

    /// Waits for more writes, and returns the number of all acknowledged writes.
    pub(super) fn progress(&self) -> usize {
        let count = || self.acknowledged.lock().unwrap().len();
        let before = count();
        wait_until("writes", WAIT_MAX, || Some(count()).filter(|count| *count > before + 20))
    }

    /// Runs a step, checks that all members have all acknowledged writes, and prints the longest pause of the writes.
    pub(super) fn step(&self, name: &str, cluster: &mut Cluster, step: impl FnOnce(&mut Cluster)) {
        let first = self.progress() - 1;
        step(cluster);
        self.progress();
        let writes = self.acknowledged.lock().unwrap().clone();
        for member in cluster.members.keys() {
            let all = cluster.call(*member, "/v3/kv/range", &json!({"key": base64("k"), "range_end": base64("l")}));
            let stored: BTreeSet<_> = all["kvs"].as_array().unwrap().iter().map(|pair| text(&pair["key"])).collect();
            assert!(
                writes.iter().all(|(key, _)| key.is_empty() || stored.contains(key)),
                "{name}: member {member} has lost a write"
            );
        }
        // The lock stops the client, so that the members reach the same revision.
        let _stopped = self.acknowledged.lock().unwrap();
        cluster.assert_equal();
        let list = cluster.run(&["member", "ls"]);
        assert_eq!((list.matches("voter").count(), list.matches("learner").count()), (cluster.size, 0), "{list}");
        let pause = writes[first..].windows(2).map(|pair| pair[1].1 - pair[0].1).max().unwrap();
        println!("cluster: {name}: {} writes so far, longest pause {} ms", writes.len(), pause.as_millis());
    }
}

impl Cluster {
    /// Runs a command against the first running member, and returns its output.
    fn run(&self, arguments: &[&str]) -> String {
        let endpoint = format!("--endpoint=http://{}", self.addresses[*self.members.keys().next().unwrap()]);
        let (code, output, errors) = revgate(&[arguments, &[&endpoint, "--command-timeout=60s"]].concat());
        assert_eq!(code, 0, "{arguments:?}: {errors}");
        output
    }

    fn wipe(&mut self, member: usize) {
        self.kill(member);
        fs::remove_dir_all(self.data_dir(member)).unwrap();
    }

    fn wait_for_removal(&mut self, member: usize, exit_code: i32) {
        self.wait_for_output(member, "member was removed from the cluster");
        assert_eq!(self.members.remove(&member).unwrap().wait().code(), Some(exit_code));
    }

    /// Removes the first two of three members.
    pub(super) fn shrink_to_one(&mut self) {
        self.run(&["member", "retain", "m2"]);
        (0..2).for_each(|member| self.wait_for_removal(member, 0));
        self.size = 1;
    }

    fn restore(&self, member: usize, file: &str) {
        let mut flags = self.identity_flags(member);
        flags.push(format!("--data-dir={}", self.data_dir(member).display()));
        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        assert_eq!(revgate(&[&["snapshot", "restore", file], &flags[..]].concat()).0, 0);
    }

    /// Loses the quorum, and recovers from the member with the newest log.
    fn force_new_cluster(&mut self) {
        self.members.clear();
        let last_entry = |member: &usize| {
            let (_, output, _) = revgate(&["inspect", "--json", self.data_dir(*member).to_str().unwrap()]);
            let entry = &serde_json::from_str::<serde_json::Value>(&output).unwrap()["lastLogEntry"];
            (entry["term"].as_u64().unwrap(), entry["index"].as_u64().unwrap())
        };
        let survivor = (0..3).max_by_key(last_entry).unwrap();
        fs::remove_dir_all(self.data_dir((survivor + 1) % 3)).unwrap();
        self.flags.push(format!("--force-new-cluster=m{survivor}"));
        self.spawn(survivor);
        self.wait_for_probe(survivor, "/readyz");
        self.spawn((survivor + 1) % 3);
        self.wait_for_output((survivor + 1) % 3, "restart the member without --force-new-cluster");
        self.stop(survivor);
        *self.flags.last_mut().unwrap() = "--rejoin".into();
        self.spawn(survivor);
        self.wait_for_probe(survivor, "/readyz");
        self.start_all();
    }
}

#[test]
#[ignore = "takes a minute: .ci/run cluster"]
fn a_day_of_operations_loses_no_acknowledged_write() {
    let mut cluster = Cluster::new(5, &[]);
    cluster.size = 3;
    cluster.start_all();
    let (writer, backup) = (Writer::start(&cluster), cluster.dir.path().join("backup").display().to_string());
    writer.step("grow from 3 to 5", &mut cluster, |cluster| {
        cluster.size = 5;
        cluster.start_all();
    });
    let saved = writer.progress();
    cluster.run(&["snapshot", "save", &backup]);
    writer.step("replace the leader with an empty disk", &mut cluster, |cluster| {
        let leader = cluster.leader();
        let id = cluster.status(leader)["header"]["member_id"].clone();
        cluster.wipe(leader);
        cluster.start_all();
        assert_ne!(cluster.status(leader)["header"]["member_id"], id);
    });
    writer.step("lose 2 of 5 and remove them", &mut cluster, |cluster| {
        (3..5).for_each(|member| cluster.kill(member));
        cluster.run(&["member", "retain", "m0", "m1", "m2"]);
        cluster.spawn(4);
        cluster.wait_for_removal(4, 1);
        cluster.size = 3;
    });
    writer.step("force a new cluster", &mut cluster, Cluster::force_new_cluster);
    writer.step("restore a snapshot", &mut cluster, |cluster| {
        (0..3).for_each(|member| cluster.wipe(member));
        (0..3).for_each(|member| cluster.restore(member, &backup));
        // The restore discards the writes after the snapshot.
        writer.acknowledged.lock().unwrap()[saved..].iter_mut().for_each(|(key, _)| key.clear());
        cluster.flags.clear();
        cluster.start_all();
    });
    writer.step("shrink to 1", &mut cluster, Cluster::shrink_to_one);
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_member_that_joins_a_restored_cluster_gets_all_data() {
    let mut cluster = Cluster::new(2, &[]);
    cluster.size = 1;
    cluster.start_all();
    cluster.put(0, "key", "saved");
    let backup = cluster.dir.path().join("backup").display().to_string();
    cluster.run(&["snapshot", "save", &backup]);
    cluster.wipe(0);
    cluster.restore(0, &backup);
    cluster.start_all();
    cluster.run(&["member", "add", "http://localhost:1"]);
    cluster.run(&["member", "update", "http://localhost:1", &cluster.peer_urls[1]]);

    // The new member crashes after it has got its id, and before it has got any data.
    (cluster.size, cluster.flags) = (2, vec!["--initial-cluster-state=existing".into()]);
    cluster.flags.push("--listen-peer-urls=http://127.0.0.1:0".into());
    cluster.spawn(1);
    cluster.wait_for_output(1, "waiting for the first snapshot");
    assert!(!cluster.members[&1].output().contains("ready to serve"));
    cluster.kill(1);
    cluster.run(&["member", "del", &cluster.peer_urls[1]]);
    *cluster.flags.last_mut().unwrap() = "--rejoin".into();
    cluster.start_all();
    assert_eq!(cluster.get(1, "key"), "saved");

    // A member that is restored alone waits while another member has data.
    cluster.wipe(0);
    (cluster.size, cluster.flags) = (1, Vec::new());
    cluster.restore(0, &backup);
    cluster.size = 2;
    cluster.spawn(0);
    cluster.wait_for_output(0, "only this one was restored");
    cluster.wipe(1);
    cluster.start_all();
    assert_eq!(cluster.get(1, "key"), "saved");
    cluster.assert_equal();
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn reads_continue_while_the_leader_becomes_the_sole_voter() {
    for _ in 0..3 {
        // A read that waited for the lease of the leader would exceed the request timeout.
        let cluster = Cluster::start(2, &["--election-timeout=10000"]);
        let leader = cluster.leader();
        let removal = json!({"ID": cluster.status(1 - leader)["header"]["member_id"]});
        // A slow link keeps a heartbeat in flight.
        cluster.network.rate.store(20_000, Relaxed);
        let (mut client, is_removed) = (cluster.client(leader), AtomicBool::new(false));
        thread::scope(|scope| {
            scope.spawn(|| {
                while !is_removed.load(Relaxed) {
                    assert_eq!(client.request("GET", "/kv/absent", b"").unwrap().status, 404);
                }
            });
            let response = try_call(&mut cluster.client(leader), "/v3/cluster/member/remove", &removal);
            is_removed.store(true, Relaxed);
            assert!(response.is_some(), "the member was not removed");
        });
    }
}
