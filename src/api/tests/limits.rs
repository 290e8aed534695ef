//! Tests of the limits on sizes, times and connections.

use super::harness::{Member, REQUEST_BYTES_MAX};
use crate::base::proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, request_op::Request};

fn put_of(value_bytes: usize) -> String {
    format!(r#"{{"key":"Zm9v","value":"{}"}}"#, base64_simd::STANDARD.encode_to_string(vec![b'x'; value_bytes]))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_large_requests() {
    let member = Member::start().await;
    let fits = member.post("/v3/kv/put", &put_of(REQUEST_BYTES_MAX / 2)).await;
    assert_eq!(fits.status, 200, "{}", fits.body);
    let too_large = member.post("/v3/kv/put", &put_of(REQUEST_BYTES_MAX + 1)).await;
    assert_eq!(too_large.status, 400);
    assert!(too_large.body.contains("etcdserver: request is too large"), "{}", too_large.body);
    let message_bytes_max = REQUEST_BYTES_MAX + 512 * 1024;
    for value_bytes in [message_bytes_max, 2 * message_bytes_max] {
        let answer = member.post("/v3/kv/put", &put_of(value_bytes)).await;
        assert_eq!(answer.status, 429, "{}", answer.body);
        assert!(answer.body.contains("grpc: received message larger than max ("), "{}", answer.body);
        assert!(answer.body.contains(&format!(" vs. {message_bytes_max})")), "{}", answer.body);
    }
    // A client that waits for `100 Continue` need not send the body.
    let mut asking = member.connect().await;
    asking
        .send(b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 9999999\r\nExpect: 100-continue\r\n\r\n")
        .await;
    assert_eq!(asking.answer().await.status, 429);
    // The limit also applies to a body of unknown length.
    let mut client = member.connect().await;
    client.send(b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n").await;
    for _ in 0..40 {
        client.send(format!("8000\r\n{}\r\n", "x".repeat(0x8000)).as_bytes()).await;
    }
    client.send(b"0\r\n\r\n").await;
    assert_eq!(client.answer().await.status, 429);
    member.stop().await;
}

/// The last item is invalid, so a decoder that reads past the limit would report a different error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stops_decoding_a_txn_with_too_many_operations() {
    let member = Member::start().await;
    for (path, list, last, expected) in
        [("/v3/kv/txn", "success", "1", "operations"), ("/kv", "do", r#"{"put":1}"#, "10001 steps")]
    {
        let response = member.post(path, &format!(r#"{{"{list}":[{}{last}]}}"#, "{},".repeat(10_000))).await;
        assert!(response.status == 400 && response.body.contains(expected), "{}", response.body);
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reserves_no_memory_for_a_txn_with_too_many_operations() {
    let member = Member::start().await;
    let txn = |ops: usize| {
        let get = RangeRequest { key: "a".into(), ..Default::default() };
        let op = RequestOp { request: Some(Request::RequestRange(get)) };
        TxnRequest { success: vec![op; ops], ..Default::default() }
    };
    let kv = &member.server.api.services.kv;
    assert!(kv.txn_memory(&txn(128), 128) > 0);
    assert_eq!(kv.txn_memory(&txn(129), 128), 0);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn applies_the_deadline_of_the_client() {
    let member = Member::start().await;
    let mut client = member.connect().await;
    let past = client.request("POST", "/v3/kv/put", "Grpc-Timeout: 1n\r\n", r#"{"key":"Zm9v"}"#).await;
    let expected = r#"{"error":"context deadline exceeded","code":4,"message":"context deadline exceeded"}"#;
    assert_eq!((past.status, past.body.as_str()), (504, expected));
    let ample = client.request("POST", "/v3/kv/put", "Grpc-Timeout: 1H\r\n", r#"{"key":"Zm9v"}"#).await;
    assert_eq!(ample.status, 200);
    for none in ["0n", ""] {
        let headers = format!("Grpc-Timeout: {none}\r\n");
        assert_eq!(client.request("POST", "/v3/kv/put", &headers, r#"{"key":"Zm9v"}"#).await.status, 200, "{none}");
    }
    let unclear = client.request("POST", "/v3/kv/put", "Grpc-Timeout: soon\r\n", r#"{"key":"Zm9v"}"#).await;
    assert_eq!(unclear.status, 400);
    assert!(unclear.body.contains("invalid grpc-timeout: soon"), "{}", unclear.body);
    drop(client);
    let mut watching = member.connect().await;
    let watch = watching.request("POST", "/v3/watch", "Grpc-Timeout: 10m\r\n", "").await;
    assert_eq!(watch.status, 200);
    assert!(watch.body.starts_with(r#"{"error":{"grpc_code":4,"http_code":504"#), "{}", watch.body);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_above_the_limit_waits_while_others_are_busy() {
    const HEAD: &[u8] = b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 14\r\n\r\n";
    let member = Member::with_connections_max(2).await;
    let (mut first, mut second) = (member.connect().await, member.connect().await);
    for client in [&mut first, &mut second] {
        client.send(HEAD).await;
    }
    member.until(|metrics| metrics.http_connections.get() == 2).await;
    let mut third = member.connect().await;
    third.send(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n").await;
    // The first connection is idle after its response. It is closed in favour of the third.
    first.send(br#"{"key":"Zm9v"}"#).await;
    assert_eq!(first.answer().await.status, 200);
    assert_eq!(third.answer().await.status, 200);
    assert!(first.is_closed().await);
    second.send(br#"{"key":"Zm9v"}"#).await;
    assert_eq!(second.answer().await.status, 200);
    drop((first, second, third));
    member.until(|metrics| metrics.http_connections.get() == 0).await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reserves_a_connection_for_short_requests() {
    let member = Member::with_connections_max(3).await;
    let mut watches = Vec::new();
    for status in [200, 200, 429] {
        let mut client = member.connect().await;
        client.send(b"POST /v3/watch HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n").await;
        let head = client.head().await;
        assert!(head.starts_with(&format!("HTTP/1.1 {status}")), "{head}");
        watches.push(client);
    }
    assert_eq!(member.status_of("/v3/kv/put", r#"{"key":"Zm9v"}"#).await, 200);
    drop(watches);
    member.stop().await;
}
