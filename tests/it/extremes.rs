//! Tests with extreme numbers in every numeric field, header and flag. The debug build panics on overflow. The tests
//! detect this by a missing response or in the log.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

use serde_json::json;

use crate::support::{ANSWER_MAX, Server, base64, is_omitted, with_base64};

/// Limits of the integer types in the schema, and the numbers next to them.
const EXTREMES: [&str; 13] = [
    "-9223372036854775808",
    "-9223372036854775807",
    "-2147483649",
    "-2147483648",
    "-1",
    "0",
    "1",
    "2147483647",
    "2147483648",
    "4294967296",
    "9223372036854775806",
    "9223372036854775807",
    "18446744073709551615",
];

/// Templates of requests. `@` stands for a number, and `$` for a unique name, so that no request waits for another.
const REQUESTS: [(&str, &str); 36] = [
    ("/v3/kv/range", r#"{"key":'\0',"range_end":'\0',"limit":"@"}"#),
    ("/v3/kv/range", r#"{"key":'\0',"range_end":'\0',"limit":"@","sort_target":"MOD","sort_order":"DESCEND"}"#),
    ("/v3/kv/range", r#"{"key":'\0',"range_end":'\0',"revision":"@"}"#),
    ("/v3/kv/range", r#"{"key":'\0',"range_end":'\0',"min_mod_revision":"@","max_create_revision":"@"}"#),
    ("/v3/kv/range", r#"{"key":'\0',"range_end":'\0',"max_mod_revision":"@","min_create_revision":"@"}"#),
    ("/v3/kv/range", r#"{"key":'\0',"range_end":'\0',"sort_target":@}"#),
    ("/v3/kv/range", r#"{"key":'\0',"range_end":'\0',"sort_order":@}"#),
    ("/v3/kv/txn", r#"{"compare":[{"key":'a',"target":"VERSION","version":"@"}]}"#),
    ("/v3/kv/txn", r#"{"compare":[{"key":'a',"target":"CREATE","create_revision":"@","result":"GREATER"}]}"#),
    ("/v3/kv/txn", r#"{"compare":[{"key":'a',"target":"MOD","mod_revision":"@","result":"LESS"}]}"#),
    ("/v3/kv/txn", r#"{"compare":[{"key":'a',"target":"LEASE","lease":"@"}]}"#),
    ("/v3/kv/txn", r#"{"compare":[{"key":'a',"target":@,"result":@}]}"#),
    (
        "/v3/kv/txn",
        r#"{"success":[{"request_put":{"key":'a'}},{"request_range":{"key":'a',"revision":"@","limit":"@"}}]}"#,
    ),
    ("/v3/lease/grant", r#"{"TTL":"@"}"#),
    ("/v3/lease/grant", r#"{"TTL":"100","ID":"@"}"#),
    ("/v3/lease/keepalive", r#"{"ID":"@"}"#),
    ("/v3/lease/timetolive", r#"{"ID":"@","keys":true}"#),
    ("/v3/kv/put", r#"{"key":'a',"lease":"@"}"#),
    ("/v3/lock/lock", r#"{"name":"$","lease":"@"}"#),
    ("/v3/election/campaign", r#"{"name":"$","lease":"@"}"#),
    ("/v3/election/proclaim", r#"{"leader":{"name":"$","key":"$","rev":"@","lease":"@"}}"#),
    ("/v3/election/resign", r#"{"leader":{"name":"$","key":"$","rev":"@","lease":"@"}}"#),
    ("/v3/lease/revoke", r#"{"ID":"@"}"#),
    ("/v3/maintenance/hashkv", r#"{"revision":"@"}"#),
    ("/v3/maintenance/alarm", r#"{"memberID":"@"}"#),
    ("/v3/maintenance/alarm", r#"{"alarm":@}"#),
    ("/v3/maintenance/alarm", r#"{"action":"DEACTIVATE","alarm":@,"memberID":"@"}"#),
    ("/v3/maintenance/transfer-leadership", r#"{"targetID":"@"}"#),
    ("/v3/maintenance/downgrade", r#"{"action":@,"version":"@.@"}"#),
    ("/v3/cluster/member/update", r#"{"ID":"@","peerURLs":["http://127.0.0.1:1"]}"#),
    ("/v3/cluster/member/promote", r#"{"ID":"@"}"#),
    ("/v3/cluster/member/remove", r#"{"ID":"@"}"#),
    ("/v3/auth/role/grant", r#"{"name":"none","perm":{"permType":@,"key":'a'}}"#),
    ("/v3/kv/compaction", r#"{"revision":"@"}"#),
    ("/v3/kv/compaction", r#"{"revision":"@","physical":true}"#),
    ("/v3/kv/range", r#"{"key":'\0',"range_end":'\0',"limit":"@","revision":"@"}"#),
];

fn assert_works(server: &Server) {
    let mut watch = server.client().open_lines("/v3/watch", &with_base64(r#"{"create_request":{"key":'z'}}"#));
    assert_eq!(watch.next_json()["result"]["created"], json!(true));
    let mut client = server.client();
    client.call("/v3/kv/put", &json!({"key": base64("z"), "value": base64("z")}));
    assert_eq!(client.call("/v3/kv/range", &json!({"key": base64("z")}))["count"], json!("1"));
    assert_eq!(watch.next_json()["result"]["events"][0]["kv"]["key"], json!("eg=="));
    let output = server.output();
    assert!(!output.contains("panicked"), "{output}");
}

#[test]
fn answers_requests_with_extreme_numbers() {
    if is_omitted() {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    let server = Server::start(data.path());
    let mut client = server.client();
    for (index, (path, template)) in REQUESTS.iter().enumerate() {
        for number in EXTREMES {
            let name = base64(format!("{index}/{number}"));
            let body = with_base64(template).replace('@', number).replace('$', &name);
            let answer = client.post(path, &body).unwrap_or_else(|error| panic!("{path} {body}: {error}"));
            assert!(answer.status < 500, "{path} {body}: {}", answer.text());
        }
    }
    assert_works(&server);
    // After the restart, the accepted requests are applied again.
    server.kill();
    assert_works(&Server::start(data.path()));
}

#[test]
fn watches_with_extreme_numbers_are_answered() {
    if is_omitted() {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    let server = Server::start(data.path());
    let mut watches = Vec::new();
    for number in EXTREMES {
        for field in ["start_revision", "watch_id"] {
            let create = with_base64(&format!(
                r#"{{"create_request":{{"key":'\0',"range_end":'\0',"progress_notify":true,"fragment":true,"{field}":"{number}"}}}}"#
            ));
            let more = format!(r#"{{"progress_request":{{}}}}{{"cancel_request":{{"watch_id":"{number}"}}}}"#);
            if number == "18446744073709551615" {
                assert_eq!(server.client().post("/v3/watch", &create).unwrap().status, 400, "{create}");
                continue;
            }
            let mut watch = server.client().open_lines("/v3/watch", &(create.clone() + &more));
            assert_eq!(watch.next_json()["result"]["created"], json!(true), "{create}");
            watches.push(watch);
        }
    }
    assert_works(&server);
}

#[test]
fn headers_with_extreme_numbers_are_answered() {
    if is_omitted() {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    let server = Server::start(data.path());
    let timeouts =
        EXTREMES.iter().flat_map(|number| ["H", "M", "S", "m", "u", "n"].map(|unit| format!("{number}{unit}")));
    let headers = timeouts.map(|timeout| format!("Grpc-Timeout: {timeout}"));
    let lengths = ["-1", "9223372036854775807", "18446744073709551615", "18446744073709551616"];
    let lengths = lengths.map(|length| format!("Expect: 100-continue\r\nContent-Length: {length}"));
    for header in headers.chain(lengths) {
        for path in ["/v3/kv/range", "/v3/lease/keepalive", "/v3/watch"] {
            let mut stream = TcpStream::connect(server.address()).unwrap();
            stream.set_read_timeout(Some(ANSWER_MAX)).unwrap();
            let length = if header.contains("Length") { "" } else { "Content-Length: 12\r\n" };
            let head = format!("POST {path} HTTP/1.1\r\nHost: x\r\n{length}{header}\r\n\r\n");
            stream.write_all(format!("{head}{{\"key\":\"eg\"}}").as_bytes()).unwrap();
            let mut answer = [0; 12];
            stream.read_exact(&mut answer).unwrap_or_else(|error| panic!("{path} {header}: {error}"));
            assert!(answer.starts_with(b"HTTP/1.1 "), "{path} {header}");
        }
    }
    assert_works(&server);
}

#[test]
fn a_member_works_with_the_largest_values_of_its_flags() {
    if is_omitted() {
        return;
    }
    /// 570 years, almost the maximum of a duration.
    const LONG: &str = "5000000h";
    let durations = [
        "backend-batch-interval",
        "client-ping-interval",
        "client-stall-timeout",
        "watch-progress-notify-interval",
        "compaction-sleep-interval",
        "compaction-reads-wait",
        "warning-apply-duration",
        "warning-unary-request-duration",
        "drain-timeout",
    ];
    let numbers = [
        ("max-wals", "18446744073709551615"),
        ("backend-batch-limit", "18446744073709551615"),
        ("compaction-batch-limit", "18446744073709551615"),
        ("reclaim-free-bytes", "18446744073709551615"),
        ("quota-backend-bytes", "9223372036854775807"),
        ("auto-compaction-retention", "5124095576030431"),
        ("snapshot-count", "1000000000"),
        ("snapshot-catchup-entries", "1000000000"),
        ("max-txn-ops", "1000000"),
        ("max-request-bytes", "268435456"),
        ("heartbeat-interval", "10000"),
        ("election-timeout", "50000"),
        ("auth-token-ttl", "31536000"),
    ];
    let flags = durations.map(|name| format!("--{name}={LONG}")).into_iter();
    let flags: Vec<String> = flags.chain(numbers.map(|(name, value)| format!("--{name}={value}"))).collect();
    let data = tempfile::tempdir().unwrap();
    let server = Server::start_with(data.path(), &flags.iter().map(String::as_str).collect::<Vec<_>>());
    assert_works(&server);
    let mut client = server.client();
    client.call("/v3/kv/put", &json!({"key": base64("z"), "value": base64("z")}));
    client.call("/v3/kv/compaction", &json!({"revision": "3", "physical": true}));
    client.call("/v3/maintenance/defragment", &json!({}));
    assert_works(&server);
    server.stop();
}
