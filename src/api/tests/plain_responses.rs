//! Tests of responses of `/kv` and `/lock`: names in lists, pages of a history, holders, errors and cache headers.

use std::collections::{BTreeMap, BTreeSet};

use base64_simd::STANDARD;
use fastrand::Rng;
use serde_json::{Value, json};

use super::harness::{Client, Member, REQUEST_BYTES_MAX, header, status};

/// Parts of names and values that an encoding could confuse with each other.
const PARTS: [&[u8]; 16] = [
    b"a",
    b"/",
    b"%",
    b"%FF",
    b"0A",
    b"\n",
    b"\0",
    b"\xff",
    b"\xfe",
    b"\xc3",
    b"\xa9",
    b"\xef\xbf\xbd",
    b"base64:",
    b"/w==",
    b"\"",
    b"\\",
];

async fn get(client: &mut Client, path: &str) -> Value {
    let response = client.request("GET", path, "", "").await;
    assert_eq!(response.status, 200, "{path}: {}", response.body);
    serde_json::from_str(&response.body).unwrap()
}

fn decoded(base64: &str) -> Vec<u8> {
    STANDARD.decode_to_vec(base64).unwrap()
}

fn field(entry: &Value, name: &str) -> Vec<u8> {
    entry[name].as_str().map_or_else(|| decoded(entry[format!("{name}64")].as_str().unwrap()), Vec::from)
}

