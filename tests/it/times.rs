//! Tests of the times and authors of changes, and of reads at a time.

use std::{
    process::Command,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use chrono::DateTime;
use serde_json::{Value, json};

use crate::support::{Client, Server, base64, binary, is_omitted, wait_until};

const WAIT_MAX: Duration = Duration::from_secs(60);

fn now_millis() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64
}

fn millis(time: &Value) -> i64 {
    DateTime::parse_from_rfc3339(time.as_str().unwrap()).unwrap().timestamp_millis()
}

/// Sends a write. Returns a time at which it is the newest change.
fn write(client: &mut Client, method: &str, path: &str, value: &str) -> String {
    let response = client.request(method, path, value.as_bytes()).unwrap();
    assert!(response.status < 300, "{}", response.text());
    let written = now_millis();
    wait_until("the next millisecond", WAIT_MAX, || (now_millis() > written).then_some(()));
    DateTime::from_timestamp_millis(written).unwrap().to_rfc3339()
}

fn history(client: &mut Client, key: &str) -> Vec<Value> {
    client.get(&format!("/kv/{key}?history")).unwrap().json()["history"].as_array().unwrap().clone()
}

#[test]
fn changes_keep_their_time_and_author_after_a_crash() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--bcrypt-cost=4"];
    let server = Server::start_with(dir.path(), &flags);
    let (mut client, began) = (server.client(), now_millis());
    write(&mut client, "PUT", "/kv/a", "1");
    for name in ["root", "ann"] {
        client.call("/v3/auth/user/add", &json!({"name": name, "password": "secret"}));
        client.call("/v3/auth/user/grant", &json!({"user": name, "role": "root"}));
    }
    client.call("/v3/auth/enable", &json!({}));
    assert_eq!(client.get("/revision?at=-1s").unwrap().status, 401);
    client.log_in("ann", "secret");
    client.call("/v3/kv/put", &json!({"key": base64("a"), "value": base64("2")}));
    client.call("/v3/auth/role/add", &json!({"name": "reader"}));
    client.log_in("root", "secret");
    write(&mut client, "DELETE", "/kv/a", "");

    let before = history(&mut client, "a");
    assert_eq!(Vec::from_iter(before.iter().map(|entry| entry["user"].as_str())), [Some("root"), Some("ann"), None]);
    let times = Vec::from_iter(before.iter().rev().map(|entry| millis(&entry["time"])));
    assert!(began <= times[0] && times.is_sorted() && times[2] <= now_millis(), "{times:?}");
    // A response may end before the newest change.
    let events = wait_until("all events", WAIT_MAX, || {
        let response = client.get("/kv/a?watch&since=1&wait=9").unwrap().json();
        (response["revision"] == before[0]["revision"]).then(|| response["events"].as_array().unwrap().clone())
    });
    let stamp = |entry: &Value| (entry["time"].clone(), entry["user"].clone());
    assert_eq!(Vec::from_iter(events.iter().map(stamp)), Vec::from_iter(before.iter().rev().map(stamp)));

    let wrong = json!({"name": "ann", "password": "a guess"}).to_string();
    assert_eq!(client.post("/v3/auth/authenticate", wrong).unwrap().status, 400);
    for line in [
        r#""message":"login failed","user":"ann""#,
        r#""message":"administrator made a change","action":"add role","author":"ann","role":"reader""#,
    ] {
        wait_until(line, WAIT_MAX, || server.output().contains(line).then_some(()));
    }
    assert!(!server.output().contains("a guess"));

    server.kill();
    let server = Server::start_with(dir.path(), &flags);
    let mut client = server.client();
    client.log_in("root", "secret");
    assert_eq!(history(&mut client, "a"), before);
}

