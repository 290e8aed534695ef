//! Integration tests: the module structure of the sources, and the behavior of the real binary.

#![allow(clippy::unwrap_used, missing_docs, reason = "tests")]

mod api;
mod architecture;
mod certificates;
mod cli;
mod cluster;
mod compaction;
mod config;
mod data_dirs;
mod decode;
mod deployments;
mod doctor;
mod embedded_client;
mod embedding;
mod extremes;
mod files;
mod front_ends;
mod full_disk;
mod full_history;
mod grpc;
mod harness;
mod kill;
mod limits;
mod locks;
mod logs;
mod pacing;
mod quotas;
mod random;
mod saved_index;
mod selections;
mod snapshot_streams;
mod space;
mod startup;
mod support;
mod times;
mod tls;
mod tls_errors;
mod usage;
mod watches;
