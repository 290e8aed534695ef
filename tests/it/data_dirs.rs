//! The place of the log, restarts with outdated flags, and the resources that the files need.
//!
//! The tests with etcd's files are in `src/server/tests/etcd.rs`, and with a real etcd in the suite `etcd_files`.

mod address_space;
mod restarts;
mod wal_dir;

use std::path::Path;

use serde_json::json;

use crate::support::{Server, base64};

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn put(server: &Server, key: &str) {
    server.client().call("/v3/kv/put", &json!({"key": base64(key)}));
}

fn key_count(server: &Server) -> u64 {
    let all = server.client().call("/v3/kv/range", &json!({"key": "AA==", "range_end": "AA==", "count_only": true}));
    all["count"].as_str().map_or(0, |count| count.parse().unwrap())
}
