//! revgate: a durable key-value store with watches. It serves etcd v3's API as JSON over HTTP and WebSocket, and over
//! gRPC.
//!
//! `docs/internals/README.md` leads to the path of a request, crash safety and the design decisions.
//!
//! # Layers
//!
//! A module imports only from layers below its own. Modules of the same layer do not import each other, except that
//! `main` uses `cli` and `server`, and `cli` uses `server`. A test checks these rules (`tests/it/architecture.rs`).
//!
//! | layer | modules | responsibility |
//! | --- | --- | --- |
//! | 9 | `main`, [`cli`], [`server`] | command line and tools; start and shutdown of a member, offline work on its files |
//! | 8 | [`api`] | network API: connections, TLS, JSON over HTTP and WebSocket, gRPC, endpoints for operators |
//! | 7 | [`service`] | semantics of etcd's API, independent of the transport |
//! | 6 | [`consensus`], `backup`, `source` | replication with Raft: proposals, read index requests, leadership; objects of the continuous backup; client of a followed etcd |
//! | 5 | [`apply`] | replicated state machine: executes committed commands in log order |
//! | 4 | [`lease`], [`auth`], [`watch`], [`members`] | leases, users and roles, watches, members of the cluster |
//! | 3 | [`mvcc`] | keys and their history: index, reads at a revision, write transactions, compaction |
//! | 2 | [`wal`], [`bolt`] | write-ahead log; B+tree file in bbolt's format |
//! | 1 | [`disk`], `usage` | file operations of the storage engine; rules and counters for the use of prefixes |
//! | 0 | [`proto`], [`config`], [`error`], [`clock`], [`background`], [`metrics`], `memory`, `sha256`, `input`, `kubernetes` | protobuf messages, settings, client errors, time, low-priority threads, metrics, limits on memory, the hash of snapshots, parsers for text that people write, decoder for the objects of Kubernetes |
//!
//! Code below layer 6 is not `async`. Work that waits for the disk runs on separate threads.
//!
//! # Requests
//!
//! - **Write:** `api` decodes the request, and `service` validates it. `consensus` batches all waiting commands into
//!   one log entry, which `wal` syncs. `apply` then executes the commands, notifies `watch`, and responds. A background
//!   thread writes the changes to the B+tree file later.
//! - **Read:** `service` waits for a read index if the read is linearizable. `mvcc` finds the revision of each key in
//!   the index, and reads the values from memory or from the mapped file.
//! - **Watch:** `apply` passes changes to `watch`, which queues the events for each stream. A watch that falls behind
//!   reads the history until it has caught up.

pub mod api;
pub mod apply;
pub mod auth;
pub mod background;
mod backup;
pub mod bolt;
pub mod cli;
pub mod clock;
pub mod config;
pub mod consensus;
pub mod disk;
pub mod error;
mod input;
mod kubernetes;
pub mod lease;
pub mod members;
mod memory;
pub mod metrics;
pub mod mvcc;
pub mod proto;
pub mod server;
pub mod service;
mod sha256;
mod source;
mod usage;
pub mod wal;
pub mod watch;

/// The earlier name of [`api`].
#[doc(no_inline)]
pub use self::api as http;
#[cfg(fuzzing)]
#[doc(hidden)]
pub use self::kubernetes::fuzz::kubernetes_object as fuzz_kubernetes_object;
