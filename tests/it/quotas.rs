//! Tests of quotas by prefix on a single member: their rules, errors and permissions, and restores.

use hyper::http::uri::PathAndQuery;
use revgate::testing::etcdserverpb::{PutRequest, PutResponse};
use serde_json::{Value, json};
use tempfile::TempDir;
use tonic::{Code, Request, client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;

use crate::{
    files::revgate,
    support::{ANSWER_MAX, Client, Response, Server, base64, is_omitted, wait_until},
    usage::{finding, put, read, root_and_ann, wait_for_metric},
};

const VIOLATIONS: &str = "revgate_prefix_quota_violations_total";

struct Member {
    server: Server,
    _dir: TempDir,
}

fn start() -> (Member, Client) {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), &["--bcrypt-cost=4"]);
    let client = server.client();
    (Member { server, _dir: dir }, client)
}

fn try_set(client: &mut Client, prefix: &str, limits: &Value) -> Response {
    client.request("PUT", &format!("/quota/{prefix}"), limits.to_string().as_bytes()).unwrap()
}

#[track_caller]
fn set(client: &mut Client, prefix: &str, limits: &Value) -> Value {
    let response = try_set(client, prefix, limits);
    assert_eq!(response.status, 200, "{prefix} {limits}: {}", response.text());
    response.json()
}

#[track_caller]
fn delete(client: &mut Client, path: &str) {
    let response = client.request("DELETE", path, b"").unwrap();
    assert_eq!((response.status, &response.json()["deleted"]), (200, &json!(1)), "{path}");
}

fn try_put(client: &mut Client, key: &str, bytes: usize) -> Response {
    client.request("PUT", &format!("/kv/{key}"), &vec![b'v'; bytes]).unwrap()
}

/// Checks that a quota refuses a value of this size. Returns the text of the error.
#[track_caller]
fn refused(client: &mut Client, key: &str, bytes: usize) -> String {
    let response = try_put(client, key, bytes);
    assert_eq!((response.status, &response.json()["code"]), (507, &json!("quota_exceeded")), "{key}");
    response.json()["detail"].as_str().unwrap().to_owned()
}

fn prefixes(client: &mut Client, path: &str) -> Value {
    read(client, path)["quotas"].as_array().unwrap().iter().map(|quota| quota["prefix"].clone()).collect()
}

/// Sends a transaction of empty puts and deletes. Returns its status.
fn transact(client: &mut Client, puts: &[&str], deletes: &[&str]) -> u16 {
    let puts = puts.iter().map(|key| json!({"put": key, "value": ""}));
    let steps = Value::from_iter(puts.chain(deletes.iter().map(|key| json!({"delete": key}))));
    client.post("/kv", json!({"do": steps}).to_string()).unwrap().status
}

/// Grows the key `a` of a folder in small updates, and checks that they end at the bound above `base_bytes`.
#[track_caller]
fn assert_small_updates_end(client: &mut Client, folder: &str, base_bytes: u64) {
    const STEP_BYTES: usize = 100;
    let key = format!("{folder}a");
    let value_bytes = client.get(&format!("/kv/{key}")).unwrap().body.len();
    let mut statuses = (1..100).map(|step| try_put(client, &key, value_bytes + step * STEP_BYTES).status);
    assert_eq!(statuses.find(|status| *status != 200), Some(507));
    let usage = read(client, &format!("/kv/{folder}?usage"));
    let bound = base_bytes + 1024 + 256 * usage["keys"].as_u64().unwrap();
    assert!(usage["bytes"].as_u64().unwrap().abs_diff(bound) <= STEP_BYTES as u64, "{bound}: {usage}");
}

