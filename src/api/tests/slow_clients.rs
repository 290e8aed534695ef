//! Tests of clients that do not respond, and of `/debug/watchers`.

use std::{io::ErrorKind, time::Duration};

use tokio::{
    io::{AsyncWriteExt as _, Interest},
    net::{TcpSocket, TcpStream},
    time::timeout,
};

use super::harness::{Member, MemberOptions};
use crate::base::{config::Transport, metrics::Metrics};

const UPGRADE: &str = "Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                       Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";
/// A text frame, with a mask of zeros.
const CREATE: &[u8] = b"\x81\xa1\0\0\0\0{\"create_request\":{\"key\":\"Zm9v\"}}";

async fn member_with_short_timeouts() -> Member {
    let transport = Transport {
        ping_interval: Duration::from_millis(100),
        stall_timeout: Duration::from_secs(1),
        ..Transport::default()
    };
    Member::with(MemberOptions { transport, ..MemberOptions::default() }).await
}

fn disconnects(member: &Member, reason: &str) -> u64 {
    member.metrics.watch_disconnects.with_label_values(&[reason]).get()
}

/// Opens a connection with a small receive buffer.
async fn connect_with_small_buffer(member: &Member) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    socket.connect(member.address).await.unwrap()
}

/// Waits until the member resets the connection. Does not read, because reading would send a window update, and the
/// kernel answers that with a reset even if the member has sent none.
async fn expect_reset(client: &TcpStream) {
    timeout(Duration::from_secs(60), client.ready(Interest::ERROR)).await.expect("a reset").unwrap();
    let error = client.take_error().unwrap().unwrap();
    // The second error is a reset that follows the end of the stream.
    assert!(matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closes_a_socket_without_pongs() {
    let member = member_with_short_timeouts().await;
    let mut client = connect_with_small_buffer(&member).await;
    client
        .write_all(&[format!("GET /v3/watch HTTP/1.1\r\nHost: x\r\n{UPGRADE}\r\n").as_bytes(), CREATE].concat())
        .await
        .unwrap();
    expect_reset(&client).await;
    member.no_watch_streams().await;
    member.until(|metrics| metrics.http_connections.get() == 0).await;
    assert_eq!(disconnects(&member, "silent"), 1);
    assert_eq!(member.metrics.watcher_total.get(), 0);
    member.stop().await;
}

/// Returns the number of streams that ended because their client did not read or did not respond to pings. The amount
/// of data determines which of the two the member detects first.
fn disconnected(metrics: &Metrics) -> u64 {
    ["stalled", "silent"].iter().map(|reason| metrics.watch_disconnects.with_label_values(&[*reason]).get()).sum()
}

/// Writes a key until the member closes the connection of a client that does not read.
async fn put_until_disconnected(member: &Member) {
    let value = "QUFB".repeat(12_000);
    let body = format!(r#"{{"key":"Zm9v","value":"{value}"}}"#);
    for _ in 0..1000 {
        if disconnected(&member.metrics) > 0 {
            break;
        }
        assert_eq!(member.post("/v3/kv/put", &body).await.status, 200);
    }
    member.until(|metrics| disconnected(metrics) == 1).await;
    member.no_watch_streams().await;
    member.until(|metrics| metrics.http_connections.get() == 0).await;
    assert_eq!((member.metrics.pending_events_total.get(), member.metrics.watch_buffered_bytes.get()), (0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closes_a_socket_whose_client_does_not_read() {
    let member = member_with_short_timeouts().await;
    let mut client = connect_with_small_buffer(&member).await;
    client.write_all(format!("GET /v3/watch HTTP/1.1\r\nHost: x\r\n{UPGRADE}\r\n").as_bytes()).await.unwrap();
    client.write_all(CREATE).await.unwrap();
    member.until(|metrics| metrics.watcher_total.get() == 1).await;
    put_until_disconnected(&member).await;
    expect_reset(&client).await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closes_a_stream_of_lines_whose_client_does_not_read() {
    let member = member_with_short_timeouts().await;
    let mut client = connect_with_small_buffer(&member).await;
    let body = r#"{"create_request":{"key":"Zm9v"}}"#;
    let head = format!("POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    client.write_all(head.as_bytes()).await.unwrap();
    member.until(|metrics| metrics.watcher_total.get() == 1).await;
    put_until_disconnected(&member).await;
    assert_eq!(disconnects(&member, "stalled"), 1);
    expect_reset(&client).await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resets_an_http2_connection_without_pongs() {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
    /// The headers of `GET http://x/metrics`, whose response is larger than the buffer of the client.
    const REQUEST: &[u8] = b"\0\0\x0f\x01\x05\0\0\0\x01\x82\x86\x04\x08/metrics\x01\x01x";
    let member = member_with_short_timeouts().await;
    let mut client = connect_with_small_buffer(&member).await;
    client.write_all(&[PREFACE, SETTINGS, REQUEST].concat()).await.unwrap();
    expect_reset(&client).await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_watchers() {
    let member = Member::start().await;
    let mut client = member.connect().await;
    let body = r#"{"create_request":{"key":"Zm9v"}}"#;
    let head = format!("POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    client.send(head.as_bytes()).await;
    client.head().await;
    client.chunk().await.unwrap();
    let answer = member.get("/debug/watchers?format=json").await;
    assert_eq!(answer.status, 200, "{}", answer.body);
    let report: serde_json::Value = serde_json::from_str(&answer.body).unwrap();
    let stream = &report["streams"][0];
    assert_eq!(
        (&report["streams_total"], &stream["watches"], &stream["lag_revisions"]),
        (&1.into(), &1.into(), &0.into())
    );
    assert!(stream["peer"].as_str().unwrap().starts_with("127.0.0.1:"), "{stream}");
    let text = member.get("/debug/watchers").await;
    assert!(text.body.starts_with("revision 1, 1 of 1 watch streams"), "{}", text.body);
    assert_eq!(text.body.lines().count(), 4, "{}", text.body);
    let none = member.get("/debug/watchers?limit=0").await;
    assert!(none.body.starts_with("revision 1, 0 of 1 watch streams"), "{}", none.body);
    assert_eq!(member.get("/debug/watchers?limit=x").await.status, 400);
    member.stop().await;
}
