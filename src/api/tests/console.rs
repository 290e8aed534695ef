//! Tests of the routes of the web console. `tests/console` tests the console itself in a browser.

use super::harness::{Member, MemberOptions, header};
use crate::base::config::{ConsoleConfig, Transport};

const BROWSER: &str = "Accept: text/html,*/*;q=0.8\r\n";

async fn member_with(transport: Transport) -> Member {
    Member::with(MemberOptions { transport, ..MemberOptions::default() }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serves_the_page_for_every_view_on_the_client_port_only() {
    let member = Member::start().await;
    for path in ["/", "/console"] {
        let response = member.connect().await.request("GET", path, BROWSER, "").await;
        assert_eq!((response.status, header(&response.head, "location")), (307, Some("console/")));
    }
    for path in ["/console/", "/console/health", "/console/keys//a/../%ff%00?edit"] {
        let page = member.get(path).await;
        assert_eq!((page.status, header(&page.head, "content-type")), (200, Some("text/html; charset=utf-8")));
        assert!(header(&page.head, "content-security-policy").unwrap().starts_with("default-src 'none'; "));
    }
    assert_eq!(member.get("/console/assets/../mod.rs").await.status, 404);
    assert_eq!(member.post("/console/", "").await.status, 405);
    assert_eq!(member.connect_metrics().await.request("GET", "/console/", "", "").await.status, 404);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_a_file_only_if_the_browser_has_another_version() {
    let member = Member::start().await;
    let script = member.get("/console/assets/main.js").await;
    assert_eq!(header(&script.head, "content-type"), Some("text/javascript; charset=utf-8"));
    let known = format!("If-None-Match: {}\r\n", header(&script.head, "etag").unwrap());
    for (path, status) in [("/console/assets/main.js", 304), ("/console/assets/style.css", 200)] {
        assert_eq!(member.connect().await.request("GET", path, &known, "").await.status, status);
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_the_mode_and_the_escaped_title_into_the_page() {
    let console = Some(ConsoleConfig { is_read_only: true, title: "\"><b>{mode}&".into() });
    let member = member_with(Transport { console, ..Transport::default() }).await;
    let page = member.get("/console/").await.body;
    assert!(page.contains("\"readonly\"") && page.contains("\"&quot;>&lt;b>{mode}&amp;\""), "{page}");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn is_absent_if_it_or_one_of_its_apis_is_turned_off() {
    for transport in [
        Transport { console: None, ..Transport::default() },
        Transport { gateway: false, ..Transport::default() },
        Transport { plain_http: false, ..Transport::default() },
    ] {
        let member = member_with(transport).await;
        assert_eq!(member.get("/console/").await.status, 404);
        assert_ne!(member.connect().await.request("GET", "/", BROWSER, "").await.status, 307);
        member.stop().await;
    }
}
