//! Kinds of random requests, each with its weight.

use bytes::Bytes;
use serde_json::{Value, json};

use super::{
    atoms::{Atoms, LARGE_VALUE_BYTES_MAX},
    messages::Messages,
};
use crate::support::base64;

/// A request and its kind.
#[derive(Clone)]
pub(super) struct Request {
    pub(super) kind: &'static str,
    pub(super) method: &'static str,
    pub(super) path: String,
    /// Additional header lines.
    pub(super) headers: String,
    pub(super) body: Bytes,
}

type Make = fn(&mut Messages) -> (String, Vec<u8>);

/// Kinds of requests, each with its name and weight. `REVGATE_RANDOM_WITHOUT` is a comma-separated list of kinds to
/// leave out.
const KINDS: &[(&str, u32, Make)] = &[
    ("any", 60, |messages| post(messages.any())),
    ("put", 30, |messages| post(put_wide(&mut messages.atoms))),
    ("large put", 15, put_large),
    ("list", 15, |messages| post(list(&mut messages.atoms))),
    ("txn", 30, |messages| post(("/v3/kv/txn".to_owned(), messages.txn()))),
    ("nesting", 2, nested),
    ("lease", 10, |messages| post(lease(&mut messages.atoms))),
    ("compaction", 2, |messages| post(compaction(&mut messages.atoms))),
    ("grant", 10, |messages| post(grant(&mut messages.atoms))),
    ("malformed", 5, malformed),
    ("operator", 5, |messages| (operator_path(&mut messages.atoms), Vec::new())),
];

/// Generator of the random requests of one client.
pub(super) struct Requests {
    pub(super) messages: Messages,
    kinds: Vec<(&'static str, u32, Make)>,
}

impl Requests {
    pub(super) fn new(random: fastrand::Rng) -> Requests {
        let kinds = KINDS.iter().copied().filter(|(name, ..)| is_on(name)).collect();
        Requests { messages: Messages::new(random), kinds }
    }

