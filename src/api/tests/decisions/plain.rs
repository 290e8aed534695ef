//! Decisions for `/kv` and `/lock`.

use fastrand::Rng;

use crate::api::tests::harness::{Client, Member};

/// The store before each request. `{rev}` in a row stands for the revision of these keys.
const FIXTURE: &str = r#"{"do":[
    {"put":"k","value":"1"}, {"put":"leased","value":"1","lease":"1f"}, {"put":"f/a","value":"1"},
    {"put":"held/0","value":"{\"ID\":\"me\"}"}, {"put":"outer/inner/0","value":"me"}, {"put":"hex/face","value":"1"},
    {"put":"list/0","value":"1"}, {"put":"list/1","value":"1"}, {"put":"sha/34c8a752ec13f78f","value":"1"},
    {"delete":"new"}, {"delete":"free/"}]}"#;
const PUT: &str = r#"{"do":[{"put":"k","value":"2"}]}"#;
const WRITES: bool = true;
const KEEPS: bool = false;

/// Every kind of write, with a body that it accepts.
const REQUESTS: [(&str, &str); 8] = [
    ("PUT /kv/k", "2"),
    ("DELETE /kv/k", ""),
    ("POST /kv/k?add=1", ""),
    ("POST /kv/leased?renew", ""),
    ("DELETE /kv/f/?recursive", ""),
    ("POST /kv", PUT),
    ("PUT /lock/free", "me"),
    ("DELETE /lock/held", ""),
];

/// Headers, with the status for each of [`REQUESTS`].
const HEADERS: [(&str, [u16; 8]); 30] = [
    ("Accept: */*", [200; 8]),
    ("If-Match: {rev}", [200, 200, 200, 200, 400, 400, 400, 200]),
    ("If-Match: W/\"{rev}\"", [200, 200, 200, 200, 400, 400, 400, 200]),
    ("If-Match: *", [200, 200, 200, 200, 400, 400, 400, 200]),
    ("If-Match: 1", [412, 412, 412, 412, 400, 400, 400, 412]),
    ("If-None-Match: *", [412, 412, 412, 412, 400, 400, 400, 400]),
    ("If-Match: ", [400; 8]),
    ("If-Match: \"\"", [400; 8]),
    ("If-Match: null", [400; 8]),
    ("If-None-Match: ", [400; 8]),
    ("If-None-Match: \"{rev}\"", [400; 8]),
    ("If-Unmodified-Since: Thu, 01 Jan 1970 00:00:00 GMT", [400; 8]),
    ("If-Modified-Since: Thu, 01 Jan 1970 00:00:00 GMT", [400; 8]),
    ("If-Range: \"1\"", [400; 8]),
    ("If: ([\"1\"])", [400; 8]),
    ("Content-Range: bytes 0-0/9", [400; 8]),
    ("Range: bytes=0-0", [400; 8]),
    ("Content-Encoding: gzip", [415; 8]),
    ("Content-Encoding: IDENTITY", [200; 8]),
    ("Content-MD5: AAAAAAAAAAAAAAAAAAAAAA==", [400; 8]),
    ("Content-Digest: sha-256=:AAAA:", [400; 8]),
    ("Repr-Digest: sha-512=:AAAA:", [400; 8]),
    ("Digest: crc32c=AAAA", [400; 8]),
    ("X-HTTP-Method-Override: GET", [400; 8]),
    ("Idempotency-Key: {rev}", [200, 200, 200, 400, 200, 200, 400, 400]),
    ("Idempotency-Key: \"\"", [400; 8]),
    ("Grpc-Timeout: -1S", [504; 8]),
    ("Grpc-Timeout: 1n", [504; 8]),
    ("Grpc-Timeout: soon", [400; 8]),
    ("Grpc-Timeout: 60S", [200; 8]),
];

