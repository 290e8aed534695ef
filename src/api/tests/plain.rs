//! Tests of the plain HTTP API.

use super::harness::{Client, Member, header};

/// Sends a request without a body or headers, and returns the status and the body.
async fn ask(client: &mut Client, method: &str, path: &str) -> (u16, String) {
    let answer = client.request(method, path, "", "").await;
    (answer.status, answer.body)
}

/// Replaces the time of each change with `T`.
fn mask_times(text: &str) -> String {
    const FIELD: &str = r#""time":""#;
    let mut parts = text.split(FIELD);
    let first = parts.next().unwrap().to_owned();
    parts.fold(first, |masked, part| masked + FIELD + "T" + &part["2026-12-25T09:30:00.000Z".len()..])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_and_writes_keys() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    let created = client.request("PUT", "/kv/app/name", "", "shop").await;
    assert_eq!((created.status, &created.body[..]), (201, "{\"revision\":2}\n"));
    assert_eq!(header(&created.head, "etag"), Some("\"2\""));
    assert_eq!(client.request("PUT", "/kv/app/web.yaml", "", "replicas: 3\n").await.status, 201);

    let read = client.request("GET", "/kv/app/web.yaml", "", "").await;
    assert_eq!((read.status, &read.body[..]), (200, "replicas: 3\n"));
    for (name, value) in [
        ("content-type", "application/yaml"),
        ("etag", "\"3\""),
        ("cache-control", "no-cache"),
        ("revgate-revision", "3"),
        ("x-content-type-options", "nosniff"),
        ("content-security-policy", "sandbox"),
        ("content-length", "12"),
    ] {
        assert_eq!(header(&read.head, name), Some(value), "{name}");
    }
    let entry = r#"{"key":"app/name","value":"shop","revision":2,"created":2,"version":1,"time":"T"}"#;
    let (status, meta) = ask(client, "GET", "/kv/app/name?meta").await;
    assert_eq!((status, mask_times(&meta)), (200, format!("{entry}\n")));
    assert_eq!(client.request("PUT", "/kv/app/name", "", "store").await.status, 200);
    assert_eq!(ask(client, "GET", "/kv/app/name?revision=3").await, (200, "shop".into()));
    assert_eq!(ask(client, "GET", "/kv?key=app%2Fname&stale").await, (200, "store".into()));

    assert_eq!(ask(client, "DELETE", "/kv/app/name").await, (200, "{\"revision\":5,\"deleted\":1}\n".into()));
    assert_eq!(ask(client, "DELETE", "/kv/app/name").await, (200, "{\"revision\":5,\"deleted\":0}\n".into()));
    let missing = client.request("GET", "/kv/app/name", "", "").await;
    assert_eq!(header(&missing.head, "content-type"), Some("application/problem+json"));
    let problem = r#"{"title":"Not Found","status":404,"code":"not_found","detail":"'app/name' does not exist."}"#;
    assert_eq!((missing.status, missing.body), (404, format!("{problem}\n")));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conditions_protect_writes() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    client.request("PUT", "/kv/a", "", "1").await;
    for (method, path, condition, status, revision) in [
        ("PUT", "/kv/a", "If-Match: 9", 412, "2"),
        ("PUT", "/kv/b", "If-Match: *", 412, "0"),
        ("PUT", "/kv/a", "If-None-Match: *", 412, "2"),
        ("DELETE", "/kv/a", "If-Match: \"9\"", 412, "2"),
        ("PUT", "/kv/a", "If-Match: W/\"2\"", 200, "3"),
        ("PUT", "/kv/a", "If-Match: ", 400, ""),
        ("PUT", "/kv/a", "If-Match: 3", 200, "4"),
        ("PUT", "/kv/b", "If-None-Match: *", 201, "5"),
        ("PUT", "/kv/b", "If-Match: *", 200, "6"),
        ("DELETE", "/kv/b", "If-Match: 6", 200, "7"),
        ("PUT", "/kv/a", "If-Match: x", 400, ""),
        ("PUT", "/kv/a", "If-None-Match: 3", 400, ""),
        ("PUT", "/kv/a", "If-Match: 4\r\nIf-None-Match: *", 400, ""),
    ] {
        let body = if method == "PUT" { "2" } else { "" };
        let answer = client.request(method, path, &format!("{condition}\r\n"), body).await;
        assert_eq!(answer.status, status, "{method} {path} {condition}: {}", answer.body);
        let expected = format!("\"revision\":{revision}");
        assert!(status == 400 || answer.body.contains(&expected), "{method} {path} {condition}: {}", answer.body);
    }
    let known = client.request("GET", "/kv/a", "If-None-Match: \"4\"\r\n", "").await;
    assert_eq!((known.status, header(&known.head, "etag")), (304, Some("\"4\"")));
    assert_eq!(client.request("GET", "/kv/a", "If-None-Match: \"3\"\r\n", "").await.status, 200);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_folders() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    for (key, value) in [("app/name", "store"), ("app/port", "80"), ("apple", "x"), ("b", "y")] {
        client.request("PUT", &format!("/kv/{key}"), "", value).await;
    }
    let name = r#"{"key":"app/name","value":"store","revision":2,"created":2,"version":1}"#;
    let port = r#"{"key":"app/port","value":"80","revision":3,"created":3,"version":1}"#;
    for (path, body) in [
        ("/kv/app/", format!("{{\"revision\":5,\"count\":2,\"keys\":[{name},{port}]}}\n")),
        ("/kv/none/", "{\"revision\":5,\"count\":0,\"keys\":[]}\n".into()),
        ("/kv/app/?as=map", "{\"name\":\"store\",\"port\":\"80\"}\n".into()),
        ("/kv/app/?as=values", "[\"store\",80]\n".into()),
        ("/kv/app/?as=keys", "app/name\napp/port\n".into()),
        ("/kv/app/?as=ndjson", format!("{name}\n{port}\n{{\"revision\":5,\"count\":2}}\n")),
        ("/kv/none/?as=map", "{}\n".into()),
        ("/kv/none/?as=values", "[]\n".into()),
        ("/kv?prefix=app&as=keys", "app/name\napp/port\napple\n".into()),
        ("/kv/?contains=pp/p&as=keys", "app/port\n".into()),
        ("/kv/?as=keys", "app/name\napp/port\napple\nb\n".into()),
    ] {
        assert_eq!(ask(client, "GET", path).await, (200, body), "{path}");
    }

    // One level: `app/` and its keys are a single entry.
    let apple = r#"{"key":"apple","revision":4,"created":4,"version":1}"#;
    let b = r#"{"key":"b","revision":5,"created":5,"version":1}"#;
    let level = format!("{{\"revision\":5,\"count\":4,\"keys\":[{apple},{b}],\"folders\":[\"app/\"]}}\n");
    assert_eq!(ask(client, "GET", "/kv/?delimiter=/&values=false").await, (200, level));
    let mut path = String::from("/kv/?delimiter=/&limit=1");
    let mut entries = Vec::new();
    while entries.len() < 9 {
        let page: serde_json::Value = serde_json::from_str(&ask(client, "GET", &path).await.1).unwrap();
        let names = page["keys"].as_array().unwrap().iter().map(|entry| &entry["key"]);
        entries.extend(names.chain(page["folders"].as_array().unwrap()).map(|name| name.as_str().unwrap().to_owned()));
        let Some(next) = page["next"].as_str() else { break };
        path = format!("/kv/{next}");
    }
    assert_eq!(entries, ["app/", "apple", "b"]);

    let mut path = String::from("/kv/?limit=3&values=false");
    let mut pages = Vec::new();
    loop {
        let page = client.request("GET", &path, "", "").await;
        assert_eq!(page.status, 200, "{}", page.body);
        let json: serde_json::Value = serde_json::from_str(&page.body).unwrap();
        assert_eq!(json["count"], 4);
        pages.push(json["keys"].as_array().unwrap().len());
        let Some(next) = json["next"].as_str() else { break };
        assert_eq!(header(&page.head, "link").unwrap(), format!("<{next}>; rel=\"next\""));
        path = format!("/kv/{next}");
    }
    assert_eq!(pages, [3, 1]);

    assert_eq!(ask(client, "DELETE", "/kv/app/").await.0, 400);
    assert_eq!(ask(client, "DELETE", "/kv/?recursive").await.0, 400);
    assert_eq!(ask(client, "DELETE", "/kv/app/?recursive").await, (200, "{\"revision\":6,\"deleted\":2}\n".into()));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_mistakes() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    for (method, path, status, detail) in [
        ("GET", "/kv/a?revison=3", 400, "did you mean 'revision'?"),
        ("GET", "/kv/a?revision=x", 400, "expected a whole number"),
        ("GET", "/kv/a?revision=9", 400, "future revision"),
        ("GET", "/kv/a?meta=maybe", 400, "?meta=false"),
        ("GET", "/kv/a?type=text/html", 400, "browsers could run"),
        ("GET", "/kv/a?meta&meta", 400, "twice"),
        ("GET", "/kv/a%2", 400, "%25"),
        ("GET", "/kv", 400, "/kv/KEY"),
        ("GET", "/kv/a/?limit=0", 400, "at least 1"),
        ("GET", "/kv/a/?as=xml", 400, "expected keys, map, values or ndjson"),
        ("PATCH", "/kv/a", 405, "GET, HEAD, PUT, DELETE"),
        ("PUT", "/kv/a/", 405, "GET, HEAD, DELETE"),
        ("GET", "/kv/a?ID=terraform", 404, "does not exist"),
    ] {
        let answer = client.request(method, path, "", "").await;
        assert_eq!(answer.status, status, "{method} {path}: {}", answer.body);
        assert!(answer.body.contains(detail), "{method} {path}: {}", answer.body);
    }
    let large = "x".repeat(super::harness::REQUEST_BYTES_MAX + 1);
    assert_eq!(client.request("PUT", "/kv/a", "", &large).await.status, 413);
    member.stop().await;
}

