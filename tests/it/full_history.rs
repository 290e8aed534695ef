//! Tests of a store that fills with history, with and without `--compact-before-full`.

use std::{collections::BTreeSet, process::Command, thread, time::Duration};

use serde_json::{Value, json};

use crate::{
    files::revgate,
    full_disk::SmallDisk,
    support::{Client, Server, base64, is_omitted, wait_until},
};

const FLAG: &str = "--compact-before-full";
const KEEP_ALL: &str = "--compact-before-full=false";
const QUOTA: &str = "--quota-backend-bytes=4MiB";
/// Flag for a long request timeout, because a busy machine delays compactions.
const LONG_TIMEOUT: &str = "--election-timeout=20000";
const DELETED: &str = "deleted the oldest history";
const TIMED_OUT: &str = "no compaction freed the disk";
const WAIT_MAX: Duration = Duration::from_secs(60);

fn put(client: &mut Client, key: usize, bytes: usize) -> Result<(), Value> {
    let body = format!(r#"{{"key":"{}","value":"{}"}}"#, base64(key.to_string()), "dnZ2".repeat(bytes / 3));
    let answer = client.post("/v3/kv/put", body).unwrap();
    if answer.status == 200 { Ok(()) } else { Err(answer.json()) }
}

/// Writes to `keys` keys in turn, and returns the first refusal.
fn fill(client: &mut Client, keys: usize) -> Value {
    (0..2_000).find_map(|number| put(client, number % keys, 100_000).err()).unwrap()
}

fn is_readable(client: &mut Client, revision: usize) -> bool {
    let body = json!({"key": base64("none"), "revision": revision});
    client.post("/v3/kv/range", body.to_string()).unwrap().status == 200
}

#[test]
fn a_new_store_compacts_by_default_also_after_a_restart_and_a_restore() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let [data, file, restored] = ["data", "backup", "restored"].map(|name| dir.path().join(name).display().to_string());
    let overfill = |data_dir: &str| {
        let server = Server::start_with(data_dir.as_ref(), &[QUOTA, LONG_TIMEOUT]);
        (0..100).for_each(|_| put(&mut server.client(), 0, 100_000).unwrap());
        server
    };
    overfill(&data).kill();
    let server = overfill(&data);
    assert_eq!(revgate(&["snapshot", "save", &file, &format!("--endpoint=http://{}", server.address())]).0, 0);
    assert_eq!(revgate(&["snapshot", "restore", &file, "--data-dir", &restored]).0, 0);
    overfill(&restored);
}

#[test]
fn a_store_of_the_last_release_keeps_its_whole_history() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/releases/8086ecc/stopped.tar.gz");
    assert!(Command::new("tar").arg("-xzf").arg(archive).current_dir(&dir).status().unwrap().success());
    let server = Server::start_with(&dir.path().join("default"), &[QUOTA, "--upgrade-hold=0s"]);
    let mut client = server.client();
    client.log_in("root", "password of root");
    wait_until("the new level", WAIT_MAX, || server.output().contains("raised the feature level").then_some(()));
    let compacted = client.metric("etcd_debugging_mvcc_compact_revision");
    let refusal = fill(&mut client, 1).to_string();
    assert!(refusal.contains("database space exceeded") && refusal.contains(FLAG), "{refusal}");
    assert_eq!(client.metric("etcd_debugging_mvcc_compact_revision"), compacted);
}

#[test]
fn names_the_history_as_the_cause_and_recovers_after_a_restart_with_the_flag() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    // The store remembers the choice of its first start.
    Server::start_with(dir.path(), &[KEEP_ALL]).stop();
    let server = Server::start_with(dir.path(), &[QUOTA]);
    let refusal = fill(&mut server.client(), 1);
    assert_eq!(refusal["message"], "etcdserver: mvcc: database space exceeded");
    for text in [refusal.to_string(), server.client().get("/debug/cluster").unwrap().text()] {
        assert!(
            ["history takes", FLAG, "--auto-compaction-retention"].iter().all(|part| text.contains(part)),
            "{text}"
        );
        assert!(!text.contains("enough space"), "{text}");
    }
    server.kill();
    let server = Server::start_with(dir.path(), &[QUOTA, FLAG, "--nospace-low-water-percent=50"]);
    let mut client = server.client();
    wait_until("the end of the alarm", WAIT_MAX, || put(&mut client, 0, 3).ok());
    assert!(is_readable(&mut client, 30), "{}", server.output());
}

#[test]
fn neither_blames_nor_deletes_the_history_if_live_keys_fill_the_store() {
    if is_omitted() {
        return;
    }
    for flags in [&[QUOTA, KEEP_ALL][..], &[QUOTA]] {
        let dir = tempfile::tempdir().unwrap();
        let server = Server::start_with(dir.path(), flags);
        let mut client = server.client();
        put(&mut client, 0, 3).unwrap();
        let refusal = fill(&mut client, usize::MAX).to_string();
        assert!(refusal.contains("delete keys") && !refusal.contains(FLAG), "{refusal}");
        assert!(is_readable(&mut client, 1));
    }
}

