//! Tests of transactions over a WebSocket.

use serde_json::{Value, json};

use super::{
    auth::with_authentication,
    harness::{Member, MemberOptions, REQUEST_BYTES_MAX},
    long_use::{ask, leases, start, used},
    plain_sockets::log_in,
    sockets::Socket,
};
use crate::base::config::{Allowed, Transport};

const PATH: &str = "/kv?transaction";
const CREATE: &str = r#"{"if":[{"key":"a","exists":false}],"do":[{"add":"a","value":2,"ttl":600}]}"#;

/// Sends a message, and returns the response and the close code.
async fn exchange(mut socket: Socket, message: &str) -> (Value, u16) {
    socket.send(message).await;
    let response = socket.json_after_pings().await;
    (response, socket.closed().await.0.into())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn runs_one_transaction_with_the_responses_of_a_post() {
    let member = start().await;
    let (result, code) = exchange(Socket::open(&member, PATH).await, CREATE).await;
    assert_eq!((&result["revision"], &result["results"][0]["value"], code), (&json!(2), &json!("2"), 1000));

    let (error, code) = exchange(Socket::open(&member, PATH).await, CREATE).await;
    let (status, mut expected) = ask(&member, "POST", "/kv", CREATE).await;
    expected["type"] = "error".into();
    assert_eq!((error, code), (expected, 4000 + status));
    assert_eq!((status, member.store().revision(), leases(&member).await), (412, 2, 1));
    member.until(|metrics| used(metrics, "streams") == 0).await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_bad_requests() {
    let member = start().await;
    for path in ["/kv/a?transaction", "/lock?transaction", "/kv?transaction&hold", "/kv?transaction&key=a"] {
        assert_eq!(Socket::open(&member, path).await.json_after_pings().await["code"], "bad_request", "{path}");
    }
    let mut conditional = Socket::with_headers(&member, PATH, &[("if-match", "2")]).await.unwrap();
    assert_eq!(conditional.json_after_pings().await["code"], "bad_request");
    let large = json!({"do": [{"put": "a", "value": "x".repeat(REQUEST_BYTES_MAX)}]}).to_string();
    for (message, code) in [("{", 4400), (&large, 4413)] {
        assert_eq!(exchange(Socket::open(&member, PATH).await, message).await.1, code);
    }
    assert_eq!(ask(&member, "POST", PATH, CREATE).await.0, 400);
    assert_eq!(member.store().revision(), 1);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_refuses_a_socket_that_has_sent_nothing() {
    let member = start().await;
    let mut socket = Socket::open(&member, PATH).await;
    let (error, rest) = tokio::join!(async move { socket.json_after_pings().await }, member.drain_and_end_tasks());
    assert_eq!(error["code"], "unavailable");
    rest.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_origins_that_may_post_may_open_it() {
    let page = ("origin", "http://page.example");
    let only = || Allowed::Only(vec![page.1.into()]);
    let listed = Transport { cors: only(), ..Default::default() };
    for (transport, may_write) in [(Transport::default(), false), (listed, true)] {
        let member = Member::with(MemberOptions { transport, ..Default::default() }).await;
        for path in [PATH, "/kv?ID=1&transaction=true"] {
            assert_eq!(Socket::with_headers(&member, path, &[page]).await.is_some(), may_write, "{path}");
        }
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn needs_a_token_that_is_not_in_a_cookie() {
    let member = with_authentication().await;
    let root = log_in(&member, "root").await;
    let (own_page, cookie) = (format!("http://{}", member.address), format!("token={root}"));
    let protocol = format!("Bearer, {root}");
    for (headers, code) in [
        (&[][..], 4401),
        (&[("cookie", &cookie[..]), ("origin", &own_page)], 4401),
        (&[("sec-websocket-protocol", &protocol)], 1000),
    ] {
        let socket = Socket::with_headers(&member, PATH, headers).await.unwrap();
        assert_eq!(exchange(socket, CREATE).await.1, code, "{headers:?}");
    }
    member.stop().await;
}
