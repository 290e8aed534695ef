//! Tests that usage, quotas and recent writers are the same on all members.

use std::{fs, thread};

use serde_json::{Value, json};

use super::harness::{Cluster, WAIT_MAX, try_call};
use crate::{
    support::{Client, base64, wait_until},
    usage::{Model, read, row},
};

/// Sets a quota. Repeats the request, because a busy test machine can cause an election at any time.
fn set_quota(cluster: &Cluster, member: usize, prefix: &str, limits: &Value) {
    wait_until("a quota", WAIT_MAX, || {
        let response =
            cluster.client(member).request("PUT", &format!("/quota/{prefix}"), limits.to_string().as_bytes());
        response.ok().filter(|response| response.status == 200)
    });
}

/// Writes a value of this size until it is accepted or refused. Returns true if a quota refused it.
fn is_refused(client: &mut Client, key: &str, bytes: usize) -> bool {
    wait_until(key, WAIT_MAX, || match client.request("PUT", &format!("/kv/{key}"), &vec![b'v'; bytes]).ok()?.status {
        200 | 201 => Some(false),
        507 => Some(true),
        _ => None,
    })
}

/// Isolates a follower during `change`, and lets it catch up by a snapshot. `change` gets another member. Returns the
/// follower.
fn miss_and_install_snapshot(cluster: &Cluster, change: impl FnOnce(usize)) -> usize {
    let writer = cluster.leader();
    let away = (writer + 1) % 3;
    let installs = || cluster.members[&away].output().matches("installed a snapshot").count();
    let installs_before = installs();
    cluster.isolate(away);
    change(writer);
    // These transactions fill the log, but change no key.
    let filler = json!({"failure": [{"request_put": {"key": base64("unused"), "value": base64(crate::support::noise(100_000))}}]});
    let newest_segments = Vec::from_iter((0..3).filter(|member| *member != away).map(|member| {
        let files = fs::read_dir(cluster.data_dir(member).join("member/wal")).unwrap().map(|file| file.unwrap().path());
        files.filter(|path| path.extension().is_some_and(|end| end == "wal")).max().unwrap()
    }));
    wait_until("a purge", WAIT_MAX, || {
        let is_purged = newest_segments.iter().all(|segment| !segment.exists());
        try_call(&mut cluster.client(writer), "/v3/kv/txn", &filler).filter(|_| is_purged)
    });
    cluster.reconnect_with_loss();
    wait_until("a snapshot", WAIT_MAX, || (installs() > installs_before).then_some(()));
    away
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn usage_equals_a_model_on_all_members_after_restarts_kills_and_a_snapshot() {
    let (mut cluster, mut model) = (Cluster::start(3, &[]), Model::new(3, true));
    let check = |cluster: &Cluster, model: &Model| (0..3).for_each(|member| model.check(&mut cluster.client(member)));
    for member in 0..3 {
        model.run(&mut cluster.client(member), 40);
        check(&cluster, &model);
        if member == 1 {
            cluster.stop(member);
        } else {
            cluster.kill(member);
        }
        model.run(&mut cluster.client((member + 1) % 3), 20);
        cluster.start_all();
        check(&cluster, &model);
    }
    let away = miss_and_install_snapshot(&cluster, |writer| model.run(&mut cluster.client(writer), 60));
    check(&cluster, &model);
    model.run(&mut cluster.client(away), 40);
    check(&cluster, &model);
    (0..3).for_each(|member| cluster.kill(member));
    cluster.start_all();
    check(&cluster, &model);
    cluster.assert_equal();
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn concurrent_writers_on_all_members_cannot_exceed_a_quota() {
    let cluster = &Cluster::start(3, &[]);
    // Each key has 2,000 bytes with its name.
    for (folder, field, limit) in [("a/", "keys", 100), ("b/", "bytes", 200_000)] {
        set_quota(cluster, 0, folder, &json!({field: limit}));
        let used = |member| read(&mut cluster.client(member), &format!("/kv/{folder}?usage"))[field].as_u64().unwrap();
        thread::scope(|scope| {
            let writers = Vec::from_iter((0..9).map(|writer| {
                scope.spawn(move || {
                    let mut client = cluster.client(writer % 3);
                    assert!((0..=100).any(|key| is_refused(&mut client, &format!("{folder}{writer}-{key:03}"), 1993)));
                })
            }));
            while !writers.iter().all(|writer| writer.is_finished()) {
                (0..3).for_each(|member| assert!(used(member) <= limit));
            }
        });
        assert_eq!([0, 1, 2].map(used), [limit; 3]);
    }
    cluster.assert_equal();
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn a_snapshot_replaces_the_quotas_of_a_member() {
    let mut cluster = Cluster::start(3, &[]);
    set_quota(&cluster, 0, "old/", &json!({"keys": 0}));
    (0..3).for_each(|member| assert!(is_refused(&mut cluster.client(member), "old/key", 0)));
    let away = miss_and_install_snapshot(&cluster, |writer| {
        wait_until("a deleted quota", WAIT_MAX, || {
            cluster.client(writer).request("DELETE", "/quota/old/", b"").ok().filter(|response| response.status == 404)
        });
        set_quota(&cluster, writer, "new/", &json!({"keys": 1}));
        cluster.put(writer, "new/first", "");
    });
    let check = |cluster: &Cluster| {
        let mut client = cluster.client(away);
        let quotas = read(&mut client, "/quota")["quotas"].clone();
        assert!(row(&quotas, "old/").is_none() && row(&quotas, "new/").is_some(), "{quotas}");
        assert_eq!(["old/key", "new/second"].map(|key| is_refused(&mut client, key, 0)), [false, true]);
        cluster.assert_equal();
    };
    check(&cluster);
    cluster.kill(away);
    cluster.start_all();
    check(&cluster);
}

#[test]
#[ignore = "takes several seconds: .ci/run cluster"]
fn every_member_counts_the_writes_through_the_others() {
    let cluster = Cluster::start(3, &[]);
    for member in 0..3 {
        let (folder, observer) = (format!("m{member}/"), (member + 1) % 3);
        wait_until("a writer", WAIT_MAX, || {
            cluster.put(member, &format!("{folder}key"), "value");
            row(&read(&mut cluster.client(observer), "/debug/usage")["writers"], &folder).map(drop)
        });
        // The write takes hours to pay off. It is also refused if it was repeated after a lost response.
        set_quota(&cluster, member, &folder, &json!({"bytes_per_second": 1}));
        is_refused(&mut cluster.client(member), &format!("{folder}large"), 100_000);
        let mut client = cluster.client(observer);
        assert_eq!(read(&mut client, &format!("/kv/{folder}?usage"))["keys"], 2);
        assert!(is_refused(&mut client, &format!("{folder}small"), 0));
    }
}
