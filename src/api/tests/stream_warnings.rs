//! Tests that mistaken requests get a warning or an error that names the right call.

use serde_json::Value;

use super::{
    harness::{Member, MemberOptions, header},
    sockets::Socket,
};
use crate::base::config::Transport;

const WATCH: &str = r#"{"create_request":{"key":"YQ=="}}"#;
/// Path, request, and a part of its warning. Correct requests have none.
const REQUESTS: [(&str, &str, Option<&str>); 10] = [
    ("/v3/watch", WATCH, None),
    ("/v3/watch?require_leader=True&method=POST", WATCH, None),
    ("/v3/watch?require_leader=false", r#"{"createRequest":{"key":"YQ==","prevKv":true}}"#, None),
    ("/v3/watch", r#"{"create_request":{"key":"YQ==","prefix":true}}"#, Some("set range_end")),
    ("/v3/watch", r#"{"create_request":{"key":"YQ=="},"require_leader":true}"#, Some("to the URL")),
    ("/v3/watch?requireLeader", WATCH, Some("requireLeader")),
    ("/v3/watch?require_leader=ture", WATCH, Some("require_leader=true")),
    ("/v3/lease/keepalive", r#"{"ID":1}"#, None),
    ("/v3/lease/keepalive", r#"{"ID":1,"TTL":5}"#, Some("TTL")),
    ("/v3/election/observe", r#"{"name":"ZQ==","since":1}"#, Some("since")),
];

async fn start(strict_json: bool) -> Member {
    let transport = Transport { strict_json, ..Default::default() };
    let member = Member::with(MemberOptions { transport, ..Default::default() }).await;
    assert_eq!(member.post("/v3/election/campaign", r#"{"name":"ZQ=="}"#).await.status, 200);
    member
}

async fn first_message(member: &Member, path: &str, request: &str) -> Value {
    let mut socket = Socket::open(member, path).await;
    socket.send(request).await;
    socket.json().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_warn_about_parts_without_an_effect() {
    let member = start(false).await;
    for (path, request, expected) in REQUESTS {
        let (mut client, length) = (member.connect().await, request.len());
        let text = format!("POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n{request}");
        client.send(text.as_bytes()).await;
        let head = client.head().await;
        let line: Value = serde_json::from_str(&client.chunk().await.unwrap()).unwrap();
        let message = first_message(&member, path, request).await;
        assert!(line == message && line["result"].is_object() && line["result"]["canceled"].is_null(), "{line}");
        for warning in [header(&head, "warning"), line["warning"].as_str()] {
            assert_eq!(warning.is_some(), expected.is_some(), "{path} {request}: {warning:?}");
            assert!(warning.unwrap_or_default().contains(expected.unwrap_or_default()), "{warning:?}");
        }
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strict_streams_refuse_parts_without_an_effect() {
    let member = start(true).await;
    for (path, request, expected) in REQUESTS {
        assert_eq!(member.status_of(path, request).await, expected.map_or(200, |_| 400), "{path} {request}");
        let message = first_message(&member, path, request).await;
        let refusal = message["error"]["message"].as_str().or(message["result"]["cancel_reason"].as_str());
        assert_eq!(refusal.is_some(), expected.is_some(), "{message}");
        assert!(refusal.unwrap_or_default().contains(expected.unwrap_or_default()), "{message}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_refuse_a_misspelled_field() {
    let member = start(false).await;
    for (path, request, expected) in [
        ("/v3/kv/range", r#"{"key":"YQ==","revison":1}"#, "revison"),
        ("/v3/kv/range", r#"{"key":"YQ==","RangeEnd":"Yg=="}"#, "RangeEnd"),
        ("/v3/kv/range", r#"{"key":"YQ==","key_only":true}"#, "key_only"),
        ("/v3/kv/range", r#"{"key":"YQ==","sort_order":"descend"}"#, "descend"),
        ("/v3/kv/txn", r#"{"success":[{"request_range":{"key":"YQ==","sort_ordr":2}}]}"#, "sort_ordr"),
        ("/v3/lease/timetolive", r#"{"id":1}"#, "id"),
        ("/v3/lease/keepalive", r#"{"id":1}"#, "id"),
        ("/v3/lease/keepalive", r#"{"lease":1}"#, "lease"),
        ("/v3/maintenance/hashkv", r#"{"rev":1}"#, "rev"),
        ("/v3/cluster/member/list", r#"{"linearisable":true}"#, "linearisable"),
        ("/v3/election/observe", r#"{"nmae":"ZQ=="}"#, "nmae"),
        ("/v3/watch", r#"{"create_request":{"key":"YQ==","revision":1}}"#, "revision"),
        ("/v3/watch", r#"{"create_request":{"key":"YQ==","filters":["NO_PUT"]}}"#, "NO_PUT"),
    ] {
        let answer = member.post(path, request).await;
        assert!(answer.status == 400 && answer.body.contains(expected), "{path} {request}: {}", answer.body);
        let message = first_message(&member, path, request).await.to_string();
        assert!(message.contains("unknown") && message.contains(expected), "{path} {request}: {message}");
    }
    assert_eq!(member.status_of("/v3/kv/range?revision=1", r#"{"key":"YQ=="}"#).await, 400);
    assert_eq!(member.status_of("/v3/watch?start_revision=1", WATCH).await, 400);
    let others = String::from_iter((0..20).map(|number| format!(r#""x{number}":1,"#)));
    assert_eq!(member.status_of("/v3/kv/range", &format!(r#"{{{others}"key":"YQ==","revison":1}}"#)).await, 400);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_ignore_fields_that_resemble_none() {
    let member = start(false).await;
    for (path, request) in [
        ("/v3/kv/range?trace=1", r#"{"key":"YQ==","note":1,"timeout":5,"metadata":true,"sort_order":""}"#),
        ("/v3/kv/txn", r#"{"success":[{"request_range":{"key":"YQ==","note":1}}]}"#),
        ("/v3/maintenance/status", r#"{"key":"YQ=="}"#),
    ] {
        assert_eq!(member.status_of(path, request).await, 200, "{path} {request}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_without_a_request_gets_a_response_and_ends_no_watch() {
    let member = Member::start().await;
    let mut socket = Socket::open(&member, "/v3/watch").await;
    socket.send(r#"{"key":"YQ=="}"#).await;
    assert!(socket.json().await["result"]["cancel_reason"].as_str().unwrap().contains("no create_request"));
    socket.send(WATCH).await;
    assert_eq!(socket.json().await["result"]["created"], true);
    socket.send("{}").await;
    let response = socket.json().await;
    assert!(response["warning"].as_str().unwrap().contains("no create_request"));
    assert!(response["result"]["canceled"].is_null());
    member.post("/v3/kv/put", r#"{"key":"YQ=="}"#).await;
    let event = socket.json().await;
    assert!(event["result"]["events"].is_array() && event["warning"].is_null());
    drop(socket);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_guess_names_the_right_call() {
    let member = Member::start().await;
    let request = async |method, path: &str| member.connect().await.request(method, path, "", "").await;
    let lock: Value = serde_json::from_str(&request("PUT", "/lock/job?ttl=600").await.body).unwrap();
    for (method, path, status, advice) in [
        ("POST", "/lock/job?renew", 405, "POST /kv/KEY?renew"),
        ("POST", "/lock/job/renew", 405, "POST /kv/KEY?renew"),
        ("PUT", "/lock/job?renew", 400, "POST /kv/KEY?renew"),
        ("GET", "/lock/job?keep-alive", 400, "POST /kv/KEY?renew"),
        ("PUT", "/kv/job?refresh=true", 400, "POST /kv/KEY?renew"),
        ("POST", "/kv/job?renew", 404, "PUT /lock/NAME"),
        ("POST", "/v3/lease/renew", 404, "/v3/lease/keepalive?"),
        ("POST", "/v3/lock/refresh", 404, "/v3/lease/keepalive?"),
        ("POST", "/v3/lease/revok", 404, "/v3/lease/revoke?"),
        ("GET", "/v2/keys/a?wait=true", 404, "/kv/KEY"),
        ("PUT", "/v2/keys", 404, "/kv/KEY"),
    ] {
        let response = request(method, path).await;
        assert!(response.status == status && response.body.contains(advice), "{method} {path}: {response:?}");
    }
    assert_eq!(request("POST", &format!("/kv/{}?renew", lock["key"].as_str().unwrap())).await.status, 200);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_that_acquires_its_lock_again_learns_how_to_renew_it() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    assert_eq!(client.request("PUT", "/lock/job?ttl=600", "", "me").await.status, 200);
    for (holder, has_advice) in [("me", true), ("you", false)] {
        let refused = client.request("PUT", "/lock/job?ttl=600", "", holder).await;
        assert_eq!((refused.status, &refused.body[..]), (423, "me"));
        assert_eq!(refused.head.contains("/kv/KEY?renew"), has_advice, "{}", refused.head);
    }
    member.stop().await;
}
