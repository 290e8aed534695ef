//! Tests of the steps `copy` and `move`, of the condition `unchanged_since`, and of long transactions.

use serde_json::{Value, json};

use super::harness::{Member, MemberOptions, REQUEST_BYTES_MAX};
use crate::{
    base::{
        error::ApiError,
        memory::{COPY_BYTES_MAX, COPY_KEYS_MAX},
        proto::{
            etcdserverpb::{Compare, RequestOp, TxnRequest, compare::TargetUnion, request_op::Request},
            revgatepb::UnchangedSince,
        },
    },
    store::apply::validate,
};

async fn send(member: &Member, headers: &str, txn: &Value) -> (u16, Value) {
    let response = member.connect().await.request("POST", "/kv", headers, &txn.to_string()).await;
    (response.status, serde_json::from_str(&response.body).unwrap())
}

async fn run(member: &Member, steps: Value) -> (u16, Value) {
    send(member, "", &json!({ "do": steps })).await
}

/// Puts keys in one transaction, and returns its revision.
async fn fill(member: &Member, keys: impl IntoIterator<Item = String>, value: &str) -> i64 {
    let (status, result) = run(member, keys.into_iter().map(|key| json!({"put": key, "value": value})).collect()).await;
    assert_eq!(status, 200, "{result}");
    result["revision"].as_i64().unwrap()
}

