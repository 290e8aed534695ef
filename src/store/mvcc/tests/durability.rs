//! Tests of what survives closing, a crash and an interrupted compaction.

use super::*;

#[test]
fn closing_writes_all_changes_and_dropping_only_flushed_ones() {
    let (_dir, path, store) = fresh();
    put(&store, "a", "1");
    store.end_entry(at(1));
    store.close().unwrap();
    assert!(matches!(flush(&store), Err(MvccError::Closed)));
    drop(store);

    let (store, restored) = open(&path);
    assert_eq!((restored.position, store.revision()), (at(1), 2));
    put(&store, "b", "2");
    store.end_entry(at(2));
    assert_eq!(flush(&store).unwrap(), at(2));
    put(&store, "c", "3");
    store.end_entry(at(3));
    drop(store);

    let (store, restored) = open(&path);
    assert_eq!((restored.position, store.revision()), (at(2), 3));
    assert_eq!(text(&store, 0).unwrap(), "a=1 b=2");
    assert_eq!(text(&store, 2).unwrap(), "a=1");
}

/// A follower can apply an entry before its own log holds it durably. A crash could then remove the entry from the log.
#[test]
fn the_file_is_never_ahead_of_the_log() {
    let (_dir, path, mut store) = fresh();
    let mut index = 0;
    for _ in 0..4 {
        store.set_durable_log_index(index);
        put(&store, "a", "1");
        store.end_entry(at(index + 1));
        let (done, written) = callback();
        store.flush(done);
        assert_eq!(store.durable_position().index, index, "the flush waits for the log");
        store.set_durable_log_index(index + 1);
        assert_eq!(written.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap(), at(index + 1));
        // The next entry is not in the log yet, so closing discards it.
        put(&store, "b", "2");
        store.end_entry(at(index + 2));
        store.close().unwrap();
        let restored;
        (store, restored) = open(&path);
        index += 1;
        assert_eq!(restored.position, at(index));
    }
}

#[test]
fn does_not_write_a_log_entry_in_progress() {
    let (_dir, path, store) = fresh();
    put(&store, "a", "1");
    store.end_entry(at(1));
    put(&store, "b", "2");
    store.stage(vec![BucketWrite { bucket: buckets::ALARM, key: Bytes::from_static(b"x"), value: Some(Bytes::new()) }]);
    assert_eq!(flush(&store).unwrap(), at(1));
    assert_eq!(store.bucket_pairs(buckets::ALARM).unwrap(), []);
    assert_eq!(text(&store, 0).unwrap(), "a=1 b=2");
    drop(store);
    let (store, restored) = open(&path);
    assert_eq!((restored.position, text(&store, 0).unwrap()), (at(1), "a=1".to_owned()));
}

