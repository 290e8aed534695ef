//! Tests of defragmentation, hashes and progress reports.

use std::{
    sync::atomic::{AtomicBool, AtomicI64, Ordering},
    thread,
};

use super::*;

fn seal(store: &Store, index: u64) {
    store.end_entry(LogPosition { term: 1, index });
}

fn wait(ask: impl FnOnce(Callback)) -> Result<LogPosition, MvccError> {
    let (sender, receiver) = mpsc::channel();
    ask(Box::new(move |result| sender.send(result).unwrap()));
    receiver.recv_timeout(RESULT_WAIT_MAX).unwrap()
}

fn compact(store: &Store, revision: i64, index: u64) {
    wait(|done| {
        store.compact(revision, Some(done)).unwrap();
        seal(store, index);
    })
    .unwrap();
}

#[test]
fn defragmentation_shrinks_the_file_and_keeps_all_data() {
    let (_dir, path, store) = fresh();
    let value = "v".repeat(500);
    for n in 0..5_000 {
        put(&store, &format!("k{:04}", n % 400), &value);
    }
    seal(&store, 1);
    wait(|done| store.flush(done)).unwrap();
    compact(&store, store.revision(), 2);
    let (before, hash) = (store.db_size_bytes(), store.hash_keys(0).unwrap());

    wait(|done| store.defragment(done)).unwrap();
    assert!(store.db_size_bytes() < before / 3, "{} of {before}", store.db_size_bytes());
    assert_eq!(store.hash_keys(0).unwrap(), hash);
    put(&store, "after", "1");
    seal(&store, 3);
    wait(|done| store.flush(done)).unwrap();
    let hash = store.hash_keys(0).unwrap();
    store.close().unwrap();
    drop(store);

    let (store, restored) = open(&path);
    assert_eq!(restored.position, LogPosition { term: 1, index: 3 });
    assert_eq!(store.hash_keys(0).unwrap(), hash);
    assert_eq!(store.get(b"after", 0).unwrap().unwrap().value, "1");
}

/// Deletes every second key. The remaining ones are joined into fewer pages, and the space counts as free immediately.
#[test]
fn a_compaction_reduces_the_used_space() {
    let (_dir, _path, store) = fresh();
    for n in 0..4_000 {
        put(&store, &format!("k{n:04}"), &"v".repeat(300));
    }
    seal(&store, 1);
    wait(|done| store.flush(done)).unwrap();
    let before = store.used_bytes();
    for n in (0..4_000).step_by(2) {
        delete(&store, &format!("k{n:04}"));
    }
    put(&store, "last", "");
    compact(&store, store.revision(), 2);
    let after = store.used_bytes();
    assert!(after < before * 7 / 10, "{after} of {before} bytes are in use with half the keys");
    assert_eq!(after, store.db_size_in_use_bytes(), "all is written");
}

#[test]
fn reads_and_writes_continue_during_a_defragmentation() {
    crate::base::clock::watchdog::arm();
    let (_dir, path, store) = fresh();
    for n in 0..3_000 {
        put(&store, &format!("fill{n}"), &"x".repeat(300));
    }
    seal(&store, 1);
    wait(|done| store.flush(done)).unwrap();
    let (over, written) = (AtomicBool::new(false), AtomicI64::new(-1));
    let mut rounds = 0;
    thread::scope(|scope| {
        scope.spawn(|| {
            // Act as the apply loop, and write ascending numbers to one key.
            for n in 0_i64.. {
                put(&store, "number", &n.to_string());
                seal(&store, 2 + n as u64);
                written.store(n, Ordering::SeqCst);
                if over.load(Ordering::SeqCst) {
                    break;
                }
            }
        });
        scope.spawn(|| {
            while !over.load(Ordering::SeqCst) {
                let at_least = written.load(Ordering::SeqCst);
                if at_least >= 0 {
                    let found = store.get(b"number", 0).unwrap().unwrap();
                    let found: i64 = std::str::from_utf8(&found.value).unwrap().parse().unwrap();
                    assert!(found >= at_least, "read {found} after {at_least} was written");
                }
                assert_eq!(store.get(b"fill17", 0).unwrap().unwrap().value.len(), 300);
            }
        });
        while rounds < 5 {
            // Request two runs at the same time. Both callbacks must be called.
            let (sender, receiver) = mpsc::channel();
            for _ in 0..2 {
                let sender = sender.clone();
                store.defragment(Box::new(move |result| sender.send(result).unwrap()));
            }
            wait(|done| store.flush(done)).unwrap();
            for _ in 0..2 {
                receiver.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap();
            }
            rounds += 1;
        }
        over.store(true, Ordering::SeqCst);
    });
    let last = written.load(Ordering::SeqCst);
    wait(|done| store.flush(done)).unwrap();
    let hash = store.hash_keys(0).unwrap();
    store.close().unwrap();
    drop(store);
    let (store, restored) = open(&path);
    assert_eq!(restored.position.index, 2 + last as u64);
    assert_eq!(store.get(b"number", 0).unwrap().unwrap().value, last.to_string());
    assert_eq!(store.hash_keys(0).unwrap(), hash);
}

