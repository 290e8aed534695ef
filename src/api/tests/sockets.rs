//! Tests of WebSockets.

use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_tungstenite::{
    WebSocketStream, client_async,
    tungstenite::{
        Message,
        client::IntoClientRequest as _,
        protocol::{CloseFrame, frame::coding::CloseCode},
    },
};

use super::harness::Member;

pub(super) struct Socket(WebSocketStream<TcpStream>);

impl Socket {
    pub(super) async fn open(member: &Member, path: &str) -> Socket {
        Socket::with_headers(member, path, &[]).await.unwrap()
    }

    /// Returns `None` if the handshake fails.
    pub(super) async fn with_headers(member: &Member, path: &str, headers: &[(&'static str, &str)]) -> Option<Socket> {
        let stream = TcpStream::connect(member.address).await.unwrap();
        let mut request = format!("ws://{}{path}", member.address).into_client_request().unwrap();
        for (name, value) in headers {
            request.headers_mut().insert(*name, value.parse().unwrap());
        }
        Some(Socket(client_async(request, stream).await.ok()?.0))
    }

    pub(super) async fn json(&mut self) -> Value {
        serde_json::from_str(&self.text().await).unwrap()
    }

    pub(super) async fn send(&mut self, text: &str) {
        self.0.send(Message::text(text)).await.unwrap();
    }

    /// Sends a close frame, and reads until the server has responded to it.
    pub(super) async fn close(mut self) {
        self.0.close(None).await.unwrap();
        while let Some(Ok(_)) = self.0.next().await {}
    }

    pub(super) async fn close_with(mut self, code: u16) {
        self.0.close(Some(CloseFrame { code: code.into(), reason: "".into() })).await.unwrap();
        while let Some(Ok(_)) = self.0.next().await {}
    }

    /// Sends messages and a close frame in one write, and disconnects at once.
    pub(super) async fn leave_after(mut self, texts: &[&str]) {
        for text in texts {
            self.0.feed(Message::text(*text)).await.unwrap();
        }
        self.0.close(None).await.unwrap();
    }

    /// Like [`Socket::json`], but responds to pings.
    pub(super) async fn json_after_pings(&mut self) -> Value {
        loop {
            match self.message().await {
                Message::Ping(_) => {}
                message => return serde_json::from_str(message.to_text().unwrap()).unwrap(),
            }
        }
    }

    /// Expects the connection to end without a close frame.
    pub(super) async fn expect_cut(&mut self) {
        while let Some(Ok(message)) = tokio::time::timeout(Duration::from_secs(60), self.0.next()).await.unwrap() {
            assert!(!message.is_close());
        }
    }

    async fn message(&mut self) -> Message {
        tokio::time::timeout(Duration::from_secs(60), self.0.next()).await.unwrap().unwrap().unwrap()
    }

    pub(super) async fn text(&mut self) -> String {
        match self.message().await {
            Message::Text(text) => text.as_str().to_owned(),
            other => panic!("not a text message: {other:?}"),
        }
    }

    async fn result(&mut self) -> Value {
        let text = self.text().await;
        assert!(!text.ends_with('\n'));
        serde_json::from_str::<Value>(&text).unwrap()["result"].take()
    }

    pub(super) async fn closed(&mut self) -> (CloseCode, String) {
        match self.message().await {
            Message::Close(Some(frame)) => (frame.code, frame.reason.as_str().to_owned()),
            other => panic!("not a close frame: {other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_share_a_socket() {
    let member = Member::start().await;
    let mut socket = Socket::open(&member, "/v3/watch").await;
    socket
        .send(r#"{"create_request":{"key":"YQ==","watch_id":1}}{"create_request":{"key":"Yg==","watch_id":"2"}}"#)
        .await;
    assert_eq!(socket.result().await["watch_id"], "1");
    assert_eq!(socket.result().await["watch_id"], "2");
    member.post("/v3/kv/put", r#"{"key":"Yg==","value":"MQ=="}"#).await;
    let event = socket.result().await;
    assert_eq!((&event["watch_id"], &event["events"][0]["kv"]["value"]), (&json!("2"), &json!("MQ==")));
    // Binary messages are accepted like text messages.
    socket.0.send(Message::binary(&br#"{"cancel_request":{"watch_id":2}}"#[..])).await.unwrap();
    let canceled = socket.result().await;
    assert_eq!((&canceled["watch_id"], &canceled["canceled"]), (&json!("2"), &json!(true)));
    socket.send(r#"{"progress_request":{}}"#).await;
    let progress = socket.result().await;
    assert_eq!((&progress["watch_id"], &progress["header"]["revision"]), (&json!("-1"), &json!("2")));
    // A refused watch gets a response, and the socket stays open.
    socket.send(r#"{"create_request":{"key":"Yg==","range_end":"YQ=="}}"#).await;
    assert_eq!(socket.result().await["cancel_reason"], "mvcc: watcher range is empty");
    socket.0.close(None).await.unwrap();
    member.no_watch_streams().await;
    member.until(|metrics| metrics.http_connections.get() == 0).await;
    member.stop().await;
}

/// A client gets a response to every request in a message, however many there are and however slowly it reads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes several seconds: .ci/run long_tests"]
async fn responds_to_every_request_of_a_large_message() {
    const REQUESTS: usize = 5_000;
    let member = Member::start().await;
    let mut socket = Socket::open(&member, "/v3/watch").await;
    socket.send(&r#"{"create_request":{"key":"Yg==","range_end":"YQ=="}}"#.repeat(REQUESTS)).await;
    for _ in 0..REQUESTS {
        assert_eq!(socket.result().await["cancel_reason"], "mvcc: watcher range is empty");
    }
    let pair = r#"{"create_request":{"key":"YQ==","watch_id":7}}{"cancel_request":{"watch_id":7}}"#;
    socket.send(&pair.repeat(REQUESTS)).await;
    let (mut created, mut canceled) = (0, 0);
    while canceled < REQUESTS {
        let result = socket.result().await;
        created += usize::from(result["created"] == true);
        canceled += usize::from(result["canceled"] == true);
    }
    assert_eq!(created, REQUESTS);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responds_to_close_frames_on_every_path() {
    let member = Member::start().await;
    for path in ["/v3/watch", "/v3/lease/keepalive", "/v3/kv/range"] {
        let mut socket = Socket::open(&member, path).await;
        let frame = CloseFrame { code: CloseCode::Normal, reason: "done".into() };
        socket.0.close(Some(frame)).await.unwrap();
        assert_eq!(socket.closed().await.0, CloseCode::Normal, "{path}");
        assert!(socket.0.next().await.is_none(), "{path}: the connection ends well");
    }
    member.no_watch_streams().await;
    member.until(|metrics| metrics.http_connections.get() == 0).await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_message_does_not_end_the_other_watches() {
    let member = Member::start().await;
    let mut socket = Socket::open(&member, "/v3/watch").await;
    socket.send("\u{feff}{\"create_request\":{\"key\":\"YQ==\"}}").await;
    assert_eq!(socket.result().await["canceled"], Value::Null);
    for malformed in ["{\"create_request\":", "}", "{\"create_request\":7}", "[]"] {
        socket.send(malformed).await;
        let refusal = socket.result().await;
        assert_eq!((&refusal["watch_id"], &refusal["canceled"]), (&json!("-1"), &json!(true)), "{refusal}");
        assert!(refusal["cancel_reason"].as_str().unwrap().contains("malformed request: "), "{refusal}");
    }
    member.post("/v3/kv/put", r#"{"key":"YQ=="}"#).await;
    assert_eq!(socket.result().await["events"][0]["kv"]["key"], "YQ==");
    drop(socket);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closes_a_socket_for_renewals_after_a_malformed_message() {
    let member = Member::start().await;
    for malformed in ["{\"ID\":", "}", "{\"ID\":[]}", "[]"] {
        let mut socket = Socket::open(&member, "/v3/lease/keepalive").await;
        socket.send(malformed).await;
        let error: Value = serde_json::from_str(&socket.text().await).unwrap();
        assert_eq!((&error["error"]["code"], &error["error"]["http_code"]), (&json!(3), &json!(400)), "{error}");
        let (code, reason) = socket.closed().await;
        assert_eq!(code, CloseCode::Invalid);
        assert!(reason.starts_with("malformed request: "), "{reason}");
    }
    member.no_watch_streams().await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes several seconds: .ci/run long_tests"]
async fn refuses_large_messages_with_a_reason() {
    let member = Member::start().await;
    let limit = crate::api::request::limits::Limits::new(super::harness::REQUEST_BYTES_MAX, 128).text_bytes_max;
    let mut socket = Socket::open(&member, "/v3/lease/keepalive").await;
    socket.send(&format!("\"{}\"", "x".repeat(limit))).await;
    assert!(socket.text().await.contains("received message larger than max"));
    assert_eq!(socket.closed().await.0, CloseCode::Size);
    let mut socket = Socket::open(&member, "/v3/watch").await;
    // The server may close the connection before it has read the whole message.
    let _ = socket.0.send(Message::text("x".repeat(3 * limit))).await;
    while let Some(Ok(message)) = socket.0.next().await {
        assert!(message.is_close(), "{message:?}");
    }
    member.no_watch_streams().await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frees_everything_if_a_client_disconnects() {
    let member = Member::start().await;
    let mut socket = Socket::open(&member, "/v3/watch").await;
    socket.send(r#"{"create_request":{"key":"YQ=="}}"#).await;
    socket.result().await;
    drop(socket);
    member.no_watch_streams().await;
    member.until(|metrics| metrics.http_connections.get() == 0).await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_sends_an_error_and_a_close_frame() {
    let member = Member::start().await;
    let mut watch = Socket::open(&member, "/v3/watch").await;
    watch.send(r#"{"create_request":{"key":"YQ=="}}"#).await;
    watch.result().await;
    let mut renewals = Socket::open(&member, "/v3/lease/keepalive").await;
    renewals.send(r#"{"ID":8}"#).await;
    renewals.result().await;
    let draining = tokio::spawn(member.server.drain(Duration::from_secs(60)));
    for mut socket in [watch, renewals] {
        let last: Value = serde_json::from_str(&socket.text().await).unwrap();
        assert_eq!(last["error"]["message"], "etcdserver: server stopped");
        assert_eq!(socket.closed().await, (CloseCode::Away, "going away".into()));
        assert!(socket.0.next().await.is_none_or(|last| last.is_err()));
    }
    draining.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_other_rpcs_over_a_socket() {
    let member = Member::start().await;
    let mut put = Socket::open(&member, "/v3/kv/put").await;
    put.send(r#"{"key":"YQ=="}"#).await;
    assert!(put.text().await.starts_with(r#"{"header":{"cluster_id":"22""#));
    assert_eq!(put.closed().await.0, CloseCode::Normal);
    let mut refused = Socket::open(&member, "/v3/kv/put").await;
    refused.send("{}").await;
    assert!(refused.text().await.contains("key is not provided"));
    let mut nowhere = Socket::open(&member, "/v3/nowhere").await;
    assert_eq!(nowhere.text().await, r#"{"error":"Not Found","code":5,"message":"Not Found"}"#);
    let mut renewals = Socket::open(&member, "/v3/lease/keepalive").await;
    for id in ["8", "9"] {
        renewals.send(&format!("{{\"ID\":{id}}}")).await;
        assert_eq!(renewals.result().await["ID"], id);
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeats_the_token_protocol() {
    let member = Member::start().await;
    let mut request = format!("ws://{}/v3/watch", member.address).into_client_request().unwrap();
    request.headers_mut().insert("sec-websocket-protocol", "Bearer, token".parse().unwrap());
    let stream = TcpStream::connect(member.address).await.unwrap();
    let (_, response) = client_async(request, stream).await.unwrap();
    assert_eq!(response.headers()["sec-websocket-protocol"], "Bearer");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_invalid_upgrades() {
    let member = Member::start().await;
    let headers = "Connection: upgrade\r\nUpgrade: websocket\r\n";
    let answer = member.connect().await.request("GET", "/v3/watch", headers, "").await;
    assert_eq!(answer.status, 400, "{}", answer.body);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeats_the_close_code_of_the_client() {
    let member = Member::start().await;
    for path in ["/v3/watch", "/v3/lease/keepalive", "/v3/kv/range"] {
        let mut socket = Socket::open(&member, path).await;
        let frame = CloseFrame { code: CloseCode::Normal, reason: "".into() };
        socket.0.send(Message::Close(Some(frame))).await.unwrap();
        assert_eq!(socket.closed().await.0, CloseCode::Normal, "{path}");
    }
    member.stop().await;
}