    pub(super) fn next(&mut self) -> Request {
        let total = self.kinds.iter().map(|(_, weight, _)| weight).sum::<u32>();
        let mut chosen = self.messages.atoms.random.u32(..total);
        let (kind, _, make) = *self
            .kinds
            .iter()
            .find(|(_, weight, _)| {
                let is_chosen = chosen < *weight;
                chosen = chosen.saturating_sub(*weight);
                is_chosen
            })
            .expect("the choice is below the sum of the weights");
        let (path, body) = make(&mut self.messages);
        let method = if kind == "operator" { "GET" } else { "POST" };
        let headers = if is_on("headers") { headers(&mut self.messages.atoms) } else { String::new() };
        Request { kind, method, path, headers, body: body.into() }
    }
}

/// Returns false if `REVGATE_RANDOM_WITHOUT` contains the kind.
pub(super) fn is_on(kind: &str) -> bool {
    std::env::var("REVGATE_RANDOM_WITHOUT").map_or(true, |without| without.split(',').all(|name| name != kind))
}

fn post((path, message): (String, Value)) -> (String, Vec<u8>) {
    (path, message.to_string().into_bytes())
}

fn put_wide(atoms: &mut Atoms) -> (String, Value) {
    let (key, value, lease) = (atoms.wide_key(), atoms.value(), atoms.lease());
    ("/v3/kv/put".to_owned(), json!({"key": base64(key), "value": base64(value), "lease": lease}))
}

/// Returns a put of a large value. It is written as text, because a debug build is too slow to build a JSON tree of
/// this size.
fn put_large(messages: &mut Messages) -> (String, Vec<u8>) {
    let atoms = &mut messages.atoms;
    let key = base64(atoms.large_key());
    let value = base64([atoms.random.u8(..); 3]).repeat(atoms.random.usize(100_000..LARGE_VALUE_BYTES_MAX) / 3);
    ("/v3/kv/put".to_owned(), format!(r#"{{"key":"{key}","value":"{value}"}}"#).into_bytes())
}

/// Returns a range request over the whole store, with any sort order.
fn list(atoms: &mut Atoms) -> (String, Value) {
    let mut message = json!({
        "key": "AA==",
        "range_end": "AA==",
        "sort_order": atoms.random.u8(..3),
        "sort_target": atoms.random.u8(..5),
        "keys_only": atoms.random.bool(),
        "revision": atoms.revision(),
    });
    if atoms.random.bool() {
        message["limit"] = json!(atoms.magnitude(1 << 17));
    }
    ("/v3/kv/range".to_owned(), message)
}

/// Returns a request that grants, reads or revokes a lease, or attaches a key to one. Leases live long enough to
/// collect keys.
fn lease(atoms: &mut Atoms) -> (String, Value) {
    let id = atoms.random.i64(1..=40);
    let (path, message) = match atoms.random.u32(..10) {
        0..4 => ("/v3/lease/grant", json!({"ID": id, "TTL": atoms.random.i64(1..3_600)})),
        4..6 => ("/v3/lease/timetolive", json!({"ID": id, "keys": true})),
        6 => ("/v3/lease/revoke", json!({"ID": id})),
        _ => ("/v3/kv/put", json!({"key": base64(atoms.wide_key()), "value": "YQ==", "lease": id})),
    };
    (path.to_owned(), message)
}

fn compaction(atoms: &mut Atoms) -> (String, Value) {
    let revision = atoms.revision - i64::try_from(atoms.magnitude(10_000)).unwrap();
    ("/v3/kv/compaction".to_owned(), json!({"revision": revision.to_string(), "physical": atoms.random.bool()}))
}

/// Returns a request that adds long permissions to one of a few accounts.
fn grant(atoms: &mut Atoms) -> (String, Value) {
    let account = format!("account {}", atoms.random.usize(..4));
    let (path, message) = match atoms.random.u32(..20) {
        0..3 => ("/v3/auth/role/add", json!({"name": account})),
        3 => ("/v3/auth/user/add", json!({"name": account, "options": {"no_password": true}})),
        4 => {
            let role = format!("account {}", atoms.random.usize(..4));
            ("/v3/auth/user/grant", json!({"user": account, "role": role}))
        }
        _ => {
            let mut key = atoms.random.u32(..).to_string();
            if atoms.one_in(10) {
                key.push_str(&atoms.long_text(100_000));
            }
            let permission = json!({"permType": "READWRITE", "key": base64(&key), "range_end": base64(key + "~")});
            ("/v3/auth/role/grant", json!({"name": account, "perm": permission}))
        }
    };
    (path.to_owned(), message)
}

/// Returns txns or lists that are nested far more deeply than a JSON tree could be.
fn nested(messages: &mut Messages) -> (String, Vec<u8>) {
    let levels = messages.atoms.magnitude(100_000);
    let (open, close) = match messages.atoms.random.u32(..4) {
        0 => ("[", "]"),
        1 => (r#"{"unknown":"#, "}"),
        2 => (r#"{"success":[{"request_txn":"#, "}]}"),
        _ => (r#"{"failure":[{"request_txn":"#, "}]}"),
    };
    let body = [open.repeat(levels), "{}".to_owned(), close.repeat(levels)].concat();
    let path = if messages.atoms.random.bool() { "/v3/kv/txn".to_owned() } else { messages.any().0 };
    (path, body.into_bytes())
}

/// Returns a message that is cut off or has trailing data. It is never a valid message with another meaning.
fn malformed(messages: &mut Messages) -> (String, Vec<u8>) {
    let (path, message) = messages.any();
    let mut body = message.to_string().into_bytes();
    match messages.atoms.random.u32(..4) {
        0 => body.truncate(messages.atoms.random.usize(..body.len())),
        1 => body.extend(b"}"),
        2 => {
            let at = messages.atoms.random.usize(..body.len());
            body.truncate(at);
            body.extend((0..64).map(|_| messages.atoms.random.u8(128..)));
        }
        _ => body = vec![messages.atoms.random.u8(..); messages.atoms.magnitude(3 << 20)],
    }
    (path, body)
}

/// Returns headers that change how a request is served, for a few requests.
fn headers(atoms: &mut Atoms) -> String {
    match atoms.random.u32(..100) {
        0..5 => "Accept-Encoding: gzip\r\n".to_owned(),
        5 => format!(
            "Grpc-Timeout: {}{}\r\n",
            atoms.random.u64(..),
            ["n", "u", "m", "S", "M", "H"][atoms.random.usize(..6)]
        ),
        6 => format!("Authorization: {}\r\n", atoms.long_text(100_000)),
        7 => format!("Content-Encoding: {}\r\n", ["gzip", "zstd", "br"][atoms.random.usize(..3)]),
        8 => "Expect: 100-continue\r\n".to_owned(),
        9 => "Connection: close\r\n".to_owned(),
        10 => "X: y\r\n".repeat(atoms.magnitude(2_000)),
        11 => format!("Traceparent: 00-{:032x}-{:016x}-01\r\n", atoms.random.u128(..), atoms.random.u64(..)),
        12 => "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: YQ==\r\n"
            .to_owned(),
        _ => String::new(),
    }
}

fn operator_path(atoms: &mut Atoms) -> String {
    let paths = [
        "/health",
        "/health?serializable=true",
        "/livez?verbose",
        "/readyz?verbose",
        "/readyz/data_corruption",
        "/version",
        "/metrics",
        "/debug/watchers",
        "/debug/pipeline",
        "/debug/cluster",
        "/migration",
        "/openapi.json",
        "/",
    ];
    if atoms.one_in(10) {
        // Requests for unknown paths must not take memory either.
        return format!("/{}", atoms.random.u64(..));
    }
    let path = paths[atoms.random.usize(..paths.len())];
    if atoms.one_in(10) { format!("{path}?{}", atoms.long_text(100_000)) } else { path.to_owned() }
}