#[test]
fn a_delete_keeps_its_undo_until_a_write_needs_the_space() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), &[QUOTA, FLAG]);
    let mut client = server.client();
    fill(&mut client, usize::MAX);
    let everything = json!({"key": base64("\0"), "range_end": base64("\0")});
    let deleted = client.post("/v3/kv/deleterange", everything.to_string()).unwrap().json();
    let before = deleted["header"]["revision"].as_str().unwrap().parse::<usize>().unwrap() - 1;
    wait_until("the end of the alarm", WAIT_MAX, || server.output().contains("disarmed the NOSPACE").then_some(()));
    assert!(is_readable(&mut client, before), "{}", server.output());
    put(&mut client, 0, 300_000).unwrap();
    assert!(!is_readable(&mut client, before));
}

#[test]
fn accepts_scattered_updates_that_leave_pages_partly_empty() {
    if is_omitted() {
        return;
    }
    // The live keys take three quarters of the quota.
    const KEYS: usize = 2_300;
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), &[QUOTA, FLAG, LONG_TIMEOUT]);
    let (mut client, mut random) = (server.client(), fastrand::Rng::with_seed(1));
    let keys = Vec::from_iter((0..KEYS).chain((0..2 * KEYS).map(|_| random.usize(..KEYS))));
    let value = base64(vec![b'v'; 1_000]);
    for keys in keys.chunks(20).map(|keys| BTreeSet::from_iter(keys.iter().map(usize::to_string))) {
        let puts = Vec::from_iter(keys.iter().map(|key| json!({"request_put": {"key": base64(key), "value": value}})));
        let answer = client.post("/v3/kv/txn", json!({"success": puts}).to_string()).unwrap();
        assert_eq!(answer.status, 200, "{}", server.output());
    }
}

#[test]
fn accepts_a_burst_of_large_values_within_the_retention() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), &[QUOTA, FLAG, LONG_TIMEOUT, "--auto-compaction-retention=1h"]);
    thread::scope(|scope| {
        for bytes in [1_500_000, 1_500_000, 1_000_000, 500_000, 100_000, 1_000] {
            let mut client = server.client();
            scope.spawn(move || (0..4).for_each(|_| put(&mut client, 0, bytes).unwrap()));
        }
    });
    wait_until("the log line", WAIT_MAX, || server.output().contains(DELETED).then_some(()));
}

#[test]
#[ignore = "mounts a file system: .ci/run full_disk"]
fn history_pays_for_a_full_disk_only_if_that_helps() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(dir.path(), 128 << 20);
    let flags = [FLAG, "--wal-segment-bytes=1MiB", "--snapshot-count=50"];
    let server = Server::start_with(&dir.path().join("data"), &flags);
    let mut client = server.client();
    (0..10).for_each(|_| put(&mut client, 0, 100_000).unwrap());
    // Each request takes space in the log. The history must stay smaller than the reserves, or deleting it helps.
    let txn = json!({
        "compare": [{"key": base64("0"), "target": "VERSION", "result": "LESS", "version": 20}],
        "success": [{"request_put": {"key": base64("0"), "value": base64(vec![b'v'; 100_000])}}],
    });
    wait_until("a full disk", WAIT_MAX, || {
        // The log frees its old segments, which could be enough for all later ones.
        disk.fill();
        client.post("/v3/kv/txn", txn.to_string()).unwrap();
        (client.get("/readyz").unwrap().status == 503).then_some(())
    });
    assert!(is_readable(&mut client, 1), "{}", server.output());
    std::fs::remove_file(disk.ballast()).unwrap();
    wait_until("space", WAIT_MAX, || put(&mut client, 0, 100_000).ok());
    (0..2_000).for_each(|_| put(&mut client, 0, 100_000).unwrap_or_else(|error| panic!("{error} {}", server.output())));
    assert!(is_readable(&mut client, 1_900));
}

#[test]
#[ignore = "mounts a file system: .ci/run full_disk"]
fn writes_wait_for_a_slow_compaction_but_not_for_a_full_disk_of_live_keys() {
    let dir = tempfile::tempdir().unwrap();
    let _disk = SmallDisk::mount(dir.path(), 128 << 20);
    let slow = ["--compaction-batch-limit=10", "--compaction-sleep-interval=1s"];
    let flags = [FLAG, LONG_TIMEOUT, "--wal-segment-bytes=1MiB", "--snapshot-count=50", slow[0], slow[1]];
    let server = Server::start_with(&dir.path().join("data"), &flags);
    let mut client = server.client();
    (0..1_600).for_each(|_| put(&mut client, 0, 100_000).unwrap_or_else(|error| panic!("{error} {}", server.output())));
    assert!(is_readable(&mut client, 1_150), "{}", server.output());
    let refusal = fill(&mut client, usize::MAX).to_string();
    assert!(refusal.contains("the disk is full"), "{refusal}");
    assert!(!server.output().contains(TIMED_OUT), "{}", server.output());
}

#[test]
#[ignore = "mounts a file system: .ci/run full_disk"]
fn writes_continue_until_a_full_disk_if_the_compaction_stalls() {
    let dir = tempfile::tempdir().unwrap();
    let _disk = SmallDisk::mount(dir.path(), 128 << 20);
    let stalled = ["--compaction-batch-limit=1", "--compaction-sleep-interval=1h"];
    let flags = [FLAG, "--wal-segment-bytes=1MiB", "--snapshot-count=50", stalled[0], stalled[1]];
    let server = Server::start_with(&dir.path().join("data"), &flags);
    let refusal = fill(&mut server.client(), 1).to_string();
    assert!(refusal.contains("the disk is full"), "{refusal}");
    wait_until("the warning", WAIT_MAX, || server.output().contains(TIMED_OUT).then_some(()));
}
