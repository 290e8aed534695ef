//! Tests of gRPC calls with raw messages: compression, and bad requests in streams.

use std::{io::Write as _, time::Duration};

use bytes::{Buf as _, BytesMut};
use flate2::{Compression, write::GzEncoder};
use http_body_util::BodyExt as _;
use hyper::{HeaderMap, Request, Response, body::Incoming};
use prost::Message;

use super::{
    harness::{Member, REQUEST_BYTES_MAX},
    http2::connect,
};
use crate::base::proto::etcdserverpb::{
    PutRequest, WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};

pub(super) const PUT: &str = "POST /etcdserverpb.KV/Put";
pub(super) const WATCH: &str = "POST /etcdserverpb.Watch/Watch";
pub(super) const KEEP_ALIVE: &str = "POST /etcdserverpb.Lease/LeaseKeepAlive";
pub(super) const GZIP: &str = "grpc-encoding: gzip";

/// Adds the prefix to a message.
pub(super) fn framed(flag: u8, message: &[u8]) -> Vec<u8> {
    [&[flag][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
}

pub(super) fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

/// Sends a call on a new connection. `line` is a method and a path, and `header` is empty or `name: value`.
pub(super) async fn send(member: &Member, line: &str, header: &str, body: Vec<u8>) -> Response<Incoming> {
    let (method, path) = line.split_once(' ').unwrap();
    let mut request = Request::builder().method(method).uri(format!("http://x{path}"));
    if let Some((name, value)) = header.split_once(": ") {
        request = request.header(name, value);
    }
    let request = request.header("content-type", "application/grpc").body(body.into()).unwrap();
    connect(member).await.0.send_request(request).await.unwrap()
}

/// Returns the headers or the trailers of a response, whichever contain its status.
pub(super) async fn outcome(response: Response<Incoming>) -> HeaderMap {
    let (head, body) = response.into_parts();
    if head.headers.contains_key("grpc-status") {
        return head.headers;
    }
    let body = tokio::time::timeout(Duration::from_secs(60), body.collect()).await.unwrap();
    body.unwrap().trailers().unwrap().clone()
}

pub(super) fn watch_of(key: Vec<u8>) -> WatchRequest {
    let create = WatchCreateRequest { key: key.into(), ..Default::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

async fn next_response(body: &mut Incoming, received: &mut BytesMut) -> WatchResponse {
    loop {
        if let Some(mut length) = received.get(1..5)
            && let length = length.get_u32() as usize
            && received.len() >= 5 + length
        {
            return WatchResponse::decode(&received.split_to(5 + length)[5..]).unwrap();
        }
        let frame = tokio::time::timeout(Duration::from_secs(60), body.frame()).await.unwrap();
        received.extend_from_slice(&frame.unwrap().unwrap().into_data().unwrap());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepts_gzip_within_the_limits() {
    let member = Member::start().await;
    let put = |value_bytes: usize| {
        let put = PutRequest { key: "a".into(), value: vec![0; value_bytes].into(), ..Default::default() };
        framed(1, &gzip(&put.encode_to_vec()))
    };
    for (value_bytes, code) in [(1, "0"), (REQUEST_BYTES_MAX / 2, "0"), (REQUEST_BYTES_MAX, "3"), (1 << 20, "8")] {
        let outcome = outcome(send(&member, PUT, GZIP, put(value_bytes)).await).await;
        assert_eq!(outcome["grpc-status"], code, "{value_bytes}");
        let advice = outcome.get("revgate-advice").map(|advice| advice.to_str().unwrap());
        assert_eq!(advice.is_some_and(|advice| advice.contains("65536 bytes (--max-request-bytes)")), code != "0");
    }
    assert_eq!(member.store().revision(), 3);
    let renewal = send(&member, KEEP_ALIVE, GZIP, framed(1, &gzip(b"\x08\x01"))).await;
    assert_eq!(outcome(renewal).await["grpc-status"], "0");
    for line in [PUT, WATCH, KEEP_ALIVE] {
        let refusal = outcome(send(&member, line, "grpc-encoding: snappy", put(1)).await).await;
        assert_eq!(refusal["grpc-status"], "12", "{line}");
        assert_eq!(refusal["grpc-accept-encoding"], "identity,gzip", "{line}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_request_does_not_end_the_other_watches() {
    let member = Member::start().await;
    let (small, large) = (watch_of(b"a".to_vec()).encode_to_vec(), watch_of(vec![b'a'; 20_000]).encode_to_vec());
    let requests = [
        (framed(0, &small), ""),
        (framed(0, &large), "vs. 16384"),
        (framed(1, &gzip(&large)), "vs. 16384"),
        (framed(0, b"\xff"), "malformed request"),
        (framed(1, b"plain"), "failed to decompress"),
        (framed(1, &gzip(&small)), ""),
    ];
    let body = requests.iter().flat_map(|(request, _)| request.clone()).collect();
    let (mut body, mut received) = (send(&member, WATCH, GZIP, body).await.into_body(), BytesMut::new());
    for (_, reason) in requests {
        let response = next_response(&mut body, &mut received).await;
        assert_eq!((response.created, response.canceled), (true, !reason.is_empty()), "{response:?}");
        assert!(response.cancel_reason.contains(reason), "{response:?}");
    }
    member.post("/v3/kv/put", r#"{"key":"YQ=="}"#).await;
    for _ in 0..2 {
        assert_eq!(next_response(&mut body, &mut received).await.events.len(), 1);
    }
    drop(body);
    member.stop().await;
}
