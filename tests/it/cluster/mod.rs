//! Tests of clusters of real processes.

mod compression;
mod damage;
mod faults;
mod harness;
mod held;
#[path = "../../../src/service/tests/history.rs"]
#[allow(dead_code, reason = "shared with the simulation")]
mod history;
mod jumps;
mod load;
mod membership;
mod network;
mod pasts;
mod signals;
mod slow;
mod status;
mod times;
mod upgrade;
mod usage;
mod volumes;

use std::{fs, thread};

use serde_json::json;

use self::harness::{Cluster, WAIT_MAX, number, try_call};
use crate::{
    files::revgate,
    support::{base64, wait_until},
    tls::{authority, sign},
};

#[test]
fn every_member_serves_clients_and_any_one_may_die() {
    let mut cluster = Cluster::start(3, &[]);
    for round in 0..9 {
        cluster.put(round % 3, "key", &round.to_string());
        assert_eq!(cluster.get((round + 1) % 3, "key"), round.to_string());
    }
    let leader = cluster.leader();
    let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
    let lease = cluster.call(first, "/v3/lease/grant", &json!({"TTL": 600}))["ID"].clone();
    let lock = cluster.call(second, "/v3/lock/lock", &json!({"name": base64("lock"), "lease": lease}));
    cluster.kill(leader);
    cluster.put(first, "key", "after");
    for member in [first, second] {
        assert_eq!(cluster.call(member, "/v3/lease/keepalive", &json!({"ID": lease}))["result"]["TTL"], "600");
        assert_eq!(
            cluster.call(member, "/v3/lease/timetolive", &json!({"ID": lease, "keys": true}))["keys"][0],
            lock["key"]
        );
    }
    wait_until("a finding", WAIT_MAX, || {
        cluster.client(cluster.leader()).get("/debug/pipeline").unwrap().text().find("follower_unreachable")
    });
    cluster.start_all();
    assert_eq!(cluster.get(leader, "key"), "after");
    cluster.assert_equal();
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_member_without_a_quorum_starts_and_serves_serializable_reads() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.put(0, "key", "value");
    let id = cluster.status(1)["header"]["member_id"].clone();
    // An empty label makes the name invalid, so it fails without a DNS server.
    cluster.call(0, "/v3/cluster/member/update", &json!({"ID": id, "peerURLs": ["http://no..name.invalid:1"]}));
    (0..3).for_each(|member| cluster.stop(member));
    cluster.spawn(0);
    assert_eq!(cluster.call(0, "/v3/kv/range", &json!({"key": base64("key"), "serializable": true}))["count"], "1");
    assert!(cluster.client(0).get("/health").unwrap().text().contains("RAFT NO LEADER"));
    cluster.spawn(2);
    cluster.put(0, "key", "next");
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_token_works_on_every_member_and_after_a_restart() {
    // The long election timeout keeps the leader on a busy machine, because these requests cannot be repeated.
    let mut cluster = Cluster::start(3, &["--bcrypt-cost=4", "--election-timeout=4000"]);
    let login = json!({"name": "root", "password": "secret"});
    cluster.call(0, "/v3/auth/user/add", &login);
    cluster.call(1, "/v3/auth/user/grant", &json!({"user": "root", "role": "root"}));
    cluster.call(2, "/v3/auth/enable", &json!({}));
    let put = |cluster: &Cluster, member, token: &str| {
        let mut client = cluster.client(member);
        client.set_token(Some(token.into()));
        client.post("/v3/kv/put", json!({"key": base64("key")}).to_string()).unwrap().status
    };
    let mut token = String::new();
    for round in 0..30 {
        token = cluster.call(round % 3, "/v3/auth/authenticate", &login)["token"].as_str().unwrap().into();
        assert_eq!(put(&cluster, (round + 1) % 3, &token), 200);
    }
    cluster.stop(0);
    cluster.start_all();
    assert_eq!([put(&cluster, 0, &token), put(&cluster, 0, "abcdefghijklmnop.5")], [200, 401]);
    let versions = [0, 1, 2].map(|member| {
        let mut client = cluster.client(member);
        client.set_token(Some(token.clone()));
        number(&try_call(&mut client, "/v3/kv/range", &json!({"key": base64("key")})).unwrap()["kvs"][0]["version"])
    });
    assert_eq!(versions, [31; 3]);
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_member_catches_up_by_snapshot_and_keeps_its_identity() {
    let mut cluster = Cluster::start(3, &[]);
    let (writer, away) = (cluster.leader(), (cluster.leader() + 1) % 3);
    let id = cluster.status(away)["header"]["member_id"].clone();
    let create = json!({"create_request": {"key": base64("key")}});
    let mut watch = cluster.client(away).open_lines("/v3/watch", &create.to_string());
    assert_eq!(watch.next_json()["result"]["created"], true);
    cluster.isolate(away);
    let revision = cluster.put(writer, "key", "missed");
    // These transactions fill the log, but not the data file.
    let filler = json!({"failure": [{"request_put": {"key": base64("unused"), "value": base64(crate::support::noise(100_000))}}]});
    for member in (0..3).filter(|member| *member != away) {
        let dir = cluster.data_dir(member).join("member/wal");
        let first = fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .filter(|path| path.extension().is_some_and(|end| end == "wal"))
            .min()
            .unwrap();
        wait_until("a purge", WAIT_MAX, || {
            try_call(&mut cluster.client(writer), "/v3/kv/txn", &filler).filter(|_| !first.exists())
        });
    }
    cluster.reconnect_with_loss();
    cluster.wait_for_output(away, "installed a snapshot");
    assert!(number(&watch.next_json()["result"]["events"][0]["kv"]["mod_revision"]) <= revision);
    cluster.put(away, "key", "after");
    cluster.kill(away);
    cluster.start_all();
    assert_eq!(cluster.status(away)["header"]["member_id"], id);
    cluster.assert_equal();
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn members_that_have_lost_their_data_neither_rejoin_nor_create_a_second_cluster() {
    let mut cluster = Cluster::start(3, &[]);
    (0..3).for_each(|member| cluster.kill(member));
    for member in [1, 2] {
        fs::remove_dir_all(cluster.data_dir(member)).unwrap();
        cluster.spawn(member);
        cluster.wait_for_output(member, "the first start needs all members");
    }
    cluster.spawn(0);
    (1..3).for_each(|member| cluster.wait_for_output(member, "etcdserver: no leader"));
    cluster.kill(1);
    cluster.flags.push("--initial-cluster-state=new".into());
    cluster.spawn(1);
    cluster.wait_for_output(1, "member m0 has recorded a different data dir for this member");
    assert_eq!(cluster.members.remove(&1).unwrap().wait().code(), Some(1));
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_snapshot_is_restored_into_a_new_cluster() {
    let old = Cluster::start(3, &[]);
    old.put(0, "key", "saved");
    old.assert_equal();
    let file = old.dir.path().join("backup").display().to_string();
    assert!(revgate(&["snapshot", "save", &file, &format!("--endpoint=http://{}", old.addresses[1])]).0 == 0);
    let restore = |cluster: &Cluster, member| {
        let mut flags = cluster.identity_flags(member);
        flags.push(format!("--data-dir={}", cluster.data_dir(member).display()));
        let arguments: Vec<&str> =
            ["snapshot", "restore", &file].into_iter().chain(flags.iter().map(String::as_str)).collect();
        assert!(revgate(&arguments).0 == 0);
    };
    let mut new = Cluster::new(3, &[]);
    (0..3).for_each(|member| restore(&new, member));
    new.start_all();
    new.put(1, "other", "value");
    assert_eq!(new.get(2, "key"), "saved");
    new.assert_equal();

    let mut mixed = Cluster::new(2, &[]);
    restore(&mixed, 0);
    (0..2).for_each(|member| mixed.spawn(member));
    wait_until("a refusal", WAIT_MAX, || {
        mixed.members.values().find_map(|member| member.output().find("has different initial data"))
    });
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn peers_need_an_allowed_certificate_and_load_new_ones() {
    let (mut cluster, ca) =
        (Cluster::new(3, &["--peer-cert-allowed-cn=peer", "--peer-cert-allowed-hostname=localhost"]), authority());
    let dir = cluster.dir.path().to_owned();
    cluster.peer_urls.iter_mut().for_each(|url| *url = url.replace("http", "https"));
    let files = [("cert", "m{}/cert.pem"), ("key", "m{}/key.pem"), ("trusted-ca", "ca.pem")];
    cluster.flags.extend(files.map(|(flag, file)| format!("--peer-{flag}-file={}", dir.join(file).display())));
    fs::write(dir.join("ca.pem"), ca.pem()).unwrap();
    for (member, identity) in [sign(&ca, "peer"), sign(&ca, "client"), sign(&authority(), "peer")].iter().enumerate() {
        fs::create_dir(cluster.data_dir(member)).unwrap();
        identity.write(&cluster.data_dir(member));
        cluster.spawn(member);
    }
    cluster.wait_for_output(0, "has no name in --peer-cert-allowed-cn");
    cluster.wait_for_output(0, "invalid peer certificate");
    (1..3).for_each(|member| sign(&ca, "peer").write(&cluster.data_dir(member)));
    cluster.start_all();
    cluster.put(2, "key", "value");
    cluster.assert_equal();
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn members_serve_while_all_of_them_defragment() {
    let mut cluster = Cluster::new(3, &["--reclaim-free-percent=0"]);
    cluster.allow_sync_delays();
    cluster.start_all();
    let revision = (0..40).map(|_| cluster.put(0, "key", &"x".repeat(500_000))).max();
    cluster.call(0, "/v3/kv/compaction", &json!({"revision": revision, "physical": true}));
    let size = |member, field| number(&cluster.status(member)[field]);
    let (before, held) = (size(0, "dbSize"), [0, 1, 2].map(|member| cluster.held_truncation(member)));
    let runs = [0, 1, 2].map(|member| {
        wait_until("the compaction", WAIT_MAX, || {
            (size(member, "dbSizeInUse") < size(member, "dbSize") - 15_000_000).then_some(())
        });
        fs::write(&held[member], "").unwrap();
        let mut client = cluster.client(member);
        thread::spawn(move || client.call("/v3/maintenance/defragment", &json!({})))
    });
    // Each defragmentation now lasts as long as the test wants, so nothing that waits for it can succeed.
    for file in &held {
        wait_until("a truncation", WAIT_MAX, || (fs::metadata(file).unwrap().len() > 0).then_some(()));
    }
    for round in 0..30 {
        cluster.put(round % 3, "other", &round.to_string());
        assert_eq!(cluster.get((round + 1) % 3, "other"), round.to_string());
    }
    assert!(!runs.iter().any(thread::JoinHandle::is_finished));
    held.iter().for_each(|file| fs::remove_file(file).unwrap());
    runs.into_iter().for_each(|run| drop(run.join().unwrap()));
    assert!(size(0, "dbSize") < before / 2);
    cluster.assert_equal();
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_former_lock_holder_cannot_write_under_its_lock() {
    let cluster = Cluster::start(3, &[]);
    // The first holder never renews its lease, so the second call returns when that lease has expired.
    let keys = [(0, 6), (1, 600)].map(|(member, ttl)| {
        let lease = cluster.call(member, "/v3/lease/grant", &json!({"TTL": ttl}))["ID"].clone();
        cluster.call(member, "/v3/lock/lock", &json!({"name": base64("lock"), "lease": lease}))["key"].clone()
    });
    let has_written = keys.map(|key| {
        let holds_lock = json!({"key": key, "target": "VERSION", "result": "GREATER", "version": 0});
        let txn = json!({"compare": [holds_lock], "success": [{"request_put": {"key": base64("key")}}]});
        cluster.call(0, "/v3/kv/txn", &txn)["succeeded"] == true
    });
    assert_eq!(has_written, [false, true]);
}

#[test]
fn without_the_strict_check_a_removal_may_cost_the_quorum() {
    let mut cluster = Cluster::start(3, &["--strict-reconfig-check=false"]);
    let leader = cluster.leader();
    let removed = json!({"ID": cluster.status((leader + 1) % 3)["header"]["member_id"]});
    cluster.kill((leader + 2) % 3);
    // The change cannot complete without the member that is down, so the response does not matter.
    let mut client = cluster.client(leader);
    let request = thread::spawn(move || try_call(&mut client, "/v3/cluster/member/remove", &removed));
    cluster.wait_for_output(leader, "although the others are no quorum");
    cluster.kill(leader);
    request.join().unwrap();
}
