//! No revision names two states: restores and forced clusters jump, and keep their history.

use std::{fs, path::Path, process::Command};

use serde_json::{Value, json};

use super::harness::{Cluster, WAIT_MAX, number, text};
use crate::{
    files::revgate,
    support::{Client, Server, base64, wait_until},
};

/// Runs a command that must succeed, and returns its output.
#[track_caller]
fn run(arguments: &[&str]) -> String {
    let (code, output, errors) = revgate(arguments);
    assert_eq!(code, 0, "{errors}");
    output
}

fn endpoint(server: &Server) -> String {
    format!("--endpoint=http://{}", server.address())
}

fn put(client: &mut Client, key: &str, value: &str) -> i64 {
    number(&client.call("/v3/kv/put", &json!({"key": base64(key), "value": base64(value)}))["header"]["revision"])
}

fn read(client: &mut Client, revision: i64) -> Value {
    client.post("/v3/kv/range", json!({"key": base64("a/x"), "revision": revision}).to_string()).unwrap().json()
}

/// Returns the first message of a watch after its confirmation.
fn watch(client: Client, start_revision: i64) -> Value {
    let create = json!({"create_request": {"key": base64("a/x"), "start_revision": start_revision}});
    let mut lines = client.open_lines("/v3/watch", &create.to_string());
    assert_eq!(lines.next_json()["result"]["created"], true);
    lines.next_json()["result"].take()
}

/// Saves a snapshot with `a/x` at the revisions 2 and 3. The original continues up to revision 5.
fn original(dir: &Path) -> Server {
    let server = Server::start(&dir.join("original"));
    let mut client = server.client();
    put(&mut client, "a/x", "first");
    put(&mut client, "a/x", "saved");
    run(&["snapshot", "save", dir.join("backup").to_str().unwrap(), &endpoint(&server)]);
    put(&mut client, "a/x", "lost");
    put(&mut client, "a/x", "lost too");
    server
}

fn restore(dir: &Path, name: &str, options: &[&str]) -> Server {
    let (file, data_dir) = (dir.join("backup"), dir.join(name));
    run(&[&["snapshot", "restore", file.to_str().unwrap(), "--data-dir", data_dir.to_str().unwrap()], options].concat());
    Server::start(&data_dir)
}

fn restore_member(cluster: &Cluster, member: usize, dir: &Path, options: &[&str]) {
    let (file, mut flags) = (dir.join("backup"), cluster.identity_flags(member));
    flags.push(format!("--data-dir={}", cluster.data_dir(member).display()));
    let flags = Vec::from_iter(flags.iter().map(String::as_str));
    run(&[&["snapshot", "restore", file.to_str().unwrap()], &flags[..], options].concat());
}

/// Checks a store whose revision has jumped from 3 to `end`, and that has written `a/x` since.
#[track_caller]
fn assert_jumped(client: impl Fn() -> Client, end: i64) {
    assert!((1_000_000_003..1 << 53).contains(&end), "{end}");
    for (revision, value) in [(2, "first"), (3, "saved"), (end, "saved"), (end + 1, "new")] {
        assert_eq!(text(&read(&mut client(), revision)["kvs"][0]["value"]), value, "{revision}");
    }
    for skipped in [4, 5, end - 1] {
        let compacted = "etcdserver: mvcc: required revision has been compacted";
        assert_eq!(read(&mut client(), skipped)["message"], compacted);
        let range = json!({"request_range": {"key": base64("a/x"), "revision": skipped}});
        let txn = json!({"success": [{"request_put": {"key": base64("refused")}}, range]});
        assert_eq!(client().post("/v3/kv/txn", txn.to_string()).unwrap().json()["message"], compacted);
        let compaction = client().post("/v3/kv/compaction", json!({"revision": skipped}).to_string()).unwrap();
        assert_eq!(compaction.json()["message"], compacted);
        let canceled = watch(client(), skipped);
        assert_eq!((&canceled["canceled"], number(&canceled["compact_revision"])), (&json!(true), end));
        for query in [format!("revision={skipped}"), format!("watch&since={skipped}")] {
            assert_eq!(client().get(&format!("/kv/a/x?{query}")).unwrap().status, 410, "{query}");
        }
        let reset = client().get_lines(&format!("/kv/a/?watch&initial&since={skipped}")).next_json();
        assert_eq!((&reset["type"], &reset["revision"]), (&json!("reset"), &json!(end)));
    }
    let mut changes = client().get_lines("/kv/a/?watch&prev&since=2");
    assert_eq!([changes.next_json()["value"].take(), changes.next_json()["value"].take()], ["saved", "new"]);
    assert_eq!(client().get_lines("/kv/a/?watch&since=3").next_json()["revision"], end + 1);
    assert_eq!(number(&watch(client(), end)["events"][0]["kv"]["mod_revision"]), end + 1);
}