/// Keys reach the store unchanged, even if a URL library or a proxy would normalize them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn does_not_normalize_keys() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    for (path, name) in [
        ("/kv/a//b", "a//b"),
        ("/kv/a/./b", "a/./b"),
        ("/kv/../x", "../x"),
        ("/kv/a%2Fb+c%20d", "a/b+c d"),
        ("/kv/%C3%A9", "é"),
        ("/kv?key=a+b%2F", "a b/"),
    ] {
        assert_eq!(client.request("PUT", path, "", "1").await.status, 201, "{path}");
        let entry = ask(client, "GET", &format!("{path}{}meta", if path.contains('?') { '&' } else { '?' })).await;
        assert!(entry.1.starts_with(&format!("{{\"key\":\"{name}\",")), "{path}: {}", entry.1);
    }
    let binary = client.request("PUT", "/kv/%FF", "", "1").await;
    assert_eq!(binary.status, 201);
    assert!(ask(client, "GET", "/kv/%FF?meta").await.1.starts_with("{\"key64\":\"/w==\","));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_pages_on_localhost_but_no_foreign_ones() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    let origin = "Origin: http://page.example\r\n";
    assert_eq!(client.request("PUT", "/kv/a", origin, "1").await.status, 403);
    for path in ["/%6Bv/a", "/kv%2Fa", "/v3beta/../kv/a", "/loc%6B/a", "/%6Bv?key=a"] {
        assert_eq!(client.request("PUT", path, origin, "1").await.status, 403, "{path}");
    }
    assert_eq!(client.request("PUT", "/kv/a", "Origin: http://x\r\n", "1").await.status, 201, "its own page");
    for (page, allowed) in [("http://page.example", None), ("http://localhost:5173", Some("http://localhost:5173"))] {
        let origin = format!("Origin: {page}\r\n");
        for method in ["GET", "PUT"] {
            let answer = client.request(method, "/kv/a", &origin, "").await;
            let headers = format!("{origin}Access-Control-Request-Method: {method}\r\n");
            let preflight = client.request("OPTIONS", "/kv/a", &headers, "").await;
            assert_eq!(answer.status < 300, allowed.is_some(), "{page} {method}");
            for head in [answer.head, preflight.head] {
                assert_eq!(header(&head, "access-control-allow-origin"), allowed, "{page} {method}");
                assert_eq!(header(&head, "access-control-allow-credentials"), None);
            }
        }
    }
    let disguised = format!("{origin}Upgrade: websocket\r\n");
    assert_eq!(client.request("DELETE", "/kv/a", &disguised, "").await.status, 403);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_changes() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    client.request("PUT", "/kv/app/name", "", "shop").await;
    client.request("PUT", "/kv/app/port", "", "80").await;

    let lines = &mut member.connect().await;
    lines.send(b"GET /kv/app/?watch&initial&prev HTTP/1.1\r\nHost: x\r\n\r\n").await;
    assert_eq!(header(&lines.head().await, "content-type"), Some("application/x-ndjson"));
    let name = r#""key":"app/name","value":"shop","revision":2,"created":2,"version":1"#;
    let port = r#""key":"app/port","value":"80","revision":3,"created":3,"version":1"#;
    let initial = format!("{{\"type\":\"put\",{name},\"more\":true}}\n{{\"type\":\"put\",{port},\"more\":true}}\n");
    assert_eq!(lines.chunk().await.unwrap(), initial);
    assert_eq!(lines.chunk().await.unwrap(), "{\"type\":\"synced\",\"revision\":3}\n");

    let browser = &mut member.connect().await;
    browser
        .send(b"GET /kv/app/name HTTP/1.1\r\nHost: x\r\nAccept: text/event-stream\r\nLast-Event-ID: 2\r\n\r\n")
        .await;
    assert_eq!(header(&browser.head().await, "content-type"), Some("text/event-stream"));

    client.request("DELETE", "/kv/app/?recursive", "", "").await;
    let deleted = r#""type":"delete","key":"app/name","revision":4,"time":"T""#;
    let events = format!(
        "{{{deleted},\"prev\":{{{name}}},\"more\":true}}\n\
         {{\"type\":\"delete\",\"key\":\"app/port\",\"revision\":4,\"time\":\"T\",\"prev\":{{{port}}}}}\n"
    );
    assert_eq!(mask_times(&lines.chunk().await.unwrap()), events);
    assert_eq!(mask_times(&browser.chunk().await.unwrap()), format!("id: 4\ndata: {{{deleted}}}\n\n"));

    member.post("/v3/kv/compaction", r#"{"revision":"4"}"#).await;
    let (status, body) = ask(client, "GET", "/kv/app/?watch&since=1").await;
    assert!(status == 410 && body.contains("\"compact_revision\":4"), "{status} {body}");
    let browser = &mut member.connect().await;
    browser.send(b"GET /kv/app/?since=1&initial HTTP/1.1\r\nHost: x\r\nAccept: text/event-stream\r\n\r\n").await;
    browser.head().await;
    // The browser must not resume from here if it loses the connection before the initial state is complete.
    let reset = "event: reset\ndata: {\"type\":\"reset\",\"revision\":4,\"more\":true}\n\n";
    assert_eq!(browser.chunk().await.unwrap(), reset);
    let synced = "event: synced\nid: 4\ndata: {\"type\":\"synced\",\"revision\":4}\n\n";
    assert_eq!(browser.chunk().await.unwrap(), synced);

    let browser = &mut member.connect().await;
    browser.send(b"GET /kv/app/ HTTP/1.1\r\nHost: x\r\nAccept: text/event-stream\r\n\r\n").await;
    browser.head().await;
    assert_eq!(browser.chunk().await.unwrap(), "id: 4\n\n", "it can resume before the first event");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waits_for_changes() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    assert_eq!(ask(client, "GET", "/kv/a?wait=0").await.0, 404);
    let waiting = &mut member.connect().await;
    waiting.send(b"GET /kv/a?wait=1m HTTP/1.1\r\nHost: x\r\n\r\n").await;
    member.until(|metrics| metrics.watch_stream_total.get() == 1).await;
    client.request("PUT", "/kv/b", "", "0").await;
    client.request("PUT", "/kv/a", "", "1").await;
    let answer = waiting.answer().await;
    assert_eq!((answer.status, &answer.body[..], header(&answer.head, "etag")), (200, "1", Some("\"3\"")));

    assert_eq!(client.request("GET", "/kv/a?wait=0", "If-None-Match: \"3\"\r\n", "").await.status, 304);
    member.no_watch_streams().await;
    waiting.send(b"GET /kv/a HTTP/1.1\r\nHost: x\r\nPrefer: wait=60\r\nIf-None-Match: \"3\"\r\n\r\n").await;
    member.until(|metrics| metrics.watch_stream_total.get() == 1).await;
    client.request("DELETE", "/kv/a", "", "").await;
    assert_eq!(waiting.answer().await.status, 404);

    let nothing = "{\"revision\":4,\"events\":[]}\n".to_owned();
    assert_eq!(ask(client, "GET", "/kv/?watch&wait=0").await, (200, nothing));
    // A client that comes from a member that is ahead must not resume at an older revision.
    assert_eq!(ask(client, "GET", "/kv/?watch&wait=0&stale&since=9").await.1, "{\"revision\":9,\"events\":[]}\n");
    let put = r#"{"type":"put","key":"b","revision":2,"created":2,"version":1,"time":"T"}"#;
    let events = format!("{{\"revision\":2,\"events\":[{put}]}}\n");
    assert_eq!(mask_times(&ask(client, "GET", "/kv/b?watch&wait=9&since=1&values=false").await.1), events);
    assert_eq!(ask(client, "GET", "/kv/a?wait=11m").await.0, 400);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_expire_unless_they_are_renewed() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    let put = client.request("PUT", "/kv/sd/web?ttl=30", "", "x").await;
    let put: serde_json::Value = serde_json::from_str(&put.body).unwrap();
    assert_eq!((&put["revision"], &put["ttl"]), (&2.into(), &30.into()));
    let read = client.request("GET", "/kv/sd/web", "", "").await;
    assert_eq!(header(&read.head, "revgate-lease"), put["lease"].as_str());
    assert_eq!(ask(client, "POST", "/kv/sd/web?renew").await, (200, "{\"ttl\":30}\n".into()));
    assert_eq!(ask(client, "POST", "/kv/none?renew").await.0, 404);

    // A failed write leaves no lease.
    assert_eq!(client.request("PUT", "/kv/sd/web?ttl=30", "If-None-Match: *\r\n", "x").await.status, 412);
    let leases: serde_json::Value = serde_json::from_str(&member.post("/v3/lease/leases", "{}").await.body).unwrap();
    assert_eq!(leases["leases"].as_array().unwrap().len(), 1);

    client.request("PUT", "/kv/sd/web", "", "y").await;
    assert_eq!(ask(client, "POST", "/kv/sd/web?renew").await.0, 400, "the put has detached the key");
    for path in ["/kv/a?ttl=0", "/kv/a?ttl=1&lease=2", "/kv/a?lease=77"] {
        assert!(client.request("PUT", path, "", "x").await.status >= 400, "{path}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn adds_to_numbers() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    assert_eq!(ask(client, "POST", "/kv/build?add=1").await, (200, "1\n".into()));
    assert_eq!(ask(client, "POST", "/kv/build?add=-3").await, (200, "-2\n".into()));
    let adders = (0..8).map(|_| async {
        let client = &mut member.connect().await;
        for _ in 0..10 {
            assert_eq!(ask(client, "POST", "/kv/build?add=1").await.0, 200);
        }
    });
    futures_util::future::join_all(adders).await;
    assert_eq!(ask(client, "GET", "/kv/build").await, (200, "78".into()));
    client.request("PUT", "/kv/build", "", "9223372036854775807").await;
    assert_eq!(ask(client, "POST", "/kv/build?add=1").await.0, 409);
    client.request("PUT", "/kv/build", "", "x").await;
    assert_eq!(ask(client, "POST", "/kv/build?add=1").await.0, 409);
    assert_eq!(ask(client, "POST", "/kv/build").await.0, 400);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn executes_transactions() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    client.request("PUT", "/kv/a/name", "", "store").await;
    client.request("PUT", "/kv/b", "", "1").await;
    let entry = r#"{"key":"a/name","value":"store","revision":2,"created":2,"version":1}"#;
    for (body, status, expected) in [
        (
            r#"{"if":[{"key":"a/name","revision":2},{"key":"b","exists":true},{"key":"c","exists":false}],
                "do":[{"get":"a/name"},{"put":"a/port","value":"80"},{"delete":"b"},{"get":"c"},{"delete":"a/x/"}]}"#,
            200,
            format!("{{\"revision\":4,\"results\":[{entry},{{}},{{\"deleted\":1}},null,{{\"deleted\":0}}]}}\n"),
        ),
        (
            r#"{"if":[{"key":"a/name","value":"other"},{"key":"a/port","value":"80"},{"key":"b","revision":3}],
                "do":[{"put":"a/name","value":"x"}]}"#,
            412,
            format!(r#""failed":[{entry},{{"key":"b","revision":0}}]"#),
        ),
        (r#"{"do":[{"put":"","key64":"/w==","value64":"/w=="}]}"#, 200, r#""results":[{}]"#.into()),
        (r#"{"do":[{"put":"a","valeu":"x"}]}"#, 400, "unknown field `valeu`".into()),
        (r#"{"do":[{"put":"a","delete":"a"}]}"#, 400, "one of put, add, delete, get, copy and move".into()),
        (r#"{"do":[{"put":"a","value":""},{"put":"a","value":""}]}"#, 400, "duplicate key".into()),
        (r#"{"if":[{"key":"a"}],"do":[]}"#, 400, "one of revision, exists, value".into()),
        ("x", 400, "not a transaction".into()),
    ] {
        let answer = client.request("POST", "/kv", "", body).await;
        let text = answer.body.replace("\\\"", "\"");
        assert!(answer.status == status && text.contains(&expected), "{body}: {} {}", answer.status, answer.body);
    }
    assert!(ask(client, "GET", "/kv/%FF?meta").await.1.contains("\"value64\":\"/w==\""));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_exclude_other_clients() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    let lock = "/lock/locks/app";
    let held = client.request("PUT", lock, "", r#"{"ID":"me"}"#).await;
    assert_eq!((held.status, &held.body[..]), (200, "{\"key\":\"locks/app/0\",\"revision\":2}\n"));
    let refused = client.request("PUT", lock, "", r#"{"ID":"you"}"#).await;
    assert_eq!((refused.status, &refused.body[..]), (423, r#"{"ID":"me"}"#));

    // A client that waits gets the lock after its release, and etcd's clients wait in the same queue.
    let waiting = &mut member.connect().await;
    waiting.send(b"PUT /lock/locks/app?wait=1m&ttl=30 HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nyou").await;
    while member.store().get(b"locks/app/0", 0).unwrap().is_none() || member.store().revision() < 3 {
        tokio::task::yield_now().await;
    }
    assert_eq!(client.request("DELETE", lock, "If-Match: 9\r\n", "").await.status, 412);
    assert_eq!(client.request("DELETE", lock, "If-Match: 2\r\n", "").await.status, 200);
    let held = waiting.answer().await;
    assert!(held.status == 200 && held.body.contains("\"ttl\":30"), "{} {}", held.status, held.body);
    let key = serde_json::from_str::<serde_json::Value>(&held.body).unwrap()["key"].as_str().unwrap().to_owned();
    assert_eq!(ask(client, "POST", &format!("/kv/{key}?renew")).await.0, 200);

    // A client that has waited in vain leaves the queue.
    let refused = client.request("PUT", "/lock/locks/app?wait=1", "", "third").await;
    assert_eq!((refused.status, &refused.body[..]), (423, "you"));
    assert_eq!(ask(client, "GET", "/kv/locks/?as=keys").await.1, format!("{key}\n"));
    assert_eq!(ask(client, "DELETE", &format!("{lock}?force")).await, (200, "{\"released\":true}\n".into()));
    assert_eq!(ask(client, "DELETE", lock).await, (200, "{\"released\":false}\n".into()));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returns_the_history_of_a_key() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    for value in ["1", "2"] {
        client.request("PUT", "/kv/a", "", value).await;
    }
    client.request("DELETE", "/kv/a", "", "").await;
    client.request("PUT", "/kv/a", "", "3").await;
    let version = |value: u8, revision: u8, created: u8, version: u8| {
        format!(
            r#"{{"key":"a","value":"{value}","revision":{revision},"created":{created},"version":{version},"time":"T"}}"#
        )
    };
    let (deletion, newest) = (r#"{"key":"a","revision":4,"deleted":true,"time":"T"}"#, version(3, 5, 5, 1));
    let all = format!("{newest},{deletion},{},{}", version(2, 3, 2, 2), version(1, 2, 2, 1));
    let history = |compacted: u8, versions: &str| {
        format!("{{\"revision\":5,\"compact_revision\":{compacted},\"history\":[{versions}]}}\n")
    };
    assert_eq!(mask_times(&ask(client, "GET", "/kv/a?history").await.1), history(0, &all));
    let more = r#""more":true,"next":"?history&limit=2&continue=4""#;
    let cut = format!("{{\"revision\":5,\"compact_revision\":0,\"history\":[{newest},{deletion}],{more}}}\n");
    assert_eq!(mask_times(&ask(client, "GET", "/kv/a?history&limit=2").await.1), cut);
    member.post("/v3/kv/compaction", r#"{"revision":"3"}"#).await;
    let rest = format!("{newest},{deletion},{}", version(2, 3, 2, 2));
    assert_eq!(mask_times(&ask(client, "GET", "/kv/a?history").await.1), history(3, &rest));
    assert_eq!(ask(client, "GET", "/kv/none?history").await.0, 404);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepts_passwords_and_tokens() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    client.request("PUT", "/kv/a/b", "Authorization: Basic eDp5\r\n", "1").await;
    for (path, body) in [
        ("/v3/auth/user/add", r#"{"name":"root","password":"secret"}"#),
        ("/v3/auth/role/add", r#"{"name":"reader"}"#),
        ("/v3/auth/role/grant", r#"{"name":"reader","perm":{"permType":"READ","key":"YS8=","range_end":"YTA="}}"#),
        ("/v3/auth/user/add", r#"{"name":"alice","password":"pass"}"#),
        ("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("/v3/auth/user/grant", r#"{"user":"alice","role":"reader"}"#),
        ("/v3/auth/enable", "{}"),
    ] {
        assert_eq!(member.post(path, body).await.status, 200, "{path}");
    }
    // "alice:pass", "alice:wrong" and "root:secret".
    let [alice, wrong, root] = ["YWxpY2U6cGFzcw==", "YWxpY2U6d3Jvbmc=", "cm9vdDpzZWNyZXQ="]
        .map(|credentials| format!("Authorization: Basic {credentials}\r\n"));
    for (method, path, credentials, status) in [
        ("GET", "/kv/a/b", "", 401),
        ("GET", "/kv/a/b", &wrong[..], 401),
        ("GET", "/kv/a/b", "Authorization: Bearer x\r\n", 401),
        ("GET", "/kv/a/b", &alice, 200),
        ("GET", "/kv/a/", &alice, 200),
        ("GET", "/kv/", &alice, 403),
        ("GET", "/kv/?watch", &alice, 403),
        ("PUT", "/kv/a/b", &alice, 403),
        ("PUT", "/kv/a/b", &root, 200),
    ] {
        let answer = client.request(method, path, credentials, "").await;
        assert_eq!(answer.status, status, "{method} {path} {credentials}: {}", answer.body);
        let challenge = (status == 401).then_some("Basic realm=\"revgate\"");
        assert_eq!(header(&answer.head, "www-authenticate"), challenge);
    }
    // A new password invalidates the old one at once.
    let change = client.request("POST", "/v3/auth/authenticate", "", r#"{"name":"root","password":"secret"}"#).await;
    let token = serde_json::from_str::<serde_json::Value>(&change.body).unwrap()["token"].as_str().unwrap().to_owned();
    let token = format!("Authorization: Bearer {token}\r\n");
    let new_password = r#"{"name":"alice","password":"new"}"#;
    assert_eq!(client.request("POST", "/v3/auth/user/changepw", &token, new_password).await.status, 200);
    assert_eq!(client.request("GET", "/kv/a/b", &alice, "").await.status, 401);
    assert_eq!(client.request("GET", "/kv/a/b", &token, "").await.status, 200);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explains_the_api_at_the_root() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    let help = client.request("GET", "/", "", "").await;
    assert_eq!((help.status, header(&help.head, "content-type")), (200, Some("text/plain; charset=utf-8")));
    assert!(help.body.lines().count() <= 10 && help.body.contains("curl http://"), "{}", help.body);
    assert_eq!(client.request("POST", "/", "", "").await.status, 405);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_the_javascript_client_to_other_origins() {
    let member = Member::start().await;
    let module = member.connect().await.request("GET", "/revgate.mjs", "Origin: http://shop.example\r\n", "").await;
    assert_eq!((module.status, header(&module.head, "content-type")), (200, Some("text/javascript; charset=utf-8")));
    assert_eq!(header(&module.head, "access-control-allow-origin"), Some("*"));
    assert!(module.body.contains("export class Client"));
    member.stop().await;
}

/// Long keys count like values: a response with many of them must not exhaust the memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_of_long_keys_end_early() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    let long = "k".repeat(40_000);
    for number in 0..60 {
        let put = format!(r#"{{"do":[{{"put":"long/{number:02}{long}","value":"1"}}]}}"#);
        assert_eq!(client.request("POST", "/kv", "", &put).await.status, 200);
    }
    for query in ["", "?values=false", "?delimiter=/", "?as=keys&limit=1000"] {
        let page = client.request("GET", &format!("/kv/long/{query}"), "", "").await;
        assert_eq!(page.status, 200, "{query}");
        assert!(page.body.len() < 2 << 20, "{query}: {}", page.body.len());
        assert!(header(&page.head, "link").is_some() || page.body.contains("\"next\":"), "{query}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn searches_whole_folders() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    for batch in 0..6 {
        let puts: Vec<String> = (0..100)
            .flat_map(|n| [format!("a/x{batch}{n:02}"), format!("a/y{batch}{n:02}"), format!("a/xy{batch}{n:02}")])
            .map(|key| format!(r#"{{"put":"{key}","value":""}}"#))
            .collect();
        for puts in puts.chunks(100) {
            let put = format!(r#"{{"do":[{}]}}"#, puts.join(","));
            assert_eq!(client.request("POST", "/kv", "", &put).await.status, 200);
        }
    }
    let (_, names) = ask(client, "GET", "/kv/a/?as=keys&contains=x").await;
    assert_eq!(names.lines().count(), 1_200);
    let (_, lines) = ask(client, "GET", "/kv/a/?as=ndjson&contains=xy").await;
    assert!(lines.ends_with("\"count\":600}\n"), "{}", lines.lines().last().unwrap_or_default());

    assert!(ask(client, "GET", "/kv/a/?stale").await.1.contains("\"next\":"));
    let (_, page) = ask(client, "GET", "/kv/a/?contains=x").await;
    assert!(page.contains("\"next\":") && !page.contains("\"count\":"), "{}", &page[..100]);
    assert_eq!(ask(client, "GET", "/kv/a/?stale").await.0, 200);
    member.stop().await;
}

/// Errors report revision 0 for a key that does not exist.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revision_0_stands_for_a_missing_key() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    assert_eq!(client.request("PUT", "/kv/a", "If-Match: 0\r\n", "1").await.status, 201);
    assert_eq!(client.request("PUT", "/kv/a", "If-Match: 0\r\n", "2").await.status, 412);
    let deleted = client.request("DELETE", "/kv/b", "If-Match: 0\r\n", "").await;
    assert!(deleted.body.contains("\"deleted\":0"), "{}", deleted.body);
    assert_eq!(client.request("PUT", "/kv/a", "If-Match: 0\r\nIf-Match: 2\r\n", "2").await.status, 200);
    assert_eq!(client.request("PUT", "/kv/b", "If-Match: 2, 0\r\n", "1").await.status, 201);
    member.stop().await;
}
