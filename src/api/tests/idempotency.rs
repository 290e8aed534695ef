//! Tests of the header `Idempotency-Key`.

use serde_json::{Value, json};

use super::harness::{HttpResponse, Member, header};

const REPLAYED: &str = "idempotent-replayed";

/// Sends `METHOD PATH` with a key and further header lines.
async fn send(member: &Member, key: &str, line: &str, headers: &str, body: &str) -> HttpResponse {
    let (method, path) = line.split_once(' ').unwrap();
    member.connect().await.request(method, path, &format!("Idempotency-Key: {key}\r\n{headers}"), body).await
}

async fn transact(member: &Member, steps: Value) {
    assert_eq!(member.post("/kv", &json!({ "do": steps }).to_string()).await.status, 200);
}

async fn change_all_and_compact(member: &Member) {
    transact(member, json!([{"delete": "f/"}, {"put": "k", "value": "7"}, {"put": "text", "value": "7"}])).await;
    transact(member, json!([{"put": "other", "value": ""}])).await;
    let compaction = json!({ "revision": member.store().revision() }).to_string();
    assert_eq!(member.status_of("/v3/kv/compaction", &compaction).await, 200);
}

fn json_of(response: &HttpResponse) -> Value {
    serde_json::from_str(&response.body).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repetition_gets_the_first_response_after_other_writes_and_a_compaction() {
    let txn = r#"{"do":[{"get":"k"},{"add":"k","value":2},{"get":"f/"},{"put":"t","value":"x","ttl":60},
        {"delete":"f/"},{"get":"missing"},{"add":"f2","value":1,"ttl":9}]}"#;
    let unmet = r#"{"if":[{"key":"k","value":"1"},{"key":"f/","exists":false},{"key":"no","exists":true}],"do":[]}"#;
    let member = Member::start().await;
    for (key, (line, headers, body, status)) in [
        ("PUT /kv/f/new", "", "v", 201),
        ("PUT /kv/k", "", "v", 200),
        ("PUT /kv/f/new?ttl=1h", "", "v", 201),
        ("PUT /kv/f/new?ttl=1", "If-None-Match: *\r\n", "v", 201),
        ("PUT /kv/k", "If-Match: 1, 0, {rev}\r\n", "v", 200),
        ("PUT /kv/k", "If-Match: 1, 0\r\n", "v", 412),
        ("PUT /kv/f/new", "If-Match: *\r\n", "v", 412),
        ("PUT /kv/k?lease=5", "", "v", 404),
        ("DELETE /kv/k", "", "", 200),
        ("DELETE /kv/k", "If-Match: {rev}\r\n", "", 200),
        ("DELETE /kv/missing", "If-Match: 0\r\n", "", 200),
        ("DELETE /kv/f/?recursive", "", "", 200),
        ("POST /kv/k?add=5", "", "", 200),
        ("POST /kv/f/new?add=5&ttl=60", "If-Match: 0\r\n", "", 200),
        ("POST /kv/text?add=5", "", "", 409),
        ("POST /kv/k?add=9223372036854775807", "", "", 409),
        ("POST /kv", "", txn, 200),
        ("POST /kv", "", r#"{"do":[{"get":"k"}]}"#, 200),
        ("POST /kv", "", r#"{"do":[]}"#, 200),
        ("POST /kv", "", unmet, 412),
    ]
    .into_iter()
    .enumerate()
    {
        let put = |key, value| json!({"put": key, "value": value});
        transact(&member, json!([put("k", "1"), put("text", "a"), put("f/a", "1"), put("f/b", "2")])).await;
        let (key, headers) = (key.to_string(), headers.replace("{rev}", &member.store().revision().to_string()));
        let first = send(&member, &key, line, &headers, body).await;
        assert_eq!((first.status, header(&first.head, REPLAYED)), (status, None), "{line} {headers}: {}", first.body);
        change_all_and_compact(&member).await;
        let revision = member.store().revision();
        let second = send(&member, &format!("\"{key}\""), line, &headers, body).await;
        assert_eq!((second.status, &second.body), (status, &first.body), "{line} {headers}");
        for name in ["etag", "revgate-revision", "content-type"] {
            assert_eq!(header(&second.head, name), header(&first.head, name), "{line}: {name}");
        }
        assert_eq!((header(&second.head, REPLAYED), member.store().revision()), (Some("true"), revision), "{line}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_changes_no_response() {
    let (plain, keyed) = (Member::start().await, Member::start().await);
    let large = json!({"do": [{"put": "f/large", "value": "x".repeat(2_000)}, {"get": "f/"}, {"delete": "f/a"}]});
    for (key, (line, headers, body)) in [
        ("PUT /kv/f/a", "", "1"),
        ("PUT /kv/f/a", "If-Match: 7, 2\r\n", "2"),
        ("PUT /kv/f/a", "If-None-Match: *\r\n", "3"),
        ("PUT /kv/f/b", "If-Match: 9, 0\r\n", "x"),
        ("POST /kv/f/a?add=-5", "", ""),
        ("POST /kv/f/b?add=1", "", ""),
        ("POST /kv", "", r#"{"do":[{"get":"f/"},{"add":"f/a","value":1},{"get":"f/a"},{"get":"no"}]}"#),
        ("POST /kv", "", &large.to_string()),
        ("POST /kv", "", r#"{"if":[{"key":"f/large","value":""},{"key":"f/b","exists":true}],"do":[]}"#),
        ("DELETE /kv/f/b", "If-Match: 1\r\n", ""),
        ("DELETE /kv/f/?recursive", "", ""),
    ]
    .into_iter()
    .enumerate()
    {
        let (method, path) = line.split_once(' ').unwrap();
        let expected = plain.connect().await.request(method, path, headers, body).await;
        let actual = send(&keyed, &key.to_string(), line, headers, body).await;
        assert_eq!((actual.status, actual.body), (expected.status, expected.body), "{line} {headers}");
    }
    assert_eq!(keyed.store().hash_keys(0).unwrap(), plain.store().hash_keys(0).unwrap());
    tokio::join!(plain.stop(), keyed.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_reads_are_read_again_as_each_step_saw_them_until_a_compaction() {
    let member = Member::start().await;
    let put = |key| json!({"put": key, "value": "x".repeat(700)});
    transact(&member, json!([put("f/a"), put("f/b"), put("f/c")])).await;
    let steps = json!([{"get": "f/"}, {"put": "f/b", "value": "new"}, {"delete": "f/a"}, {"get": "f/"},
        {"add": "f/0", "value": 3}, {"delete": "f/c"}, {"get": "f/"}, {"get": "f/c"}]);
    let txn = json!({ "do": steps }).to_string();
    let unmet = r#"{"if":[{"key":"large","value":""}],"do":[]}"#;
    transact(&member, json!([{"put": "large", "value": "x".repeat(2_000)}])).await;
    let first = [send(&member, "a", "POST /kv", "", &txn).await, send(&member, "b", "POST /kv", "", unmet).await];
    transact(&member, json!([put("f/a"), put("f/b"), put("f/d"), put("large")])).await;
    assert_eq!(send(&member, "a", "POST /kv", "", &txn).await.body, first[0].body);
    assert_eq!(send(&member, "b", "POST /kv", "", unmet).await.body, first[1].body);

    change_all_and_compact(&member).await;
    let (mut expected, compacted) = (json_of(&first[0]), send(&member, "a", "POST /kv", "", &txn).await);
    [0, 3, 6, 7].into_iter().for_each(|step| expected["results"][step] = json!({"omitted": true}));
    assert_eq!((compacted.status, json_of(&compacted)), (200, expected));
    let compacted = send(&member, "b", "POST /kv", "", unmet).await;
    assert_eq!((compacted.status, &json_of(&compacted)["failed"]), (412, &json!([])));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_request_with_the_same_key_gets_422() {
    let member = Member::start().await;
    assert_eq!(send(&member, "key", "PUT /kv/k?ttl=60", "If-Match: 0\r\n", "1").await.status, 201);
    let same = send(&member, "key", "PUT /kv?key=%6B&ttl=1m&idempotency_ttl=5", "If-None-Match: *\r\n", "1").await;
    assert_eq!((same.status, header(&same.head, REPLAYED)), (201, Some("true")));
    for (line, headers, body) in [
        ("PUT /kv/k?ttl=60", "If-Match: 0\r\n", "2"),
        ("PUT /kv/j?ttl=60", "If-Match: 0\r\n", "1"),
        ("PUT /kv/k?ttl=61", "If-Match: 0\r\n", "1"),
        ("PUT /kv/k?lease=60", "If-Match: 0\r\n", "1"),
        ("PUT /kv/k?ttl=60", "If-Match: 2\r\n", "1"),
        ("PUT /kv/k?ttl=60", "", "1"),
        ("DELETE /kv/k", "If-Match: 0\r\n", ""),
        ("POST /kv/k?add=1&ttl=60", "If-Match: 0\r\n", ""),
        ("POST /kv", "", r#"{"if":[{"key":"k","exists":false}],"do":[{"put":"k","value":"1","ttl":60}]}"#),
    ] {
        let other = send(&member, "key", line, headers, body).await;
        assert_eq!((other.status, &json_of(&other)["code"]), (422, &json!("idempotency_mismatch")), "{line}");
    }
    assert_eq!(member.store().revision(), 2);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_a_malformed_key_or_ttl_and_a_route_that_cannot_honour_them() {
    let member = Member::start().await;
    let (longest, too_long) = (format!("\"{}\"", "k".repeat(255)), "k".repeat(256));
    for (key, line, status) in [
        (&longest[..], "PUT /kv/a", 201),
        (r#""a\"b\\""#, "PUT /kv/b?idempotency_ttl=10m", 201),
        (r#"a"b\"#, "PUT /kv/b?idempotency_ttl=1", 201),
        (&too_long, "PUT /kv/c", 400),
        ("", "PUT /kv/c", 400),
        ("\" \"", "PUT /kv/c", 400),
        ("\"open", "PUT /kv/c", 400),
        ("\"a\", \"b\"", "PUT /kv/c", 400),
        ("a\r\nIdempotency-Key: b", "PUT /kv/c", 400),
        ("k", "PUT /kv/c?idempotency_ttl=0", 400),
        ("k", "PUT /kv/c?idempotency_ttl=601", 400),
        ("k", "PUT /quota/c", 400),
        ("k", "POST /v3/lease/grant", 400),
        ("k", "GET /kv/a", 200),
    ] {
        let body = if line.starts_with("GET") { "" } else { "{}" };
        assert_eq!(send(&member, key, line, "", body).await.status, status, "{key} {line}");
    }
    assert_eq!(member.connect().await.request("PUT", "/kv/c?idempotency_ttl=5", "", "").await.status, 400);
    assert_eq!(member.store().revision(), 3);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_may_send_a_key_and_keep_its_preflight() {
    let member = Member::start().await;
    let origin = "Origin: http://localhost:3000\r\n";
    let asks = format!("{origin}Access-Control-Request-Method: POST\r\n");
    let preflight = member.connect().await.request("OPTIONS", "/kv", &asks, "").await.head;
    assert!(header(&preflight, "access-control-allow-headers").unwrap().contains("idempotency-key"));
    assert_eq!(header(&preflight, "access-control-max-age"), Some("600"));
    let written = send(&member, "key", "PUT /kv/k", origin, "").await.head;
    assert!(header(&written, "access-control-expose-headers").unwrap().contains(REPLAYED));
    member.stop().await;
}