#[test]
fn a_restore_skips_the_revisions_of_the_original_and_of_earlier_restores() {
    let dir = tempfile::tempdir().unwrap();
    drop(original(dir.path()));
    let first = restore(dir.path(), "first", &[]);
    let end = put(&mut first.client(), "a/x", "new") - 1;
    assert_jumped(|| first.client(), end);
    assert_eq!(first.client().metric("etcd_debugging_mvcc_keys_total"), 1.0);
    for since in ["2", "3"] {
        let log = run(&["log", "a/", "--since", since, "--json", &endpoint(&first)]);
        assert!(log.lines().last().unwrap().contains("new"), "{log}");
    }
    for [command, option] in [["log", "--since=4"], ["export", "--revision=4"]] {
        let (code, _, errors) = revgate(&[command, "a/", option, &endpoint(&first)]);
        assert!(code != 0 && errors.contains("a restore has discarded the revisions after 3"), "{errors}");
    }

    // The jump is made once, whether the next start finds it in the log or in the data file.
    first.kill();
    Server::start(&dir.path().join("first")).stop();
    let first = Server::start(&dir.path().join("first"));
    assert_jumped(|| first.client(), end);
    assert_eq!(put(&mut first.client(), "a/x", "last"), end + 2);

    let second = restore(dir.path(), "second", &[]);
    assert!(put(&mut second.client(), "a/x", "other") > end + 2);
    assert_eq!(read(&mut second.client(), end + 1)["code"], 11);
    assert_eq!(put(&mut restore(dir.path(), "kept", &["--keep-revision"]).client(), "a/x", "next"), 4);
}

#[test]
fn a_time_before_the_jump_selects_the_restored_state() {
    let dir = tempfile::tempdir().unwrap();
    let lost = original(dir.path()).client().get("/revision").unwrap().json();
    let restored = restore(dir.path(), "restored", &[]);
    let path = format!("/kv/a/x?at={}", lost["time"].as_str().unwrap());
    assert_eq!(restored.client().get(&path).unwrap().text(), "saved");
    put(&mut restored.client(), "a/x", "new");
    assert_eq!(restored.client().get(&path).unwrap().text(), "saved");
}

/// Runs `sync` once. Returns true if it succeeds, and true if the file of the key `x` exists afterwards.
fn sync(server: &Server, dir: &Path, folder: &str) -> (bool, bool) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_revgate"));
    command.current_dir(dir).args(["sync", folder, folder, "--once", &endpoint(server)]);
    (command.output().unwrap().status.success(), dir.join(folder).join("x").exists())
}

fn delete_and_compact(server: &Server, key: &str, compacts: bool) {
    let deleted = server.client().call("/v3/kv/deleterange", &json!({"key": base64(key)}));
    if compacts {
        server.client().call("/v3/kv/compaction", &json!({"revision": deleted["header"]["revision"]}));
    }
}

