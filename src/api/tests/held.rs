//! Tests of keys and locks that live with a WebSocket.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{
    auth::with_authentication,
    harness::{Member, MemberOptions, REQUEST_BYTES_MAX},
    long_use::{ask, leases, start, used},
    plain_sockets::log_in,
    sockets::Socket,
};
use crate::base::config::{Allowed, Transport};

const OTHER_PAGE: (&str, &str) = ("origin", "http://localhost:5173");

async fn open(member: &Member, path: &str, first_message: &str) -> Socket {
    let mut socket = Socket::open(member, path).await;
    socket.send(first_message).await;
    socket
}

/// Returns the next message of a type.
async fn next(socket: &mut Socket, kind: &str) -> Value {
    loop {
        let message = socket.json_after_pings().await;
        if message["type"] == kind {
            return message;
        }
        assert_ne!(message["type"], "error", "{message}");
    }
}

/// Returns the code of the first response of a socket, or `held`.
async fn outcome(mut socket: Socket) -> String {
    let message = socket.json_after_pings().await;
    message["code"].as_str().or(message["type"].as_str()).unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_message_becomes_the_value_until_the_client_closes() {
    let member = start().await;
    let mut socket = Socket::open(&member, "/kv/online/anna?hold&ttl=600").await;
    for (value, revision) in [("here", 2), ("", 3), ("grün", 4)] {
        socket.send(value).await;
        assert_eq!(socket.json().await, json!({"type": "held", "key": "online/anna", "revision": revision}));
        assert_eq!(ask(&member, "GET", "/kv/online/anna", "").await, (200, json!(value)));
    }
    socket.close().await;
    assert_eq!((ask(&member, "GET", "/kv/online/anna", "").await.0, leases(&member).await), (404, 0));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_outlives_its_ttl_only_while_its_client_responds() {
    let member = start().await;
    let mut socket = open(&member, "/kv/a?hold&ttl=3", "").await;
    for _ in 0..5 {
        assert_eq!(next(&mut socket, "held").await["revision"], 2);
    }
    // The socket answers no ping while the test does not read it.
    member.until(|metrics| metrics.lease_expired.get() == 1).await;
    assert_eq!(ask(&member, "GET", "/kv/a", "").await.0, 404);
    assert_eq!(next(&mut socket, "error").await["code"], "lost");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_connection_deletes_nothing_before_the_ttl() {
    let member = start().await;
    let began = Instant::now();
    for path in ["/kv/a?hold&ttl=2", "/lock/b?hold&ttl=2"] {
        next(&mut open(&member, path, "").await, "held").await;
    }
    member.until(|metrics| used(metrics, "leases") < 2).await;
    assert!(began.elapsed() >= Duration::from_secs(2));
    member.until(|metrics| metrics.lease_expired.get() == 2).await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_deletes_nothing() {
    let member = start().await;
    let mut socket = open(&member, "/lock/a?hold&ttl=600", "").await;
    next(&mut socket, "held").await;
    let store = member.store();
    let (error, rest) = tokio::join!(async move { next(&mut socket, "error").await }, member.drain_and_end_tasks());
    assert_eq!((&error["status"], store.revision()), (&json!(503), 2));
    rest.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_a_lost_key_at_once_and_leaves_its_successor_alone() {
    let member = start().await;
    for (path, method, other, status) in
        [("/kv/a", "DELETE", "/kv/a", 404), ("/kv/a", "PUT", "/kv/a", 200), ("/lock/b", "DELETE", "/lock/b", 404)]
    {
        let mut socket = open(&member, &format!("{path}?hold&ttl=600"), "").await;
        next(&mut socket, "held").await;
        let query = if other.starts_with("/lock/") { "?force" } else { "" };
        ask(&member, method, &format!("{other}{query}"), "").await;
        assert_eq!(next(&mut socket, "error").await["code"], "lost");
        assert_eq!(u16::from(socket.closed().await.0), 4410);
        assert_eq!((ask(&member, "GET", other, "").await.0, leases(&member).await), (status, 0));
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_keeps_the_lease_ends_the_socket_too() {
    let member = start().await;
    for path in ["/kv/a?hold&ttl=6", "/lock/b?hold&ttl=6"] {
        let mut socket = open(&member, path, "1").await;
        let held = next(&mut socket, "held").await;
        let addition = format!("/kv/{}?add=1", held["key"].as_str().unwrap());
        assert_eq!(ask(&member, "POST", &addition, "").await.0, 200);
        assert_eq!(next(&mut socket, "error").await["code"], "lost");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_close_frame_counts_although_the_client_does_not_wait_for_responses() {
    let member = start().await;
    let mut socket = open(&member, "/kv/a?hold&ttl=600", "1").await;
    next(&mut socket, "held").await;
    socket.leave_after(&["2", "3", "4", "5"]).await;
    member.until(|metrics| used(metrics, "leases") == 0).await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_close_code_keeps_the_key() {
    let member = start().await;
    for name in ["/kv/a", "/lock/b"] {
        for (code, status) in [(4307, 200), (4000, 404)] {
            let mut socket = open(&member, &format!("{name}?hold&ttl=600&claim=x"), "").await;
            next(&mut socket, "held").await;
            socket.close_with(code).await;
            assert_eq!(ask(&member, "GET", name, "").await.0, status, "{name} {code}");
        }
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conditional_socket_writes_only_a_missing_key() {
    let (member, path) = (start().await, "/kv/a?hold&ttl=600&claim=x&if_missing");
    ask(&member, "PUT", "/kv/a?ttl=600", "other").await;
    let error = next(&mut open(&member, path, "own").await, "error").await;
    assert_eq!((&error["code"], &error["revision"], leases(&member).await), (&json!("changed"), &json!(2), 1));
    ask(&member, "DELETE", "/kv/a", "").await;
    member.until(|metrics| metrics.lease_emptied.get() == 1).await;
    let mut socket = open(&member, path, "first").await;
    next(&mut socket, "held").await;
    // A refused socket must not take the lease over.
    assert_eq!(outcome(open(&member, path, "again").await).await, "changed");
    socket.send("second").await;
    next(&mut socket, "held").await;
    assert_eq!(ask(&member, "GET", "/kv/a", "").await, (200, json!("second")));
    assert_eq!(outcome(Socket::open(&member, "/lock/a?hold&if_missing").await).await, "bad_request");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_the_limit_that_keeps_a_socket_from_waiting() {
    let member = start().await;
    member.server.api.services.core.limits.lock_waiters.set_max(0);
    let mut holder = open(&member, "/lock/a?hold&ttl=600", "").await;
    next(&mut holder, "held").await;
    let error = next(&mut open(&member, "/lock/a?hold&ttl=600", "").await, "error").await;
    assert!(error["detail"].as_str().unwrap().contains("the limit lock_waiters"), "{error}");
    holder.close().await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_the_key_of_a_claim_that_another_client_has_overwritten() {
    let member = start().await;
    let key = ask(&member, "PUT", "/lock/a?ttl=600&claim=x", "").await.1["key"].as_str().unwrap().to_owned();
    ask(&member, "PUT", &format!("/kv/{key}"), "other").await;
    let error = next(&mut open(&member, "/lock/a?hold&claim=x", "").await, "error").await;
    assert!(error["code"] == "blocked" && error["detail"].as_str().unwrap().contains(&key), "{error}");
    ask(&member, "DELETE", &format!("/kv/{key}"), "").await;
    assert_eq!(outcome(open(&member, "/lock/a?hold&claim=x", "").await).await, "held");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_moves_a_key_to_a_new_socket() {
    let member = start().await;
    for (name, revisions) in [("/kv/a", 2), ("/lock/b", 1)] {
        let (path, before) = (format!("{name}?hold&ttl=600&claim=x"), member.store().revision());
        let mut old = open(&member, &path, "me").await;
        let first = next(&mut old, "held").await;
        let mut new = open(&member, &path, "me").await;
        let continued = next(&mut new, "held").await;
        assert_eq!((&continued["key"], &continued["revision"]), (&first["key"], &json!(before + revisions)));
        assert_eq!(next(&mut old, "error").await["code"], "replaced");
        drop(old);
        assert_eq!(member.store().revision(), before + revisions, "no key was deleted");
        new.close().await;
        assert_eq!((ask(&member, "GET", name, "").await.0, leases(&member).await), (404, 0));
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sockets_get_a_lock_in_order_with_rising_revisions() {
    let member = start().await;
    let mut sockets = Vec::new();
    for (count, holder) in (1..).zip(["a", "b", "gone", "closed", "c"]) {
        sockets.push(open(&member, "/lock/job?hold&ttl=600", holder).await);
        member.until(|metrics| used(metrics, "leases") == count).await;
    }
    drop(sockets.remove(2));
    sockets.remove(2).close().await;
    member.until(|metrics| used(metrics, "leases") == 3 && used(metrics, "lock_waiters") == 2).await;
    next(&mut sockets[1], "waiting").await;
    let mut last = 0;
    for (mut socket, holder) in sockets.into_iter().zip(["a", "b", "c"]) {
        let held = next(&mut socket, "held").await;
        assert!(held["revision"].as_i64().unwrap() > last);
        assert_eq!(ask(&member, "GET", "/lock/job", "").await.1["holder"], holder);
        let fenced =
            json!({"if": [{"key": held["key"], "revision": held["revision"]}], "do": [{"add": "n", "value": 1}]});
        last = ask(&member, "POST", "/kv", &fenced.to_string()).await.1["revision"].as_i64().unwrap();
        socket.close().await;
        assert_eq!(ask(&member, "POST", "/kv", &fenced.to_string()).await.0, 412);
    }
    assert_eq!(leases(&member).await, 0);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_bad_requests_and_applies_the_limits_of_a_put() {
    let member = start().await;
    assert_eq!(ask(&member, "PUT", "/quota/full/", r#"{"keys":1}"#).await.0 / 100, 2);
    ask(&member, "PUT", "/kv/full/a", "").await;
    let revision = member.store().revision();
    for path in ["/kv/a/?hold", "/kv/a?hold&watch", "/kv/a?hold&claim=", "/lock/a?hold&wait=1", "/quota?key=a&hold"] {
        assert_eq!(outcome(Socket::open(&member, path).await).await, "bad_request", "{path}");
    }
    let conditional = Socket::with_headers(&member, "/kv/a?hold", &[("if-none-match", "*")]).await.unwrap();
    assert_eq!(outcome(conditional).await, "bad_request");
    for (path, bytes, code) in [
        ("/kv/a?hold", REQUEST_BYTES_MAX, "too_large"),
        ("/lock/a?hold", 5_000, "bad_request"),
        ("/kv/full/b?hold", 1, "quota_exceeded"),
        ("/lock/full/b?hold", 1, "quota_exceeded"),
    ] {
        assert_eq!(outcome(open(&member, path, &"x".repeat(bytes)).await).await, code, "{path}");
    }
    assert_eq!((member.store().revision(), leases(&member).await), (revision, 0));
    assert!(ask(&member, "GET", "/kv/a?hold", "").await.1["detail"].as_str().unwrap().contains("WebSocket"));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_origins_that_may_put_may_hold() {
    let only = || Allowed::Only(vec![OTHER_PAGE.1.into()]);
    let listed = Transport { cors: only(), ..Default::default() };
    let others = Transport { cors: Allowed::Only(vec!["http://page.example".into()]), ..Default::default() };
    for (transport, may_write) in [(Transport::default(), true), (listed, true), (others, false)] {
        let member = Member::with(MemberOptions { transport, ..Default::default() }).await;
        for path in ["/kv/a?hold", "/kv?key=a&ttl=9&hold=true", "/lock/a?hold"] {
            assert_eq!(Socket::with_headers(&member, path, &[OTHER_PAGE]).await.is_some(), may_write, "{path}");
        }
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn needs_the_credentials_and_the_permission_of_a_put() {
    let member = with_authentication().await;
    let root = log_in(&member, "root").await;
    let as_root = async |path: &str, body: &str| {
        let headers = format!("Authorization: {root}\r\n");
        assert_eq!(
            member.connect().await.request("POST", &format!("/v3/auth/{path}"), &headers, body).await.status,
            200
        );
    };
    as_root("user/add", r#"{"name":"alice","password":"sesame"}"#).await;
    as_root("role/add", r#"{"name":"writer"}"#).await;
    as_root("role/grant", r#"{"name":"writer","perm":{"permType":"WRITE","key":"YQ=="}}"#).await;
    as_root("user/grant", r#"{"user":"alice","role":"writer"}"#).await;
    let alice = log_in(&member, "alice").await;
    let (own_page, cookie) = (format!("http://{}", member.address), format!("token={root}"));
    let protocol = format!("Bearer, {alice}");
    for (path, headers, expected) in [
        ("/kv/a?hold", &[][..], "unauthenticated"),
        ("/lock/a?hold", &[], "unauthenticated"),
        ("/kv/a?hold", &[("cookie", &cookie[..]), ("origin", &own_page)], "unauthenticated"),
        ("/kv/b?hold", &[("authorization", &alice)], "forbidden"),
        ("/lock/a?hold", &[("authorization", &alice)], "forbidden"),
        ("/kv/a?hold", &[("sec-websocket-protocol", &protocol)], "held"),
        ("/lock/b?hold", &[("authorization", "Basic cm9vdDpzZXNhbWU=")], "held"),
    ] {
        let mut socket = Socket::with_headers(&member, path, headers).await.unwrap();
        socket.send("1").await;
        assert_eq!(outcome(socket).await, expected, "{path} {headers:?}");
    }
    let headers = format!("Authorization: {alice}\r\n");
    assert_eq!(
        member.connect().await.request("POST", "/kv/a?add=0", &headers, "").await.status,
        403,
        "a sum is a read"
    );

    let mut socket = Socket::with_headers(&member, "/kv/a?hold&ttl=600", &[("authorization", &alice)]).await.unwrap();
    socket.send("1").await;
    next(&mut socket, "held").await;
    as_root("user/revoke", r#"{"name":"alice","role":"writer"}"#).await;
    socket.send("2").await;
    assert_eq!(outcome(socket).await, "forbidden");
    member.stop().await;
}