#[test]
fn hashes_keys_like_etcd() {
    let (_dir, _path, store) = fresh();
    let nothing = store.hash_keys(0).unwrap();
    // Results of etcd 3.7.3 for an empty history, and for a single put of foo=bar.
    assert_eq!(nothing, KeysHash { hash: 1_084_519_789, compact_revision: -1, revision: 1, store_revision: 1 });
    put(&store, "foo", "bar");
    let one = KeysHash { hash: 3_305_255_506, compact_revision: -1, revision: 2, store_revision: 2 };
    assert_eq!(store.hash_keys(0).unwrap(), one, "from memory");
    seal(&store, 1);
    wait(|done| store.flush(done)).unwrap();
    assert_eq!(store.hash_keys(2).unwrap(), one, "from the file");
    assert_eq!(store.hash_keys(-9).unwrap(), KeysHash { hash: 1_084_519_789, revision: -9, ..one });
    assert!(matches!(store.hash_keys(3), Err(MvccError::Future { .. })));
}

/// Compares the hashes of all revisions from the compact revision on, before, during and after the deletions.
#[test]
fn hashes_do_not_depend_on_the_progress_of_commits_and_compactions() {
    let (_dir, path, store) = fresh();
    for n in 0..40 {
        put(&store, &format!("k{}", n % 7), &n.to_string());
        if n % 5 == 0 {
            delete(&store, &format!("k{}", (n + 3) % 7));
        }
    }
    let last = store.revision();
    let compacted = last - 20;
    // Reads are refused from now on, but nothing is in the file yet.
    store.compact(compacted, None).unwrap();
    let in_memory: Vec<_> = (compacted..=last).map(|at| store.hash_keys(at).unwrap()).collect();
    assert!(matches!(store.hash_keys(compacted - 1), Err(MvccError::Compacted { .. })));
    seal(&store, 1);
    wait(|done| store.flush(done)).unwrap();
    let during: Vec<_> = (compacted..=last).map(|at| store.hash_keys(at).unwrap()).collect();
    store.close().unwrap();
    drop(store);
    let (store, _) = open(&path);
    compact(&store, compacted + 1, 2);
    compact(&store, compacted + 2, 3);
    assert_eq!(in_memory, during);
    let hashes = |store: &Store| (compacted + 2..=last).map(|at| store.hash_keys(at).unwrap()).collect::<Vec<_>>();
    let after = hashes(&store);
    store.close().unwrap();
    drop(store);
    assert_eq!(hashes(&open(&path).0), after);
}

#[test]
fn refuses_a_file_with_a_newer_storage_version() {
    let (_dir, path, store) = fresh();
    store.close().unwrap();
    drop(store);
    let db = bolt::Db::open(Arc::new(RealDisk), &path, &bolt::Options { map_bytes_max: MAP_BYTES_MAX }).unwrap();
    for (version, taken) in [("3.8.0", false), ("4.0.0", false), ("3.5.0", true), ("3.6.0", true)] {
        let mut tx = db.write().unwrap();
        tx.put(buckets::META, b"storageVersion", version.as_bytes()).unwrap();
        tx.commit().unwrap();
        assert_eq!(super::super::restore::prepare(&db).is_ok(), taken, "{version}");
        if taken {
            let tx = db.read().unwrap();
            let stored = tx.bucket(buckets::META).unwrap().unwrap().get(b"storageVersion").unwrap();
            assert_eq!(stored, Some(STORAGE_VERSION.as_bytes()));
        }
    }
}

