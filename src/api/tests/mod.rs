//! Tests of the API with a complete member and real connections.

#![allow(clippy::unwrap_used, reason = "tests")]

mod auth;
mod console;
mod copies;
mod copy_model;
mod decisions;
mod grpc;
mod harness;
mod held;
mod http2;
mod idempotency;
mod interop;
mod issuer;
mod limits;
mod long_reads;
mod long_use;
mod meter;
mod metrics_port;
mod migration;
pub(crate) mod openapi;
mod overload;
mod pages;
mod panics;
mod pipeline;
mod plain;
mod plain_keys;
mod plain_reads;
mod plain_responses;
mod plain_sockets;
mod ranges;
mod raw_requests;
mod routing;
mod selections;
mod shared_limits;
mod slow_clients;
mod sockets;
mod stream_warnings;
mod streams;
mod times;
mod tls;
mod traces;
mod transport;
mod txn_sockets;
