//! Tests of lists and watches of several prefixes and keys, and of patterns.

use serde_json::{Value, json};

use super::{
    auth::with_authentication,
    harness::{Member, header},
    plain_sockets::log_in,
    sockets::Socket,
};
use crate::base::memory::Use;

async fn put_all(member: &Member, keys: impl IntoIterator<Item = impl ToString>) {
    let steps = Vec::from_iter(keys.into_iter().map(|key| json!({"put": key.to_string(), "value": "v"})));
    assert_eq!(member.status_of("/kv", &json!({"do": steps}).to_string()).await, 200);
}

async fn page(member: &Member, path: &str) -> Value {
    serde_json::from_str(&member.get(path).await.body).unwrap()
}

fn repeated(name: &str, count: usize) -> String {
    Vec::from_iter((0..count).map(|number| format!("{name}={number}/"))).join("&")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_format_has_the_selected_keys_once() {
    let member = Member::start().await;
    put_all(&member, ["a/1/status", "a/1/x", "b/2/status", "c", "c2"]).await;
    for (path, expected) in [
        ("/kv?key=c&prefix=b/&prefix=a/1&prefix=a/&key=a/1/x&as=keys", "a/1/status\na/1/x\nb/2/status\nc\n"),
        ("/kv?key=c&key=c&key=missing&as=keys", "c\n"),
        ("/kv?prefix=&prefix=%FF&key=%FF%FF&contains=c&as=keys", "c\nc2\n"),
        ("/kv?prefix=a/&prefix=a/1/&match=x&key=c&as=keys", "a/1/x\nc\n"),
        ("/kv/?match=**/status&match=**/c&as=keys", "a/1/status\nb/2/status\nc\n"),
        ("/kv/a/?match=*/status&as=map", "{\"1/status\":\"v\"}\n"),
        ("/kv?prefix=a/&prefix=b/&match=*/status&as=map", "{\"a/1/status\":\"v\",\"b/2/status\":\"v\"}\n"),
        ("/kv?prefix=a/&key=c&match=none&as=values", "[\"v\"]\n"),
        ("/kv/a/?match=none&as=ndjson", "{\"revision\":2,\"count\":0}\n"),
        ("/kv?key=c", "v"),
    ] {
        assert_eq!(member.get(path).await.body, expected, "{path}");
    }
    assert_eq!(header(&member.get("/kv/a/?match=*").await.head, "allow"), Some("GET, HEAD"));
    let changes = page(&member, "/kv?prefix=a/&prefix=b/&match=*/status&watch&since=1&wait=1").await;
    let events = changes["events"].as_array().unwrap().iter().map(|event| json!([event["key"], event["more"]]));
    assert_eq!(Vec::from_iter(events), [json!(["a/1/status", true]), json!(["b/2/status", null])]);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsupported_combinations_are_refused() {
    let member = Member::start().await;
    put_all(&member, ["a/1", "b"]).await;
    let (most, half) = (repeated("prefix", 64), repeated("key", 32));
    for (method, path, status) in [
        ("GET", &format!("/kv?{most}&{}&limit=1", repeated("match", 64))[..], 200),
        ("GET", &format!("/kv?{half}&{}", repeated("prefix", 32)), 200),
        ("GET", &format!("/kv?{half}&{}", repeated("prefix", 33)), 400),
        ("GET", &format!("/kv?{most}&prefix=a"), 400),
        ("GET", &format!("/kv/a/?{}", repeated("match", 65)), 400),
        ("GET", &format!("/kv/a/?match={}", "*".repeat(4_096)), 200),
        ("GET", &format!("/kv/a/?match={}", "*".repeat(4_097)), 400),
        ("GET", &format!("/kv/a/?match={}&match=x&watch", "*".repeat(4_096)), 400),
        ("DELETE", "/kv?prefix=a/&prefix=b&recursive", 400),
        ("DELETE", "/kv/a/?match=x&recursive", 400),
        ("DELETE", "/kv?key=b&key=b", 400),
        ("PUT", "/kv?key=b&key=c", 400),
        ("POST", "/kv?key=b&prefix=a/", 400),
        ("POST", "/kv?match=*", 400),
        ("PUT", "/quota?prefix=a/&prefix=b/", 400),
        ("GET", "/kv/b?match=*", 400),
        ("GET", "/kv?key=a&key=b&match=*", 400),
        ("GET", "/kv?match=*", 400),
        ("GET", "/kv/a/?match=", 400),
        ("GET", "/kv/a/?prefix=b", 400),
        ("GET", "/kv?key=&key=b", 400),
        ("GET", "/kv?key=a&key=b&history", 400),
        ("GET", "/kv?key=a&key=b&wait=1", 400),
        ("GET", "/kv?prefix=a/&prefix=b/&usage", 400),
        ("GET", "/kv/a/?match=*&delimiter=/", 400),
        ("GET", "/kv/a/?limit=1&limit=2", 400),
    ] {
        assert_eq!(member.connect().await.request(method, path, "", "").await.status, status, "{method} {path}");
    }
    assert_eq!(Socket::open(&member, "/kv?key=b&key=c&hold").await.json().await["status"], 400);
    assert_eq!(member.store().revision(), 2);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pattern_ends_a_page_early_and_loses_no_key() {
    let member = Member::start().await;
    put_all(&member, (0..90).map(|number| format!("{}/{number:02}", number / 30))).await;
    let (query, expected) =
        ("prefix=0/&prefix=2/&match=2*&match=*9", (9..90).filter(|n| n / 30 != 1 && (n / 10 == 2 || n % 10 == 9)));
    let expected = Vec::from_iter(expected.map(|number| format!("{}/{number:02}", number / 30)));
    for limit in [1, 2, 100] {
        let mut pages = vec![page(&member, &format!("/kv?{query}&limit={limit}")).await];
        while let Some(next) = pages.last().unwrap()["next"].as_str() {
            let other = member.get(&format!("/kv{next}&match=0*")).await;
            assert_eq!(other.status, 400, "a token belongs to one selection");
            pages.push(page(&member, &format!("/kv{next}")).await);
        }
        assert_eq!(pages[0]["keys"], json!([]));
        let keys = pages.iter().flat_map(|page| page["keys"].as_array().unwrap());
        assert_eq!(Vec::from_iter(keys.map(|entry| entry["key"].as_str().unwrap())), expected);
    }
    for option in ["", "&decode"] {
        let mut socket = Socket::open(&member, &format!("/kv?{query}&initial{option}")).await;
        for key in &expected {
            assert_eq!(socket.json().await["key"], json!(key));
        }
        assert_eq!(socket.json().await["type"], "synced");
    }
    let mut socket = Socket::open(&member, "/kv/?match=none&progress=1s").await;
    put_all(&member, ["other"]).await;
    while socket.json().await != json!({"type": "progress", "revision": 3}) {}
    drop(socket);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permissions_apply_to_each_prefix_and_key() {
    let member = with_authentication().await;
    let root = format!("Authorization: {}\r\n", log_in(&member, "root").await);
    let post = async |path: &str, body: Value| {
        assert_eq!(member.connect().await.request("POST", path, &root, &body.to_string()).await.status, 200, "{path}")
    };
    post("/v3/auth/user/add", json!({"name": "alice", "password": "sesame"})).await;
    post("/v3/auth/role/add", json!({"name": "r"})).await;
    post("/v3/auth/user/grant", json!({"user": "alice", "role": "r"})).await;
    // The folders a/ and c/, and the key b/x.
    for (key, end) in [("YS8=", "YTA="), ("Yy8=", "YzA="), ("Yi94", "")] {
        post("/v3/auth/role/grant", json!({"name": "r", "perm": {"permType": "READ", "key": key, "range_end": end}}))
            .await;
    }
    let token = log_in(&member, "alice").await;
    let alice = format!("Authorization: {token}\r\n");
    for (query, status) in [
        ("prefix=a/&prefix=c/&key=b/x", 200),
        ("prefix=a/&prefix=b/&prefix=c/", 403),
        ("prefix=a/&key=b/y&prefix=c/", 403),
        ("prefix=b/&match=x", 403),
    ] {
        for form in ["", "&as=keys", "&watch&wait=1ms"] {
            let response = member.connect().await.request("GET", &format!("/kv?{query}{form}"), &alice, "").await;
            assert_eq!(response.status, status, "{query}{form}");
        }
    }
    let txn = r#"{"if":[{"key":"a/","exists":false}],"do":[{"get":"c/1"},{"get":"d/"}]}"#;
    for (method, path, body, denied) in [
        ("GET", "/kv?prefix=a/&prefix=b/&prefix=c/", "", "read the prefix 'b/'"),
        ("GET", "/kv?prefix=a/&key=b/y&watch", "", "read the key 'b/y'"),
        ("GET", "/kv/", "", "read the prefix ''"),
        ("GET", "/kv/b/y?history", "", "read the key 'b/y'"),
        ("GET", "/lock/b", "", "read the prefix 'b/'"),
        ("PUT", "/kv/a/1", "", "write the key 'a/1'"),
        ("DELETE", "/kv/a/?recursive", "", "write the prefix 'a/'"),
        ("POST", "/kv", txn, "read the prefix 'd/'"),
    ] {
        let response = member.connect().await.request(method, path, &alice, body).await;
        let detail = format!(r#""detail":"etcdserver: permission denied: you may not {denied}""#);
        assert!(response.status == 403 && response.body.contains(&detail), "{path}: {}", response.body);
    }
    let of_etcd = member.connect().await.request("POST", "/v3/kv/range", &alice, r#"{"key":"Yg=="}"#).await;
    assert!(of_etcd.body.contains(r#""etcdserver: permission denied""#), "{}", of_etcd.body);
    let headers = [("authorization", &token[..])];
    let refusal = Socket::with_headers(&member, "/kv?prefix=a/&prefix=b/", &headers).await.unwrap().json().await;
    assert_eq!(refusal["detail"], "etcdserver: permission denied: you may not read the prefix 'b/'");
    let mut socket = Socket::with_headers(&member, "/kv?prefix=a/&prefix=c/", &headers).await.unwrap();
    post("/v3/auth/role/revoke", json!({"role": "r", "key": "Yi94"})).await;
    post("/kv", json!({"do": [{"put": "b/secret", "value": ""}, {"put": "c/1", "value": ""}]})).await;
    assert_eq!(socket.json().await["key"], "c/1");
    post("/v3/auth/role/revoke", json!({"role": "r", "key": "Yy8=", "range_end": "YzA="})).await;
    post("/kv", json!({"do": [{"put": "a/1", "value": ""}]})).await;
    assert_eq!(socket.json().await["status"], 403);
    drop(socket);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_prefix_and_key_counts_as_a_watch() {
    let member = Member::start().await;
    let used = || member.store().memory().used(Use::Watches);
    let single = Socket::open(&member, "/kv/a/").await;
    let of_one = used();
    let socket = Socket::open(&member, &format!("/kv?{}&key=a&match=x&match=y", repeated("prefix", 8))).await;
    assert_eq!((used() as f64 / of_one as f64).round(), 1.0 + 17.0);
    drop((single, socket));
    member.until(|_| used() == 0).await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_costly_name_ends_its_page_and_is_matched_like_any_other() {
    let member = Member::start().await;
    let [first, last] = ["a", "c"].map(|start| format!("{start}{}.yaml", "x".repeat(5_000)));
    put_all(&member, [&first, &format!("b{}.txt", "x".repeat(5_000)), &last]).await;
    // With this many states, one name exceeds the work that is allowed under the lock.
    let query = format!("?match=*.yaml&match={}", "y".repeat(4_000));
    assert_eq!(member.get(&format!("/kv/{query}&as=keys")).await.body, format!("{first}\n{last}\n"));
    let (mut next, mut sizes) = (Some(query), Vec::new());
    while let Some(query) = next {
        let page = page(&member, &format!("/kv/{query}")).await;
        sizes.push(page["keys"].as_array().unwrap().len());
        next = page["next"].as_str().map(str::to_owned);
    }
    assert_eq!(sizes, [1, 0, 1, 0]);
    member.stop().await;
}
