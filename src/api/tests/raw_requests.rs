//! Tests of requests with bytes outside ASCII, which curl and browsers send as they are.

use super::harness::{Member, header, status};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_redirect_encodes_the_accents_of_a_query() {
    let member = Member::start().await;
    let response = member.get("//kv?key=café&b=%41").await;
    assert_eq!((response.status, header(&response.head, "location")), (307, Some("/kv?key=caf%C3%A9&b=%41")));
    let mut probe = member.connect_metrics().await;
    assert_eq!(probe.request("GET", "//health?exclude=café", "", "").await.status, 404);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_byte_in_a_target_or_a_header_gets_a_response() {
    let member = Member::start().await;
    let odd_texts = (0..=u8::MAX).filter(|byte| !byte.is_ascii_alphanumeric()).map(|byte| vec![byte]);
    for odd in odd_texts.chain(["é".into(), "\u{10ffff}".into()]) {
        for (before, after) in [
            ("GET //v3/", "?a HTTP/1.1\r\nHost: x\r\n\r\n"),
            ("GET /v3beta/%6bv?", " HTTP/1.1\r\nHost: x\r\n\r\n"),
            ("GET /./kv?key=", " HTTP/1.1\r\nHost: x\r\n\r\n"),
            ("GET /kv/a HTTP/1.1\r\nHost: x\r\nOrigin: http://a", "b\r\n\r\n"),
        ] {
            let mut client = member.connect().await;
            client.send(&[before.as_bytes(), &odd, after.as_bytes()].concat()).await;
            assert!(status(&client.head().await) < 500, "{before}{}", odd.escape_ascii());
        }
    }
    member.stop().await;
}
