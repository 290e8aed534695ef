//! Tests of ranges that are sent in several pieces: complete, compressed, or cut off so that clients notice.

use std::{io::Read as _, time::Instant};

use futures_util::StreamExt as _;
use hyper::HeaderMap;
use serde_json::Value;

use super::harness::{Client, Member, header, status};
use crate::{
    api::{
        codec::{compression::Encoding, range_writer::RangeWriter},
        listen::{
            budget::{Account, Budget, Memory},
            control::ConnectionControl,
        },
        pipeline::range::{EncodedResponse, FirstPart, RangeBody, StreamResources, range_pieces},
    },
    base::proto::etcdserverpb as pb,
    service::{Caller, ClientKey, FairSemaphore},
};

/// Number of keys. Their values together exceed the buffers of a connection.
const KEYS: usize = 640;
const VALUE_BYTES: usize = 32 * 1024;
const ALL: &str = r#"{"key":"AA==","range_end":"AA=="}"#;
const LAST_CHUNK: &[u8] = b"\r\n0\r\n\r\n";

/// Returns a memory account with its own budget.
pub(super) fn account(budget_bytes: usize) -> Account {
    Account::new(Budget::new(budget_bytes), ConnectionControl::default())
}

async fn filled() -> Member {
    let member = Member::start().await;
    let value = "YWJj".repeat(VALUE_BYTES / 3);
    let mut client = member.connect().await;
    for key in 0..KEYS {
        let put = format!(r#"{{"key":"{key:08}","value":"{value}"}}"#);
        assert_eq!(client.request("POST", "/v3/kv/put", "", &put).await.status, 200);
    }
    member
}

async fn request(client: &mut Client, headers: &str, body: &str) -> String {
    let length = body.len();
    let head = format!(
        "POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
    );
    client.send(head.as_bytes()).await;
    client.head().await
}

/// Returns the content of a chunked body, or `None` if the last chunk is missing.
fn joined(mut chunked: &[u8]) -> Option<Vec<u8>> {
    let mut whole = Vec::new();
    loop {
        let end = chunked.windows(2).position(|bytes| bytes == b"\r\n")?;
        let size = usize::from_str_radix(std::str::from_utf8(&chunked[..end]).ok()?, 16).ok()?;
        let chunk = chunked.get(end + 2..end + 2 + size)?;
        chunked = chunked.get(end + 4 + size..)?;
        if size == 0 {
            return Some(whole);
        }
        whole.extend_from_slice(chunk);
    }
}

fn check_whole(text: &[u8]) {
    assert!(text.starts_with(br#"{"header":{"cluster_id":"#));
    assert!(text.ends_with(format!(r#","count":"{KEYS}"}}"#).as_bytes()));
    let answer: Value = serde_json::from_slice(text).unwrap();
    let kvs = answer["kvs"].as_array().unwrap();
    assert_eq!(kvs.len(), KEYS);
    for (key, kv) in kvs.iter().enumerate() {
        assert_eq!(kv["key"], format!("{key:08}"));
        assert_eq!(kv["value"].as_str().unwrap().len(), VALUE_BYTES / 3 * 4);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes several seconds: .ci/run long_tests"]
async fn sends_a_long_range_completely_in_every_coding() {
    let member = filled().await;
    let mut streamed_before = 0;
    for coding in ["identity", "gzip", "zstd"] {
        let mut client = member.connect().await;
        let head = request(&mut client, &format!("Accept-Encoding: {coding}\r\n"), ALL).await;
        assert_eq!((status(&head), header(&head, "transfer-encoding")), (200, Some("chunked")));
        assert_eq!(header(&head, "vary"), Some("accept-encoding"));
        let body = joined(&client.rest().await).unwrap();
        let sent = body.len() as u64;
        let mut plain = Vec::new();
        match coding {
            "gzip" => _ = flate2::read::GzDecoder::new(&body[..]).read_to_end(&mut plain).unwrap(),
            "zstd" => plain = zstd::stream::decode_all(&body[..]).unwrap(),
            _ => plain = body,
        }
        let named = header(&head, "content-encoding");
        assert_eq!(named, Some(coding).filter(|coding| *coding != "identity"));
        check_whole(&plain);
        let streamed = member.metrics.range_streamed_bytes.get();
        assert_eq!(streamed - streamed_before, sent, "{coding}");
        streamed_before = streamed;
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes several seconds: .ci/run long_tests"]
async fn sends_small_responses_whole_and_tiny_ones_uncompressed() {
    let member = filled().await;
    let one = r#"{"key":"00000001"}"#;
    let mut client = member.connect().await;
    let head = request(&mut client, "Accept-Encoding: gzip\r\n", one).await;
    let body = client.rest().await;
    assert_eq!(header(&head, "content-encoding"), Some("gzip"));
    assert_eq!(header(&head, "content-length"), Some(body.len().to_string().as_str()));
    let mut plain = String::new();
    flate2::read::GzDecoder::new(&body[..]).read_to_string(&mut plain).unwrap();
    assert!(plain.ends_with(r#"}],"count":"1"}"#));

    let mut client = member.connect().await;
    let head = request(&mut client, "Accept-Encoding: gzip\r\n", r#"{"key":"AA=="}"#).await;
    assert_eq!((header(&head, "content-encoding"), header(&head, "vary")), (None, Some("origin")));
    assert_eq!(header(&head, "content-length"), Some(client.rest().await.len().to_string().as_str()));
    member.stop().await;
}

/// Compactions of the test member do not wait for reads.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes several seconds: .ci/run long_tests"]
async fn aborts_a_range_whose_revision_is_compacted() {
    let member = filled().await;
    let mut client = member.connect().await;
    let head = request(&mut client, "", ALL).await;
    assert_eq!(status(&head), 200);
    let revision = KEYS + 2;
    assert_eq!(member.post("/v3/kv/put", r#"{"key":"YQ=="}"#).await.status, 200);
    let compaction = format!(r#"{{"revision":{revision},"physical":true}}"#);
    assert_eq!(member.post("/v3/kv/compaction", &compaction).await.status, 200);
    let rest = client.rest().await;
    assert!(joined(&rest).is_none() && !rest.ends_with(LAST_CHUNK), "{} bytes", rest.len());
    // The metrics contain the reason.
    member.until(|metrics| handled(metrics, "OutOfRange") == 1).await;
    member.stop().await;
}

/// Regression test: adding the largest timeout to the current time overflowed, which ended the process.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes several seconds: .ci/run long_tests"]
async fn a_long_range_can_have_any_timeout() {
    let member = filled().await;
    let mut client = member.connect().await;
    assert_eq!(status(&request(&mut client, "Grpc-Timeout: 9223372036854775807H\r\n", ALL).await), 200);
    assert!(joined(&client.rest().await).is_some());
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes several seconds: .ci/run long_tests"]
async fn aborts_a_range_after_the_deadline() {
    let member = filled().await;
    let mut client = member.connect().await;
    let head = request(&mut client, "Grpc-Timeout: 400m\r\n", ALL).await;
    assert_eq!(status(&head), 200);
    // After the sleep, the deadline has passed, however slow the machine is. Until then, the response buffers a few
    // pieces and holds no permit.
    tokio::time::sleep(std::time::Duration::from_millis(400)).await;
    assert!(joined(&client.rest().await).is_none());
    member.until(|metrics| handled(metrics, "DeadlineExceeded") == 1).await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes several seconds: .ci/run long_tests"]
async fn a_deadline_within_a_grpc_message_cancels_the_stream() {
    use std::error::Error as _;

    use http_body_util::BodyExt as _;

    let member = filled().await;
    let all = super::grpc::framed(0, b"\x0a\x01\x00\x12\x01\x00");
    let response = super::grpc::send(&member, "POST /etcdserverpb.KV/Range", "grpc-timeout: 2S", all).await;
    // The client reads nothing until its deadline has passed.
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    let error = response.into_body().collect().await.unwrap_err();
    let reset = error.source().and_then(|source| source.downcast_ref::<h2::Error>());
    assert_eq!(reset.and_then(h2::Error::reason), Some(h2::Reason::CANCEL), "{error:?}");
    member.stop().await;
}

fn handled(metrics: &crate::base::metrics::Metrics, code: &str) -> u64 {
    metrics.rpc_handled.with_label_values(&["unary", "etcdserverpb.KV", "Range", code]).get()
}

async fn range(member: &Member, body: &str) -> (u16, Value) {
    let answer = member.post("/v3/kv/range", body).await;
    (answer.status, serde_json::from_str(&answer.body).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn all_pages_have_the_same_revision_until_it_is_compacted() {
    let member = Member::start().await;
    for key in 0..10 {
        assert_eq!(member.post("/v3/kv/put", &format!(r#"{{"key":"key{key}"}}"#)).await.status, 200);
    }
    for order in ["ASCEND", "DESCEND"] {
        let request = |more: &str| format!(r#"{{"key":"AA==","range_end":"AA==","sort_order":"{order}"{more}}}"#);
        let (_, whole) = range(&member, &request("")).await;
        let (mut kvs, mut page) = (Vec::new(), String::from(r#","limit":3"#));
        loop {
            let (status, answer) = range(&member, &request(&page)).await;
            assert_eq!((status, &answer["count"]), (200, &whole["count"]));
            kvs.extend(answer["kvs"].as_array().unwrap().iter().cloned());
            assert_eq!(answer["continue"].is_string(), answer["more"] == true);
            let Some(token) = answer["continue"].as_str() else { break };
            page = format!(r#","limit":4,"continue":"{token}""#);
            // Writes between two pages do not appear in the pages.
            for put in [r#"{"key":"AAAA"}"#, r#"{"key":"key5"}"#, r#"{"key":"zzzz"}"#] {
                assert_eq!(member.post("/v3/kv/put", put).await.status, 200);
            }
        }
        assert_eq!(Value::from(kvs), whole["kvs"]);
    }

    let first = r#"{"key":"AA==","range_end":"AA==","limit":2}"#;
    let (_, answer) = range(&member, first).await;
    let going_on = |range: &str| format!(r#"{{{range},"continue":"{}"}}"#, answer["continue"].as_str().unwrap());
    let (status, error) = range(&member, &going_on(r#""key":"AA==","range_end":"AQ==""#)).await;
    assert_eq!((status, &error["code"]), (400, &Value::from(3)));
    let in_txn = format!(r#"{{"success":[{{"request_range":{}}}]}}"#, going_on(r#""key":"AA==","range_end":"AA==""#));
    assert_eq!(member.post("/v3/kv/txn", &in_txn).await.status, 400);

    let now = member.post("/v3/kv/put", r#"{"key":"key0"}"#).await;
    let now: Value = serde_json::from_str(&now.body).unwrap();
    let revision = now["header"]["revision"].as_str().unwrap();
    let compaction = format!(r#"{{"revision":{revision}}}"#);
    assert_eq!(member.post("/v3/kv/compaction", &compaction).await.status, 200);
    let (status, error) = range(&member, &going_on(r#""key":"AA==","range_end":"AA==""#)).await;
    assert_eq!((status, &error["code"], &error["compact_revision"]), (410, &Value::from(11), &Value::from(revision)));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn returns_no_token_without_another_page() {
    let member = Member::start().await;
    for key in 0..4 {
        assert_eq!(member.post("/v3/kv/put", &format!(r#"{{"key":"key{key}"}}"#)).await.status, 200);
    }
    for more in [r#""limit":4"#, r#""limit":2,"sort_target":"MOD""#, r#""limit":2,"count_only":true"#] {
        let (status, answer) = range(&member, &format!(r#"{{"key":"AA==","range_end":"AA==",{more}}}"#)).await;
        assert_eq!((status, &answer["continue"]), (200, &Value::Null), "{more}");
    }
    member.stop().await;
}

/// A client stops reading while some pieces of its response are still buffered, and another request holds the only
/// permit for long responses. The response must not queue for the permit, because it would block the requests behind
/// it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes several seconds: .ci/run long_tests"]
async fn does_not_wait_for_a_turn_while_the_client_does_not_read() {
    let member = filled().await;
    let api = &member.server.api;
    let all = pb::RangeRequest { key: [0][..].into(), range_end: [0][..].into(), ..Default::default() };
    let answer = api.services.kv.range(&Caller::default(), &all).await.unwrap();
    let account = account(100 << 20);
    let mut memory = Memory::new(&account);
    memory.reserve(1 << 20).await.unwrap();
    let mut record = api.call_log.begin(("GET", "/r"), Instant::now(), &HeaderMap::new());
    let begun = RangeBody::new(answer, RangeWriter::json, 0).begin(&mut record, &mut memory).await.unwrap();
    let FirstPart::Encoded(EncodedResponse::Partial(first, rest)) = begun else { panic!("a small answer") };
    drop(record);
    let (turns, share) = (FairSemaphore::new(1), ClientKey::default());
    let resources =
        StreamResources { turns: turns.clone(), share, account: account.clone(), memory: memory.take_grant() };
    let mut pieces = range_pieces((first, rest), Encoding::Identity, resources);
    assert!(pieces.next().await.is_some());
    // The response releases its permit after each batch of four pieces.
    let others = turns.acquire(share).await;
    for _ in 0..2 {
        assert!(pieces.next().await.is_some());
    }
    drop(others);
    assert!(turns.try_acquire(share).is_some(), "the response does not wait for a turn");
    // The response continues where it stopped.
    let mut rest = 0;
    while let Some(piece) = pieces.next().await {
        rest += piece.unwrap().len();
    }
    assert!(rest > KEYS * VALUE_BYTES / 2);
    member.stop().await;
}
