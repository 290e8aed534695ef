//! Tests of rules that apply to all calls: origins, host names, headers, deadlines, and leaders.

use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use tokio_tungstenite::{
    client_async,
    tungstenite::{Message, client::IntoClientRequest as _, protocol::frame::coding::CloseCode},
};

use super::harness::{Member, MemberOptions, header, status};
use crate::{
    base::config::{Allowed, Transport},
    store::disk::sim::Call,
};

fn only(entry: &str) -> Allowed {
    Allowed::Only(vec![entry.to_owned()])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checks_origins_and_host_names() {
    let transport = Transport { cors: only("http://a.example"), hosts: only("good.example"), ..Default::default() };
    let member = Member::with(MemberOptions { transport, ..Default::default() }).await;
    let request = async |method: &str, path: &str, host: &str, origin: &str| {
        let mut client = member.connect().await;
        let head = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}\r\nContent-Length: 0\r\n\r\n");
        client.send(head.as_bytes()).await;
        let answer = client.answer().await;
        let allowed = header(&answer.head, "access-control-allow-origin").map(str::to_owned);
        (answer.status, allowed, answer.body)
    };
    let a = Some("http://a.example".to_owned());
    assert_eq!(request("POST", "/v3/lease/leases", "good.example:1", "http://a.example").await.0, 200);
    assert_eq!(request("OPTIONS", "/v3/kv/range", "good.example", "http://a.example").await, (200, a, String::new()));
    assert_eq!(
        request("OPTIONS", "/v3/kv/range", "good.example", "http://b.example").await,
        (200, None, String::new())
    );
    for (method, path) in [("POST", "/v3/kv/range"), ("OPTIONS", "/v3/kv/range"), ("GET", "/metrics"), ("GET", "/x")] {
        let (status, allowed, text) = request(method, path, "evil.example", "http://a.example").await;
        assert_eq!((status, allowed), (421, None), "{method} {path}");
        assert!(text.contains("DNS rebinding") && text.contains("--host-whitelist evil.example"), "{text}");
    }
    member.stop().await;
}

