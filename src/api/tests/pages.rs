//! Tests of reads in pages: their counts, and the initial state of a watch.

use serde_json::{Value, json};

use super::{harness::Member, sockets::Socket};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_client_that_asks_for_it_gets_no_count() {
    let member = Member::start().await;
    let mut client = member.connect().await;
    for key in ["a", "b", "c"] {
        client.request("PUT", &format!("/kv/{key}"), "", "").await;
    }
    let mut page = async |headers, field: &str, value: Value| {
        let request = json!({"key": "YQ==", "range_end": "eg==", "limit": 1, field: value});
        let body = client.request("POST", "/v3/kv/range", headers, &request.to_string()).await.body;
        serde_json::from_str::<Value>(&body).unwrap()
    };
    let hint = "revgate-hint: no-count\r\n";
    let (counted, uncounted) = (page("", "revision", 4.into()).await, page(hint, "revision", 4.into()).await);
    assert_eq!(
        (&counted["count"], &uncounted["count"], &uncounted["continue"]),
        (&"3".into(), &Value::Null, &Value::Null)
    );
    assert_eq!((&uncounted["kvs"], &uncounted["more"]), (&counted["kvs"], &true.into()));
    assert_eq!(page(hint, "continue", counted["continue"].clone()).await["count"], "3");
    assert_eq!(page(hint, "count_only", true.into()).await["count"], "3");
    drop(client);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compaction_during_the_initial_state_resets_it() {
    // The state exceeds the buffers of a connection, so the server waits for the client.
    const KEYS: usize = 600;
    let member = Member::start().await;
    let (mut client, value) = (member.connect().await, "v".repeat(50_000));
    for number in 0..KEYS {
        client.request("PUT", &format!("/kv/app/{number:03}"), "", &value).await;
    }
    let mut socket = Socket::open(&member, "/kv/app/?watch&initial").await;
    assert_eq!(socket.json().await["key"], "app/000");
    client.request("DELETE", "/kv/app/000", "", "").await;
    let revision = member.store().revision();
    assert_eq!(member.status_of("/v3/kv/compaction", &json!({"revision": revision}).to_string()).await, 200);
    let mut message = socket.json().await;
    while message["type"] == "put" {
        message = socket.json().await;
    }
    assert_eq!(message, json!({"type": "reset", "revision": revision, "more": true}));
    for number in 1..KEYS {
        assert_eq!(socket.json().await["key"], format!("app/{number:03}"));
    }
    assert_eq!(socket.json().await, json!({"type": "synced", "revision": revision}));
    drop((client, socket));
    member.stop().await;
}