/// Decodes `%XX`, and keeps other percent signs.
fn percent_decoded(line: &str) -> Vec<u8> {
    let mut parts = line.split('%');
    let mut name = Vec::from(parts.next().unwrap());
    for part in parts {
        match part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => name.extend([&[byte], &part.as_bytes()[2..]].concat()),
            None => name.extend(format!("%{part}").bytes()),
        }
    }
    name
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_bytes_survive_every_list_format() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    let mut rng = Rng::with_seed(32);
    let mut random = || (0..rng.usize(1..4)).flat_map(|_| PARTS[rng.usize(..PARTS.len())]).copied().collect::<Vec<_>>();
    let stored: BTreeMap<_, _> = (0..300).map(|_| (random(), random())).collect();
    for (key, value) in &stored {
        let put = json!({"key": STANDARD.encode_to_string(key), "value": STANDARD.encode_to_string(value)});
        assert_eq!(client.request("POST", "/v3/kv/put", "", &put.to_string()).await.status, 200);
    }
    let pairs = |entries: &Value| -> BTreeMap<_, _> {
        entries.as_array().unwrap().iter().map(|entry| (field(entry, "key"), field(entry, "value"))).collect()
    };
    assert_eq!(pairs(&get(client, "/kv/").await["keys"]), stored);

    let lines = client.request("GET", "/kv/?as=ndjson", "", "").await.body;
    let entries = lines.lines().take(stored.len()).map(|line| serde_json::from_str::<Value>(line).unwrap());
    assert_eq!(pairs(&entries.collect()), stored);

    let lines = client.request("GET", "/kv/?as=keys", "", "").await.body;
    assert_eq!(Vec::from_iter(lines.lines().map(percent_decoded)), Vec::from_iter(stored.keys().cloned()));

    // A map has `null` for a value that is not text.
    let name = |name: &String| name.strip_prefix("base64:").map_or_else(|| name.clone().into_bytes(), decoded);
    let map = get(client, "/kv/?as=map").await;
    let map: BTreeMap<_, _> = map.as_object().unwrap().iter().map(|(key, value)| (name(key), value.as_str())).collect();
    assert_eq!(map, stored.iter().map(|(key, value)| (key.clone(), str::from_utf8(value).ok())).collect());

    let level = get(client, "/kv/?delimiter=/").await;
    let names = |list: &str| level[list].as_array().unwrap().iter().map(|name| name.as_str().unwrap());
    let folders: BTreeSet<_> = names("folders").map(Vec::from).chain(names("folders64").map(decoded)).collect();
    let expected = stored.keys().filter_map(|key| Some(key[..=memchr::memchr(b'/', key)?].to_vec()));
    assert_eq!(folders, expected.collect());
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_history_has_pages() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    for method in ["PUT", "PUT", "DELETE", "PUT", "PUT"] {
        client.request(method, "/kv/k", "", "").await;
    }
    let (mut next, mut pages) = (Some("?history&limit=2".to_owned()), Vec::new());
    while let Some(query) = next {
        let page = get(client, &format!("/kv/k{query}")).await;
        pages.push(Value::from_iter(page["history"].as_array().unwrap().iter().map(|entry| entry["revision"].clone())));
        next = page["next"].as_str().map(str::to_owned);
        // A later write must not move the pages.
        client.request("PUT", "/kv/k", "", "").await;
    }
    assert_eq!(pages, [json!([6, 5]), json!([4, 3]), json!([2])]);
    let first = client.request("GET", "/kv/k?history&limit=1", "", "").await;
    assert_eq!(header(&first.head, "link"), Some("<?history&limit=1&continue=9>; rel=\"next\""));

    assert_eq!(member.status_of("/v3/kv/compaction", r#"{"revision":5}"#).await, 200);
    let rest = get(client, "/kv/k?history&continue=6").await;
    assert_eq!((rest["history"].as_array().unwrap().len(), &rest["next"]), (1, &Value::Null));
    assert_eq!(client.request("GET", "/kv/k?history&continue=5", "", "").await.status, 410);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_reads_a_folder() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    client.request("PUT", "/kv/a/x", "", "1").await;
    let entry = r#"{"key":"a/x","value":"1","revision":2,"created":2,"version":1}"#;
    let read = client.request("POST", "/kv", "", r#"{"do":[{"get":"a/"},{"get":"b/"}]}"#).await;
    assert_eq!(read.body, format!("{{\"revision\":2,\"results\":[{{\"keys\":[{entry}]}},{{\"keys\":[]}}]}}\n"));
    let failed = client.request("POST", "/kv", "", r#"{"if":[{"key":"a/","exists":false}],"do":[]}"#).await;
    assert!(failed.body.contains(&format!("\"failed\":[{entry}]")), "{}", failed.body);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shows_and_releases_the_holder_that_has_waited() {
    let member = Member::start().await;
    let (client, waiting) = (&mut member.connect().await, &mut member.connect().await);
    for is_compacted in [false, true] {
        client.request("PUT", "/lock/job", "", "me").await;
        let revision = member.store().revision();
        assert_eq!(get(client, "/lock/job").await, json!({"key": "job/0", "holder": "me", "revision": revision}));
        waiting.send(b"PUT /lock/job?wait=1m HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nyou").await;
        get(client, &format!("/kv/job/?watch&wait=1m&since={revision}")).await;
        client.request("DELETE", "/lock/job", "", "").await;
        let held: Value = serde_json::from_str(&waiting.answer().await.body).unwrap();
        if is_compacted {
            member.post("/v3/kv/compaction", &json!({"revision": held["revision"]}).to_string()).await;
        }
        let expected = json!({"key": held["key"], "holder": "you", "revision": held["revision"]});
        assert_eq!(get(client, "/lock/job").await, expected);
        assert_eq!(client.request("DELETE", "/lock/job", "", "").await.body, "{\"released\":true}\n");
    }
    // This key differs from the key of such a holder only in its history.
    for _ in 0..2 {
        client.request("PUT", "/kv/job/34c8a752ec13f78f", "", "data").await;
    }
    assert_eq!(client.request("DELETE", "/lock/job", "", "").await.body, "{\"released\":false}\n");
    let blocked = client.request("PUT", "/lock/job", "", "me").await;
    assert!(blocked.status == 423 && blocked.body.contains("'job/34c8a752ec13f78f' blocks"), "{}", blocked.body);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_name_their_limits() {
    let member = Member::start().await;
    let steps = |count| json!({"do": vec![json!({"get": "k"}); count]}).to_string();
    let bytes = format!("{REQUEST_BYTES_MAX} bytes (--max-request-bytes)");
    for (method, path, body, expected) in [
        ("PUT", "/kv/k", "x".repeat(REQUEST_BYTES_MAX + 1), &bytes[..]),
        ("PUT", "/kv/k", "x".repeat(1 << 20), &bytes),
        ("POST", "/kv", steps(10_001), "10001 steps, but may have 10000"),
        ("DELETE", "/kv/k?recursive", String::new(), "ends with a slash"),
        ("DELETE", "/kv/k?force", String::new(), "has no parameters"),
    ] {
        let response = member.connect().await.request(method, path, "", &body).await;
        assert!(response.body.contains(expected), "{path}: {}", response.body);
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn caches_cannot_serve_old_data() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    for (method, path) in [("GET", "/kv/missing"), ("GET", "/lock/free"), ("PATCH", "/kv/k")] {
        assert_eq!(header(&client.request(method, path, "", "").await.head, "cache-control"), Some("no-store"));
    }
    for value in ["small".to_owned(), "x".repeat(5_000)] {
        client.request("PUT", "/kv/k", "", &value).await;
        for coding in ["identity", "gzip"] {
            let request = format!("GET /kv/k HTTP/1.1\r\nHost: x\r\nAccept-Encoding: {coding}\r\n");
            let (first, second) = (&mut member.connect().await, &mut member.connect().await);
            first.send(format!("{request}\r\n").as_bytes()).await;
            let full = first.head().await;
            let tag = header(&full, "etag").unwrap();
            assert_eq!(tag.starts_with("W/"), header(&full, "content-encoding").is_some(), "{full}");
            second.send(format!("{request}If-None-Match: {tag}\r\n\r\n").as_bytes()).await;
            let known = second.head().await;
            assert_eq!(status(&known), 304);
            for name in ["etag", "vary", "cache-control"] {
                assert_eq!(header(&known, name), header(&full, name), "{name}");
            }
            assert_eq!((header(&known, "content-length"), header(&known, "transfer-encoding")), (None, None));
            assert_eq!(second.request("GET", "/kv/missing", "", "").await.status, 404);
        }
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_event_source_reconnects_after_an_overload() {
    let member = Member::with_connections_max(8).await;
    let mut watchers = Vec::new();
    for _ in 0..7 {
        let mut watcher = member.connect().await;
        watcher.send(b"GET /kv/k?watch HTTP/1.1\r\nHost: x\r\n\r\n").await;
        assert_eq!(status(&watcher.head().await), 200);
        watchers.push(watcher);
    }
    let client = &mut member.connect().await;
    assert_eq!(client.request("GET", "/kv/k?watch", "", "").await.status, 503);
    let refused = client.request("GET", "/kv/k", "Accept: text/event-stream\r\n", "").await;
    assert_eq!((refused.status, header(&refused.head, "content-type")), (200, Some("text/event-stream")));
    assert_eq!(refused.body, "retry: 1000\n\n");
    assert_eq!(client.request("GET", "/kv/k?typo", "Accept: text/event-stream\r\n", "").await.status, 400);
    drop(watchers);
    member.stop().await;
}
