//! Tests of errors that clients act on: overload, limits, and headers for caches.

use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use prost::Message as _;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use super::{
    grpc::{KEEP_ALIVE, PUT, WATCH, framed, outcome, send, watch_of},
    harness::{Member, REQUEST_BYTES_MAX, header},
    http2::connect,
    sockets::Socket,
};
use crate::service::{Caller, WatchOutput};

const STREAMS: [&str; 3] = [WATCH, KEEP_ALIVE, "POST /v3electionpb.Election/Observe"];
const CREATE: &str = r#"{"create_request":{"key":"YQ=="}}"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_without_a_permit_are_unavailable() {
    for line in STREAMS {
        let member = Member::with_connections_max(3).await;
        let sockets = (Socket::open(&member, "/v3/watch").await, Socket::open(&member, "/v3/watch").await);
        assert_eq!(outcome(send(&member, line, "", framed(0, b"")).await).await["grpc-status"], "14", "{line}");
        drop(sockets);
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_many_http2_requests_let_streams_reconnect() {
    let member = Member::start().await;
    member.server.api.services.core.limits.requests.set_max(0);
    for (line, code) in STREAMS.map(|line| (line, "14")).into_iter().chain([(PUT, "8")]) {
        assert_eq!(outcome(send(&member, line, "", framed(0, b"")).await).await["grpc-status"], code, "{line}");
    }
    let refused = member.metrics.http_requests.with_label_values(&["/etcdserverpb.KV/Put", "POST", "429"]);
    assert_eq!(refused.get(), 1);
    let request = Request::get("http://x/kv/a?watch").header("accept", "text/event-stream").body(Full::default());
    let response = connect(&member).await.0.send_request(request.unwrap()).await.unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()["content-type"], "text/event-stream");
    assert!(response.headers()["revgate-advice"].to_str().unwrap().contains("http2_requests"));
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "retry: 1000\n\n");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_member_lets_a_new_stream_reconnect() {
    let member = Member::start().await;
    let mut sessions = Vec::new();
    for key_bytes in [1 << 20, 1] {
        loop {
            let mut session = member.server.api.services.watch.open(Caller::new(None, None), false, None);
            let reason = loop {
                session.handle(watch_of(vec![b'a'; key_bytes]));
                match std::future::poll_fn(|context| session.poll_next(context)).await {
                    Some(WatchOutput::Control(response)) if response.canceled => break response.cancel_reason,
                    _ => {}
                }
            };
            sessions.push(session);
            if reason == crate::store::watch::CreateError::MemberFull.to_string() {
                break;
            }
        }
    }
    // Other clients would still get the reserve.
    let limit = &member.server.api.services.core.limits.watches;
    limit.set_max(limit.usage()[0]);
    let watch = framed(0, &watch_of(b"a".to_vec()).encode_to_vec());
    let trailers = outcome(send(&member, WATCH, "", watch).await).await;
    assert_eq!(trailers["grpc-status"], "14");
    let mut socket = Socket::open(&member, "/v3/watch").await;
    socket.send(CREATE).await;
    let plain = member.get("/kv/a?watch").await;
    assert_eq!(plain.status, 503);
    let mut lines = member.connect().await;
    lines
        .send(
            format!("POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{CREATE}", CREATE.len())
                .as_bytes(),
        )
        .await;
    lines.head().await;
    let texts = [
        socket.text().await,
        plain.body,
        lines.chunk().await.unwrap(),
        Socket::open(&member, "/kv/a").await.text().await,
    ];
    for text in texts {
        assert!(text.contains("too many requests") && text.contains("the limit watch_bytes"), "{text}");
    }
    assert!(trailers["revgate-advice"].to_str().unwrap().contains("the limit watch_bytes"));
    drop(lines);
    assert_eq!(socket.closed().await.0, CloseCode::Again);
    drop((socket, sessions));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_limit_on_streams_names_itself_and_lets_snapshots_pass() {
    let member = Member::start().await;
    member.server.api.services.core.limits.streams.set_max(0);
    let upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";
    for text in [
        member.get("/kv/a?watch").await.body,
        member.get("/kv/a?watch&wait=1").await.body,
        member.post("/v3/watch", CREATE).await.body,
        member.connect().await.request("GET", "/v3/watch", upgrade, "").await.body,
        Socket::open(&member, "/kv/a").await.text().await,
        Socket::open(&member, "/kv/a?hold&ttl=10").await.text().await,
    ] {
        assert!(text.contains("the limit streams is used up"), "{text}");
    }
    assert_eq!(member.status_of("/v3/maintenance/snapshot", "{}").await, 200);
    let snapshot = send(&member, "POST /etcdserverpb.Maintenance/Snapshot", "", framed(0, b"")).await;
    assert_eq!(outcome(snapshot).await["grpc-status"], "0");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_a_request_gives_way_to_a_new_connection_and_a_quiet_watch_does_not() {
    let member = Member::with_connections_max(2).await;
    let mut watch = Socket::open(&member, "/kv/a").await;
    let mut half = member.connect().await;
    half.send(b"PUT /kv/a HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n").await;
    assert!(half.head().await.contains("100 Continue"));
    half.send(b"half").await;
    assert_eq!(member.connect().await.request("PUT", "/kv/a", "", "whole").await.status, 201);
    assert!(half.rest().await.is_empty());
    assert_eq!(watch.json().await["value"], "whole");
    drop(watch);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limit_errors_name_the_limit_and_its_flag() {
    let member = Member::start().await;
    let put = |bytes: usize| format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(bytes));
    let txn = format!(r#"{{"compare":[{}]}}"#, [r#"{"key":"YQ=="}"#; 129].join(","));
    let size = "a request may have 65536 bytes (--max-request-bytes)";
    for (path, body, advice) in [
        ("/v3/kv/put", put(2 * REQUEST_BYTES_MAX), size),
        ("/v3/kv/put", put(1 << 20), size),
        ("/v3/kv/txn", txn, "a txn may have 128 conditions or operations, with all nested ones (--max-txn-ops)"),
    ] {
        let mut socket = Socket::open(&member, path).await;
        socket.send(&body).await;
        for text in [member.post(path, &body).await.body, socket.text().await] {
            assert!(text.contains(&format!(r#""advice":"{advice}"#)), "{text}");
        }
    }
    let advice = member.server.api.advice(&crate::base::error::ApiError::NoSpace).unwrap();
    assert!(advice.contains("--quota-backend-bytes"), "{advice}");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_keep_caches_from_serving_old_data() {
    let member = Member::start().await;
    for path in ["/health", "/version", "/readyz", "/metrics", "/nothing", "/v3/nothing", "/v3/kv/range"] {
        assert_eq!(header(&member.get(path).await.head, "cache-control"), Some("no-store"), "{path}");
    }
    let range = member.post("/v3/kv/range", r#"{"key":"YQ=="}"#).await;
    assert_eq!(header(&range.head, "cache-control"), Some("no-store"));
    let mut client = member.connect().await;
    client.request("PUT", "/kv/a", "", &"x".repeat(5_000)).await;
    client.send(b"GET /kv/a HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n").await;
    let head = client.head().await;
    assert_eq!(header(&head, "etag"), Some("W/\"2\""), "{head}");
    assert_eq!(head.matches("accept-encoding").count(), 1, "{head}");
    drop(client);
    member.stop().await;
}
