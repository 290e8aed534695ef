//! Tests of the key index that a large store saves at a clean stop.

use std::fs;

use serde_json::{Value, json};

use crate::support::{Server, base64};

/// Returns the keys, their leases and the hash of the history.
fn state(server: &Server) -> [Value; 3] {
    let mut client = server.client();
    let all = json!({"key": base64([0]), "range_end": base64([0]), "keys_only": true});
    [
        client.call("/v3/kv/range", &all)["kvs"].take(),
        client.call("/v3/lease/timetolive", &json!({"ID": 7, "keys": true}))["keys"].take(),
        client.call("/v3/maintenance/hashkv", &json!({}))["hash"].take(),
    ]
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn a_start_uses_the_index_of_the_last_clean_stop_and_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let (path, server) = (dir.path().join("member/key-index"), Server::start(dir.path()));
    let (mut client, value) = (server.client(), base64(vec![b'v'; 1 << 20]));
    client.call("/v3/lease/grant", &json!({"ID": 7, "TTL": 3_600}));
    for number in 0..66 {
        let (key, lease) = (base64(format!("key-{}", number % 50)), [0, 0, 7][number % 3]);
        client.call("/v3/kv/put", &json!({"key": key, "value": value, "lease": lease}));
    }
    let expected = state(&server);
    server.stop();
    let saved = fs::read(&path).unwrap();

    let server = Server::start(dir.path());
    assert!(server.output().contains("loaded the saved key index") && !path.exists(), "{}", server.output());
    assert_eq!(state(&server), expected);
    server.client().call("/v3/kv/deleterange", &json!({"key": base64("key-2")}));
    let expected = state(&server);
    server.stop();

    fs::write(&path, saved).unwrap();
    let server = Server::start(dir.path());
    assert!(server.output().contains("ignored the saved key index") && !path.exists(), "{}", server.output());
    assert_eq!(state(&server), expected);
}
