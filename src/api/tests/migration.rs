//! Tests of the rules for requests to `/migration`, on a member that does not follow.

use serde_json::Value;

use super::{auth::with_authentication, harness::Member};

const WRITES: [&str; 2] = ["/migration/finish", "/migration/abort"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_does_not_follow_says_so() {
    let member = Member::start().await;
    let json = async |path| serde_json::from_str::<Value>(&member.get(path).await.body).unwrap();
    assert_eq!(json("/migration").await["state"], "none");
    assert_eq!(json("/debug/cluster").await.get("following"), None);
    let refusal: Value = serde_json::from_str(&member.post(WRITES[0], "{}").await.body).unwrap();
    assert_eq!(refusal["code"], 9, "{refusal}");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_foreign_pages_and_restrictions_that_would_be_ignored() {
    let member = Member::start().await;
    for path in WRITES {
        for (method, query, headers, body, status, text) in [
            ("GET", "", "", "", 405, "Method Not Allowed"),
            ("POST", "", "Origin: http://other.example\r\n", "", 403, "--cors"),
            ("POST", "", "If-Match: \"1\"\r\n", "", 400, "header if-match"),
            ("POST", "?dry_run", "", "", 400, "query parameter"),
            ("POST", "", "", r#"{"dry_run":true}"#, 400, "no fields"),
        ] {
            let answer = member.connect().await.request(method, &format!("{path}{query}"), headers, body).await;
            assert!(answer.status == status && answer.body.contains(text), "{path} {text}: {answer:?}");
        }
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_state_can_be_read_without_a_login_and_only_on_the_metrics_port() {
    crate::base::clock::watchdog::arm();
    let member = with_authentication().await;
    assert_eq!(member.get("/migration").await.status, 401);
    assert_eq!(member.connect_metrics().await.request("GET", "/migration", "", "").await.status, 200);
    for path in WRITES {
        assert_eq!(member.post(path, "").await.status, 401, "{path}");
        assert_eq!(member.connect_metrics().await.request("POST", path, "", "").await.status, 404, "{path}");
    }
    member.stop().await;
}
