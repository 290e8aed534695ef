//! Decisions for writes over JSON, WebSocket and gRPC.

use prost::Message as _;

use crate::{
    api::tests::{
        grpc::{self, GZIP, framed, gzip},
        harness::{Member, status},
        sockets::Socket,
    },
    base::proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest, request_op::Request},
};

const PUT: &str = "POST /v3/kv/put";
const DELETE: &str = "POST /v3/kv/deleterange";
const TXN: &str = "POST /v3/kv/txn";
const A: &str = r#"{"key":"YQ=="}"#;
const UPGRADE: &str =
    "Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: YQ==";

/// A request. Lines are a method and a path.
#[derive(Debug)]
enum Call {
    /// Line, headers and body. The outcome is the HTTP status.
    Json(&'static str, String, Vec<u8>),
    /// Path and message. The outcome is the gRPC code.
    Socket(&'static str, String),
    /// Line, header and body. The outcome is the gRPC code.
    Grpc(&'static str, &'static str, Vec<u8>),
}

fn json(line: &'static str, headers: &str, body: impl AsRef<[u8]>) -> Call {
    Call::Json(line, headers.into(), body.as_ref().into())
}

/// Returns a txn with the given fields that puts a key if it succeeds.
fn txn(fields: &str) -> String {
    format!(r#"{{{fields},"success":[{{"request_put":{A}}}]}}"#)
}

fn compare(fields: &str) -> String {
    txn(&format!(r#""compare":[{{"key":"YQ==",{fields}}}]"#))
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Returns each request, its outcome, and true if it changes the revision. The key `a` exists before each request.
fn table() -> Vec<(Call, u16, bool)> {
    let put = PutRequest { key: "a".into(), ..Default::default() };
    let grpc_txn = |result, target| {
        let compare = vec![Compare { key: "a".into(), result, target, ..Default::default() }];
        let success = vec![RequestOp { request: Some(Request::RequestPut(put.clone())) }];
        let body = framed(0, &TxnRequest { compare, success, failure: vec![] }.encode_to_vec());
        Call::Grpc("POST /etcdserverpb.KV/Txn", "", body)
    };
    let message = put.encode_to_vec();
    let plain = || framed(0, &message);
    let many: String = (0..20).map(|number| format!(r#""x{number}":1,"#)).collect();
    vec![
        (json(PUT, "", A), 200, true),
        (json(PUT, "Content-MD5: AAAAAAAAAAAAAAAAAAAAAA==", A), 400, false),
        (json(PUT, "Content-Digest: sha-256=:AAAA:", A), 400, false),
        (json("POST /v3/kv/txn", "", txn(r#""compar":[],"failure":[{"typo":{}}]"#)), 400, false),
        (json("POST /v3/lock/unlock", "", r#"{"key":"YQ=="}"#), 400, false),
        (json("POST /v3/maintenance/alarm", "", r#"{"action":"DEACTIVATE","memberId":"1"}"#), 400, false),
        // Headers.
        (json(PUT, "If-Match: \"1\"", A), 400, false),
        (json(DELETE, "If-Match: \"1\"", A), 400, false),
        (json(PUT, "If-None-Match: *", A), 400, false),
        (json(PUT, "If-Unmodified-Since: Sat, 01 Jan 2000 00:00:00 GMT", A), 400, false),
        (json("POST /v3/lease/grant", "If-Match: \"1\"", "{}"), 400, false),
        (json("POST /v3/kv/range", "If-Match: \"1\"", A), 200, false),
        (json(PUT, "Content-Range: bytes 0-13/99", A), 400, false),
        (json(PUT, "Content-Encoding: gzip", A), 400, false),
        (json(PUT, "Content-Encoding: identity", A), 200, true),
        (json(PUT, "Grpc-Timeout: 1n", A), 504, false),
        (json(PUT, "Grpc-Timeout: -1S", A), 504, false),
        (json("POST /v3/lease/keepalive", "Grpc-Timeout: -1S", "{}"), 504, false),
        // etcd's gateway defines 0 as no deadline.
        (json(PUT, "Grpc-Timeout: 0S", A), 200, true),
        // Methods and parameters.
        (json("GET /v3/kv/put", "", A), 501, false),
        (json("HEAD /v3/kv/put", "", A), 501, false),
        (json("OPTIONS /v3/kv/put", "", A), 200, false),
        (json("GET /v3/kv/put?method=POST", "", A), 501, false),
        (json("GET /v3/kv/put", "X-HTTP-Method-Override: POST", A), 501, false),
        (json(PUT, "X-HTTP-Method-Override: GET", A), 400, false),
        (json("POST /v3/kv/put?method=GET", "", A), 400, false),
        (json("POST /v3/kv/put?lease=7", "", A), 400, false),
        (json("POST /v3beta/kv/put?prevExist=false", "", A), 400, false),
        (json("POST /v3/kv/put?pretty", "", A), 200, true),
        // Fields.
        (json(PUT, "", r#"{"key":"YQ==","valeu":"YQ=="}"#), 400, false),
        (json(PUT, "", r#"{"key":"YQ==","note":1,"Lease":7}"#), 400, false),
        (json(PUT, "", r#"{"key":"YQ==","ttl":7}"#), 400, false),
        (json(PUT, "", format!(r#"{{{many}"key":"YQ==","ttl":7}}"#)), 400, false),
        (json(DELETE, "", r#"{"key":"YQ==","mod_revision":1}"#), 400, false),
        (json(DELETE, "", r#"{"key":"AA==","range_end":"AA==","limit":1}"#), 400, false),
        (json("POST /v3/lease/grant", "", r#"{"ttl":60}"#), 400, false),
        (json(PUT, "", r#"{"key":"YQ==","note":1}"#), 200, true),
        (json(PUT, "", format!("{A}{A}")), 400, false),
        // In protobuf, a missing value is the empty value.
        (json(PUT, "", r#"{"key":"YQ==","value":null}"#), 200, true),
        // Conditions.
        (json(TXN, "", compare(r#""result":"GREATER""#)), 200, true),
        (json(TXN, "", compare(r#""result":"EQUAL""#)), 200, false),
        (json(TXN, "", compare(r#""result":"greater""#)), 400, false),
        (json(TXN, "", compare(r#""result":"GREATER","target":"SIZE""#)), 400, false),
        (json(TXN, "", compare(r#""result":9"#)), 400, false),
        (json(TXN, "", compare(r#""target":9"#)), 400, false),
        (json(TXN, "", format!(r#"{{"success":[{{"request_txn":{}}}]}}"#, compare(r#""result":9"#))), 400, false),
        (json(TXN, "", compare(r#""result":"GREATER","mod_revision":999"#)), 400, false),
        (json(TXN, "", txn(r#""when":[]"#)), 400, false),
        (json(TXN, "", txn(r#""comment":"x""#)), 200, true),
        // Files.
        (json(PUT, "", format!("\u{feff}{A}\r\n")), 200, true),
        (json(TXN, "", utf16(&format!("\u{feff}{}\r\n", compare(r#""result":"GREATER""#)))), 200, true),
        (json(PUT, "", utf16(A)), 400, false),
        // WebSocket.
        (json("GET /v3/kv/put?method=POST", UPGRADE, ""), 101, false),
        (json("GET /v3/kv/put?method=GET", UPGRADE, ""), 400, false),
        (json("GET /v3/kv/put", &format!("{UPGRADE}\r\nIf-None-Match: *"), ""), 400, false),
        (Call::Socket("/v3/kv/put", format!("\u{feff}{A}")), 0, true),
        (Call::Socket("/v3/kv/put", r#"{"key":"YQ==","leas":7}"#.into()), 3, false),
        (Call::Socket("/v3/kv/put", format!("{A}{A}")), 3, false),
        (Call::Socket("/v3/kv/txn", compare(r#""result":9"#)), 3, false),
        // gRPC.
        (Call::Grpc(grpc::PUT, "grpc-timeout: 1H", plain()), 0, true),
        (Call::Grpc(grpc::PUT, "grpc-timeout: 0n", plain()), 4, false),
        (Call::Grpc(grpc::PUT, "grpc-timeout: 1n", plain()), 4, false),
        (Call::Grpc(grpc::PUT, "grpc-timeout: soon", plain()), 3, false),
        (Call::Grpc(grpc::KEEP_ALIVE, "grpc-timeout: 0S", framed(0, b"")), 4, false),
        (Call::Grpc("GET /etcdserverpb.KV/Put", "", plain()), 13, false),
        (Call::Grpc("PUT /etcdserverpb.KV/Put", "", plain()), 13, false),
        (Call::Grpc(grpc::PUT, "", plain().repeat(2)), 3, false),
        (Call::Grpc(grpc::PUT, GZIP, plain()), 0, true),
        (Call::Grpc(grpc::PUT, GZIP, framed(1, &gzip(&message))), 0, true),
        (Call::Grpc(grpc::PUT, GZIP, framed(1, gzip(&message).split_last().unwrap().1)), 3, false),
        (Call::Grpc(grpc::PUT, GZIP, framed(2, &gzip(&message))), 3, false),
        (Call::Grpc(grpc::PUT, "", framed(1, &gzip(&message))), 3, false),
        (Call::Grpc(grpc::PUT, "grpc-encoding: snappy", plain()), 12, false),
        (grpc_txn(1, 0), 0, true),
        (grpc_txn(9, 0), 3, false),
        (grpc_txn(0, 9), 3, false),
    ]
}

async fn outcome(member: &Member, call: &Call) -> u16 {
    match call {
        Call::Json(line, headers, body) => {
            let headers = format!("Host: x\r\nContent-Length: {}\r\n{headers}", body.len());
            let mut client = member.connect().await;
            client
                .send(&[format!("{line} HTTP/1.1\r\n{}\r\n\r\n", headers.trim_end()).as_bytes(), body].concat())
                .await;
            status(&client.head().await)
        }
        Call::Socket(path, message) => {
            let mut socket = Socket::open(member, path).await;
            socket.send(message).await;
            let response: serde_json::Value = serde_json::from_str(&socket.text().await).unwrap();
            response["code"].as_u64().unwrap_or(0).try_into().unwrap()
        }
        Call::Grpc(line, header, body) => {
            let outcome = grpc::outcome(grpc::send(member, line, header, body.clone()).await).await;
            outcome["grpc-status"].to_str().unwrap().parse().unwrap()
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_that_limits_a_write_takes_effect_or_is_refused() {
    let member = Member::start().await;
    assert_eq!(member.post("/v3/kv/put", A).await.status, 200);
    for (row, (call, expected, changes)) in table().into_iter().enumerate() {
        let before = member.store().revision();
        let outcome = outcome(&member, &call).await;
        assert_eq!((outcome, member.store().revision() != before), (expected, changes), "row {row}: {call:?}");
    }
    member.stop().await;
}
