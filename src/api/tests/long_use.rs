//! Tests of TTLs, counters and locks under repetition and contention.

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::harness::Member;
use crate::{
    base::metrics::Metrics,
    store::{apply::DELETED_KEYS_MAX, lease::LEASES_MAX},
};

/// Starts a member at the highest feature level.
pub(super) async fn start() -> Member {
    let member = Member::start().await;
    assert_eq!(member.status_of("/upgrade/finish", "").await, 200);
    member
}

/// Returns the status of a request, and its body as JSON or else as a string.
pub(super) async fn ask(member: &Member, method: &str, path: &str, body: &str) -> (u16, Value) {
    let response = member.connect().await.request(method, path, "", body).await;
    (response.status, serde_json::from_str(&response.body).unwrap_or(Value::String(response.body)))
}

pub(super) async fn leases(member: &Member) -> usize {
    ask(member, "POST", "/v3/lease/leases", "{}").await.1["leases"].as_array().map_or(0, Vec::len)
}

pub(super) fn used(metrics: &Metrics, limit: &str) -> i64 {
    metrics.limit_used.with_label_values(&[limit]).get()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_request_is_one_command() {
    let member = start().await;
    let steps = r#"{"do":[{"put":"a","value":"","ttl":60},{"add":"b","value":1,"ttl":"1m"}]}"#;
    for (method, path, body, status) in [
        ("PUT", "/kv/a?ttl=60", "", 201),
        ("POST", "/kv/n?add=1", "", 200),
        ("POST", "/kv/m?add=1&ttl=60", "", 200),
        ("POST", "/kv", steps, 200),
        ("PUT", "/lock/a?ttl=60", "", 200),
        ("PUT", "/lock/b?claim=x", "", 200),
    ] {
        let before = member.consensus.status().applied;
        assert_eq!(ask(&member, method, path, body).await.0, status, "{path}");
        assert_eq!(member.consensus.status().applied, before + 1, "{path}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_of_the_server_ends_with_its_last_key() {
    let member = start().await;
    for round in 0..30 {
        ask(&member, "PUT", &format!("/kv/status/{}?ttl=24h", round % 3), "up").await;
        ask(&member, "PUT", "/lock/job?ttl=24h", "").await;
        ask(&member, "DELETE", "/lock/job?force", "").await;
    }
    assert_eq!(member.connect().await.request("PUT", "/kv/none?ttl=9", "If-Match: *\r\n", "").await.status, 412);
    assert_eq!((leases(&member).await, used(&member.metrics, "leases")), (3, 3));
    assert_eq!((member.metrics.lease_granted.get(), member.metrics.lease_revoked.get()), (60, 57));
    ask(&member, "PUT", "/kv/status/0", "permanent").await;
    ask(&member, "DELETE", "/kv/status/?recursive", "").await;
    assert_eq!(leases(&member).await, 0);

    let lease = ask(&member, "PUT", "/kv/a?ttl=60", "").await.1["lease"].take();
    let attach = format!("/kv/b?lease={}", lease.as_str().unwrap());
    assert_eq!(ask(&member, "PUT", &attach, "").await.0, 201);
    ask(&member, "DELETE", "/kv/a", "").await;
    let moved = json!({"do": [{"delete": "b"}, {"put": "c", "value": "", "lease": lease}]});
    assert_eq!(ask(&member, "POST", "/kv", &moved.to_string()).await.0, 200);
    let renewed = ask(&member, "POST", "/v3/lease/keepalive", &json!({"ID": lease}).to_string()).await.1;
    assert_eq!(renewed["result"]["TTL"], "60");
    ask(&member, "DELETE", "/kv/c", "").await;
    assert_eq!(ask(&member, "PUT", &attach, "").await.0, 404);

    member.post("/v3/lease/grant", r#"{"ID":7,"TTL":60}"#).await;
    ask(&member, "PUT", "/kv/a?lease=7", "").await;
    ask(&member, "DELETE", "/kv/a", "").await;
    assert_eq!(leases(&member).await, 1, "a lease that a client has granted stays");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_additions_take_one_command_each() {
    let member = start().await;
    let before = member.metrics.proposal_batch_requests.get_sample_sum();
    let sums = join_all((0..50).map(|_| ask(&member, "POST", "/kv/visits?add=1", ""))).await;
    let mut sums = Vec::from_iter(sums.into_iter().map(|(_, sum)| sum.as_i64().unwrap()));
    sums.sort_unstable();
    assert_eq!(sums, Vec::from_iter(1..=50));
    assert_eq!(member.metrics.proposal_batch_requests.get_sample_sum() - before, 50.0);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_ttl_of_an_addition_applies_when_it_creates_the_key() {
    let member = start().await;
    let lease_of = async |key: &str| ask(&member, "GET", &format!("/kv/{key}?meta"), "").await.1["lease"].take();
    assert_eq!(ask(&member, "POST", "/kv/rate?add=2&ttl=60", "").await, (200, json!(2)));
    let first = lease_of("rate").await;
    assert_eq!(ask(&member, "POST", "/kv/rate?add=-5&ttl=9", "").await, (200, json!(-3)));
    ask(&member, "PUT", "/kv/total", " 7\n").await;
    assert_eq!(ask(&member, "POST", "/kv/total?add=1&ttl=9", "").await, (200, json!(8)));
    assert!(first.is_string());
    assert_eq!((lease_of("rate").await, lease_of("total").await, leases(&member).await), (first, Value::Null, 1));
    assert_eq!(ask(&member, "POST", "/kv/rate?renew&ttl=9", "").await.0, 400);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn steps_add_and_expire_together_or_not_at_all() {
    let member = start().await;
    let run = async |steps: Value| ask(&member, "POST", "/kv", &json!({"do": steps}).to_string()).await;
    let (_, done) = run(json!([{"put": "a", "value": "x", "ttl": 1}, {"add": "n", "value": "4"}, {"get": "a"}])).await;
    let lease = &done["results"][2]["lease"];
    assert_eq!(done["results"][0], json!({"lease": lease, "ttl": 2}));
    assert_eq!(done["results"][1], json!({"key": "n", "value": "4", "revision": 2, "created": 2, "version": 1}));
    run(json!([{"put": "a", "value": "x"}])).await;

    for (step, status) in [
        (json!({"add": "a", "value": 1}), 409),
        (json!({"add": "n", "value": i64::MAX}), 409),
        (json!({"add": "n", "value": 1.5}), 400),
        (json!({"add": "n"}), 400),
        (json!({"add": "n/", "value": 1}), 400),
        (json!({"add": "n", "value": 1, "lease": 7}), 400),
        (json!({"add": "new", "value": 1}), 400),
        (json!({"put": "n", "value": 1}), 400),
        (json!({"put": "n", "value": "", "ttl": null}), 400),
        (json!({"put": "n", "value": "", "ttl": 0}), 400),
        (json!({"put": "n", "value": "", "ttl": 9_000_000_001_i64}), 400),
        (json!({"put": "n", "value": "", "ttl": 9, "lease": 7}), 400),
        (json!({"delete": "n", "ttl": 9}), 400),
    ] {
        let (actual, problem) = run(json!([{"put": "new", "value": "", "ttl": 60}, step])).await;
        assert_eq!(actual, status, "{step}: {problem}");
        assert_eq!((member.store().revision(), leases(&member).await), (3, 0), "{step}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_keys_refuse_nothing() {
    let member = start().await;
    let batch = DELETED_KEYS_MAX as usize;
    for round in 0..25 {
        let puts = Vec::from_iter((0..batch).map(|n| json!({"put": format!("queue/{round}-{n}"), "value": ""})));
        assert_eq!(ask(&member, "POST", "/kv", &json!({"do": puts}).to_string()).await.0, 200);
        let take = json!({"if": [{"key": "queue/", "exists": true}], "do": [{"get": "queue/"}, {"delete": "queue/"}]});
        let (status, taken) = ask(&member, "POST", "/kv", &take.to_string()).await;
        assert_eq!((status, &taken["results"][1]["deleted"]), (200, &json!(batch)), "{taken}");
    }
    assert_eq!(ask(&member, "PUT", "/lock/queue?ttl=60", "").await.0, 200);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_continues_a_lock_and_equal_bodies_do_not() {
    let member = start().await;
    for query in ["ttl=60&", ""] {
        let path = format!("/lock/job?{query}claim=one");
        let first = ask(&member, "PUT", &path, "me").await;
        assert_eq!((first.0, first.1["ttl"].is_null()), (200, query.is_empty()));
        assert_eq!(ask(&member, "PUT", &path, "me").await, first);
        assert_eq!(ask(&member, "GET", "/lock/job", "").await.1["revision"], first.1["revision"]);
        for other in ["/lock/job?ttl=60", "/lock/job?ttl=60&claim=two"] {
            assert_eq!(ask(&member, "PUT", other, "me").await.0, 423, "{other}");
        }
        ask(&member, "DELETE", "/lock/job", "me").await;
        assert_eq!(leases(&member).await, 0);
    }
    for claim in ["", "%20", &"x".repeat(257)] {
        assert_eq!(ask(&member, "PUT", &format!("/lock/job?claim={claim}"), "").await.0, 400);
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_wait_keeps_its_place() {
    let member = start().await;
    let keys = async |count: i64| {
        while ask(&member, "GET", "/kv/job/", "").await.1["count"] != count {}
    };
    let wait = async |claim: &str| {
        let mut client = member.connect().await;
        let line = format!("PUT /lock/job?ttl=60&wait=60&claim={claim} HTTP/1.1");
        client.send(format!("{line}\r\nHost: x\r\nContent-Length: 1\r\n\r\n{claim}").as_bytes()).await;
        client
    };
    ask(&member, "PUT", "/lock/job", "").await;
    let mut first = wait("a").await;
    keys(2).await;
    let mut later = wait("b").await;
    keys(3).await;
    let mut repeated = wait("a").await;
    let replaced = first.answer().await;
    assert!(replaced.status == 409 && replaced.body.contains("\"replaced\""), "{}", replaced.body);
    for (client, holder) in [(&mut repeated, "a"), (&mut later, "b")] {
        ask(&member, "DELETE", "/lock/job?force", "").await;
        assert_eq!(client.answer().await.status, 200);
        assert_eq!(ask(&member, "GET", "/lock/job", "").await.1["holder"], holder);
    }
    assert_eq!(ask(&member, "PUT", "/lock/job?wait=50ms&claim=c", "c").await, (423, json!("b")));
    assert_eq!(leases(&member).await, 1);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_at_the_limit_of_leases_is_counted_and_writes_nothing() {
    let member = start().await;
    for round in 0..LEASES_MAX / 100 {
        let puts = Vec::from_iter((0..100).map(|n| json!({"put": format!("{round}/{n}"), "value": "", "ttl": 600})));
        assert_eq!(ask(&member, "POST", "/kv", &json!({"do": puts}).to_string()).await.0, 200);
    }
    assert_eq!(used(&member.metrics, "leases"), member.metrics.limit_max.with_label_values(&["leases"]).get());
    assert_eq!(ask(&member, "PUT", "/kv/a?ttl=9", "").await.0, 413);
    assert_eq!(member.metrics.limit_refusals.with_label_values(&["/kv/{key}", "leases"]).get(), 1);
    ask(&member, "DELETE", "/kv/0/0", "").await;
    assert_eq!(ask(&member, "PUT", "/kv/a?ttl=9", "").await.0, 201);
    member.stop().await;
}
