//! Tests of when unused space is reclaimed, and of the callers that request it.

use super::{
    checksums::{commit, compact},
    *,
};
use crate::store::disk::sim::SimDisk;

/// Creates a store in which most of the file is free, after a compaction removed all but one revision of each key.
pub(super) fn mostly_free(options: StoreOptions) -> (tempfile::TempDir, PathBuf, Store) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let (store, _) = open_with(&path, options);
    let value = "v".repeat(2_000);
    for n in 0..2_000 {
        put(&store, &format!("k{}", n % 50), &value);
    }
    store.end_entry(at(1));
    flush(&store).unwrap();
    let (done, result) = callback();
    store.compact(store.revision(), Some(done)).unwrap();
    store.end_entry(at(2));
    result.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap();
    (dir, path, store)
}

pub(super) fn large_steps() -> StoreOptions {
    StoreOptions { compaction_batch_revisions: 1_000, ..options() }
}

fn metric(store_metrics: &Metrics, name: &str) -> f64 {
    let text = String::from_utf8(store_metrics.render().unwrap()).unwrap();
    let line = text.lines().find(|line| line.starts_with(name)).unwrap();
    line.rsplit_once(' ').unwrap().1.parse().unwrap()
}

#[test]
fn concurrent_defragmentations_share_one_run() {
    let (_dir, _path, store) = mostly_free(large_steps());
    let before = store.db_size_bytes();
    let (sender, receiver) = mpsc::channel();
    for _ in 0..40 {
        let sender = sender.clone();
        store.defragment(Box::new(move |result| sender.send(result).unwrap()));
    }
    for _ in 0..40 {
        receiver.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap();
    }
    let after = store.db_size_bytes();
    let reserve_bytes = store.space().data(|data| data.reserve_bytes());
    assert!(after - reserve_bytes < before / 5, "{before} before, {after} after");
    assert!(after - reserve_bytes <= store.db_size_in_use_bytes() * 102 / 100 + (17 << 12));
    assert!(after >= store.db_size_in_use_bytes() + (1 << 20), "the reserve stays");
    let metrics = &store.shared().metrics;
    assert!(metric(metrics, "etcd_disk_backend_defrag_duration_seconds_count") <= 2.0);
    assert_eq!(metric(metrics, "etcd_disk_defrag_inflight"), 0.0);
    assert_eq!(metric(metrics, "revgate_reclaim_given_back_bytes_total"), (before - after) as f64);
    assert!(metric(metrics, "revgate_reclaim_pages_moved_total") > 0.0);
}

#[test]
fn a_defragmentation_moves_values_that_are_longer_than_the_free_runs() {
    for (deleted_bytes, kept_bytes, deleted_per_kept) in
        [(200_000, 1_000_000, 3), (70_000, 300_000, 1), (9_000, 30_000, 2)]
    {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimDisk::default());
        let (store, _) = open_on(Arc::new(disk.clone()), &dir.path().join("db"), large_steps()).unwrap();
        let (deleted, kept) = ("d".repeat(deleted_bytes), "k".repeat(kept_bytes));
        let names = || (0..12_000_000 / kept_bytes).flat_map(|round| (0..deleted_per_kept).map(move |n| (round, n)));
        for (round, number) in names() {
            put(&store, &format!("deleted/{round}/{number}"), &deleted);
            (number == 0).then(|| put(&store, &format!("kept/{round}"), &kept));
        }
        commit(&store);
        names().for_each(|(round, number)| _ = delete(&store, &format!("deleted/{round}/{number}")));
        compact(&store, store.revision()).unwrap();
        let hash = store.hash_keys(0).unwrap();
        disk.set_full(true);
        let (done, result) = callback();
        store.defragment(done);
        result.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap();
        let (size, in_use) = (store.db_size_bytes(), store.db_size_in_use_bytes());
        assert!(size < in_use * 105 / 100 + (2 << 20), "{in_use} of {size} bytes hold values of {kept_bytes}");
        assert_eq!(store.hash_keys(0).unwrap(), hash);
    }
}

#[test]
fn reclaims_a_large_free_share_automatically() {
    let reclaim = ReclaimOptions { free_percent: 20, free_bytes: 1 << 20 };
    let (_dir, path, store) = mostly_free(StoreOptions { reclaim, ..large_steps() });
    let hash = store.hash_keys(0).unwrap();
    let is_too_large = |store: &Store| {
        let reserve_bytes = store.space().data(|data| data.reserve_bytes());
        let free = store.db_size_bytes().saturating_sub(store.db_size_in_use_bytes() + reserve_bytes);
        free > reclaim.free_bytes && free * 100 > store.db_size_bytes() * reclaim.free_percent
    };
    // No defragmentation is requested. The store only gets a flush now and then.
    let deadline = std::time::Instant::now() + RESULT_WAIT_MAX;
    while is_too_large(&store) {
        assert!(std::time::Instant::now() < deadline, "{} bytes", store.db_size_bytes());
        flush(&store).unwrap();
        std::thread::yield_now();
    }
    assert!(store.db_size_bytes() - store.db_size_in_use_bytes() >= 1 << 20, "the reserve stays");
    assert_eq!(store.hash_keys(0).unwrap(), hash);
    store.close().unwrap();
    drop(store);
    assert_eq!(open(&path).0.hash_keys(0).unwrap(), hash);
}

