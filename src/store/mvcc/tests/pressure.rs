//! Tests of the space that a store frees when writes are about to stop.

use std::time::Instant;

use super::{
    checksums::{commit, compact},
    reclaim::{large_steps, mostly_free},
    *,
};

#[test]
fn only_an_urgent_compaction_ends_a_slow_read_early() {
    let (_dir, _path, store) = fresh();
    for key in ["a", "b", "c"] {
        put(&store, key, "old");
    }
    let mut cursor = store.range(&RangeQuery::all(everything())).unwrap();
    let (done, finished) = callback();
    store.compact(put(&store, "b", "new"), Some(done)).unwrap();
    commit(&store);
    assert!(finished.recv_timeout(Duration::from_millis(1_500)).is_err());
    assert!(cursor.next_chunk(1, &mut |_| {}).unwrap());
    store.set_compaction_urgent(true);
    finished.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap();
    assert!(matches!(cursor.next_chunk(1, &mut |_| {}), Err(MvccError::Compacted { .. })));
}

#[test]
fn free_pages_return_only_to_a_disk_that_lacks_space() {
    let (_dir, _path, store) = mostly_free(large_steps());
    let size = store.db_size_bytes();
    store.release_free_pages(size / 4, size / 8);
    flush(&store).unwrap();
    assert_eq!((store.reclaim(), store.db_size_bytes()), (None, size));
    store.release_free_pages(size / 4, 0);
    let deadline = Instant::now() + RESULT_WAIT_MAX;
    while store.db_size_bytes() > size / 2 {
        assert!(Instant::now() < deadline, "the file has not shrunk");
        flush(&store).unwrap();
    }
}

#[test]
fn pages_are_merged_once_after_a_compaction_has_thinned_them() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open_with(&dir.path().join("db"), large_steps());
    let merge = || {
        let deadline = Instant::now() + RESULT_WAIT_MAX;
        while store.is_sparse() {
            assert!(Instant::now() < deadline, "the file stays sparse");
            store.merge_sparse_pages();
            flush(&store).unwrap();
        }
    };
    for key in (0..4_000).chain((0..4_000).step_by(3)) {
        put(&store, &key.to_string(), &"v".repeat(200));
    }
    commit(&store);
    merge();
    compact(&store, store.revision()).unwrap();
    let thinned_bytes = store.used_bytes();
    merge();
    assert!(store.used_bytes() < thinned_bytes / 100 * 85, "{} of {thinned_bytes}", store.used_bytes());
    assert!(!store.merge_sparse_pages() && store.reclaim().is_none());
}

#[test]
fn a_snapshot_ends_only_if_it_keeps_the_last_free_pages() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open_with(&dir.path().join("db"), large_steps());
    (0..2_000).for_each(|_| _ = put(&store, "key", &"v".repeat(2_000)));
    commit(&store);
    let (snapshot, spare_bytes) = (store.snapshot().unwrap(), 3 << 20);
    compact(&store, store.revision()).unwrap();
    store.release_free_pages(spare_bytes, spare_bytes);
    assert!(snapshot.position().is_ok());
    store.release_free_pages(spare_bytes, 0);
    assert!(matches!(snapshot.position(), Err(MvccError::SnapshotEnded { .. })));
}
