//! Tests of watches of `/kv` over WebSockets.

use std::time::Duration;

use serde_json::Value;

use super::{
    auth::with_authentication,
    harness::{Member, MemberOptions, header},
    sockets::Socket,
};
use crate::base::config::{Allowed, Transport};

const OTHER_PAGE: (&str, &str) = ("origin", "http://localhost:5173");

async fn put(member: &Member, path: &str, value: &str) {
    assert!(member.connect().await.request("PUT", path, "", value).await.status < 300);
}

/// Returns the status of the error that ends a socket, or 200 if the next message is no error.
async fn status(socket: &mut Socket) -> u16 {
    let message = socket.json().await;
    if message["type"] != "error" {
        return 200;
    }
    let (code, reason) = socket.closed().await;
    let status = u16::from(code) - 4000;
    assert_eq!((&message["status"], &message["code"]), (&status.into(), &reason.into()));
    status
}

pub(super) async fn log_in(member: &Member, name: &str) -> String {
    let response = member.post("/v3/auth/authenticate", &format!(r#"{{"name":"{name}","password":"sesame"}}"#)).await;
    serde_json::from_str::<Value>(&response.body).unwrap()["token"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_each_line_as_one_message() {
    let member = Member::start().await;
    for query in ["", "&initial&prev", "&since=1", "&values=false", "&initial&decode", "&stale&initial&since_time="] {
        put(&member, "/kv/app/a", "grün\n").await;
        let path = format!("/kv/app/?watch{query}");
        let (mut lines, mut socket) = (member.connect().await, Socket::open(&member, &path).await);
        lines.send(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).await;
        lines.head().await;
        let mut compare_until = async |last: &str| {
            let mut text = String::new();
            while !text.contains(last) || !text.ends_with('\n') {
                text += &lines.chunk().await.unwrap();
            }
            for line in text.lines() {
                assert_eq!(socket.text().await, line, "{query}");
            }
        };
        if query.contains("initial") {
            compare_until("synced").await;
        }
        put(&member, "/kv/app/%FF", &"\"".repeat(40_000)).await;
        member.post("/v3/kv/deleterange", r#"{"key":"AA==","range_end":"AA=="}"#).await;
        let last = format!("app/last{}", member.store().revision());
        put(&member, &format!("/kv/{last}"), "").await;
        compare_until(&last).await;
    }
    member.no_watch_streams().await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_bookmarks_and_ignores_messages() {
    let member = Member::start().await;
    let mut socket = Socket::open(&member, "/kv?key=a&progress=1s").await;
    socket.send("ping").await;
    put(&member, "/kv/other", "1").await;
    while socket.text().await != r#"{"type":"progress","revision":2}"# {}
    drop(socket);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_errors_in_the_socket() {
    let member = Member::start().await;
    for value in ["1", "2", "3"] {
        put(&member, "/kv/a", value).await;
    }
    member.post("/v3/kv/compaction", r#"{"revision":4}"#).await;
    for (path, expected) in [
        ("/kv/a?watch&since=1", 410),
        ("/kv/a?watch&since=99", 410),
        ("/kv/a?watch&since=1&initial", 200),
        ("/kv/a?watch&intial", 400),
        ("/kv/a?watch&wait=1", 400),
        ("/kv/a?watch=false", 400),
        ("/kv", 400),
        ("/lock/a", 400),
        ("/quota?prefix=a", 400),
    ] {
        assert_eq!(status(&mut Socket::open(&member, path).await).await, expected, "{path}");
    }
    let mut socket = Socket::open(&member, "/kv/a?watch").await;
    assert_eq!(tokio::join!(async move { status(&mut socket).await }, member.stop()).0, 503);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tells_a_client_above_the_limit_to_wait() {
    let member = Member::with_connections_max(2).await;
    let mut first = Socket::open(&member, "/kv/a?watch&initial").await;
    assert_eq!(status(&mut first).await, 200);
    assert_eq!(status(&mut Socket::open(&member, "/kv/a?watch&initial").await).await, 503);
    drop(first);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drops_a_client_that_answers_no_ping() {
    let (ping_interval, stall_timeout) = (Duration::from_millis(20), Duration::from_millis(100));
    let transport = Transport { ping_interval, stall_timeout, ..Default::default() };
    let member = Member::with(MemberOptions { transport, ..Default::default() }).await;
    let _socket = Socket::open(&member, "/kv/a?watch").await;
    member.until(|metrics| metrics.watch_disconnects.with_label_values(&["silent"]).get() == 1).await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_origin_needs_a_token_of_its_own() {
    let member = with_authentication().await;
    let token = log_in(&member, "root").await;
    let (protocol, cookie) = (format!("Bearer, {token}"), format!("token={token}"));
    let (own_page, password) = (format!("http://{}", member.address), ("authorization", "Basic cm9vdDpzZXNhbWU="));
    for (headers, expected) in [
        (&[][..], 401),
        (&[("sec-websocket-protocol", "Bearer, wrong.1")], 401),
        (&[("sec-websocket-protocol", &protocol), OTHER_PAGE], 200),
        (&[("authorization", &token)], 200),
        (&[("cookie", &cookie), ("origin", &own_page)], 200),
        (&[("cookie", &cookie), OTHER_PAGE], 401),
        (&[password], 200),
        (&[password, OTHER_PAGE], 401),
    ] {
        let mut socket = Socket::with_headers(&member, "/kv/?watch&initial", headers).await.unwrap();
        assert_eq!(status(&mut socket).await, expected, "{headers:?}");
    }
    let headers = format!("Origin: http://localhost:5173\r\nCookie: {cookie}\r\n");
    assert_eq!(member.connect().await.request("GET", "/kv/", &headers, "").await.status, 401);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tells_an_ended_login_from_a_revoked_permission() {
    let member = with_authentication().await;
    let root = format!("Authorization: {}\r\n", log_in(&member, "root").await);
    let call = async |path: &str, body: &str| {
        assert_eq!(member.connect().await.request("POST", &format!("/v3/{path}"), &root, body).await.status, 200);
    };
    call("auth/user/add", r#"{"name":"alice","password":"sesame"}"#).await;
    call("auth/user/grant", r#"{"user":"alice","role":"root"}"#).await;
    for (path, body, expected) in [
        ("auth/user/changepw", r#"{"name":"alice","password":"sesame"}"#, 401),
        ("auth/user/revoke", r#"{"name":"alice","role":"root"}"#, 403),
    ] {
        let token = log_in(&member, "alice").await;
        let mut socket = Socket::with_headers(&member, "/kv/a?watch", &[("authorization", &token)]).await.unwrap();
        call(path, body).await;
        call("kv/put", r#"{"key":"YQ=="}"#).await;
        assert_eq!(status(&mut socket).await, expected, "{path}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_of_origins_replaces_the_pages_on_localhost() {
    let only = |origin: &str| Allowed::Only(vec![origin.into()]);
    let cors = |origin| Transport { cors: only(origin), ..Default::default() };
    for (transport, may_read) in
        [(Transport::default(), true), (cors(OTHER_PAGE.1), true), (cors("http://console.example"), false)]
    {
        let member = Member::with(MemberOptions { transport, ..Default::default() }).await;
        assert_eq!(Socket::with_headers(&member, "/kv/?watch", &[OTHER_PAGE]).await.is_some(), may_read);
        let read = member.connect().await.request("GET", "/kv/", "Origin: http://localhost:5173\r\n", "").await;
        assert_eq!(header(&read.head, "access-control-allow-origin").is_some(), may_read);
        member.stop().await;
    }
}
