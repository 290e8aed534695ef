//! Tests of the listener that serves metrics only: its routes, and who may use them.

use hyper::{Method, Request};

use super::{
    auth::with_authentication,
    harness::{HttpResponse, Member, MemberOptions, header},
};
use crate::{
    api::METRICS_CONNECTIONS_MAX,
    base::config::{Allowed, Transport},
};

async fn get(member: &Member, path: &str) -> HttpResponse {
    member.connect_metrics().await.request("GET", path, "", "").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_only_endpoints_for_operators() {
    let member = Member::start().await;
    for path in [
        "/health",
        "/livez",
        "/livez/serializable_read",
        "/readyz",
        "/readyz?verbose",
        "/metrics",
        "/version",
        "/debug/watchers",
        "/debug/pipeline",
        "/debug/cluster",
    ] {
        let (own, client) = (get(&member, path).await, member.get(path).await);
        assert_eq!((own.status, client.status), (200, 200), "{path}: {own:?}");
    }
    assert_eq!(get(&member, "/version").await.body, member.get("/version").await.body);
    let missing = r#"{"error":"Not Found","code":5,"message":"Not Found"}"#;
    for (method, path) in [
        ("POST", "/v3/kv/range"),
        ("POST", "/v3/kv/put"),
        ("GET", "/v3/watch"),
        ("GET", "/openapi.json"),
        ("GET", "/"),
        ("GET", "/debug/none"),
        ("GET", "/a//b"),
        ("OPTIONS", "/v3/kv/put"),
    ] {
        let answer = member.connect_metrics().await.request(method, path, "", "{}").await;
        assert_eq!((answer.status, &answer.body[..]), (404, missing), "{method} {path}");
        assert_eq!(header(&answer.head, "content-type"), Some("application/json"), "{method} {path}");
        assert_eq!(header(&answer.head, "access-control-allow-origin"), None, "{method} {path}");
    }
    let post = member.connect_metrics().await.request("POST", "/metrics", "", "").await;
    assert_eq!(post.status, 405);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_listeners_serve_no_websockets() {
    let member = Member::start().await;
    let mut client = member.connect_metrics().await;
    let headers = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    let answer = client.request("GET", "/v3/watch", headers, "").await;
    assert_eq!(answer.status, 404, "{answer:?}");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn debug_endpoints_require_root_only_on_the_client_port() {
    crate::base::clock::watchdog::arm();
    let member = with_authentication().await;
    for path in ["/debug/watchers", "/debug/pipeline", "/debug/cluster"] {
        assert_eq!(member.get(path).await.status, 401, "{path}");
        assert_eq!(get(&member, path).await.status, 200, "{path}");
    }
    // This listener ignores tokens, even invalid ones.
    let bad = "Authorization: bad.1\r\n";
    let answer = member.connect_metrics().await.request("GET", "/debug/watchers", bad, "").await;
    assert_eq!(answer.status, 200);
    member.stop().await;
}

/// The kubelet probes a pod by its IP address, which need not be an allowed host name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probes_can_use_any_host_name() {
    let transport = Transport { hosts: Allowed::Only(vec!["kv.example".into()]), ..Transport::default() };
    let member = Member::with(MemberOptions { transport, ..Default::default() }).await;
    for (path, status) in [("/livez", 200), ("/version", 421)] {
        for mut client in [member.connect().await, member.connect_metrics().await] {
            client.send(format!("GET {path} HTTP/1.1\r\nHost: pod.example\r\n\r\n").as_bytes()).await;
            assert_eq!(client.answer().await.status, status, "{path}");
        }
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counts_connections_of_both_listeners_separately() {
    let member = Member::with_connections_max(1).await;
    let mut only = member.connect().await;
    assert_eq!(only.request("GET", "/livez", "", "").await.status, 200);
    // The client uses the only connection that the limit allows. Probes must not close it.
    let mut probes = Vec::new();
    for _ in 0..METRICS_CONNECTIONS_MAX {
        let mut probe = member.connect_metrics().await;
        assert_eq!(probe.request("GET", "/livez", "", "").await.status, 200);
        probes.push(probe);
    }
    // A probe above the limit replaces an idle probe connection, but not the client's connection.
    let mut probe = member.connect_metrics().await;
    assert_eq!(probe.request("GET", "/livez", "", "").await.status, 200);
    assert_eq!(only.request("GET", "/livez", "", "").await.status, 200);
    drop(probe);
    drop((only, probes));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_listeners_support_http2() {
    let member = Member::start().await;
    let stream = tokio::net::TcpStream::connect(member.metrics_address).await.unwrap();
    let io = hyper_util::rt::TokioIo::new(stream);
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(hyper_util::rt::TokioExecutor::new(), io).await.unwrap();
    let driver = tokio::spawn(connection);
    for (path, status) in [("/livez", 200), ("/v3/kv/range", 404)] {
        let request =
            Request::builder().method(Method::GET).uri(format!("http://x{path}")).body(String::new()).unwrap();
        assert_eq!(sender.send_request(request).await.unwrap().status(), status, "{path}");
    }
    drop(sender);
    driver.await.unwrap().unwrap();
    member.stop().await;
}
