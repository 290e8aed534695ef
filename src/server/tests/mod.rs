//! Tests of members that start, serve and stop in this process, and of their parts.

mod crash;
mod etcd;
mod files;
mod first_start;
mod fuzz;
mod life;
mod sim;
mod unsynced;

use std::path::Path;

use super::{data_dir::DataDir, engine::open_files, *};
use crate::{
    bolt::{self, Db},
    config::{AUTH_TOKEN_TTL_DEFAULT, AuthTokens, AutoCompaction, ListenAddress, ListenUrl},
    consensus::Identity,
    wal::Wal,
};

fn config(data_dir: &Path) -> Config {
    crate::clock::watchdog::arm();
    Config {
        name: "default".into(),
        data_dir: data_dir.to_owned(),
        listen_client_urls: vec![ListenUrl {
            address: ListenAddress::Tcp("127.0.0.1:0".parse().expect("an address")),
            url: "http://127.0.0.1:0".into(),
        }],
        listen_metrics_urls: Vec::new(),
        transport: Default::default(),
        advertise_client_urls: Vec::new(),
        peers: Default::default(),
        initial_cluster: [("default".into(), vec!["http://localhost:2380".into()])].into(),
        initial_cluster_token: "etcd-cluster".into(),
        snapshot_count: 100,
        snapshot_catchup_entries: 10,
        wals_max: 5,
        wal_segment_bytes: 1 << 20,
        heartbeat_interval: Duration::from_millis(20),
        election_timeout: Duration::from_millis(200),
        quota_backend_bytes: 1 << 30,
        nospace_low_water_percent: Some(90),
        backend_batch_interval: Duration::from_millis(100),
        backend_batch_limit: 10_000,
        txn_ops_max: 128,
        request_bytes_max: 1_572_864,
        connections_max: 100,
        extensive_metrics: true,
        auto_compaction: AutoCompaction::Off,
        compaction_batch_limit: 1000,
        compaction_sleep_interval: Duration::from_millis(10),
        compaction_reads_wait: Duration::ZERO,
        reclaim_free_percent: 25,
        reclaim_free_bytes: 64 << 20,
        watch_progress_notify_interval: Duration::from_secs(600),
        warning_apply_duration: Duration::from_millis(100),
        request_log: Default::default(),
        tracing: None,
        auth_tokens: AuthTokens::Simple { ttl: AUTH_TOKEN_TTL_DEFAULT },
        bcrypt_cost: 4,
        drain_timeout: Duration::from_secs(5),
    }
}

fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir().expect("a directory")
}