/// Other requests: the method and the path, a header, the body, the status, and the effect on the store.
#[rustfmt::skip]
const ROWS: &[(&str, &str, &str, u16, bool)] = &[
    // Methods.
    ("GET /kv/k?add=1", "", "", 400, KEEPS),
    ("GET /kv/f/?recursive", "", "", 400, KEEPS),
    ("GET /kv", "", PUT, 400, KEEPS),
    ("PUT /kv", "", PUT, 400, KEEPS),
    ("GET /kv/k", "X-HTTP-Method-Override: DELETE", "", 200, KEEPS),
    ("GET /kv/k", "If-Match: 1", "", 412, KEEPS),
    ("GET /kv/k", "If-Match: 1, {rev}", "", 200, KEEPS),
    ("OPTIONS /kv/k", "", "2", 200, KEEPS),
    ("PATCH /kv/k", "", "2", 405, KEEPS),
    ("POST /kv/k", "", "2", 400, KEEPS),
    ("GET /lock/free", "", "me", 404, KEEPS),
    ("POST /lock/free", "", "me", 405, KEEPS),
    // Bodies.
    ("PUT /kv/k", "", "", 200, WRITES),
    ("PUT /kv/k", "Content-MD5: kAFQmDzST7DWlj99KOF/cg==", "abc", 200, WRITES),
    ("PUT /kv/k", "Content-Digest: x=:AA==:, sha-256=:ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0=:", "abc", 200, WRITES),
    ("DELETE /kv/k", "", r#"{"revision":1}"#, 400, KEEPS),
    ("DELETE /kv/f/?recursive", "", r#"["b"]"#, 400, KEEPS),
    ("POST /kv/k?add=1", "", "5", 400, KEEPS),
    // Parameters.
    ("PUT /kv/k?ttl=0", "", "2", 400, KEEPS),
    ("PUT /kv/k?ttl=0ms", "", "2", 400, KEEPS),
    ("PUT /kv/k?ttl=", "", "2", 400, KEEPS),
    ("PUT /kv/k?ttl=1h30m", "", "2", 200, WRITES),
    ("PUT /kv/k?lease=0", "", "2", 400, KEEPS),
    ("PUT /kv/k?lease=", "", "2", 400, KEEPS),
    ("PUT /kv/k?lease=32", "", "2", 404, KEEPS),
    ("PUT /kv/k?lease=31", "", "2", 200, WRITES),
    ("PUT /kv/k?lease=000000000000001f", "", "2", 200, WRITES),
    ("PUT /kv/k?lease=1000000000000000", "", "2", 200, WRITES),
    ("PUT /kv/k?lease=31&ttl=5", "", "2", 400, KEEPS),
    ("PUT /kv/k?revision=1", "", "2", 400, KEEPS),
    ("PUT /kv/k?ID=terraform", "", "2", 200, WRITES),
    ("DELETE /kv/k?recursive", "", "", 400, KEEPS),
    ("DELETE /kv/f/?recursive=FALSE", "", "", 400, KEEPS),
    ("DELETE /kv/f/?recursive=0", "", "", 400, KEEPS),
    ("DELETE /kv/f/?recursive=True", "", "", 200, WRITES),
    ("DELETE /kv/f/?recursive&limit=1", "", "", 400, KEEPS),
    ("DELETE /kv/f/?recursive&contains=b", "", "", 400, KEEPS),
    ("DELETE /kv?prefix=&recursive", "", "", 400, KEEPS),
    ("POST /kv/new?add=1", "If-Match: *", "", 412, KEEPS),
    ("POST /kv/new?add=1", "If-None-Match: *", "", 200, WRITES),
    ("POST /kv?ttl=5", "", PUT, 400, KEEPS),
    ("PUT /lock/free?ttl=0", "", "me", 400, KEEPS),
    // Transactions.
    ("POST /kv", "", r#"{"do":[{"put":"k"}]}"#, 400, KEEPS),
    ("POST /kv", "", r#"{"do":[{"put":"k","value":null}]}"#, 400, KEEPS),
    ("POST /kv", "", r#"{"do":[{"put":"k","value64":null}]}"#, 400, KEEPS),
    ("POST /kv", "", r#"{"do":[{"put":"k","value":""}]}"#, 200, WRITES),
    ("POST /kv", "", r#"{"do":[{"put":"k","value":"2","lease":null}]}"#, 400, KEEPS),
    ("POST /kv", "", r#"{"do":[{"put":"k","value":"2","lease":""}]}"#, 400, KEEPS),
    ("POST /kv", "", r#"{"do":[{"put":"k","value":"2","lease":31}]}"#, 200, WRITES),
    ("POST /kv", "", r#"{"do":[{"put":"k","value":"2","lease":32}]}"#, 404, KEEPS),
    ("POST /kv", "", r#"{"do":[{"put":"k","value":"2","ttl":0}]}"#, 400, KEEPS),
    ("POST /kv", "", r#"{"do":[{"put":"k","value":"2","expires":5}]}"#, 400, KEEPS),
    ("POST /kv", "", r#"{"do":[{"put":"f/","value":"2"}]}"#, 400, KEEPS),
    ("POST /kv", "", r#"{"do":[{"delete":null}]}"#, 400, KEEPS),
    ("POST /kv", "", r#"{"do":[{"delete":""}]}"#, 400, KEEPS),
    ("POST /kv", "", r#"{"if":null,"do":[{"delete":"k"}]}"#, 400, KEEPS),
    ("POST /kv", "", r#"{"if":[{}],"do":[{"delete":"k"}]}"#, 400, KEEPS),
    ("POST /kv", "", r#"{"if":[{"key":"k","revision":1}],"if":[],"do":[{"delete":"k"}]}"#, 400, KEEPS),
    ("POST /kv", "", r#"{"if":[{"key":"k","revision":null,"exists":true}],"do":[{"delete":"k"}]}"#, 400, KEEPS),
    ("POST /kv", "", r#"{"if":[{"key":"f/","exists":false}],"do":[{"delete":"f/"}]}"#, 412, KEEPS),
    ("POST /kv", "", r#"{"if":[{"key64":"Zi8=","revision":0}],"do":[{"delete":"f/"}]}"#, 412, KEEPS),
    ("POST /kv", "", r#"{"if":[{"key":"f/","exists":true}],"do":[{"delete":"f/"}]}"#, 200, WRITES),
    ("POST /kv", "", r#"{"if":[{"key":"free/","exists":true}],"do":[{"delete":"f/"}]}"#, 412, KEEPS),
    ("POST /kv", "", r#"{"if":[{"key":"free/","exists":false}],"do":[{"delete":"f/"}]}"#, 200, WRITES),
    ("POST /kv", "", r#"{"if":[{"key":"f/","value":"1"}],"do":[{"delete":"f/"}]}"#, 400, KEEPS),
    ("POST /kv", "", r#"{"if":[{"key":"f/","revision":2}],"do":[{"delete":"f/"}]}"#, 400, KEEPS),
    ("POST /kv", "", r#"{"do":[{"delete":"k"}]}{"do":[]}"#, 400, KEEPS),
    ("POST /kv", "", "\u{feff}{\"do\":\r\n[{\"delete\":\"k\"}]}\r\n", 200, WRITES),
    // Locks.
    ("PUT /lock/f", "", "me", 423, KEEPS),
    ("DELETE /lock/f", "", "", 200, KEEPS),
    ("DELETE /lock/f", "If-Match: {rev}", "", 412, KEEPS),
    ("DELETE /lock/outer", "", "", 200, KEEPS),
    ("DELETE /lock/hex", "", "", 200, KEEPS),
    ("DELETE /lock/sha", "", "", 200, KEEPS),
    ("DELETE /lock/list", "", "", 200, KEEPS),
    ("DELETE /lock/free", "If-Match: *", "", 412, KEEPS),
    ("DELETE /lock/held", "", r#"{"ID":"you"}"#, 412, KEEPS),
    ("DELETE /lock/held", "", r#"{"ID":"me","Who":"terraform"}"#, 200, WRITES),
    ("DELETE /lock/outer/inner", "", "you", 412, KEEPS),
    ("DELETE /lock/outer/inner", "", "me\n", 200, WRITES),
];

async fn start() -> (Member, Client) {
    let member = Member::start().await;
    for id in [31, 1_i64 << 60] {
        assert_eq!(member.status_of("/v3/lease/grant", &format!(r#"{{"ID":"{id}","TTL":600}}"#)).await, 200);
    }
    let client = member.connect().await;
    (member, client)
}

/// Sends a request to the fixture. Returns the status and the body, and true if the store has a new revision.
async fn send(member: &Member, client: &mut Client, line: &str, header: &str, body: &str) -> (u16, String, bool) {
    // The key of a lock has the version 1, so it must be created anew.
    client.request("POST", "/kv", "", r#"{"do":[{"delete":"held/"},{"delete":"outer/"},{"delete":"list/"}]}"#).await;
    assert_eq!(client.request("POST", "/kv", "", FIXTURE).await.status, 200);
    let revision = member.store().revision();
    let (method, path) = line.split_once(' ').unwrap();
    let header =
        if header.is_empty() { String::new() } else { header.replace("{rev}", &revision.to_string()) + "\r\n" };
    // The server may close a connection whose request body it has not read.
    let response = member.connect().await.request(method, path, &header, body).await;
    (response.status, response.body, member.store().revision() != revision)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_limit_of_a_write_takes_effect_or_is_refused() {
    crate::base::clock::watchdog::arm();
    let (member, mut client) = start().await;
    let pairs = HEADERS.iter().flat_map(|(header, statuses)| {
        let rows = REQUESTS.iter().zip(statuses);
        rows.map(|((line, body), status)| (*line, *header, *body, *status, *status == 200 && !line.ends_with("renew")))
    });
    let mut wrong = Vec::new();
    for (line, header, body, status, writes) in ROWS.iter().copied().chain(pairs) {
        let (actual, text, has_written) = send(&member, &mut client, line, header, body).await;
        if (actual, has_written) != (status, writes) {
            wrong.push(format!("{line} [{header}] {body}: status {actual}, has written: {has_written}, {text}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_request_leaves_the_revision_unchanged() {
    crate::base::clock::watchdog::arm();
    let (member, mut client) = start().await;
    let mut rng = Rng::with_seed(32);
    let mut refused = 0;
    for _ in 0..300 {
        let (line, mut body) = if rng.bool() {
            REQUESTS[rng.usize(..REQUESTS.len())]
        } else {
            let (line, _, body, ..) = ROWS[rng.usize(..ROWS.len())];
            (line, body)
        };
        if rng.u8(..4) == 0 {
            body = body.get(..rng.usize(..=body.len())).unwrap_or_default();
        }
        let headers: Vec<_> = (0..rng.usize(..3)).map(|_| HEADERS[rng.usize(..HEADERS.len())].0).collect();
        let header = headers.join("\r\n");
        let (status, text, has_written) = send(&member, &mut client, line, &header, body).await;
        assert!(status < 300 || !has_written, "{line} [{header}] {body}: {status} {text}");
        refused += usize::from(status >= 400);
    }
    assert!((100..290).contains(&refused), "{refused} requests were refused");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_a_body_with_another_transfer_coding() {
    crate::base::clock::watchdog::arm();
    let (member, mut client) = start().await;
    client.send(b"PUT /kv/k HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: gzip, chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n").await;
    assert_eq!((client.answer().await.status, member.store().revision()), (415, 1));
    member.stop().await;
}