#[test]
fn quotas_are_set_listed_replaced_and_deleted() {
    if is_omitted() {
        return;
    }
    let (_member, mut client) = start();
    assert_eq!(prefixes(&mut client, "/quota"), json!([]));
    put(&mut client, "b/key", 5);
    let quota = json!({"prefix": "b/", "keys": 1, "each_child": false, "report_only": false, "violations": 0,
        "used": {"name": "b/", "keys": 1, "bytes": 10, "history_bytes": 0}});
    assert_eq!(set(&mut client, "b/", &json!({"keys": 1})), quota);
    assert_eq!(read(&mut client, "/quota/b/?stale")["quotas"], json!([quota]));
    for prefix in ["b/c", "/a/", ""] {
        set(&mut client, prefix, &json!({"bytes": 1000}));
    }
    assert_eq!(prefixes(&mut client, "/quota"), json!(["", "/a/", "b/", "b/c"]));
    assert_eq!(prefixes(&mut client, "/quota/b"), json!(["b/", "b/c"]));
    assert_eq!(set(&mut client, "%FF", &json!({"keys": 0}))["prefix64"], base64([0xFF]));
    refused(&mut client, "%FF%FF", 0);

    refused(&mut client, "b/second", 0);
    assert_eq!(set(&mut client, "b/", &json!({"bytes": 100})).get("keys"), None);
    put(&mut client, "b/second", 0);
    refused(&mut client, "b/third", 100);
    delete(&mut client, "/quota/b/");
    put(&mut client, "b/third", 100);
    assert_eq!(client.request("DELETE", "/quota/b/", b"").unwrap().status, 404);
}