#[test]
fn sync_takes_no_jump_as_proof_of_a_deletion() {
    for (is_forced, compacts) in [(false, false), (false, true), (true, false), (true, true)] {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let server = Server::start(&dir.join("original"));
        put(&mut server.client(), "a/x", "saved");
        assert_eq!(sync(&server, dir, "a/"), (true, true));
        run(&["snapshot", "save", dir.join("backup").to_str().unwrap(), &endpoint(&server)]);
        server.stop();
        assert!(Command::new("cp").args(["-a", "original", "copy"]).current_dir(dir).status().unwrap().success());
        let server = Server::start(&dir.join("original"));
        put(&mut server.client(), "b/x", "lost");
        assert_eq!(sync(&server, dir, "b/"), (true, true));

        let jumped = match is_forced {
            true => Server::start_with(&dir.join("copy"), &["--force-new-cluster"]),
            false => restore(dir, "restored", &[]),
        };
        delete_and_compact(&jumped, "a/x", compacts);
        assert_eq!(sync(&jumped, dir, "b/"), (false, true), "{is_forced} {compacts}");
        // Without its history, a restored store cannot show that it descends from the original.
        let is_proven = is_forced || !compacts;
        assert_eq!(sync(&jumped, dir, "a/"), (is_proven, !is_proven), "{is_forced} {compacts}");
    }
}

#[test]
fn sync_takes_a_compaction_as_proof_only_from_its_own_store() {
    for is_own in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut server = Server::start(&dir.path().join("data"));
        put(&mut server.client(), "a/x", "value");
        assert_eq!(sync(&server, dir.path(), "a/"), (true, true));
        if !is_own {
            server = Server::start(&dir.path().join("empty"));
        }
        (0..3).for_each(|_| _ = put(&mut server.client(), "other", "value"));
        delete_and_compact(&server, "a/x", true);
        assert_eq!(sync(&server, dir.path(), "a/"), (is_own, !is_own));
    }
}

#[test]
fn all_members_of_a_restored_cluster_jump_alike() {
    let dir = tempfile::tempdir().unwrap();
    drop(original(dir.path()));
    let mut cluster = Cluster::new(3, &[]);
    (0..3).for_each(|member| restore_member(&cluster, member, dir.path(), &[]));
    cluster.start_all();
    cluster.get(0, "a/x");
    let end = number(&cluster.status(0)["header"]["revision"]);
    cluster.put(1, "a/x", "new");
    cluster.assert_equal();
    (0..3).for_each(|member| assert_jumped(|| cluster.client(member), end));
    cluster.assert_equal();

    let mut mixed = Cluster::new(2, &[]);
    restore_member(&mixed, 0, dir.path(), &[]);
    restore_member(&mixed, 1, dir.path(), &["--keep-revision"]);
    (0..2).for_each(|member| mixed.spawn(member));
    wait_until("a refusal", WAIT_MAX, || {
        mixed.members.values().find_map(|member| member.output().find("has different initial data"))
    });
}

#[test]
fn a_forced_cluster_jumps_after_its_log_and_passes_the_jump_to_new_members() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    put(&mut server.client(), "a/x", "first");
    put(&mut server.client(), "a/x", "saved");
    server.kill();
    let forced = Server::start_with(dir.path(), &["--force-new-cluster"]);
    let end = put(&mut forced.client(), "a/x", "new") - 1;
    forced.kill();
    let restarted = Server::start(dir.path());
    assert_jumped(|| restarted.client(), end);

    let mut cluster = Cluster::start(2, &[]);
    let before = cluster.put(0, "key", "value");
    cluster.assert_equal();
    (0..2).for_each(|member| cluster.kill(member));
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    for flags in [vec!["--force-new-cluster".into()], Vec::new()] {
        cluster.members.clear();
        cluster.flags = flags;
        cluster.spawn(0);
        cluster.wait_for_probe(0, "/readyz");
    }
    cluster.start_all();
    assert!(cluster.assert_equal() > before + 1_000_000_000);
    assert_eq!(read(&mut cluster.client(1), before + 1)["code"], 11);
}