/// A browser lets any page open WebSockets and send POST requests with plain text, without a preflight request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_writes_of_pages_from_other_origins() {
    let transport = Transport { cors: only("http://a.example"), ..Default::default() };
    let member = Member::with(MemberOptions { transport, ..Default::default() }).await;
    let socket =
        "Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AA==\r\n";
    for (origin, is_allowed) in [("http://a.example", true), ("http://b.example", false), ("null", false)] {
        let origin = format!("Origin: {origin}\r\n");
        let mut client = member.connect().await;
        client.send(format!("GET /v3/kv/put HTTP/1.1\r\nHost: x\r\n{origin}{socket}\r\n").as_bytes()).await;
        let head = client.head().await;
        assert_eq!(status(&head), if is_allowed { 101 } else { 403 }, "{origin}{head}");

        let headers = format!("{origin}Content-Type: text/plain\r\n");
        let answer = member.connect().await.request("POST", "/v3/kv/put", &headers, r#"{"key":"YQ=="}"#).await;
        assert_eq!(answer.status, if is_allowed { 200 } else { 403 }, "{origin}{answer:?}");
        let answer = member.connect().await.request("GET", "/health", &origin, "").await;
        assert_eq!((answer.status, header(&answer.head, "access-control-allow-origin").is_some()), (200, is_allowed));
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_a_request_with_two_hosts() {
    let transport = Transport { hosts: only("x"), ..Default::default() };
    let member = Member::with(MemberOptions { transport, ..Default::default() }).await;
    for (method, path) in [("POST", "/v3/kv/range"), ("GET", "/health"), ("OPTIONS", "/v3/kv/range")] {
        for hosts in
            ["Host: x\r\nHost: x\r\n", "Host: x\r\nHost: evil.example\r\n", "Host: evil.example\r\nhost: x\r\n"]
        {
            let mut client = member.connect().await;
            client.send(format!("{method} {path} HTTP/1.1\r\n{hosts}Content-Length: 0\r\n\r\n").as_bytes()).await;
            let answer = client.answer().await;
            assert_eq!(answer.status, 400, "{method} {path} {hosts}");
            assert_eq!(answer.body, "400 Bad Request: too many Host headers");
        }
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_health_and_metrics_without_the_gateway() {
    let transport = Transport { gateway: false, ..Default::default() };
    let member = Member::with(MemberOptions { transport, ..Default::default() }).await;
    for path in ["/v3/kv/range", "/v3/none", "/v3beta/kv/range"] {
        let answer = member.post(path, "{}").await;
        assert_eq!((answer.status, answer.body.as_str()), (404, "404 page not found\n"), "{path}");
        assert_eq!(header(&answer.head, "content-type"), Some("text/plain; charset=utf-8"));
    }
    assert_eq!(member.get("/health").await.status, 200);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_contain_the_content_type_of_grpc() {
    let member = Member::start().await;
    let table = [
        ("/v3/kv/range", r#"{"key":"YQ=="}"#, Some("application/grpc")),
        ("/v3/kv/range", "{}", None),
        ("/v3/none", "{}", None),
        ("/v3/lease/keepalive", r#"{"ID":5}"#, Some("application/grpc")),
        ("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#, Some("application/grpc")),
        ("/v3/watch", "[]", None),
        ("/v3/lock/lock", r#"{"name":"bA=="}"#, Some("application/grpc")),
        ("/v3/election/observe", r#"{"name":"bA=="}"#, Some("application/grpc")),
        ("/v3/election/leader", r#"{"name":"bm9uZQ=="}"#, None),
    ];
    for (path, body, expected) in table {
        let mut client = member.connect().await;
        let length = body.len();
        client
            .send(format!("POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n{body}").as_bytes())
            .await;
        let head = client.head().await;
        assert_eq!(header(&head, "grpc-metadata-content-type"), expected, "{path} {body}: {head}");
        assert_eq!(header(&head, "content-type"), Some("application/json"), "{path} {body}");
    }
    assert_eq!(header(&member.get("/version").await.head, "grpc-metadata-content-type"), None);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closes_the_socket_after_the_deadline() {
    let member = Member::start().await;
    for path in ["/v3/watch", "/v3/election/observe", "/v3/kv/range"] {
        let mut request = format!("ws://{}{path}", member.address).into_client_request().unwrap();
        request.headers_mut().insert("grpc-timeout", "20m".parse().unwrap());
        let stream = tokio::net::TcpStream::connect(member.address).await.unwrap();
        let (mut socket, _) = client_async(request, stream).await.unwrap();
        if path == "/v3/election/observe" {
            socket.send(Message::text(r#"{"name":"bm9uZQ=="}"#)).await.unwrap();
        }
        let Message::Text(error) = socket.next().await.unwrap().unwrap() else { panic!("{path}: no text") };
        assert!(error.contains(r#""message":"context deadline exceeded""#), "{path}: {error}");
        let Message::Close(Some(frame)) = socket.next().await.unwrap().unwrap() else { panic!("{path}: no close") };
        assert_eq!(frame.code, CloseCode::Policy, "{path}");
    }
    let refused = member.connect().await.request("POST", "/v3/kv/range", "Grpc-Timeout: soon\r\n", "{}").await;
    assert_eq!(refused.status, 400);
    member.stop().await;
}

/// A client that waits for a lock has a key in the queue. The member must delete this key before it stops, however slow
/// the disk is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_removes_waiting_clients_from_the_queue_of_a_lock() {
    let member = Member::start().await;
    for lease in [17, 18] {
        assert_eq!(member.post("/v3/lease/grant", &format!(r#"{{"ID":{lease},"TTL":600}}"#)).await.status, 200);
    }
    let lock = |lease| format!(r#"{{"name":"bA==","lease":{lease}}}"#);
    assert_eq!(member.post("/v3/lock/lock", &lock(17)).await.status, 200);
    let mut waiter = member.connect().await;
    let body = lock(18);
    let length = body.len();
    waiter
        .send(format!("POST /v3/lock/lock HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n{body}").as_bytes())
        .await;
    let (store, metrics, disk) = (member.store(), member.metrics.clone(), member.log_disk.clone());
    while store.get(b"l/12", 0).unwrap().is_none() {
        tokio::task::yield_now().await;
    }
    disk.hold(Call::SyncData);
    let stopping = tokio::spawn(member.drain_and_end_tasks());
    assert_eq!(waiter.answer().await.status, 503);
    while metrics.proposals_pending.get() == 0 && !stopping.is_finished() {
        tokio::task::yield_now().await;
    }
    disk.release();
    let member = stopping.await.unwrap();
    assert!(store.get(b"l/12", 0).unwrap().is_none(), "the waiter's key is gone");
    assert!(store.get(b"l/11", 0).unwrap().is_some(), "the lock is kept");
    drop(store);
    member.end().await;
}

#[tokio::test]
#[ignore = "takes several seconds: .ci/run long_tests"]
async fn a_watch_that_requires_a_leader_ends_without_one() {
    let member = Member::start().await;
    let mut client = member.connect().await;
    let body = r#"{"create_request":{"key":"YQ=="}}"#;
    let length = body.len();
    let head = format!(
        "POST /v3/watch HTTP/1.1\r\nHost: x\r\nGrpc-Metadata-Hasleader: true\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    client.send(head.as_bytes()).await;
    assert_eq!(status(&client.head().await), 200);
    assert!(client.chunk().await.unwrap().contains("\"created\":true"));
    let began = std::time::Instant::now();
    member.consensus.shutdown().await.unwrap();
    let last = client.chunk().await.unwrap();
    assert!(last.contains(r#""grpc_code":14"#) && last.contains("etcdserver: no leader"), "{last}");
    assert!(began.elapsed() >= Duration::from_secs(3), "three election timeouts: {:?}", began.elapsed());
    assert_eq!(client.chunk().await, None);
    member.stop().await;
}
