//! Commands on many keys, leases and locks. The tests count requests and connections.

use std::{
    sync::{
        Barrier,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    command,
    exec::server,
    gateway::{Action, Gateway, Response},
    mock::Mock,
    proxy::Proxy,
    text,
};
use crate::support::{Server, base64, is_foreign, is_omitted};

/// Number of calls that a command has open at the same time.
const OPEN_CALLS: usize = 32;
/// A lease ID that is as long as a generated one.
const FIRST_LEASE: usize = 0x1000_0000_0000;

fn server_with(flags: &[&str]) -> (TempDir, Server) {
    let dir = TempDir::new().unwrap();
    let server = Server::start_with(dir.path(), flags);
    (dir, server)
}

fn put(key: &str, value: &str, lease: usize) -> Value {
    json!({"request_put": {"key": base64(key), "value": base64(value), "lease": lease.to_string()}})
}

/// Executes puts in transactions of `per_txn`. Returns the last revision.
fn write(server: &Server, per_txn: usize, puts: impl IntoIterator<Item = Value>) -> String {
    let (mut client, mut response) = (server.client(), Value::Null);
    for batch in Vec::from_iter(puts).chunks(per_txn) {
        response = client.call("/v3/kv/txn", &json!({"success": batch}));
    }
    response["header"]["revision"].as_str().unwrap().to_owned()
}

fn write_keys(server: &Server, keys: &[String]) -> String {
    write(server, 128, keys.iter().map(|key| put(key, "v", 0)))
}

fn names(folder: &str, count: usize) -> Vec<String> {
    Vec::from_iter((0..count).map(|n| format!("{folder}{n:05}")))
}

fn grant(server: &Server, count: usize) -> Vec<usize> {
    let (mut client, ids) = (server.client(), Vec::from_iter(FIRST_LEASE..FIRST_LEASE + count));
    for id in &ids {
        client.call("/v3/lease/grant", &json!({"ID": id.to_string(), "TTL": 3600}));
    }
    ids
}

fn objects(output: &str) -> Vec<Value> {
    output.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn field(output: &str, name: &str) -> Vec<String> {
    objects(output).iter().map(|object| object[name].as_str().unwrap().to_owned()).collect()
}

fn limit(request: &Value) -> u64 {
    request["limit"].as_str().map_or(0, |limit| limit.parse().unwrap())
}

/// Returns the limits of the requests that a gateway has seen since the last call.
fn limits(gateway: &Gateway) -> Vec<u64> {
    let bodies = gateway.take_requests().into_iter().map(|request| request.body);
    bodies.map(|body| limit(&serde_json::from_str(&body).unwrap_or_default())).collect()
}

#[test]
fn a_large_folder_takes_few_requests() {
    let (_dir, server) = server_with(if is_foreign() { &[] } else { &["--plain-http=false"] });
    let keys = names("a/", 15_000);
    let revision = write_keys(&server, &keys);
    write(&server, 1, [put("a/14999", "changed", 0)]);
    let gateway = Gateway::start(&server, |_| Action::Pass);
    for (line, expected, requests_max) in [
        ("export a/", &keys[..], 5),
        ("get a/ --json", &keys, 5),
        ("ls -l a/ --json", &keys, 5),
        ("ls a/ --json", &keys, 3),
        (&format!("diff a/ --json --revision {revision}"), &keys[14_999..], 12),
    ] {
        assert_eq!(field(&text(&server, &format!("{line} --endpoint {}", gateway.url)), "key"), expected, "{line}");
        let limits = limits(&gateway);
        if is_foreign() {
            assert!(limits.iter().all(|limit| *limit <= 1_000), "{line}: {limits:?}");
        } else {
            assert!(limits.len() <= requests_max, "{line}: {limits:?}");
        }
    }
}

#[test]
fn pages_grow_only_on_a_server_that_omits_the_count() {
    let (_dir, server) = server();
    for (count, expected) in [("", [100, 400, 1_600]), (r#","count":"9000""#, [100; 3])] {
        let page = |more| (200, format!(r#"{{"header":{{}},"kvs":[{{"key":"YS9i"}}],"more":{more}{count}}}"#));
        let member = Mock::start(vec![page(true), page(true), page(false)]);
        text(&server, &format!("export a/ --endpoint {}", member.url));
        assert_eq!(Vec::from_iter(member.requests().iter().map(limit)), expected);
    }
}

#[test]
fn large_values_after_tiny_ones_need_little_memory() {
    const LARGE_VALUES: usize = 80;
    const VALUE_BYTES: usize = 1 << 20;
    let (_dir, server) = server();
    let (tiny, large, last) = (names("a/1-", 2_200), names("a/2-", LARGE_VALUES), names("a/3-", 2_200));
    write_keys(&server, &[&tiny[..], &last].concat());
    for key in &large {
        write(&server, 1, [put(key, &"x".repeat(VALUE_BYTES), 0)]);
    }
    let script = format!(r#"ulimit -d {} && exec "$0" ls -l a/"#, (LARGE_VALUES * VALUE_BYTES) >> 10);
    let output = command("sh", &server).args(["-c", &script, env!("CARGO_BIN_EXE_revgate")]).output().unwrap();
    assert!(output.status.success(), "{}: {}", output.status, String::from_utf8_lossy(&output.stderr));
    let list = String::from_utf8(output.stdout).unwrap();
    let rows = Vec::from_iter(list.lines().map(|line| Vec::from_iter(line.split_whitespace())));
    assert_eq!(Vec::from_iter(rows.iter().map(|row| row[4])), [tiny, large, last].concat());
    assert_eq!(rows.iter().filter(|row| row[2] == VALUE_BYTES.to_string()).count(), LARGE_VALUES);
}

#[test]
fn a_large_page_that_breaks_is_read_in_small_ones() {
    if is_omitted() {
        return;
    }
    let (_dir, server) = server();
    let keys = names("a/", 250);
    write_keys(&server, &keys);
    let gateway = Gateway::start(&server, |request| match limit(&serde_json::from_str(&request.body).unwrap()) {
        ..=100 => Action::Pass,
        _ => Action::Lose(Response::Closed),
    });
    assert_eq!(field(&text(&server, &format!("export a/ --endpoint {}", gateway.url)), "key"), keys);
    assert_eq!(limits(&gateway), [100, 400, 100, 400, 100]);
}

#[test]
fn a_list_skips_large_subfolders_and_reads_through_small_ones() {
    if is_omitted() {
        return;
    }
    let (_dir, server) = server();
    let gateway = Gateway::start(&server, |_| Action::Pass);
    for (parent, folders, keys_each, requests_max, limit_max) in
        [("few/", 6, 2_000, 6, 1_000), ("many/", 120, 100, 6, 10_000)]
    {
        let folders = Vec::from_iter(names(parent, folders).into_iter().map(|name| name + "/"));
        write_keys(&server, &Vec::from_iter(folders.iter().flat_map(|folder| names(folder, keys_each))));
        let list = text(&server, &format!("ls -l {parent} --json --endpoint {}", gateway.url));
        assert_eq!(field(&list, "key"), folders);
        let limits = limits(&gateway);
        // The request after the last folder finds nothing.
        assert!(limits.len() <= requests_max + 1 && limits.iter().all(|limit| *limit <= limit_max), "{limits:?}");
    }
}

#[test]
fn leases_are_listed_over_few_connections() {
    let (_dir, server) = server();
    let ids = grant(&server, 300);
    write(&server, 128, ids.iter().filter(|id| *id % 2 == 1).map(|id| put(&format!("a/{id}"), "", *id)));
    let proxy = Proxy::start(&server, Duration::ZERO);
    let leases = objects(&text(&server, &format!("lease ls --json --endpoint http://{}", proxy.address)));
    let mut found = Vec::from_iter(leases.iter().map(|lease| json!([lease["lease"], lease["keys"]])));
    found.sort_by_key(Value::to_string);
    assert_eq!(found, Vec::from_iter(ids.iter().map(|id| json!([id.to_string(), id % 2]))));
    assert!(proxy.connections() <= 1 + OPEN_CALLS, "{}", proxy.connections());
}

#[test]
fn leases_are_read_at_the_same_time_and_a_failed_read_is_repeated() {
    let (_dir, server) = server();
    let ids = Vec::from_iter(grant(&server, 100).iter().map(usize::to_string));
    let (calls, all_open) = (AtomicUsize::new(0), Barrier::new(OPEN_CALLS));
    let gateway = Gateway::start(&server, move |request| {
        if !request.line.ends_with("timetolive") || calls.fetch_add(1, Ordering::Relaxed) >= OPEN_CALLS {
            return Action::Pass;
        }
        let is_leader = all_open.wait().is_leader();
        Action::Block(if is_leader { Response::Closed } else { Response::Status(429, "too many requests") })
    });
    let mut found = field(&text(&server, &format!("lease ls --json --endpoint {}", gateway.url)), "lease");
    found.sort();
    assert_eq!(found, ids);
    assert_eq!(gateway.take_requests().len(), 1 + ids.len() + OPEN_CALLS);
}

/// Writes `count` locks of each kind, and as many keys that look like them. Returns the names of the locks, and the
/// names that count as locks after a compaction.
fn write_locks(server: &Server, count: usize) -> (Vec<String>, Vec<String>) {
    let [first, second] = grant(server, 2)[..] else { panic!("two leases were granted") };
    let write_all = |folder: &str, suffix: usize, lease: usize| {
        write(server, 8, names(folder, count).iter().map(|name| put(&format!("{name}/{suffix:x}"), name, lease)));
    };
    // The holder has the later name.
    write_all("leased/", second, second);
    write_all("leased/", first, first);
    write_all("lasting/", 0, 0);
    write_all("list/", 0, 0);
    write_all("list/", 1, 0);
    write_all("waited/", first, first);
    write_all("waited/", first, 0);
    write_all("written/", first, 0);
    write_all("written/", first, 0);
    let locks = ["lasting/", "leased/", "waited/"].map(|folder| names(folder, count)).concat();
    (locks, names("written/", count))
}

#[test]
fn locks_are_listed_in_few_requests() {
    let (_dir, server) = server();
    let (locks, _) = write_locks(&server, 200);
    let gateway = Gateway::start(&server, |_| Action::Pass);
    let list = text(&server, &format!("locks --json --endpoint {}", gateway.url));
    assert_eq!((field(&list, "key"), field(&list, "holder")), (locks.clone(), locks));
    let leased = &objects(&list)[200];
    assert_eq!((&leased["lease"], &leased["waiting"]), (&json!((FIRST_LEASE + 1).to_string()), &json!(1)));
    let requests = gateway.take_requests().len();
    assert!(requests <= 25, "{requests}");
}

#[test]
fn locks_are_listed_although_the_member_refuses_to_read_them_together() {
    for flags in [&["--max-txn-ops", "8"][..], &[]] {
        let (_dir, server) = server_with(flags);
        let (locks, doubtful) = write_locks(&server, 20);
        assert_eq!(field(&text(&server, "locks --json"), "key"), locks);
        let revision = write(&server, 1, [put("other", "", 0)]);
        server.client().call("/v3/kv/compaction", &json!({"revision": revision}));
        assert_eq!(field(&text(&server, "locks --json"), "key"), [locks, doubtful].concat());
    }
}

#[test]
fn a_plan_looks_up_many_leases_and_locks_over_few_connections() {
    let (_dir, server) = server();
    let ids = grant(&server, 300);
    write(&server, 128, ids.iter().map(|id| put(&format!("a/leased-{id}"), "v", *id)));
    let lists = names("a/list-", 300).into_iter().flat_map(|list| [format!("{list}/0"), format!("{list}/1")]);
    let revision = write_keys(&server, &Vec::from_iter(lists));
    text(&server, "del -r a/");
    server.client().call("/v3/lease/revoke", &json!({"ID": ids[7].to_string()}));
    let proxy = Proxy::start(&server, Duration::ZERO);
    let line = format!("revert a/ --revision {revision} --dry-run --json --endpoint http://{}", proxy.address);
    let steps = objects(&text(&server, &line));
    let keys_of =
        |kind: &str| Vec::from_iter(steps.iter().filter(|step| step["type"] == kind).map(|step| &step["key"]));
    assert_eq!(keys_of("skip"), [&json!(format!("a/leased-{}", ids[7]))]);
    assert_eq!(keys_of("create").len(), 899);
    assert!(proxy.connections() <= OPEN_CALLS + 25, "{}", proxy.connections());
}
