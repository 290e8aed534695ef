//! A state machine in a temporary directory, for tests of this module and of the layers above it.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::{
    path::Path,
    sync::{Arc, LazyLock},
    time::Duration,
};

use super::{Alarms, Applied, Applier, ApplyFatal, ReplicatedState};
use crate::{
    base::{
        clock::{Clock, SystemClock},
        config::{AUTH_TOKEN_TTL_DEFAULT, Settings},
        error::ApiError,
        metrics::Metrics,
        proto::{
            etcdserverpb as pb,
            revgatepb::{Command, Extension, RequestHeader, command::Request},
        },
    },
    store::{
        auth::{AuthStore, SimpleTokens, Tokens},
        bolt,
        disk::Disk,
        idempotency::IdempotencyTable,
        lease::{Lessor, StoredLeases},
        members::{Member, Members},
        mvcc::{LogPosition, MvccError, Store, StoreOptions, buckets},
        watch::{Hub, HubOptions},
    },
};

pub(crate) const MEMBER_ID: u64 = 0xa1;
pub(crate) const CLUSTER_ID: u64 = 0xc1;

/// Opens the state in `dir/db`. The store commits only on request, because `commit_interval` is an hour.
pub(crate) fn open_state(disk: Arc<dyn Disk>, dir: &Path, metrics: &Metrics) -> ReplicatedState {
    try_open_state(disk, dir, metrics).unwrap()
}

/// Opens the state on a disk that may fail.
pub(crate) fn try_open_state(disk: Arc<dyn Disk>, dir: &Path, metrics: &Metrics) -> Result<ReplicatedState, MvccError> {
    open_state_with_clock(disk, dir, Arc::new(SystemClock::new()), metrics)
}

pub(crate) fn open_state_with_clock(
    disk: Arc<dyn Disk>,
    dir: &Path,
    clock: Arc<dyn Clock>,
    metrics: &Metrics,
) -> Result<ReplicatedState, MvccError> {
    let options = bolt::Options { map_bytes_max: 1 << 30 };
    let db = bolt::Db::open(disk, &dir.join("db"), &options)?;
    let options = StoreOptions { commit_interval: Duration::from_secs(3600), ..StoreOptions::default() };
    let (store, restored) = Store::open(db, None, options, metrics)?;
    let lessor = Arc::new(Lessor::new(clock.clone()));
    let leases = StoredLeases::read(|bucket, visit| store.visit_pairs(bucket, visit))?.unwrap();
    lessor.replace(leases, || restored.lease_attachments);
    let alarms = Arc::new(Alarms::new());
    alarms.restore(&store.bucket_pairs(buckets::ALARM)?).unwrap();
    let member = Member {
        id: MEMBER_ID,
        name: "default".into(),
        peer_urls: vec!["http://localhost:2380".into()],
        client_urls: Vec::new(),
        is_learner: false,
    };
    let members = Arc::new(Members::new(CLUSTER_ID, MEMBER_ID, vec![member]));
    let options = HubOptions {
        stream_bytes_max: 1 << 20,
        borrowed_bytes_max: 0,
        progress_interval: Duration::from_secs(600),
        catch_up_revisions_max: 1000,
        catch_up_bytes_max: 1 << 20,
    };
    let auth = Arc::new(AuthStore::new(Tokens::Simple(SimpleTokens::new(clock.clone(), AUTH_TOKEN_TTL_DEFAULT))));
    let pairs = |bucket| store.bucket_pairs(bucket);
    auth.restore(&pairs(buckets::AUTH)?, &pairs(buckets::AUTH_USERS)?, &pairs(buckets::AUTH_ROLES)?).unwrap();
    let hub = Hub::start(store.clone(), options, Arc::new(SystemClock::new()), metrics);
    let idempotency = IdempotencyTable::read(|bucket, visit| store.visit_pairs(bucket, visit))?.unwrap();
    let idempotency = Arc::new(idempotency.into());
    Ok(ReplicatedState { store, lessor, idempotency, members, alarms, auth, hub })
}

