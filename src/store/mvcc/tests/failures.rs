//! Tests of disk errors. The store waits while the disk is full; any other error stops it permanently.

use super::*;
use crate::store::disk::sim::{Call, EIO, ENOSPC, Failure, Fault, SimDisk};

#[test]
fn waits_while_the_disk_is_full() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let disk = SimDisk::default();
    let options = StoreOptions { commit_interval: Duration::from_millis(1), ..options() };
    let (store, _) = open_on(Arc::new(disk.clone()), &path, options).unwrap();
    disk.set_full(true);
    let value = "v".repeat(1 << 20);
    put(&store, "a", &value);
    store.end_entry(at(1));
    let (done, result) = callback();
    store.flush(done);
    put(&store, "b", "2");
    store.end_entry(at(2));
    assert_eq!(store.get(b"a", 0).unwrap().unwrap().value, value);
    assert!(result.recv_timeout(Duration::from_millis(20)).is_err(), "nothing can be durable while the disk is full");
    assert_eq!(store.durable_position(), LogPosition::default());
    disk.set_full(false);
    assert!(result.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap() >= at(1));
    store.close().unwrap();
    drop(store);
    let (store, restored) = open(&path);
    assert_eq!(restored.position, at(2));
    assert_eq!(store.get(b"a", 0).unwrap().unwrap().value, value);
}

/// Puts 20 MiB, for which a full disk has no space, and then deletes and compacts the keys.
fn put_delete_and_compact(disk: &SimDisk, path: &Path, is_full: bool) -> KeysHash {
    const PUTS: u64 = 20;
    let options = StoreOptions { commit_interval: Duration::from_millis(1), commit_bytes_max: 4 << 20, ..options() };
    let (store, _) = open_on(Arc::new(disk.clone()), path, options).unwrap();
    put(&store, "kept", "1");
    store.end_entry(at(1));
    flush(&store).unwrap();
    // Wait until the reserve is allocated.
    wait_until(|| store.db_size_bytes() > 1 << 20);
    disk.set_full(is_full);
    let value = "v".repeat(1 << 20);
    for index in 2..2 + PUTS {
        put(&store, "k", &value);
        store.end_entry(at(index));
    }
    wait_until(|| store.space().data(|data| data.full_reason().is_some()) == is_full);
    put(&store, "kept", "2");
    delete(&store, "k");
    let (done, result) = callback();
    store.compact(store.revision(), Some(done)).unwrap();
    store.end_entry(at(100));
    result.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap();
    assert_eq!(store.unwritten_bytes(), 0);
    let hash = store.hash_keys(0).unwrap();
    drop(store);

    let (store, restored) = open(path);
    assert_eq!((restored.position, text(&store, 0).unwrap()), (at(100), "kept=2".to_owned()));
    assert_eq!(store.hash_keys(0).unwrap(), hash);
    hash
}

fn wait_until(mut condition: impl FnMut() -> bool) {
    let deadline = std::time::Instant::now() + RESULT_WAIT_MAX;
    while !condition() {
        assert!(std::time::Instant::now() < deadline);
        std::thread::yield_now();
    }
}

#[test]
fn deletes_and_compactions_free_space_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let on_full_disk = put_delete_and_compact(&SimDisk::default(), &dir.path().join("full"), true);
    assert_eq!(on_full_disk, put_delete_and_compact(&SimDisk::default(), &dir.path().join("other"), false));
}

#[test]
fn a_compaction_on_a_full_disk_keeps_every_second_value_of_any_size() {
    for (count, value_bytes) in [(8, 1_500_000), (40, 200_000), (200, 40_000), (2_000, 4_000)] {
        let (dir, disk) = (tempfile::tempdir().unwrap(), SimDisk::default());
        let options = StoreOptions { compaction_batch_revisions: 1_000, ..options() };
        let (store, _) = open_on(Arc::new(disk.clone()), &dir.path().join("db"), options).unwrap();
        let value = "v".repeat(value_bytes);
        (0..count).for_each(|number| _ = put(&store, &number.to_string(), &value));
        store.end_entry(at(1));
        flush(&store).unwrap();
        // The second flush waits for the allocation of the reserve.
        flush(&store).unwrap();
        disk.set_full(true);
        (0..count).step_by(2).for_each(|number| _ = delete(&store, &number.to_string()));
        let (done, result) = callback();
        store.compact(store.revision(), Some(done)).unwrap();
        store.end_entry(at(2));
        store.flush(Box::new(drop));
        assert!(matches!(result.recv_timeout(RESULT_WAIT_MAX), Ok(Ok(_))), "values of {value_bytes} bytes");
        for number in 0..count {
            let found = store.get(number.to_string().as_bytes(), 0).unwrap();
            assert_eq!(found.map(|pair| pair.value == value), (number % 2 == 1).then_some(true));
        }
    }
}

