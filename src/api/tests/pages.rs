//! Tests of reads in pages: their tokens, links and counts, and the initial state of a watch.

use serde_json::{Value, json};

use super::{
    harness::{Member, header},
    sockets::Socket,
};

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_serializable_page_of_a_new_store_has_a_token() {
    let member = Member::start().await;
    let mut client = member.connect().await;
    for key in ["a", "b", "c"] {
        client.request("PUT", &format!("/kv/{key}"), "", "").await;
    }
    let mut page = async |serializable: bool, token: &Value| {
        let request =
            json!({"key": "YQ==", "range_end": "eg==", "limit": 1, "serializable": serializable, "continue": token});
        serde_json::from_str::<Value>(&client.request("POST", "/v3/kv/range", "", &request.to_string()).await.body)
            .unwrap()
    };
    let first = page(true, &json!("")).await;
    assert_eq!(page(true, &first["continue"]).await["kvs"][0]["key"], "Yg==");
    // This request creates the replicated key. Earlier tokens stay valid.
    let second = page(false, &first["continue"]).await;
    assert_eq!(page(true, &first["continue"]).await, second);
    let last = page(true, &second["continue"]).await;
    assert_eq!((&last["kvs"][0]["key"], &last["continue"]), (&json!("Yw=="), &Value::Null));
    drop(client);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_page_but_the_last_links_to_the_next_whatever_bytes_the_query_has() {
    let member = Member::start().await;
    let mut client = member.connect().await;
    for key in ["1", "2", "3", "3", "3"] {
        client.request("PUT", &format!("/kv/caf%C3%A9%7C/{key}"), "", "v").await;
    }
    let forms = ["", "&as=keys", "&as=map", "&as=values", "&as=ndjson", "&delimiter=/", "&match=**", "&contains=é"];
    let reads = ["&stale", "&stale&revision=4", "&stale&at=-0s", "&continue", ""];
    let lists = reads.iter().flat_map(|read| forms.map(|form| format!("?prefix=café|/{form}{read}")));
    for first in lists.chain(["?key=café|/3&history".into()]) {
        let (mut query, mut pages) = (Some(format!("{first}&limit=1")), 0);
        while let Some(current) = query {
            let page = client.request("GET", &format!("/kv{current}"), "", "").await;
            assert_eq!(page.status, 200, "{current}: {}", page.body);
            query =
                header(&page.head, "link").map(|link| link[1..].strip_suffix(">; rel=\"next\"").unwrap().to_owned());
            assert!(query.as_ref().is_none_or(|query| query.contains("=caf%C3%A9%7C/")), "{query:?}");
            if !first.contains("&as=") || first.contains("ndjson") {
                let last_line: Value = serde_json::from_str(page.body.lines().last().unwrap()).unwrap();
                assert_eq!(last_line["next"].as_str(), query.as_deref(), "{current}");
            }
            pages += 1;
        }
        assert_eq!(pages, 3, "{first}");
    }
    drop(client);
    member.stop().await;
}
