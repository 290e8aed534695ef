//! The counted operations. They call private functions, so the library compiles them, as `testing::instructions`.

#![allow(clippy::unwrap_used, reason = "a benchmark stops at the first error")]

mod engine;
mod json;

use std::path::Path;

/// Prepares an operation, and runs it several times, each time in `counted`. Returns the number of repetitions.
pub type Operation = fn(&Path) -> u64;

/// The operations, with their names.
pub const OPERATIONS: [(&str, Operation); 12] = [
    ("json-read-put", json::read_put),
    ("json-read-range", json::read_range),
    ("json-read-txn", json::read_txn),
    ("json-write-range-of-500", json::write_range),
    ("json-write-event", json::write_event),
    ("apply-put", engine::apply_put),
    ("store-get", engine::store_get),
    ("index-look-up", engine::index_look_up),
    ("index-insert", engine::index_insert),
    ("bolt-get", engine::bolt_get),
    ("bolt-commit-of-1000", engine::bolt_commit),
    ("wal-encode-batch-of-64", engine::wal_encode),
];

/// Runs `work` and counts its instructions. valgrind finds this function by its name.
#[inline(never)]
fn counted<T>(mut work: impl FnMut() -> T) -> T {
    std::hint::black_box(work())
}