#[test]
fn invalid_quotas_are_refused() {
    if is_omitted() {
        return;
    }
    let (_member, mut client) = start();
    let (longest, too_long) = ("p".repeat(1024), "p".repeat(1025));
    for (prefix, body) in [
        ("a/", ""),
        ("a/", "keys=1"),
        ("a/", "[1]"),
        ("a/", "{}"),
        ("a/", r#"{"each_child":true,"report_only":true}"#),
        ("a/", r#"{"keys":1,"kees":1}"#),
        ("a/", r#"{"keys":-1}"#),
        ("a/", r#"{"keys":1.5}"#),
        ("a/", r#"{"bytes":"1MiB"}"#),
        ("a/", r#"{"bytes":18446744073709551616}"#),
        ("a/", r#"{"keys":1,"writes_per_second":0}"#),
        ("a/", r#"{"keys":1,"bytes_per_second":0}"#),
        ("a", r#"{"keys":1,"each_child":true}"#),
        (too_long.as_str(), r#"{"keys":1}"#),
    ] {
        let response = client.request("PUT", &format!("/quota/{prefix}"), body.as_bytes()).unwrap();
        assert_eq!(
            (response.status, response.header("content-type")),
            (400, Some("application/problem+json")),
            "{body}"
        );
        assert_eq!(response.json()["code"], "bad_request", "{body}");
    }
    assert_eq!(prefixes(&mut client, "/quota"), json!([]));
    set(&mut client, &longest, &json!({"keys": 1}));
}

#[test]
fn only_root_changes_quotas_and_users_see_those_that_they_may_read() {
    if is_omitted() {
        return;
    }
    let (member, mut anonymous) = start();
    let [mut root, mut ann] = root_and_ann(&member.server);
    for prefix in ["", "ann", "ann/", "ann/below/", "shared/"] {
        set(&mut root, prefix, &json!({"keys": 0}));
    }
    for (client, status) in [(&mut ann, 403), (&mut anonymous, 401)] {
        assert_eq!(try_set(client, "ann/", &json!({"keys": 9})).status, status);
        assert_eq!(client.request("DELETE", "/quota/ann/", b"").unwrap().status, status);
    }
    assert_eq!(anonymous.get("/quota").unwrap().status, 401);
    assert_eq!(prefixes(&mut ann, "/quota"), json!(["ann/", "ann/below/"]));
    assert_eq!(prefixes(&mut root, "/quota"), json!(["", "ann", "ann/", "ann/below/", "shared/"]));
    refused(&mut ann, "ann/key", 0);
    refused(&mut root, "ann/key", 0);
    assert_eq!(try_put(&mut ann, "shared/other", 0).status, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_names_prefix_and_limit_in_every_api_and_raises_no_alarm() {
    const TEXT: &str = "etcdserver: mvcc: database space exceeded for 'a/': its quota allows 2 keys: \
                        delete keys, or raise the limit with revgate quota set";
    if is_omitted() {
        return;
    }
    let (member, mut client) = start();
    set(&mut client, "a/", &json!({"keys": 2}));
    assert_eq!(transact(&mut client, &["a/1", "a/2"], &[]), 200);
    assert_eq!(finding(&member.server, "quota_exceeded"), None);

    let detail = refused(&mut client, "a/3", 0);
    assert!(detail.contains("'a/'") && detail.contains("allows 2 keys"), "{detail}");
    let response = client.post("/v3/kv/put", json!({"key": base64("a/3")}).to_string()).unwrap();
    let error = response.json();
    assert_eq!((response.status, &error["code"], &error["message"]), (429, &json!(8), &json!(TEXT)));
    let channel = Channel::from_shared(format!("http://{}", member.server.address())).unwrap();
    let mut grpc = Grpc::new(channel.connect().await.unwrap());
    grpc.ready().await.unwrap();
    let request = Request::new(PutRequest { key: "a/3".into(), ..Default::default() });
    let (path, codec) = ("/etcdserverpb.KV/Put", ProstCodec::<PutRequest, PutResponse>::default());
    let error = grpc.unary(request, PathAndQuery::from_static(path), codec).await.unwrap_err();
    assert_eq!((error.code(), error.message()), (Code::ResourceExhausted, TEXT));

    let list = read(&mut client, "/quota");
    assert_eq!([&list["revision"], &list["quotas"][0]["violations"]], [&json!(2), &json!(3)]);
    assert_eq!(client.call("/v3/maintenance/alarm", &json!({})).get("alarms"), None);
    put(&mut client, "a0", 0);
    wait_for_metric(&mut client, VIOLATIONS, &[("prefix", "a/"), ("action", "refused")], 3.0);
    wait_for_metric(&mut client, "revgate_prefix_quota_used_ratio", &[("prefix", "a/")], 1.0);
    let found = wait_until("a finding", ANSWER_MAX, || finding(&member.server, "quota_exceeded"));
    assert!(found["severity"] == "warning" && found.to_string().contains("a/"), "{found}");
}

#[test]
fn all_matching_quotas_apply_to_names_and_values() {
    if is_omitted() {
        return;
    }
    let (_member, mut client) = start();
    set(&mut client, "a", &json!({"bytes": 2048}));
    set(&mut client, "a/b/", &json!({"keys": 1, "bytes": 1 << 20}));
    let detail = refused(&mut client, "a/b/1", 2044);
    assert!(detail.contains("'a'") && detail.contains("allows 2.0 KiB"), "{detail}");
    put(&mut client, "a/b/1", 2000);
    assert!(refused(&mut client, "a/b/2", 0).contains("'a/b/'"));
    put(&mut client, "ab", 41);
    refused(&mut client, "a", 0);
    // The history does not count.
    delete(&mut client, "/kv/a/b/1");
    put(&mut client, "a/b/2", 2000);
}

#[test]
fn a_transaction_is_checked_by_its_net_effect() {
    if is_omitted() {
        return;
    }
    let (_member, mut client) = start();
    set(&mut client, "a/", &json!({"keys": 3}));
    assert_eq!(transact(&mut client, &["a/1", "a/2", "a/3", "a/4"], &[]), 507);
    assert_eq!(transact(&mut client, &["a/1", "a/2", "a/3", "b/1"], &[]), 200);
    assert_eq!(transact(&mut client, &["a/4"], &["a/1"]), 200);
    let before = read(&mut client, "/kv/");
    assert_eq!(transact(&mut client, &["b/2", "a/5", "a/6"], &["a/2"]), 507);
    assert_eq!(transact(&mut client, &["a/5"], &["b/1", "a/1"]), 507);

    let (adds, reads) = (json!({"request_put": {"key": base64("a/5")}}), json!({"request_range": {"key": "YQ=="}}));
    let fails = json!({"key": base64("a/2"), "target": "VERSION", "result": "EQUAL", "version": 9});
    let overlapping = json!({"request_delete_range": {"key": base64("a/2")}});
    let adds_more = json!({"request_put": {"key": base64("a/6")}});
    for (txn, status) in [
        (json!({"compare": [fails], "success": [adds], "failure": [reads]}), 200),
        (json!({"compare": [fails], "success": [reads], "failure": [adds]}), 429),
        (json!({"success": [{"request_txn": {"success": [adds]}}]}), 429),
        (json!({"success": [overlapping, overlapping, adds, adds_more]}), 429),
    ] {
        assert_eq!(client.post("/v3/kv/txn", txn.to_string()).unwrap().status, status, "{txn}");
    }
    assert_eq!(read(&mut client, "/kv/"), before);

    // A prefix above its limit refuses only growth.
    set(&mut client, "a/", &json!({"keys": 1}));
    assert_eq!(transact(&mut client, &["a/5"], &["a/2"]), 200);
    put(&mut client, "a/5", 100_000);
    delete(&mut client, "/kv/a/3");
    refused(&mut client, "a/3", 0);
}

#[test]
fn each_child_limits_folders_and_resources_separately() {
    if is_omitted() {
        return;
    }
    let (_member, mut client) = start();
    assert_eq!(set(&mut client, "/registry/", &json!({"keys": 2, "each_child": true})).get("used"), None);
    for child in ["pods/", "example.com/reports/", "example.com/widgets/", "services/specs/", "services/endpoints/"] {
        let child = format!("/registry/{child}");
        put(&mut client, &format!("{child}one/a"), 0);
        put(&mut client, &format!("{child}two/a"), 0);
        let detail = refused(&mut client, &format!("{child}three/a"), 0);
        assert!(detail.contains(&format!("'{child}'")), "{detail}");
    }
    assert_eq!(transact(&mut client, &["/registry/a", "/registry/b", "/registry/c"], &[]), 200);
    assert_eq!(transact(&mut client, &["/registry/pods/new"], &["/registry/services/specs/one/a"]), 507);

    // Only an enforced quota on exactly the child replaces the rule.
    set(&mut client, "/registry/pods/one/", &json!({"keys": 9}));
    refused(&mut client, "/registry/pods/one/b", 0);
    set(&mut client, "/registry/pods/", &json!({"keys": 3, "report_only": true}));
    refused(&mut client, "/registry/pods/one/b", 0);
    set(&mut client, "/registry/pods/", &json!({"keys": 3}));
    put(&mut client, "/registry/pods/one/b", 0);
    assert!(refused(&mut client, "/registry/pods/one/c", 0).contains("allows 3 keys"));
    delete(&mut client, "/quota//registry/pods/");
    assert!(refused(&mut client, "/registry/pods/one/c", 0).contains("allows 2 keys"));

    // A dot has no meaning in other folders, and a key does not share its limit with keys that begin with its name.
    set(&mut client, "t/", &json!({"bytes": 100, "each_child": true}));
    put(&mut client, "t/example.com/a/key", 80);
    refused(&mut client, "t/example.com/b/key", 0);
    put(&mut client, "t/key2", 80);
    refused(&mut client, "t/key", 96);
    put(&mut client, "t/key", 80);
    assert_eq!(read(&mut client, "/quota/t/")["quotas"][0]["used"]["name"], "t/example.com/");
}

#[test]
fn a_full_prefix_accepts_small_updates_up_to_a_bound() {
    if is_omitted() {
        return;
    }
    let (_member, mut client) = start();
    // The second quota is below the size of its prefix.
    for (folder, limit) in [("a/", 20_000), ("b/", 10)] {
        let keys = ["a", "b", "c", "d"].map(|name| format!("{folder}{name}"));
        for key in &keys {
            put(&mut client, key, 4997);
        }
        set(&mut client, folder, &json!({"bytes": limit}));
        refused(&mut client, &format!("{folder}new"), 0);
        refused(&mut client, &keys[1], 4997 + 1025);
        put(&mut client, &keys[1], 4997 + 1024);
        assert_small_updates_end(&mut client, folder, 20_000);
        put(&mut client, &keys[2], 4997);
        put(&mut client, &keys[2], 4996);
        delete(&mut client, &format!("/kv/{}", keys[3]));
    }
}

#[test]
fn small_updates_of_a_child_count_from_its_own_size() {
    if is_omitted() {
        return;
    }
    let (_member, mut client) = start();
    let children = [("t/a/", 1_000), ("t/b/", 9_000), ("t/c/", 30_000)];
    for (child, bytes) in children {
        put(&mut client, &format!("{child}a"), bytes - 5);
    }
    set(&mut client, "t/", &json!({"bytes": 2_000, "each_child": true}));
    put(&mut client, "t/new/a", 0);
    for (child, bytes) in children.into_iter().chain([("t/new/", 0)]) {
        assert_small_updates_end(&mut client, child, bytes.max(2_000) as u64);
    }
}

#[test]
fn a_revert_makes_room_first_and_waits_for_a_rate() {
    if is_omitted() {
        return;
    }
    let (member, mut client) = start();
    let [old, new] = ["a", "z"].map(|name| Vec::from_iter((0..200).map(|number| format!("i/{name}{number}"))));
    let [old, new] = [&old, &new].map(|keys| Vec::from_iter(keys.iter().map(String::as_str)));
    old.chunks(50).for_each(|old| assert_eq!(transact(&mut client, old, &[]), 200));
    old.chunks(50).zip(new.chunks(50)).for_each(|(old, new)| assert_eq!(transact(&mut client, new, old), 200));
    set(&mut client, "i/", &json!({"keys": 200, "writes_per_second": 60}));
    let endpoint = format!("--endpoint=http://{}", member.server.address());
    let (code, output, error) = revgate(&["revert", "i/", "--revision=5", "--yes", "--steps", &endpoint]);
    assert!(code == 0 && output.contains("Wrote 400 changes"), "{error}");
}

#[test]
fn deletes_leases_and_compactions_are_never_refused() {
    if is_omitted() {
        return;
    }
    let (_member, mut client) = start();
    let lease = client.call("/v3/lease/grant", &json!({"TTL": 600}))["ID"].clone();
    client.call("/v3/kv/put", &json!({"key": base64("leased"), "lease": lease}));
    put(&mut client, "plain", 0);
    set(&mut client, "", &json!({"keys": 0, "bytes": 0, "bytes_per_second": 1}));
    refused(&mut client, "compact_rev_key2", 0);
    for bytes in [10, 5000, 10] {
        put(&mut client, "compact_rev_key", bytes);
    }
    let exists = json!({"key": base64("compact_rev_key"), "target": "VERSION", "result": "EQUAL", "version": 3});
    let txn = json!({"compare": [exists], "success": [{"request_put": {"key": base64("compact_rev_key")}}]});
    assert_eq!(client.call("/v3/kv/txn", &txn)["succeeded"], true);
    client.call("/v3/kv/compaction", &json!({"revision": 4}));
    client.call("/v3/lease/grant", &json!({"TTL": 600}));
    assert_eq!(client.call("/v3/lease/keepalive", &json!({"ID": lease}))["result"]["TTL"], "600");
    client.call("/v3/lease/revoke", &json!({"ID": lease}));
    delete(&mut client, "/kv/plain");
    assert_eq!(read(&mut client, "/kv/?usage")["keys"], 1);
}

#[test]
fn report_only_counts_and_logs_the_writes_that_it_would_refuse() {
    if is_omitted() {
        return;
    }
    let (member, mut client) = start();
    set(&mut client, "reported/", &json!({"keys": 1, "report_only": true}));
    for key in ["reported/1", "reported/2", "reported/3"] {
        put(&mut client, key, 0);
    }
    let quota = read(&mut client, "/quota")["quotas"][0].clone();
    assert_eq!([&quota["violations"], &quota["used"]["keys"]], [&json!(2), &json!(3)]);
    wait_for_metric(&mut client, VIOLATIONS, &[("prefix", "reported/"), ("action", "reported")], 2.0);
    wait_until("a log line", ANSWER_MAX, || member.server.output().find("reported/"));
    wait_until("a finding", ANSWER_MAX, || finding(&member.server, "quota_exceeded"));

    set(&mut client, "rate/", &json!({"bytes_per_second": 1, "report_only": true}));
    for _ in 0..3 {
        put(&mut client, "rate/key", 10_000);
    }
    assert_ne!(read(&mut client, "/quota/rate/")["quotas"][0]["violations"], 0);
    set(&mut client, "reported", &json!({"keys": 3}));
    refused(&mut client, "reported/4", 0);
}

/// Each large write takes minutes to pay off, so the refusals do not depend on the speed of the machine.
#[test]
fn rates_refuse_puts_after_a_large_write() {
    if is_omitted() {
        return;
    }
    let (_member, mut client) = start();
    set(&mut client, "writes/", &json!({"writes_per_second": 1}));
    let keys = Vec::from_iter((0..128).map(|number| format!("writes/{number}")));
    assert_eq!(transact(&mut client, &Vec::from_iter(keys.iter().map(String::as_str)), &[]), 200);
    assert!(refused(&mut client, "writes/0", 0).contains("per second"));
    delete(&mut client, "/kv/writes/0");

    set(&mut client, "/registry/", &json!({"bytes_per_second": 1024, "each_child": true}));
    for resource in ["pods", "leases", "masterleases"] {
        let key = format!("/registry/{resource}/old");
        put(&mut client, &key, 1 << 20);
        let detail = refused(&mut client, &format!("/registry/{resource}/new"), 0);
        assert!(detail.contains("allows 1.0 KiB per second"), "{detail}");
        assert_eq!(try_put(&mut client, &key, 10).status, if resource == "pods" { 507 } else { 200 }, "{key}");
        delete(&mut client, &format!("/kv/{key}"));
    }
    put(&mut client, "other", 0);
    delete(&mut client, "/quota//registry/");
    put(&mut client, "/registry/pods/new", 0);
}

#[test]
fn a_limited_writer_continues_after_refusals() {
    if is_omitted() {
        return;
    }
    let (_member, mut client) = start();
    set(&mut client, "a/", &json!({"writes_per_second": 2}));
    for status in [507, 200] {
        wait_until(&format!("status {status}"), ANSWER_MAX, || {
            (transact(&mut client, &["a/1", "a/2", "a/3"], &[]) == status).then_some(())
        });
    }
}

#[test]
fn quotas_survive_restarts_and_restores() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let url = format!("file://{}", path("backup"));
    let server = Server::start_with(&dir.path().join("killed"), &["--backup-url", &url]);
    let mut client = server.client();
    let upload = |client: &mut Client| {
        let revision = try_put(client, "marker", 0).json()["revision"].as_i64().unwrap();
        wait_until("an upload", ANSWER_MAX, || {
            let list: Value = serde_json::from_str(&revgate(&["backup", "list", &url, "--json"]).1).ok()?;
            (list["timelines"][0]["ranges"].as_array()?.last()?["last_revision"].as_i64()? >= revision).then_some(())
        });
    };
    // The quotas are set after the first snapshot of the backup, so they are in its changes.
    upload(&mut client);
    set(&mut client, "deleted/", &json!({"keys": 0}));
    put(&mut client, "large/a", 9993);
    set(&mut client, "large/", &json!({"bytes": 10}));
    put(&mut client, "large/a", 10_493);
    set(&mut client, "each/", &json!({"keys": 1, "writes_per_second": 1000, "each_child": true}));
    set(&mut client, "reported/", &json!({"bytes_per_second": 5, "report_only": true}));
    put(&mut client, "each/one/a", 0);
    upload(&mut client);
    delete(&mut client, "/quota/deleted/");
    upload(&mut client);
    let quotas = read(&mut client, "/quota")["quotas"].clone();

    let (file, endpoint) = (path("snapshot.db"), format!("--endpoint=http://{}", server.address()));
    for arguments in [
        ["snapshot", "save", &file, &endpoint],
        ["snapshot", "restore", &file, &format!("--data-dir={}", path("from-snapshot"))],
        ["backup", "restore", &url, &format!("--data-dir={}", path("from-backup"))],
    ] {
        let (code, _, error) = revgate(&arguments);
        assert_eq!(code, 0, "{arguments:?}: {error}");
    }
    server.kill();
    let stopped = Server::start(&dir.path().join("killed"));
    assert_eq!(read(&mut stopped.client(), "/quota")["quotas"], quotas);
    stopped.stop();
    for name in ["killed", "from-snapshot", "from-backup"] {
        let server = Server::start(&dir.path().join(name));
        let mut client = server.client();
        assert_eq!(read(&mut client, "/quota")["quotas"], quotas, "{name}");
        refused(&mut client, "each/one/b", 0);
        put(&mut client, "deleted/key", 0);
        assert_small_updates_end(&mut client, "large/", 10_000);
        set(&mut client, "new/", &json!({"keys": 1}));
    }
}