#[test]
fn a_failed_sync_is_fatal() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let disk = SimDisk::default();
    let (store, _) = open_on(Arc::new(disk.clone()), &path, options()).unwrap();
    let (sender, fatal) = mpsc::channel();
    store.on_fatal(Box::new(move |error| sender.send(error).unwrap()));
    put(&store, "a", "1");
    store.end_entry(at(1));
    disk.fail(Fault::every(&[Call::SyncData], Failure::Errno(EIO)));
    assert!(matches!(flush(&store), Err(MvccError::Bolt(_))));
    assert!(matches!(fatal.recv_timeout(RESULT_WAIT_MAX).unwrap(), MvccError::Bolt(_)));
    disk.heal();
    assert!(matches!(store.get(b"a", 0), Err(MvccError::Bolt(_))));
    assert!(matches!(text(&store, 0), Err(MvccError::Bolt(_))));
    assert!(matches!(changes(&store, 0), Err(MvccError::Bolt(_))));
    assert!(matches!(store.write().put(Bytes::from_static(b"b"), Bytes::new(), 0), Err(MvccError::Bolt(_))));
    assert!(matches!(flush(&store), Err(MvccError::Bolt(_))));
    assert!(matches!(store.close(), Err(MvccError::Bolt(_))));
}

/// A sync that fails for lack of space is as fatal as any other failed sync.
#[test]
fn a_sync_that_fails_on_a_full_disk_is_fatal() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SimDisk::default();
    let (store, _) = open_on(Arc::new(disk.clone()), &dir.path().join("db"), options()).unwrap();
    put(&store, "a", "1");
    store.end_entry(at(1));
    disk.fail(Fault::every(&[Call::SyncData], Failure::Errno(ENOSPC)));
    let error = flush(&store).unwrap_err().to_string();
    assert!(error.contains("syncing"), "the first failure is the reason, not what came of it: {error}");
    assert!(store.close().is_err());
}

#[test]
fn reports_the_first_of_several_damaged_records() {
    const RECORDS: i64 = 4_000;
    for damaged in [[100, 3_900], [3_000, 3_001], [2_000, 2_100]] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let db = bolt::Db::open(Arc::new(RealDisk), &path, &bolt::Options { map_bytes_max: MAP_BYTES_MAX }).unwrap();
        let mut tx = db.write().unwrap();
        tx.create_bucket_if_missing(buckets::KEY).unwrap();
        for main in 2..RECORDS {
            let kv = mvccpb::KeyValue {
                key: Bytes::from(format!("key{main}")),
                create_revision: main,
                mod_revision: main,
                version: 1,
                value: Bytes::from(vec![b'v'; 200]),
                lease: 0,
            };
            let mut encoded = prost::Message::encode_to_vec(&kv);
            if damaged.contains(&main) {
                encoded.pop();
            }
            tx.put(buckets::KEY, &Revision { main, sub: 0 }.encode(), &encoded).unwrap();
        }
        tx.commit().unwrap();
        let error = Store::open(db, None, options(), &Metrics::new()).unwrap_err().to_string();
        assert!(error.starts_with(&format!("damaged record at revision {}.0: ", damaged[0])), "{error}");
    }
}

#[test]
fn reports_a_damaged_record_when_opening() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let db = bolt::Db::open(Arc::new(RealDisk), &path, &bolt::Options { map_bytes_max: MAP_BYTES_MAX }).unwrap();
    let mut tx = db.write().unwrap();
    tx.create_bucket_if_missing(buckets::KEY).unwrap();
    tx.put(buckets::KEY, &Revision { main: 7, sub: 1 }.encode(), b"\x0a\x05k").unwrap();
    tx.commit().unwrap();
    let error = Store::open(db, None, options(), &Metrics::new()).unwrap_err();
    assert_eq!(error.to_string(), "damaged record at revision 7.1: a field is cut short (page 2)");
}
