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
    base::config::{ListenAddress, ListenUrl},
    cluster::consensus::Identity,
    store::{
        bolt::{self, Db},
        wal::Wal,
    },
};

fn config(data_dir: &Path) -> Settings {
    crate::base::clock::watchdog::arm();
    Settings {
        data_dir: data_dir.to_owned(),
        listen_client_urls: vec![ListenUrl {
            address: ListenAddress::Tcp("127.0.0.1:0".parse().expect("an address")),
            url: "http://127.0.0.1:0".into(),
        }],
        initial_cluster: [("default".into(), vec!["http://localhost:2380".into()])].into(),
        snapshot_count: 100,
        snapshot_catchup_entries: 10,
        wal_segment_bytes: 1 << 20,
        heartbeat_interval: Duration::from_millis(20),
        election_timeout: Duration::from_millis(200),
        connections_max: 100,
        compaction_sleep_interval: Duration::from_millis(10),
        warning_apply_duration: Duration::from_millis(100),
        drain_timeout: Duration::from_secs(5),
        ..crate::store::apply::fixture::config(1 << 30)
    }
}

fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir().expect("a directory")
}
