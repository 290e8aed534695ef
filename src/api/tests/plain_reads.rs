//! Tests of a get of one key, which bypasses the router and needs no cursor.

use futures_util::future::join;

use super::harness::{Member, header};
use crate::{base::proto::etcdserverpb::RangeRequest, service::Caller};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counts_each_method_and_status_in_its_own_series() {
    let member = Member::start().await;
    let client = &mut member.connect().await;
    let requests = [
        ("PUT", "/kv/a", 201),
        ("PUT", "/kv/b", 201),
        ("PUT", "/kv/a", 200),
        ("GET", "/kv/a", 200),
        ("GET", "/kv/b?revision=3", 200),
        ("GET", "/kv/c", 404),
        ("GET", "/kv/a?revision=99", 400),
        ("DELETE", "/kv/b", 200),
        ("PATCH", "/kv/a", 405),
        ("GET", "/revision", 200),
    ];
    for (method, path, status) in requests {
        assert_eq!(client.request(method, path, "", "").await.status, status, "{method} {path}");
    }
    let text = member.get("/metrics").await.body;
    for line in [
        r#"revgate_http_requests_total{method="PUT",route="/kv/{key}",status="201"} 2"#,
        r#"revgate_http_requests_total{method="PUT",route="/kv/{key}",status="200"} 1"#,
        r#"revgate_http_requests_total{method="GET",route="/kv/{key}",status="200"} 2"#,
        r#"revgate_http_requests_total{method="GET",route="/kv/{key}",status="404"} 1"#,
        r#"revgate_http_requests_total{method="DELETE",route="/kv/{key}",status="200"} 1"#,
        r#"revgate_http_requests_total{method="other",route="/kv/{key}",status="405"} 1"#,
        r#"revgate_http_requests_total{method="GET",route="/revision",status="200"} 1"#,
        r#"revgate_http_request_duration_seconds_count{class="2xx",method="PUT",route="/kv/{key}"} 3"#,
        r#"revgate_http_request_duration_seconds_count{class="4xx",method="GET",route="/kv/{key}"} 2"#,
        r#"etcd_server_range_duration_seconds_count{success="false"} 1"#,
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is missing:\n{text}");
    }
    let before = member.metrics.range_total.get();
    client.request("GET", "/kv/a", "", "").await;
    assert_eq!(member.metrics.range_total.get(), before + 1);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn similar_paths_and_the_listener_for_metrics_reach_no_key() {
    let member = Member::start().await;
    assert_eq!(member.connect().await.request("PUT", "/kv/a", "", "x").await.status, 201);
    for path in ["/kva", "/kv.a", "/lock/", "/locks", "/quotas", "/revision/", "/KV/a"] {
        let answer = member.get(path).await;
        assert_eq!((answer.status, &answer.body[..]), (404, "404 page not found\n"), "{path}");
    }
    for path in ["/kv/a", "/kv/", "/lock/a", "/quota", "/revision"] {
        assert_eq!(member.connect_metrics().await.request("GET", path, "", "").await.status, 404, "{path}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_belongs_to_the_revision_in_the_header_of_its_response() {
    const WRITES: i64 = 300;
    let member = Member::start().await;
    let (mut writer, mut reader) = (member.connect().await, member.connect().await);
    // The store has no other key, so each value is the revision of the store.
    writer.request("PUT", "/kv/a", "", "2").await;
    let write = async {
        for revision in 3..=WRITES {
            writer.request("PUT", "/kv/a", "", &revision.to_string()).await;
        }
    };
    let read = async {
        loop {
            let answer = reader.request("GET", "/kv/a", "", "").await;
            assert_eq!(header(&answer.head, "revgate-revision"), Some(&answer.body[..]));
            assert_eq!(header(&answer.head, "etag"), Some(&format!("\"{}\"", answer.body)[..]));
            if answer.body == WRITES.to_string() {
                break;
            }
        }
    };
    join(write, read).await;
    let old = reader.request("GET", "/kv/a?revision=7", "", "").await;
    assert_eq!((&old.body[..], header(&old.head, "revgate-revision")), ("7", Some(&WRITES.to_string()[..])));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_value_does_not_keep_its_large_txn_in_memory() {
    let member = Member::start().await;
    let txn = format!(r#"{{"do":[{{"put":"small","value":"x"}},{{"put":"large","value":"{}"}}]}}"#, "y".repeat(20_000));
    assert_eq!(member.connect().await.request("POST", "/kv", "", &txn).await.status, 200);
    let request = RangeRequest { key: "small".into(), ..Default::default() };
    let read = member.server.api.services.kv.get(&Caller::default(), &request).await.unwrap();
    let value = read.found.unwrap().value.try_into_mut().expect("the value has its own buffer");
    assert_eq!((&value[..], value.capacity()), (&b"x"[..], 1));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_read_has_the_revision_of_the_store() {
    let member = Member::start().await;
    for _ in 0..2 {
        member.connect().await.request("PUT", "/kv/a", "", "v").await;
    }
    assert_eq!(member.status_of("/v3/kv/compaction", r#"{"revision":3}"#).await, 200);
    for (path, headers, status) in [
        ("/kv/a", "If-None-Match: 3\r\n", 304),
        ("/kv/a", "If-Match: 2\r\n", 412),
        ("/kv/a?revision=2", "", 410),
        ("/kv/a?revision=9", "", 400),
        ("/kv/a?history", "", 200),
        ("/kv/a?watch", "", 200),
        ("/kv/a?watch&since=9", "", 410),
        ("/kv/none", "", 404),
        ("/kv/none?stale&meta", "", 404),
        ("/kv/none?wait=1ms", "", 404),
        ("/kv/none?history", "", 404),
        ("/kv/none/", "", 200),
        ("/kv/none/?as=keys", "", 200),
        ("/kv/none/?usage", "", 200),
        ("/kv/none/?initial", "Accept: text/event-stream, café\r\n", 200),
        ("/lock/none", "", 404),
        ("/quota", "", 200),
        ("/revision", "", 200),
    ] {
        for method in ["GET", "HEAD"] {
            let mut client = member.connect().await;
            client.send(format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n").as_bytes()).await;
            let head = client.head().await;
            let found = (super::harness::status(&head), header(&head, "revgate-revision"));
            assert_eq!(found, (status, Some("3")), "{method} {path}");
        }
    }
    member.stop().await;
}