#[test]
fn writes_the_same_buckets_and_metadata_as_etcd() {
    let (_dir, path, store) = fresh();
    put(&store, "k", "v");
    delete(&store, "k");
    let lease =
        BucketWrite { bucket: buckets::LEASE, key: Bytes::from_static(b"l"), value: Some(Bytes::from_static(b"x")) };
    store.stage(vec![lease.clone()]);
    store.end_entry(LogPosition { term: 3, index: 259 });
    flush(&store).unwrap();
    assert_eq!(store.bucket_pairs(buckets::LEASE).unwrap(), [(lease.key.clone(), lease.value.clone().unwrap())]);
    store.stage(vec![BucketWrite { value: None, ..lease }]);
    store.end_entry(LogPosition { term: 3, index: 260 });
    store.close().unwrap();
    drop(store);

    let db = bolt::Db::open(Arc::new(RealDisk), &path, &bolt::Options { map_bytes_max: MAP_BYTES_MAX }).unwrap();
    let tx = db.read().unwrap();
    for name in buckets::ALL {
        assert!(tx.bucket(name).unwrap().is_some(), "{}", name.escape_ascii());
    }
    assert_eq!(tx.bucket(buckets::LEASE).unwrap().unwrap().get(b"l").unwrap(), None);
    let meta = tx.bucket(buckets::META).unwrap().unwrap();
    assert_eq!(meta.get(b"consistent_index").unwrap(), Some(b"\0\0\0\0\0\0\x01\x04".as_slice()));
    assert_eq!(meta.get(b"term").unwrap(), Some(b"\0\0\0\0\0\0\0\x03".as_slice()));
    assert_eq!(meta.get(b"storageVersion").unwrap(), Some(STORAGE_VERSION.as_bytes()));
    let mut cursor = tx.bucket(buckets::KEY).unwrap().unwrap().cursor();
    let put =
        (b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0".as_slice(), b"\x0a\x01k\x10\x02\x18\x02\x20\x01\x2a\x01v".as_slice());
    let tombstone = (b"\0\0\0\0\0\0\0\x03_\0\0\0\0\0\0\0\0t".as_slice(), b"\x0a\x01k".as_slice());
    assert_eq!(cursor.first().unwrap(), Some(put));
    assert_eq!(cursor.next().unwrap(), Some(tombstone));
    assert_eq!(cursor.next().unwrap(), None);
}

#[test]
fn commits_at_the_limit_and_after_the_interval() {
    for options in [
        StoreOptions { commit_ops_max: 2, ..options() },
        StoreOptions { commit_interval: Duration::from_millis(1), ..options() },
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = open_with(&dir.path().join("db"), options);
        put(&store, "a", "1");
        put(&store, "b", "2");
        assert!(store.unwritten_bytes() > 0);
        store.end_entry(at(1));
        let deadline = std::time::Instant::now() + RESULT_WAIT_MAX;
        while store.durable_position() != at(1) {
            assert!(std::time::Instant::now() < deadline);
            std::thread::yield_now();
        }
        assert_eq!(store.unwritten_bytes(), 0);
    }
}

#[test]
fn writes_whole_entries_up_to_the_limit_in_one_commit() {
    const COMMIT_BYTES_MAX: u64 = 100_000;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let (store, _) = open_with(&path, StoreOptions { commit_bytes_max: COMMIT_BYTES_MAX, ..options() });
    let written_bytes = store.shared().metrics.backend_written_bytes.clone();
    let mut written_before = written_bytes.get();
    let value = "v".repeat(10_000);
    for index in 1..=100 {
        put(&store, &format!("k{index}"), &value);
        store.end_entry(at(index));
    }
    // A flush waits for all log entries, even if they take several commits.
    assert_eq!(flush(&store).unwrap(), at(100));
    assert_eq!(store.unwritten_bytes(), 0);
    let commits = store.shared().metrics.backend_commit.recent().count;
    assert!(commits >= 10, "{commits} commits of {} bytes", written_bytes.get() - written_before);

    // A record that many log entries change is written only once.
    written_before = written_bytes.get();
    let record = BucketWrite {
        bucket: buckets::AUTH_ROLES,
        key: Bytes::from_static(b"r"),
        value: Some(Bytes::from(vec![b'r'; COMMIT_BYTES_MAX as usize / 8])),
    };
    for index in 101..=500 {
        store.stage(vec![record.clone()]);
        store.end_entry(at(index));
        assert!(store.unwritten_bytes() < COMMIT_BYTES_MAX);
    }
    assert_eq!(flush(&store).unwrap(), at(500));
    assert!(written_bytes.get() - written_before < 2 * COMMIT_BYTES_MAX);
    store.close().unwrap();
    drop(store);
    let (store, restored) = open(&path);
    assert_eq!((restored.position, store.revision()), (at(500), 101));
}

#[test]
fn flush_positions_never_go_back() {
    let (_dir, _path, store) = fresh();
    let (sender, positions) = mpsc::channel();
    for index in 1..=50 {
        put(&store, "k", "v");
        store.end_entry(at(index));
        let sender = sender.clone();
        store.flush(Box::new(move |result| sender.send((index, result.unwrap())).unwrap()));
    }
    drop(sender);
    let mut last = LogPosition::default();
    for (asked_at, durable) in positions {
        assert!(durable >= last && durable >= at(asked_at), "{durable:?} after {last:?}, asked at {asked_at}");
        last = durable;
    }
    assert_eq!(last, at(50));
}

#[test]
fn restores_the_leases_of_existing_keys() {
    let (_dir, path, store) = fresh();
    put_leased(&store, "a", "", 1);
    put_leased(&store, "b", "", 2);
    put_leased(&store, "b", "", 0);
    put_leased(&store, "c", "", 3);
    delete(&store, "c");
    put_leased(&store, "d", "", 0);
    put_leased(&store, "d", "", 1);
    store.end_entry(at(1));
    store.close().unwrap();
    drop(store);
    let (_store, restored) = open(&path);
    assert_eq!(restored.lease_attachments, [(1, Bytes::from_static(b"a")), (1, Bytes::from_static(b"d"))]);
}

#[test]
fn a_compaction_deletes_revisions_from_the_file() {
    let (_dir, path, store) = fresh();
    for round in 0..20 {
        put(&store, "a", &round.to_string());
        put(&store, "b", "x");
        delete(&store, "b");
    }
    let (done, result) = callback();
    store.compact(61, Some(done)).unwrap();
    store.end_entry(at(9));
    assert_eq!(result.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap(), at(9));
    // The last put of a, and the tombstone of b at the compact revision.
    assert_eq!(stored_revisions(&store), [59, 61]);
    drop(store);
    let (store, _) = open(&path);
    assert_eq!((store.revision(), store.compact_revision()), (61, 61));
    assert!(matches!(text(&store, 60), Err(MvccError::Compacted { .. })));
    assert_eq!(text(&store, 61).unwrap(), "a=19");
}

#[test]
fn resumes_an_unfinished_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    // The compaction pauses for an hour after its first step of at most ten batches, so a crash leaves it unfinished.
    let (store, _) = open_with(&path, StoreOptions { compaction_sleep: Duration::from_secs(3_600), ..options() });
    for value in 0..60 {
        put(&store, "a", &value.to_string());
    }
    let (done, result) = callback();
    store.compact(55, Some(done)).unwrap();
    store.end_entry(at(1));
    let deadline = std::time::Instant::now() + RESULT_WAIT_MAX;
    while !matches!(stored_revisions(&store).first(), Some(5..=32)) {
        assert!(std::time::Instant::now() < deadline);
        std::thread::yield_now();
    }
    drop(store);
    assert!(matches!(result.recv_timeout(RESULT_WAIT_MAX).unwrap(), Err(MvccError::Closed)));

    let (store, _) = open(&path);
    assert_eq!(store.compact_revision(), 55);
    while stored_revisions(&store) != (55..=61).collect::<Vec<_>>() {
        assert!(std::time::Instant::now() < deadline);
        std::thread::yield_now();
    }
    let finished = Bytes::copy_from_slice(&Revision { main: 55, sub: 0 }.encode());
    while !store
        .bucket_pairs(buckets::META)
        .unwrap()
        .contains(&(Bytes::from_static(b"finishedCompactRev"), finished.clone()))
    {
        assert!(std::time::Instant::now() < deadline);
        std::thread::yield_now();
    }
}

#[test]
fn restores_the_revision_from_the_compaction_marks() {
    let (_dir, path, store) = fresh();
    put(&store, "a", "1");
    delete(&store, "a");
    put(&store, "b", "1");
    delete(&store, "b");
    // Only the tombstone at revision 5 remains, because it is at the compact revision.
    let (done, result) = callback();
    store.compact(5, Some(done)).unwrap();
    store.end_entry(at(1));
    result.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap();
    drop(store);
    let (store, _) = open(&path);
    assert_eq!(store.revision(), 5);
    assert_eq!(put(&store, "c", "1"), 6);
}

fn stored_revisions(store: &Store) -> Vec<i64> {
    let pairs = store.bucket_pairs(buckets::KEY).unwrap();
    pairs.iter().map(|(name, _)| Revision::decode(name).unwrap().0.main).collect()
}