#[test]
fn the_current_value_keeps_its_time_and_author_through_compactions() {
    if is_omitted() {
        return;
    }
    let (dir, flags) = (tempfile::tempdir().unwrap(), ["--bcrypt-cost=4"]);
    let mut server = Server::start_with(dir.path(), &flags);
    let mut client = server.client();
    client.enable_auth("secret");
    client.log_in("root", "secret");
    write(&mut client, "PUT", "/kv/a", "1");
    let at = write(&mut client, "PUT", "/kv/a", "2");
    let current = history(&mut client, "a").remove(0);
    assert!(current["user"] == "root" && current["time"].is_string(), "{current}");
    for _ in 0..2 {
        write(&mut client, "PUT", "/kv/other", "");
        let revision = client.get("/revision").unwrap().json()["revision"].take();
        client.call("/v3/kv/compaction", &json!({"revision": revision, "physical": true}));
        client.call("/v3/maintenance/defragment", &json!({}));
        server.kill();
        server = Server::start_with(dir.path(), &flags);
        client = server.client();
        client.log_in("root", "secret");
        assert_eq!(history(&mut client, "a"), std::slice::from_ref(&current));
        for query in ["meta", "meta&decode", &format!("meta&revision={revision}")] {
            assert_eq!(client.get(&format!("/kv/a?{query}")).unwrap().json(), current, "{query}");
        }
        assert_eq!(client.get(&format!("/revision?at={at}")).unwrap().status, 410);
        let endpoint = format!("--endpoints=http://{}", server.address());
        let output = Command::new(binary()).args(["history", "a", "--long", "--user=root:secret", &endpoint]).output();
        let text = String::from_utf8(output.unwrap().stdout).unwrap();
        assert!(text.starts_with(&format!("{}  root  ", current["time"].as_str().unwrap())), "{text}");
    }
}

#[test]
fn a_time_works_wherever_a_revision_does() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    let client = &mut server.client();
    let first = write(client, "PUT", "/kv/app/a", "1");
    let second = write(client, "PUT", "/kv/app/b", "2");
    write(client, "PUT", "/kv/app/a", "3");
    write(client, "DELETE", "/kv/app/b", "");
    let mut get = |path: String| client.get(&path).unwrap();

    assert_eq!(get(format!("/kv/app/a?at={second}")).text(), "1");
    assert_eq!(get(format!("/kv/app/b?stale&at={first}")).status, 404);
    assert_eq!(get(format!("/revision?at={second}")).json()["revision"], 3);
    assert_eq!(get("/revision?at=-1h".into()).json(), json!({"revision": 1}));
    assert_eq!(get("/revision?at=-0s".into()).json(), get("/revision".into()).json());
    let page = get(format!("/kv/app/?at={second}&limit=1")).json();
    let next = page["next"].as_str().unwrap();
    assert!(next.starts_with("?limit=1&revision=3&continue="), "{next}");
    assert_eq!(get(format!("/kv/app/{next}")).json()["keys"][0]["value"], "2");
    assert_eq!(get(format!("/kv/app/?watch&wait=9&at={second}")).json()["events"][0]["revision"], 4);

    for (query, detail) in [
        ("at=yesterday", "expected a time such as"),
        ("at=2999-01-01T00:00:00Z", "is in the future"),
        ("at=-1s&revision=2", "Use either 'revision' or 'at'"),
    ] {
        let refusal = get(format!("/kv/app/a?{query}"));
        assert!(refusal.status == 400 && refusal.text().contains(detail), "{query}: {}", refusal.text());
    }
    assert_eq!(client.request("PUT", "/kv/app/a?at=-1s", b"4").unwrap().status, 400);

    client.call("/v3/kv/compaction", &json!({"revision": 3}));
    assert_eq!(client.get(&format!("/kv/app/a?at={second}")).unwrap().text(), "1");
    for path in ["/kv/app/a?", "/kv/app/?", "/kv/app/?watch&", "/revision?"] {
        let refusal = client.get(&format!("{path}at={first}")).unwrap();
        assert_eq!((refusal.status, &refusal.json()["compact_revision"]), (410, &json!(3)), "{path}");
    }
}
