//! Runs the same calls through gRPC, JSON, WebSocket and `/kv`, and compares their metrics, log fields, deadlines and
//! limits.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _, stream};
use http_body_util::{BodyExt as _, Full};
use hyper::{client::conn::http1, http::uri::PathAndQuery};
use hyper_util::rt::TokioIo;
use revgate::testing::etcdserverpb::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse,
    watch_request::RequestUnion,
};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_tungstenite::{
    client_async,
    tungstenite::{Message, client::IntoClientRequest as _},
};
use tonic::{client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;
use tower::ServiceExt as _;

use crate::support::{Server, base64, is_omitted, wait_until};

const REQUEST_BYTES_MAX: usize = 100_000;
/// Together, these values are sent in several pieces.
const VALUES: usize = 8;
const VALUE_BYTES: usize = 60_000;
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Log fields that only a write has.
const WRITE_FIELDS: [&str; 4] = ["queue", "fsync", "apply", "value_bytes"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum FrontEnd {
    Grpc,
    Json,
    WebSocket,
    Kv,
}

#[derive(Clone, Copy)]
enum Call {
    Put {
        bytes: usize,
        lease: i64,
    },
    Range,
    /// A watch from the first revision, which ends at its deadline.
    Watch,
}

/// Sends a call. Returns all that the server responds, and its error, as text.
async fn send(server: &Server, front_end: FrontEnd, call: Call, timeout: &'static str) -> String {
    let (path, body) = match call {
        Call::Put { bytes, lease } => {
            ("/v3/kv/put", json!({"key": base64("a/key"), "value": base64(vec![b'v'; bytes]), "lease": lease}))
        }
        Call::Range => ("/v3/kv/range", json!({"key": base64("long/"), "range_end": base64("long0")})),
        Call::Watch => ("/v3/watch", json!({"create_request": {"key": base64("a/key"), "start_revision": 1}})),
    };
    let socket = TcpStream::connect(server.address()).await.unwrap();
    let (method, path, body) = match (front_end, call) {
        (FrontEnd::Grpc, _) => return over_grpc(server, call, timeout).await,
        (FrontEnd::WebSocket, _) => return over_websocket(socket, path, &body, timeout).await,
        (FrontEnd::Json, _) => ("POST", path.to_owned(), body.to_string()),
        (FrontEnd::Kv, Call::Put { bytes, lease: 0 }) => ("PUT", "/kv/a/key".into(), "v".repeat(bytes)),
        (FrontEnd::Kv, Call::Put { bytes, lease }) => ("PUT", format!("/kv/a/key?lease={lease}"), "v".repeat(bytes)),
        (FrontEnd::Kv, Call::Range) => ("GET", "/kv/long/?as=map".into(), String::new()),
        (FrontEnd::Kv, Call::Watch) => ("GET", "/kv/a/key?watch&since=0".into(), String::new()),
    };
    let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await.unwrap();
    tokio::spawn(connection);
    let request = hyper::Request::builder().method(method).uri(path).header("host", "localhost");
    let request = request.header("grpc-timeout", timeout).body(Full::new(Bytes::from(body))).unwrap();
    let body = sender.send_request(request).await.unwrap().collect().await.unwrap().to_bytes();
    String::from_utf8(body.to_vec()).unwrap()
}

async fn over_websocket(socket: TcpStream, path: &str, body: &Value, timeout: &str) -> String {
    let mut request = format!("ws://localhost{path}").into_client_request().unwrap();
    request.headers_mut().insert("grpc-timeout", timeout.parse().unwrap());
    let (mut socket, _) = client_async(request, socket).await.unwrap();
    socket.send(Message::text(body.to_string())).await.unwrap();
    let mut received = String::new();
    while let Some(Ok(Message::Text(text))) = socket.next().await {
        received += &text;
    }
    received
}

async fn over_grpc(server: &Server, call: Call, timeout: &'static str) -> String {
    let (key, value) = (Bytes::from("a/key"), |bytes| vec![b'v'; bytes].into());
    match call {
        Call::Put { bytes, lease } => {
            let put = PutRequest { key, value: value(bytes), lease, ..Default::default() };
            rpc::<_, PutResponse>(server, "/etcdserverpb.KV/Put", put, timeout).await
        }
        Call::Range => {
            let range = RangeRequest { key: "long/".into(), range_end: "long0".into(), ..Default::default() };
            rpc::<_, RangeResponse>(server, "/etcdserverpb.KV/Range", range, timeout).await
        }
        Call::Watch => {
            let create = WatchCreateRequest { key, start_revision: 1, ..Default::default() };
            let watch = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            rpc::<_, WatchResponse>(server, "/etcdserverpb.Watch/Watch", watch, timeout).await
        }
    }
}

async fn rpc<Req, Res>(server: &Server, path: &'static str, request: Req, timeout: &'static str) -> String
where
    Req: prost::Message + 'static,
    Res: prost::Message + Default + std::fmt::Debug + 'static,
{
    let channel = Channel::from_shared(format!("http://{}", server.address())).unwrap().connect().await.unwrap();
    let mut grpc = Grpc::new(channel.ready_oneshot().await.unwrap());
    let mut request = tonic::Request::new(stream::iter([request]));
    request.metadata_mut().insert("grpc-timeout", timeout.parse().unwrap());
    match grpc.streaming(request, PathAndQuery::from_static(path), ProstCodec::<Req, Res>::default()).await {
        Ok(responses) => responses.into_inner().map(|response| format!("{response:?}")).collect().await,
        Err(status) => format!("{} {:?}", status.message(), status.metadata()),
    }
}

/// Returns the sum of all series of a metric that have this text in their labels.
fn sum(metrics: &str, name: &str, label: &str) -> f64 {
    let series = metrics.lines().filter_map(|line| line.strip_prefix(name)?.rsplit_once(' '));
    let series = series.filter(|(labels, _)| labels.contains(label) && !labels.starts_with('_'));
    let is_of_test = |labels: &str| ["/metrics", "/readyz", "/health"].iter().any(|path| labels.contains(path));
    series.filter(|(labels, _)| !is_of_test(labels)).map(|(_, value)| value.parse::<f64>().unwrap()).sum()
}

/// Returns the numbers of requests, of durations, of writes that were responded to, and of watches that ended at their
/// deadline.
fn counts(server: &Server) -> [f64; 4] {
    let metrics = server.client().get("/metrics").unwrap().text();
    [
        sum(&metrics, "revgate_http_requests_total", ""),
        sum(&metrics, "revgate_http_request_duration_seconds_count", ""),
        sum(&metrics, "revgate_write_stage_duration_seconds_count", "respond"),
        sum(&metrics, "revgate_watch_disconnects_total", "deadline"),
    ]
}

/// Returns the numbers of bytes that clients have sent and received.
fn traffic(server: &Server) -> [f64; 2] {
    let metrics = server.client().get("/metrics").unwrap().text();
    ["received", "sent"].map(|way| sum(&metrics, &format!("etcd_network_client_grpc_{way}_bytes_total"), ""))
}

/// Returns the log records of all calls.
fn records(server: &Server) -> Vec<Value> {
    let output = server.output();
    let lines = output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.filter(|line| line["message"] == "a request took longer than expected").collect()
}

/// Sends a call through every front end. Checks that each changes the [`counts`] by `counted`, and that its response
/// contains `texts`. Returns the log record, which must have the same fields in all front ends.
async fn compare(server: &Server, call: Call, timeout: &'static str, counted: [u8; 4], texts: &[&str]) -> Value {
    let mut logged: Vec<Value> = Vec::new();
    for front_end in [FrontEnd::Grpc, FrontEnd::Json, FrontEnd::WebSocket, FrontEnd::Kv] {
        let (before, [received, sent], known) = (counts(server), traffic(server), records(server).len());
        let response = send(server, front_end, call, timeout).await;
        for text in texts {
            assert!(response.contains(text), "{front_end:?}: no {text:?} in {response:.300}");
        }
        let expected: [f64; 4] = std::array::from_fn(|at| before[at] + f64::from(counted[at]));
        wait_until(&format!("{front_end:?}: {expected:?}"), WAIT_MAX, || (counts(server) == expected).then_some(()));
        let [now_received, now_sent] = traffic(server);
        match call {
            Call::Put { bytes, .. } => assert!(now_received - received >= bytes as f64, "{front_end:?}"),
            Call::Range => assert!(now_sent - sent >= (VALUES * VALUE_BYTES) as f64, "{front_end:?}"),
            // A watch is never logged as slow. The number of later records shows that.
            Call::Watch => {
                assert!(response.contains("revision") && now_sent > sent, "{front_end:?}: {response}");
                continue;
            }
        }
        logged.push(wait_until("a log record", WAIT_MAX, || records(server).get(known).cloned()));
    }
    let fields = |record: &Value| record.as_object().unwrap().keys().cloned().collect::<BTreeSet<_>>();
    for record in &logged {
        assert_eq!(fields(record), fields(&logged[0]), "{record}");
        for name in ["code", "key_bytes", "value_bytes", "is_range", "count"] {
            assert_eq!(record[name], logged[0][name], "{name} in {record}");
        }
    }
    logged.pop().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_front_ends_have_the_same_metrics_log_fields_deadlines_and_limits() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let limit = format!("--max-request-bytes={REQUEST_BYTES_MAX}");
    let server = Server::start_with(dir.path(), &[&limit, "--warning-unary-request-duration=1ns"]);
    for number in 0..VALUES {
        let put = json!({"key": base64(format!("long/{number}")), "value": base64(vec![b'v'; VALUE_BYTES])});
        server.client().call("/v3/kv/put", &put);
    }
    wait_until("the records of the puts", WAIT_MAX, || (records(&server).len() == VALUES).then_some(()));

    let put = compare(&server, Call::Put { bytes: 3, lease: 0 }, "1H", [1, 1, 1, 0], &["revision"]).await;
    assert!(put["code"] == "OK" && WRITE_FIELDS.iter().all(|name| !put[name].is_null()), "{put}");

    compare(&server, Call::Watch, "2S", [1, 0, 0, 1], &[]).await;
    assert_eq!(records(&server).len(), VALUES + 4);

    let failed = compare(&server, Call::Put { bytes: 3, lease: 7 }, "1H", [1, 1, 0, 0], &["lease not found"]).await;
    assert_eq!(failed["code"], "NotFound");

    let advice = format!("{REQUEST_BYTES_MAX} bytes (--max-request-bytes)");
    let large = Call::Put { bytes: REQUEST_BYTES_MAX + 1, lease: 0 };
    let refused = compare(&server, large, "1H", [1, 1, 0, 0], &["request is too large", &advice]).await;
    assert_eq!(refused["code"], "InvalidArgument");

    let range = compare(&server, Call::Range, "1H", [1, 1, 0, 0], &[]).await;
    assert!(range["code"] == "OK" && range["is_range"] == true, "{range}");

    let revision =
        || server.client().call("/v3/kv/range", &json!({"key": base64("a/key")}))["header"]["revision"].clone();
    let before = revision();
    for front_end in [FrontEnd::Grpc, FrontEnd::Json, FrontEnd::WebSocket, FrontEnd::Kv] {
        let response = send(&server, front_end, Call::Put { bytes: 3, lease: 0 }, "-1S").await;
        assert!(response.contains("deadline exceeded"), "{front_end:?}: {response}");
    }
    assert_eq!(revision(), before, "a put after its deadline is not executed");
}

#[test]
fn locks_quotas_and_commands_pass_the_pipeline() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("data"));
    for (method, path, body, writes) in [
        ("PUT", "/lock/a", "me", 1.0),
        ("DELETE", "/lock/a", "", 1.0),
        ("PUT", "/quota/a/", r#"{"keys":1}"#, 1.0),
        ("DELETE", "/quota/a/", "", 1.0),
        ("POST", "/upgrade/finish", "", 0.0),
    ] {
        let before = counts(&server);
        assert_eq!(server.client().request(method, path, body.as_bytes()).unwrap().status, 200, "{method} {path}");
        assert_eq!(counts(&server)[..3], [before[0] + 1.0, before[1] + 1.0, before[2] + writes], "{method} {path}");
    }
}
