//! Operations of the storage engine: applying a put, the key index, the B+tree file, and log records.
//!
//! The files are real, but instructions in the kernel are not counted.

use std::{path::Path, sync::Arc, time::Duration};

use crate::{
    base::{
        clock::SystemClock,
        config::Settings,
        metrics::Metrics,
        proto::{
            etcdserverpb as pb,
            revgatepb::{Command, command::Request},
        },
    },
    store::{
        apply::{Alarms, Applier, ReplicatedState},
        auth::{AuthStore, SimpleTokens, Tokens},
        bolt,
        disk::RealDisk,
        lease::Lessor,
        members::{Member, Members},
        mvcc::{LogPosition, Store, StoreOptions},
        wal,
        watch::{Hub, HubOptions},
    },
};
use bytes::Bytes;

use super::counted;

const TIMES: u64 = 500;
/// Number of keys in the store before the measurement.
const KEYS: usize = 5_000;
const VALUE: &[u8] = &[b'v'; 256];
/// Interval that prevents automatic commits during the measurement.
const NEVER: Duration = Duration::from_secs(3600);
const BUCKET: &[u8] = b"key";

/// Returns a key of 32 bytes. Consecutive numbers give keys that are far apart in the sort order.
fn key(number: usize) -> Bytes {
    let mixed = (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    Bytes::from(format!("{mixed:016x}{number:016}"))
}

fn open_file(dir: &Path) -> bolt::Db {
    bolt::Db::open(Arc::new(RealDisk), &dir.join("db"), &bolt::Options { map_bytes_max: 1 << 30 }).unwrap()
}

/// Creates a store with [`KEYS`] keys.
fn store(dir: &Path, metrics: &Metrics) -> Store {
    let options = StoreOptions { commit_interval: NEVER, ..StoreOptions::default() };
    let (store, _) = Store::open(open_file(dir), None, options, metrics).unwrap();
    for number in 0..KEYS {
        let mut txn = store.write();
        txn.put(key(number), Bytes::from_static(VALUE), 0).unwrap();
        txn.end();
    }
    store
}

pub(super) fn apply_put(dir: &Path) -> u64 {
    let metrics = Metrics::new();
    let (store, clock) = (store(dir, &metrics), Arc::new(SystemClock::new()));
    let member = Member {
        id: 1,
        name: "default".into(),
        peer_urls: vec!["http://localhost:2380".into()],
        client_urls: Vec::new(),
        is_learner: false,
    };
    let hub = HubOptions {
        stream_bytes_max: 1 << 20,
        borrowed_bytes_max: 0,
        progress_interval: NEVER,
        catch_up_revisions_max: 1000,
        catch_up_bytes_max: 1 << 20,
    };
    let state = ReplicatedState {
        lessor: Arc::new(Lessor::new(clock.clone())),
        idempotency: Arc::default(),
        members: Arc::new(Members::new(1, 1, vec![member])),
        alarms: Arc::new(Alarms::new()),
        auth: Arc::new(AuthStore::new(Tokens::Simple(SimpleTokens::new(clock.clone(), NEVER)))),
        hub: Hub::start(store.clone(), hub, clock, &metrics),
        store,
    };
    let mut applier = Applier::new(state, &Settings::from_flags([""; 0]).unwrap(), &metrics);
    for number in 0..TIMES as usize {
        let put = pb::PutRequest { key: key(number), value: Bytes::from_static(VALUE), ..Default::default() };
        let command = [Command { request: Some(Request::Put(put)), ..Default::default() }];
        let position = LogPosition { term: 1, index: number as u64 + 1 };
        let outcomes = counted(|| applier.apply(position, &command, true)).unwrap();
        assert!(outcomes[0].is_ok());
    }
    TIMES
}

pub(super) fn store_get(dir: &Path) -> u64 {
    let store = store(dir, &Metrics::new());
    for number in 0..TIMES as usize {
        let key = key(number);
        assert!(counted(|| store.get(&key, 0)).unwrap().is_some());
    }
    TIMES
}

pub(super) fn index_look_up(dir: &Path) -> u64 {
    let store = store(dir, &Metrics::new());
    let txn = store.write();
    for number in 0..TIMES as usize {
        let key = key(number);
        assert!(counted(|| txn.key_meta(&key)).is_some());
    }
    TIMES
}

/// Puts new keys. The count also includes work other than the insertion into the index.
pub(super) fn index_insert(dir: &Path) -> u64 {
    let store = store(dir, &Metrics::new());
    for number in KEYS..KEYS + TIMES as usize {
        let key = key(number);
        counted(|| {
            let mut txn = store.write();
            txn.put(key.clone(), Bytes::from_static(VALUE), 0).unwrap();
            txn.end()
        });
    }
    TIMES
}

/// Writes revisions, as the backend does, and commits.
fn commit(db: &bolt::Db, revisions: std::ops::Range<u64>) {
    let mut tx = db.write().unwrap();
    tx.create_bucket_if_missing(BUCKET).unwrap();
    tx.set_fill_percent(BUCKET, 0.9).unwrap();
    for revision in revisions {
        tx.put(BUCKET, &revision_key(revision), VALUE).unwrap();
    }
    tx.commit().unwrap();
}

fn revision_key(revision: u64) -> [u8; 17] {
    let mut key = [0; 17];
    key[..8].copy_from_slice(&revision.to_be_bytes());
    key[8] = b'_';
    key
}

pub(super) fn bolt_get(dir: &Path) -> u64 {
    let db = open_file(dir);
    commit(&db, 0..KEYS as u64);
    let read = db.read().unwrap();
    let bucket = read.bucket(BUCKET).unwrap().unwrap();
    for number in 0..TIMES {
        let key = revision_key(number * 7 % KEYS as u64);
        assert!(counted(|| bucket.get(&key)).unwrap().is_some());
    }
    TIMES
}

pub(super) fn bolt_commit(dir: &Path) -> u64 {
    const TIMES: u64 = 5;
    const PUTS: u64 = 1_000;
    let db = open_file(dir);
    commit(&db, 0..PUTS);
    for time in 1..=TIMES {
        counted(|| commit(&db, time * PUTS..(time + 1) * PUTS));
    }
    TIMES
}

pub(super) fn wal_encode(_: &Path) -> u64 {
    const TIMES: u64 = 50;
    const RECORDS: u64 = 64;
    // The instruction count of the checksum depends on the alignment of the data. Heap memory always has the same
    // alignment, but the alignment of a static differs between builds.
    let data = Bytes::copy_from_slice(VALUE);
    let entry = |index| wal::LogEntry { index, term: 2, kind: 0, data: data.clone() };
    let records: Vec<wal::LogRecord> = (1..=RECORDS).map(|index| wal::LogRecord::Entry(entry(index))).collect();
    for _ in 0..TIMES {
        assert!(counted(|| wal::encode(&records)).len() > RECORDS as usize * VALUE.len());
    }
    TIMES
}
