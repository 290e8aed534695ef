//! Opens the copies of an etcd that releases have written.

use serde_json::{Value, json};
use tokio::net::TcpSocket;

use crate::{
    store::{Store, list, texts},
    support::{base64, reserve_port},
};

/// Unpacks a copy, and points it at a port of the test, on which nothing listens yet.
fn unpack(commit: &str, name: &str) -> (Store, TcpSocket) {
    let (mut store, port) = (Store::unpack(commit, name), reserve_port(([127, 0, 0, 1], 0).into()));
    let flag = format!("--follow=http://{}", port.local_addr().unwrap());
    store.expected["members"]["default"].as_array_mut().unwrap().push(Value::from(flag));
    (store, port)
}

pub(crate) fn continues_to_follow(commit: &str) {
    let (store, port) = unpack(commit, "following");
    // Without its source, the member cannot hide a loss by copying again.
    let mut copy = store.start_member("default", &texts(&store.expected["members"]["default"]));
    list(&store.expected["offline"]).iter().for_each(|call| copy.compare(call, true));
    drop(copy);

    // revgate stands in for etcd. It has etcd's snapshot, and computes the same cluster id from the same flags.
    let (identity, url) = (texts(&store.expected["etcd"]), format!("http://{}", port.local_addr().unwrap()));
    store.run(&[&["snapshot", "restore", "etcd.db", "--keep-revision", "--data-dir=etcd"], &identity[..]].concat());
    let mut source = store.start_member("etcd", &[&["--listen-client-urls", &url], &identity[..]].concat());
    store.check();
    assert_eq!(source.call("/v3/kv/range", &json!({"key": base64("new")}))["count"], "1", "the forwarded write");
}

pub(crate) fn stays_independent_after_a_takeover(commit: &str) {
    let (store, _port) = unpack(commit, "taken_over");
    store.check();
}