/// A compaction reports that it waits for a range read below its revision. It finishes after the read has ended.
#[test]
fn reports_the_progress_of_a_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let db =
        bolt::Db::open(Arc::new(RealDisk), &dir.path().join("db"), &bolt::Options { map_bytes_max: MAP_BYTES_MAX });
    let metrics = Metrics::new();
    let (store, _) = Store::open(db.unwrap(), None, options(), &metrics).unwrap();
    for n in 0..10 {
        put(&store, "a", &n.to_string());
    }
    let list = store.range(&RangeQuery::all(KeyRange::Single(Bytes::from_static(b"a")))).unwrap();
    put(&store, "a", "last");
    assert_eq!((store.compaction(), metrics.compaction_running.get()), (None, 0));
    let (done, finished) = callback();
    let target = store.revision();
    store.compact(target, Some(done)).unwrap();
    seal(&store, 1);
    flush(&store).unwrap();
    let progress = store.compaction().unwrap();
    assert_eq!((progress.phase, progress.done_revision), (CompactionPhase::Reads, 0));
    assert_eq!((progress.target_revision, progress.waiting), (target, 0));
    assert_eq!((metrics.compaction_running.get(), metrics.compaction_target_revision.get()), (1, target));
    let open = store.open_reads(1);
    assert_eq!((open.total, open.oldest[0].kind, open.oldest[0].revision), (1, ReadKind::Range, target - 1));

    drop(list);
    finished.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap();
    // The progress is updated right after the callback, and before the next piece of work.
    flush(&store).unwrap();
    assert_eq!((store.compaction(), metrics.compaction_running.get()), (None, 0));
    assert_eq!(metrics.compaction_done_revision.get(), target);
    assert_eq!(store.open_reads(1), OpenReads::default());
}

#[test]
fn ends_a_snapshot_that_keeps_too_much_deleted_data() {
    const KEPT_BYTES_MAX: u64 = 1 << 20;
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions { snapshot_kept_bytes_max: KEPT_BYTES_MAX, ..options() };
    let (store, _) = open_with(&dir.path().join("db"), options);
    let value = "v".repeat(100_000);
    let write_and_compact = |index| {
        put(&store, "k", &value);
        compact(&store, store.revision(), index);
    };
    write_and_compact(1);
    let snapshot = store.snapshot().unwrap();
    let mut part = [0; 4096];
    assert_eq!(snapshot.read(0, &mut part).unwrap(), part.len());
    (2..30).for_each(write_and_compact);
    let error = snapshot.read(4096, &mut part).unwrap_err();
    assert!(matches!(error, MvccError::SnapshotEnded { kept_bytes } if kept_bytes > KEPT_BYTES_MAX), "{error}");
    // The pages of the snapshot are free again.
    let size_bytes = store.db_size_bytes();
    (30..60).for_each(write_and_compact);
    assert!(store.db_size_bytes() <= size_bytes + KEPT_BYTES_MAX);
}

#[test]
fn refuses_writes_when_revisions_are_used_up() {
    for (newest, opens) in [(i64::MAX - 1, true), (i64::MAX, false)] {
        let (_dir, path, store) = fresh();
        store.close().unwrap();
        drop(store);
        let db = bolt::Db::open(Arc::new(RealDisk), &path, &bolt::Options { map_bytes_max: MAP_BYTES_MAX }).unwrap();
        let mut tx = db.write().unwrap();
        tx.put(buckets::META, buckets::FINISHED_COMPACTION, &Revision { main: newest, sub: 0 }.encode()).unwrap();
        tx.commit().unwrap();
        match Store::open(db, None, options(), &Metrics::new()) {
            Ok((store, _)) => {
                assert!(opens && store.revision() == newest);
                let refused = store.write().put(Bytes::from_static(b"k"), Bytes::new(), 0);
                assert!(matches!(refused, Err(MvccError::RevisionsUsedUp)));
                assert_eq!(text(&store, 0).unwrap(), "");
            }
            Err(error) => assert!(!opens && error.to_string().contains("highest revision"), "{error}"),
        }
    }
}

#[test]
fn lists_open_snapshots() {
    let (_dir, _path, store) = fresh();
    let snapshot = store.snapshot().unwrap();
    let open = store.open_reads(9);
    assert_eq!((open.total, open.oldest[0].kind), (1, ReadKind::File));
    drop(snapshot);
    assert_eq!(store.open_reads(9).total, 0);
    assert_eq!(store.reclaim(), None);
}