/// The compaction pauses after its first step, which frees most of the file.
#[test]
fn does_not_reclaim_space_automatically_during_a_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let reclaim = ReclaimOptions { free_percent: 20, free_bytes: 1 << 20 };
    let resting = StoreOptions { reclaim, compaction_sleep: Duration::from_secs(3_600), ..large_steps() };
    let (store, _) = open_with(&path, resting.clone());
    let value = "v".repeat(2_000);
    for n in 0..3_000 {
        put(&store, &format!("k{}", n % 50), &value);
    }
    store.compact(store.revision(), None).unwrap();
    store.end_entry(at(1));
    flush(&store).unwrap();
    let is_mostly_free = |store: &Store| {
        let reserve_bytes = store.space().data(|data| data.reserve_bytes());
        let free = store.db_size_bytes().saturating_sub(store.db_size_in_use_bytes() + reserve_bytes);
        free > reclaim.free_bytes && free * 100 > store.db_size_bytes() * reclaim.free_percent
    };
    let deadline = std::time::Instant::now() + RESULT_WAIT_MAX;
    while !is_mostly_free(&store) {
        assert!(std::time::Instant::now() < deadline, "{} bytes", store.db_size_bytes());
        std::thread::yield_now();
    }
    // Each flush checks the free share of the file, and then lets other due work run.
    (0..100).for_each(|_| flush(&store).map(drop).unwrap());
    assert_eq!(store.compaction().unwrap().phase, CompactionPhase::File);
    assert_eq!(metric(&store.shared().metrics, "revgate_reclaim_pages_moved_total"), 0.0);
    store.close().unwrap();
    drop(store);

    let (store, _) = open_with(&path, StoreOptions { compaction_sleep: Duration::ZERO, ..resting });
    while is_mostly_free(&store) || store.compaction().is_some() {
        assert!(std::time::Instant::now() < deadline, "{} bytes", store.db_size_bytes());
        flush(&store).unwrap();
        std::thread::yield_now();
    }
    assert!(metric(&store.shared().metrics, "revgate_reclaim_pages_moved_total") > 0.0);
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn defragmentation_ends_although_a_snapshot_stays_open() {
    let (_dir, _path, store) = mostly_free(large_steps());
    let before = store.db_size_bytes();
    let snapshot = store.snapshot().unwrap();
    let (done, result) = callback();
    store.defragment(done);
    result.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap();
    assert!(store.db_size_bytes() >= snapshot.size_bytes(), "the snapshot keeps its pages");
    drop(snapshot);
    let (done, result) = callback();
    store.defragment(done);
    result.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap();
    assert!(store.db_size_bytes() < before / 5);
}

#[test]
fn closing_the_store_ends_a_defragmentation_without_data_loss() {
    let (_dir, path, store) = mostly_free(large_steps());
    let hash = store.hash_keys(0).unwrap();
    // The snapshot blocks the run, so that it is still in progress when the store is closed.
    let snapshot = store.snapshot().unwrap();
    let (done, result) = callback();
    store.defragment(done);
    store.close().unwrap();
    assert!(matches!(result.recv_timeout(RESULT_WAIT_MAX).unwrap(), Err(MvccError::Closed)));
    drop((snapshot, store));
    assert_eq!(open(&path).0.hash_keys(0).unwrap(), hash);
}

#[test]
fn closing_the_store_writes_the_list_of_free_pages() {
    let (_dir, path, store) = mostly_free(large_steps());
    store.close().unwrap();
    drop(store);
    let db = bolt::Db::open(Arc::new(RealDisk), &path, &bolt::Options { map_bytes_max: MAP_BYTES_MAX }).unwrap();
    assert!(db.has_stored_freelist());
    assert_eq!(db.check().unwrap().len(), 0);
    drop(db);
    // A store that is dropped without `close` does not write the list.
    let (store, _) = open(&path);
    put(&store, "k", "v");
    store.end_entry(at(3));
    flush(&store).unwrap();
    drop(store);
    let db = bolt::Db::open(Arc::new(RealDisk), &path, &bolt::Options { map_bytes_max: MAP_BYTES_MAX }).unwrap();
    assert!(!db.has_stored_freelist());
    assert_eq!(db.check().unwrap().len(), 0);
}

/// Each growth costs an allocation and a sync.
#[test]
fn a_growing_store_extends_its_file_in_steps() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(&dir.path().join("db"));
    let mut sizes = Vec::new();
    for n in 1..=100 {
        put(&store, &format!("k{n}"), &"v".repeat(10_000));
        store.end_entry(at(n));
        flush(&store).unwrap();
        sizes.push(store.db_size_bytes());
    }
    sizes.dedup();
    assert!((2..=6).contains(&sizes.len()), "{sizes:?}");
}