fn numbered(prefix: &str, count: u64) -> impl Iterator<Item = String> {
    (0..count).map(move |number| format!("{prefix}{number:05}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_steps_that_are_ambiguous_and_names_the_reason() {
    let member = Member::start().await;
    let revision = fill(&member, ["a/x", "a/s/x", "k"].map(String::from), "1").await;
    let copy = json!({"copy": "a/", "to": "b/"});
    for (steps, reason) in [
        (json!([{"copy": "a/", "to": "a/s/"}]), "inside the other"),
        (json!([{"move": "a/s/", "to": "a/"}]), "inside the other"),
        (json!([{"copy": "a/", "to": "a/", "replace": true}]), "the same"),
        (json!([{"copy": "k", "to": "b/"}]), "one is a folder"),
        (json!([{"copy": "a/", "to": "b"}]), "one is a folder"),
        (json!([{"copy": "a/"}]), "need a destination"),
        (json!([{"copy": "", "to": ""}]), "is empty"),
        (json!([{"copy": "a/", "to": "b/", "revision": 0}]), "at least 1"),
        (json!([{"copy": "a/", "to": "b/", "revision": null}]), "is null"),
        (json!([{"copy": "a/", "to": "b/", "except": null}]), "is null"),
        (json!([{"copy": "a/", "to": "b/", "revision": 99}]), "future revision"),
        (json!([{"copy": "a/", "to": "b/", "leases": "maybe"}]), "drop_ended"),
        (json!([{"copy": "a/", "to": "b/", "ttl": 5}]), "only a put"),
        (json!([{"copy": "k", "to": "l", "except": []}]), "is no folder"),
        (json!([{"copy": "a/", "to": "b/", "except": ["x", "s", "s.t"]}]), "'s/' without its slash"),
        (json!([{"copy": "a/", "move": "a/", "to": "b/"}]), "a step is one of"),
        (json!([{"copy": "a/", "delete": "k", "to": "b/"}]), "a step is one of"),
        (json!([{"move": "a/", "to": "b/", "revision": 2}]), "only a copy has"),
        (json!([{"delete": "a/", "except": ["x"]}]), "only a copy or a move"),
        (json!([{"put": "k", "value": "", "revision": 2}]), "only a copy or a move"),
        (json!([copy, {"put": "b/n", "value": ""}]), "'b/n' is written by two steps"),
        (json!([{"delete": "b/s/"}, copy]), "'b/s/' is written by two steps"),
        (json!([copy, {"copy": "k", "to": "b/k"}]), "'b/k' is written by two steps"),
        (json!([{"move": "a/", "to": "b/"}, {"add": "a/n", "value": 1}]), "'a/n' is written by two steps"),
        (json!([{"put": "a/n", "value": ""}, copy]), "'a/n' is written by one step, and is in the source"),
    ] {
        let (status, problem) = run(&member, steps.clone()).await;
        assert!(status == 400 && problem["detail"].as_str().unwrap().contains(reason), "{steps}: {problem}");
    }
    let guarded_by = |names: &[&str]| {
        let conditions = Value::from_iter(names.iter().map(|key| json!({"key": key, "unchanged_since": revision})));
        json!({"if": conditions, "do": [{"copy": "a/", "to": "a/", "revision": revision, "replace": true}]})
    };
    assert_eq!(send(&member, "", &guarded_by(&["a"])).await.0, 400);
    assert_eq!(send(&member, "", &guarded_by(&["a", "a/"])).await.0, 200);
    assert_eq!(member.store().revision(), revision);
    let (status, result) = run(&member, json!([copy, {"put": "a/n", "value": ""}, {"put": "b0", "value": ""}])).await;
    assert_eq!((status, &result["results"][0]), (200, &json!({"created": 2, "updated": 0, "deleted": 0})));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_up_to_the_limit_and_names_the_size_above_it() {
    let member = Member::start().await;
    fill(&member, numbered("a/", COPY_KEYS_MAX), "v").await;
    assert_eq!(run(&member, json!([{"copy": "a/", "to": "b/"}])).await.1["results"][0]["created"], COPY_KEYS_MAX);
    let small = fill(&member, ["k/x".into()], "v").await;
    let large = fill(&member, ["a/99999".into()], "v").await;
    let revision = fill(&member, ["other".into()], "").await;
    let long_name = format!("{}/", "n".repeat((COPY_BYTES_MAX / COPY_KEYS_MAX) as usize));
    let (keys, bytes) = (COPY_KEYS_MAX + 1, (COPY_KEYS_MAX + 1) * 8);
    for (steps, keys, bytes) in [
        (json!([{"move": "a/", "to": "c/"}]), keys, bytes),
        (json!([{"copy": "a/", "to": "c/", "revision": large}]), keys, bytes),
        (json!([{"copy": "k/", "to": "a/", "replace": true}]), keys, bytes),
        (json!([{"copy": "b/", "to": "c/"}, {"copy": "k/", "to": "d/"}]), keys, bytes - 4),
        (json!([{"copy": "b/", "to": long_name}]), COPY_KEYS_MAX, COPY_KEYS_MAX * (long_name.len() as u64 + 6)),
    ] {
        let (status, problem) = run(&member, steps).await;
        assert_eq!((status, &problem["keys"], &problem["bytes"]), (413, &json!(keys), &json!(bytes)), "{problem}");
        assert!(problem["detail"].as_str().unwrap().contains(&format!("may have {COPY_KEYS_MAX} keys")), "{problem}");
    }
    assert_eq!(member.store().revision(), revision);
    assert_eq!(run(&member, json!([{"copy": "a/", "to": "c/", "revision": small}])).await.0, 200);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_longer_name_cannot_make_a_key_larger_than_a_request() {
    let member = Member::start().await;
    fill(&member, ["a/x".into()], &"v".repeat(REQUEST_BYTES_MAX / 2)).await;
    let move_to = |name_bytes| json!([{"move": "a/", "to": format!("{}/", "n".repeat(name_bytes))}]);
    let (status, problem) = run(&member, move_to(REQUEST_BYTES_MAX / 2)).await;
    assert!(status == 413 && problem["detail"].as_str().unwrap().contains("shorter name"), "{problem}");
    assert_eq!(run(&member, move_to(REQUEST_BYTES_MAX / 2 - 2)).await.0, 200);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_has_more_steps_than_a_txn_of_etcd() {
    let member = Member::with(MemberOptions { request_bytes_max: 1 << 20, ..MemberOptions::default() }).await;
    assert_eq!(fill(&member, numbered("a/", 10_000), "v").await, 2);
    let (status, problem) = run(&member, numbered("a/", 10_001).map(|key| json!({"delete": key})).collect()).await;
    assert!(
        status == 400 && problem["detail"].as_str().unwrap().contains("10001 steps, but may have 10000"),
        "{problem}"
    );
    let except = Vec::from_iter(numbered("", 10_001));
    assert_eq!(run(&member, json!([{"copy": "a/", "to": "b/", "except": except}])).await.0, 400);
    assert_eq!(run(&member, vec![json!({"get": "a/"}); 200].into()).await.0, 413);
    let success = vec![json!({"request_range": {"key": "YQ=="}}); 129];
    assert_eq!(member.status_of("/v3/kv/txn", &json!({ "success": success }).to_string()).await, 400);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repetition_gets_the_first_result_after_the_folders_have_changed() {
    let member = Member::start().await;
    let reviewed = fill(&member, numbered("a/", 20).chain(["b/x".into()]), "v").await;
    fill(&member, numbered("many/", 20).chain(["one/x".into()]), "v").await;
    assert_eq!(run(&member, json!([{"put": "held/x", "value": "", "ttl": 600}])).await.0, 200);
    let unless_changed = |folder| json!({"if": [{"key": folder, "unchanged_since": reviewed}], "do": []});
    let cases = [
        (json!({"do": [{"copy": "a/", "to": "b/"}]}), 412),
        (json!({"do": [{"copy": "none/", "to": "c/"}]}), 404),
        (json!({"do": [{"copy": "held/", "to": "c/"}]}), 409),
        (json!({"do": [{"copy": "a/", "to": "c/", "revision": reviewed + 4}]}), 400),
        (unless_changed("one/"), 412),
        (unless_changed("many/"), 412),
        (json!({"do": [{"move": "a/", "to": "moved/"}, {"get": "moved/"}, {"get": "a/"}]}), 200),
    ];
    let mut first = Vec::new();
    for (key, (txn, status)) in cases.iter().enumerate() {
        first.push(send(&member, &format!("Idempotency-Key: {key}\r\n"), txn).await);
        assert_eq!(first[key].0, *status, "{txn}: {}", first[key].1);
    }
    assert_eq!(first[5].1["failed"].as_array().unwrap().len(), 10);
    let deletes = ["b/", "held/", "one/", "many/", "moved/"].map(|folder| json!({"delete": folder}));
    assert_eq!(run(&member, deletes.into()).await.0, 200);
    let revision = fill(&member, numbered("a/", COPY_KEYS_MAX + 1).chain(["none/x".into(), "many/0".into()]), "").await;
    for (key, (txn, _)) in cases.iter().enumerate() {
        assert_eq!(send(&member, &format!("Idempotency-Key: {key}\r\n"), txn).await, first[key], "{txn}");
    }
    assert_eq!(member.store().revision(), revision);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_succeed_while_other_clients_change_the_size_of_the_source() {
    let member = Member::start().await;
    fill(&member, ["a/x".into()], "").await;
    let write = async {
        for round in 0..150 {
            fill(&member, ["a/x".into()], &"v".repeat(round % 2 * 20_000)).await;
        }
    };
    let copy = async {
        for round in 0..150 {
            let (status, result) = run(&member, json!([{"copy": "a/", "to": format!("{round}/")}])).await;
            assert_eq!(status, 200, "{result}");
        }
    };
    tokio::join!(write, copy);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_counts_towards_the_rate_of_a_subfolder() {
    let member = Member::start().await;
    fill(&member, numbered("a/slow/", 100), "v").await;
    let quota = member.connect().await.request("PUT", "/quota/b/slow/", "", r#"{"writes_per_second":1}"#).await;
    assert_eq!(quota.status, 200, "{}", quota.body);
    assert_eq!(run(&member, json!([{"copy": "a/", "to": "b/"}])).await.0, 200);
    fill(&member, numbered("a/slow/", 100), "w").await;
    let (status, problem) = run(&member, json!([{"copy": "a/", "to": "b/", "replace": true}])).await;
    assert_eq!((status, &problem["limit"]), (507, &json!("rate")));
    assert_eq!(run(&member, json!([{"copy": "a/", "to": "c/"}])).await.0, 200);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moved_key_keeps_the_lease_of_its_ttl() {
    let member = Member::start().await;
    let lease = run(&member, json!([{"put": "a/x", "value": "", "ttl": 600}])).await.1["results"][0]["lease"].clone();
    assert_eq!(run(&member, json!([{"move": "a/", "to": "b/"}, {"get": "b/x"}])).await.1["results"][1]["lease"], lease);
    assert_eq!(member.status_of("/v3/lease/revoke", &json!({"ID": lease}).to_string()).await, 200);
    assert_eq!(member.get("/kv/b/x").await.status, 404);
    member.stop().await;
}

#[test]
fn the_api_of_etcd_refuses_the_steps_of_the_log() {
    let step = |request| vec![RequestOp { request: Some(request) }];
    let target_union = Some(TargetUnion::UnchangedSince(UnchangedSince::default()));
    let compare = vec![Compare { key: "a".into(), target_union, ..Compare::default() }];
    for txn in [
        TxnRequest { compare, ..TxnRequest::default() },
        TxnRequest { success: step(Request::RequestCopy(Box::default())), ..TxnRequest::default() },
        TxnRequest { failure: step(Request::RequestChangedKeys(Default::default())), ..TxnRequest::default() },
    ] {
        let nested = TxnRequest { failure: step(Request::RequestTxn(txn.clone())), ..TxnRequest::default() };
        for txn in [txn, nested] {
            assert!(matches!(validate::check_txn(&txn, 128), Err(ApiError::Malformed(_))), "{txn:?}");
        }
    }
}
