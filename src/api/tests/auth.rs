//! Tests every route with authentication enabled, without a token and with an invalid one.

use std::future::poll_fn;

use super::{
    harness::{Member, header},
    openapi::document::routes,
};
use crate::{
    base::proto::etcdserverpb::{WatchCreateRequest, WatchRequest, watch_request::RequestUnion},
    store::watch::Delivery,
};

pub(super) async fn with_authentication() -> Member {
    let member = Member::start().await;
    for (path, body) in [
        ("/v3/auth/user/add", r#"{"name":"root","password":"sesame"}"#),
        ("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("/v3/lease/grant", r#"{"TTL":600,"ID":77}"#),
        ("/v3/auth/enable", "{}"),
    ] {
        assert_eq!(member.post(path, body).await.status, 200, "{path}");
    }
    member
}

/// Returns a valid request body, so that a request fails only because of its credentials.
fn sound_body(method: &str) -> &'static str {
    match method {
        "Range" | "Put" | "DeleteRange" | "Unlock" => r#"{"key":"Zm9v"}"#,
        "Lock" | "Campaign" | "Leader" | "Observe" => r#"{"name":"Zm9v"}"#,
        "Proclaim" | "Resign" => r#"{"leader":{"name":"Zm9v","key":"Zm9vLzE=","rev":"2","lease":"1"}}"#,
        "Watch" => r#"{"create_request":{"key":"Zm9v"}}"#,
        "LeaseRevoke" | "LeaseKeepAlive" | "LeaseTimeToLive" => r#"{"ID":"77"}"#,
        "LeaseGrant" => r#"{"TTL":60}"#,
        _ => "{}",
    }
}

/// CVE-2026-33413: some endpoints of etcd did not check the client's credentials.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cve_2026_33413_every_route_checks_the_user() {
    crate::base::clock::watchdog::arm();
    let member = with_authentication().await;
    for route in routes() {
        let method = route.rpc.name();
        let open = matches!(method, "AuthStatus" | "Authenticate");
        for path in &route.paths {
            let body = sound_body(method);
            if method == "Watch" {
                let line = first_line(&member, path, "", body).await;
                assert!(line.contains(r#""watch_id":"-1","created":true,"canceled":true"#), "{line}");
                let reason = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
                assert!(line.contains(reason), "{line}");
                let line = first_line(&member, path, "Authorization: bad.1\r\n", body).await;
                let reason = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
                assert!(line.contains(reason), "{line}");
                continue;
            }
            let answer = member.post(path, body).await;
            let refused = answer.status >= 400 && answer.body.contains("etcdserver: user name is empty");
            assert_eq!(refused, !open, "{path}: {answer:?}");

            let answer = member.connect().await.request("POST", path, "Authorization: bad.1\r\n", body).await;
            // `Authenticate` issues tokens, so it ignores an invalid one.
            let refused = answer.status == 401 && answer.body.contains("etcdserver: invalid auth token");
            assert_eq!(refused, method != "Authenticate", "{path}: {answer:?}");
            if refused {
                assert_eq!(header(&answer.head, "www-authenticate"), Some("etcdserver: invalid auth token"), "{path}");
            }
        }
    }
    member.stop().await;
}

async fn first_line(member: &Member, path: &str, headers: &str, body: &str) -> String {
    let mut client = member.connect().await;
    let length = body.len();
    let head = format!("POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n{headers}\r\n{body}");
    client.send(head.as_bytes()).await;
    client.head().await;
    client.chunk().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_logins_get_different_tokens() {
    crate::base::clock::watchdog::arm();
    let member = with_authentication().await;
    let asking = (0..50).map(|_| member.post("/v3/auth/authenticate", r#"{"name":"root","password":"sesame"}"#));
    let answers = futures_util::future::join_all(asking).await;
    let token = |body: &str| body.split(r#""token":""#).nth(1).unwrap().split('"').next().unwrap().to_owned();
    let tokens: std::collections::HashSet<String> = answers.iter().map(|answer| token(&answer.body)).collect();
    assert_eq!(tokens.len(), 50);
    for token in tokens {
        let (letters, index) = token.split_once('.').unwrap();
        assert!(letters.len() == 16 && index.parse::<u64>().is_ok(), "{token}");
        for value in [token.clone(), format!("Bearer {token}")] {
            let head = format!("Authorization: {value}\r\n");
            let answer = member.connect().await.request("POST", "/v3/kv/range", &head, r#"{"key":"Zm9v"}"#).await;
            assert_eq!(answer.status, 200, "{answer:?}");
        }
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn debug_reports_require_root() {
    crate::base::clock::watchdog::arm();
    let member = with_authentication().await;
    let headers = format!("Authorization: {}\r\n", token_of(&member, r#"{"name":"root","password":"sesame"}"#).await);
    let ann = r#"{"name":"ann","password":"secret"}"#;
    let answer = member.connect().await.request("POST", "/v3/auth/user/add", &headers, ann).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    for path in ["/debug/watchers", "/debug/pipeline", "/debug/cluster", "/migration"] {
        let answer = member.get(path).await;
        assert!(answer.body.contains("etcdserver: user name is empty"), "{answer:?}");
    }
    for (user, status) in
        [(r#"{"name":"ann","password":"secret"}"#, 403), (r#"{"name":"root","password":"sesame"}"#, 200)]
    {
        let headers = format!("Authorization: {}\r\n", token_of(&member, user).await);
        for path in ["/debug/watchers", "/debug/pipeline", "/debug/cluster", "/migration"] {
            let answer = member.connect().await.request("GET", path, &headers, "").await;
            assert_eq!(answer.status, status, "{user}: {answer:?}");
        }
    }
    member.stop().await;
}

async fn token_of(member: &Member, user: &str) -> String {
    let answer = member.post("/v3/auth/authenticate", user).await;
    let answer: serde_json::Value = serde_json::from_str(&answer.body).unwrap();
    answer["token"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_progress_covers_the_events_that_a_revoked_watch_has_lost() {
    let member = Member::start().await;
    let mut sessions = [(); 2].map(|()| member.server.api.services.watch.open(Default::default(), false, None));
    let create = WatchCreateRequest { key: "a".into(), ..Default::default() };
    sessions[0].handle(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    poll_fn(|context| sessions[0].poll_delivery(context)).await;
    member.post("/v3/kv/put", r#"{"key":"YQ=="}"#).await;
    sessions.iter().for_each(|session| session.request_progress());
    // The hub answers both requests in one pass.
    poll_fn(|context| sessions[1].poll_delivery(context)).await;
    for (path, body) in [
        ("user/add", r#"{"name":"root","password":"p"}"#),
        ("user/grant", r#"{"user":"root","role":"root"}"#),
        ("enable", "{}"),
    ] {
        assert_eq!(member.status_of(&format!("/v3/auth/{path}"), body).await, 200);
    }
    let first = poll_fn(|context| sessions[0].poll_delivery(context)).await;
    assert!(matches!(first, Some(Delivery::Canceled { .. })), "{first:?}");
    let second = poll_fn(|context| sessions[0].poll_delivery(context)).await;
    assert!(matches!(second, Some(Delivery::Progress { .. })), "{second:?}");
    drop(sessions);
    member.stop().await;
}