/// Returns a configuration for tests, with a quota in bytes and mostly etcd's defaults.
pub(crate) fn config(quota_backend_bytes: i64) -> Settings {
    // Parsing the flags takes longer than most tests.
    static DEFAULTS: LazyLock<Settings> = LazyLock::new(|| Settings::from_flags(["--data-dir=unused"]).unwrap());
    Settings {
        listen_client_urls: Vec::new(),
        transport: Default::default(),
        peers: Default::default(),
        initial_cluster: [("default".into(), Vec::new())].into(),
        snapshot_count: 10_000,
        snapshot_catchup_entries: 5_000,
        wals_max: 5,
        wal_segment_bytes: 64_000_000,
        quota_backend_bytes,
        nospace_low_water_percent: Some(90),
        backend_batch_interval: Duration::from_millis(100),
        connections_max: 1024,
        is_connections_max_given: true,
        extensive_metrics: true,
        compaction_sleep_interval: Duration::ZERO,
        compaction_reads_wait: Duration::ZERO,
        reclaim_free_percent: 25,
        reclaim_free_bytes: 64 << 20,
        warning_apply_duration: Duration::from_secs(3600),
        request_log: Default::default(),
        bcrypt_cost: 4,
        drain_timeout: Duration::from_secs(1),
        ..DEFAULTS.clone()
    }
}

/// Returns a log command without a header.
pub(crate) fn command(request: Request) -> Command {
    Command { request: Some(request), ..Default::default() }
}

pub(crate) fn put(key: &str, value: &str) -> Request {
    Request::Put(pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() })
}

pub(crate) fn put_leased(key: &str, lease: i64) -> Request {
    Request::Put(pb::PutRequest { key: key.to_owned().into(), lease, ..Default::default() })
}

/// An applier with its own directory. Each call of `apply` adds one log entry.
pub(crate) struct Fixture {
    pub(crate) state: ReplicatedState,
    pub(crate) metrics: Metrics,
    applier: Applier,
    dir: tempfile::TempDir,
}

impl Fixture {
    pub(crate) fn new() -> Fixture {
        Fixture::open(tempfile::tempdir().unwrap())
    }

    fn open(dir: tempfile::TempDir) -> Fixture {
        let metrics = Metrics::new();
        let state = open_state(Arc::new(crate::store::disk::RealDisk), dir.path(), &metrics);
        let applier = Applier::new(state.clone(), &config(0), &metrics);
        Fixture { state, metrics, applier, dir }
    }

    /// Closes the store, which writes all changes, and opens the file again.
    pub(crate) fn reopen(self) -> Fixture {
        let Fixture { state, applier, dir, .. } = self;
        state.hub.close();
        state.store.close().unwrap();
        drop((state, applier));
        Fixture::open(dir)
    }

    pub(crate) fn position(&self) -> LogPosition {
        self.applier.position()
    }

    pub(crate) fn apply_at(&mut self, index: u64, requests: Vec<Request>) -> Vec<Result<Applied, ApiError>> {
        let commands: Vec<_> = requests.into_iter().map(command).collect();
        self.applier.apply(LogPosition { term: 1, index }, &commands, true).unwrap()
    }

    /// Applies commands as the next log entry.
    pub(crate) fn apply_commands(
        &mut self,
        commands: &[Command],
    ) -> Result<Vec<Result<Applied, ApiError>>, ApplyFatal> {
        let index = self.position().index + 1;
        self.applier.apply(LogPosition { term: 1, index }, commands, true)
    }

    /// Applies a command with an extension as the next log entry.
    pub(crate) fn apply_extended(&mut self, request: Request, extension: &Extension) -> Result<Applied, ApiError> {
        let extension = Some(Box::new(extension.clone()));
        self.apply_commands(&[Command { extension, ..command(request) }]).unwrap().remove(0)
    }

    /// Applies a command of a user that was identified at the given auth revision.
    pub(crate) fn apply_as(
        &mut self,
        username: &str,
        auth_revision: u64,
        request: Request,
    ) -> Result<Applied, ApiError> {
        let header = RequestHeader { id: 0, username: username.into(), auth_revision };
        let command = Command { header: Some(header), ..command(request) };
        self.apply_commands(&[command]).unwrap().remove(0)
    }

    pub(crate) fn apply(&mut self, request: Request) -> Result<Applied, ApiError> {
        self.apply_at(self.position().index + 1, vec![request]).remove(0)
    }

    /// Returns all existing pairs as `key=value`, separated by spaces.
    pub(crate) fn contents(&self) -> String {
        let query = super::range_query(&pb::RangeRequest {
            key: bytes::Bytes::from_static(&[0]),
            range_end: bytes::Bytes::from_static(&[0]),
            ..Default::default()
        });
        let mut cursor = self.state.store.range(&query).unwrap();
        let mut pairs = Vec::new();
        let mut visit = |kv: crate::store::mvcc::KeyValueRef<'_>| {
            pairs.push(format!("{}={}", String::from_utf8_lossy(kv.key), String::from_utf8_lossy(kv.value)));
        };
        while cursor.next_chunk(100, &mut visit).unwrap() {}
        pairs.join(" ")
    }
}
