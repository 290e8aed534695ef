//! Tests of buckets, read transactions, reuse of pages, and limits.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::store::bolt::cursor::Pair;

#[test]
fn moves_an_inline_bucket_to_a_page_when_it_grows() {
    let file = TestFile::new();
    let db = file.open();
    put_all(&db, b"small", [(&b"a"[..], &b"1"[..])]);
    let before = db.size_in_use_bytes();
    let read = db.read().unwrap();
    assert_eq!(read.bucket(b"small").unwrap().unwrap().get(b"a").unwrap(), Some(&b"1"[..]));
    // A bucket of up to a quarter of a page is stored inline. This bucket has exactly 1024 bytes: header 16,
    // elements 2 * 16, keys 2, values 1 + 973.
    put_all(&db, b"small", [(&b"b"[..], &[2; 973][..])]);
    assert_eq!(db.size_in_use_bytes(), before, "still inline");
    put_all(&db, b"small", [(&b"b"[..], &[2; 974][..])]);
    assert_eq!(db.size_in_use_bytes(), before + 4096, "has a page of its own");
    put_all(&db, b"small", [(&b"b"[..], &b"2"[..])]);
    assert_eq!(db.size_in_use_bytes(), before, "inline again");
    assert_valid(&db);
    assert_eq!(pairs(&read, b"small"), [(b"a".to_vec(), b"1".to_vec())]);
    assert_eq!(pairs(&db.read().unwrap(), b"small"), [(b"a".to_vec(), b"1".to_vec()), (b"b".to_vec(), b"2".to_vec())]);
}

#[test]
fn stores_large_values_in_overflow_pages() {
    let file = TestFile::new();
    let db = file.open();
    let values: Vec<Vec<u8>> = (0..9u8).map(|fill| vec![fill; 100 << 10]).collect();
    put_all(&db, b"b", values.iter().map(|value| (&value[..1], &value[..])));
    assert_valid(&db);
    let read = db.read().unwrap();
    assert!(pairs(&read, b"b").iter().zip(&values).all(|((_, found), value)| found == value));
    let mut tx = db.write().unwrap();
    for key in 1..9u8 {
        tx.delete(b"b", &[key]).unwrap();
    }
    tx.commit().unwrap();
    drop(read);
    assert_valid(&db);
    let size = db.size_bytes();
    put_all(&db, b"b", values[1..8].iter().map(|value| (&value[..1], &value[..])));
    assert_eq!(db.size_bytes(), size, "the pages of deleted values are reused");
    drop(db);
    let db = file.open();
    assert_valid(&db);
    assert_eq!(pairs(&db.read().unwrap(), b"b").len(), 8);
}

#[test]
fn read_transactions_do_not_see_later_commits() {
    crate::base::clock::watchdog::arm();
    let file = TestFile::new();
    let db = file.open();
    let keys: Vec<[u8; 8]> = (0..200).map(number_key).collect();
    put_same(&db, b"b", &keys, &[0; 100]);
    let old = db.read().unwrap();
    let before = pairs(&old, b"b");
    for round in 1..100u8 {
        put_same(&db, b"b", &keys, &[round; 100]);
        assert_eq!(db.open_reads(), 1);
    }
    assert_eq!(pairs(&old, b"b"), before);
    assert!(pairs(&db.read().unwrap(), b"b").iter().all(|(_, value)| value[..] == [99; 100]));
    assert_valid(&db);
    drop(db);
    let elsewhere = std::thread::spawn(move || pairs(&old, b"b"));
    assert_eq!(elsewhere.join().unwrap(), before, "a view outlives the handle and moves between threads");
}

#[test]
fn concurrent_readers_see_whole_commits() {
    crate::base::clock::watchdog::arm();
    let file = TestFile::new();
    let db = file.open();
    let keys: Vec<[u8; 8]> = (0..60).map(number_key).collect();
    put_same(&db, b"b", &keys, &[0; 300]);
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    let found = pairs(&db.read().unwrap(), b"b");
                    assert_eq!(found.len(), 60);
                    assert!(found.iter().all(|(_, value)| *value == found[0].1));
                }
            });
        }
        for round in 1..=60u8 {
            put_same(&db, b"b", &keys, &[round; 300]);
        }
        done.store(true, Ordering::Relaxed);
    });
    assert_eq!(db.open_reads(), 0);
    assert_valid(&db);
}

#[test]
fn reuses_the_pages_of_overwritten_values() {
    let file = TestFile::new();
    let db = file.open();
    let keys: Vec<[u8; 8]> = (0..100).map(number_key).collect();
    let overwrite = |fill: u8| put_same(&db, b"b", &keys, &[fill; 200]);
    (0..4).for_each(overwrite);
    let size = db.size_bytes();
    let high_water = db.inner.state.lock().meta.high_water;
    (4..100).for_each(overwrite);
    assert_eq!(db.size_bytes(), size);
    assert_eq!(db.inner.state.lock().meta.high_water, high_water);
    assert_valid(&db);
}

#[test]
fn merges_pages_after_deletions() {
    let file = TestFile::new();
    let db = file.open();
    // A page contains at most 12 keys, so 2000 keys need four levels. A page with fewer than four keys is merged.
    let key = |number: u64| [&number_key(number)[..], &[b'.'; 300]].concat();
    let depth = || {
        let (read, mut levels) = (db.read().unwrap(), 1);
        let pages = read.pages();
        let mut page = pages.page(root_page(&read, b"b")).unwrap();
        while !page.is_leaf {
            page = pages.page(page.child_id(0)).unwrap();
            levels += 1;
        }
        levels
    };
    let keys: Vec<Vec<u8>> = (0..2000).map(key).collect();
    put_all(&db, b"b", keys.iter().map(|key| (&key[..], &b"v"[..])));
    assert!(depth() >= 4, "{} levels", depth());
    for round in 1..10u64 {
        let mut tx = db.write().unwrap();
        (0..2000).filter(|n| n % 100 != 0 && n % 9 == round - 1).for_each(|n| tx.delete(b"b", &key(n)).unwrap());
        tx.commit().unwrap();
        assert_valid(&db);
    }
    assert_eq!(pairs(&db.read().unwrap(), b"b").len(), 20);
    assert_eq!(depth(), 2);
    // At worst there is one page for every four keys, the branch above them, the root bucket, and the two meta pages.
    assert!(db.size_in_use_bytes() <= 9 * 4096, "{} pages in use", db.size_in_use_bytes() / 4096);
}

#[test]
fn rolls_back_a_dropped_transaction() {
    let file = TestFile::new();
    let db = file.open();
    put_all(&db, b"b", [(&b"k"[..], &b"v"[..])]);
    let before = file.bytes();
    let mut tx = db.write().unwrap();
    tx.put(b"b", b"k", b"other").unwrap();
    tx.create_bucket_if_missing(b"c").unwrap();
    tx.put(b"c", b"k", &[1; 10_000]).unwrap();
    drop(tx);
    assert_eq!(file.bytes(), before);
    let read = db.read().unwrap();
    assert_eq!(pairs(&read, b"b"), [(b"k".to_vec(), b"v".to_vec())]);
    assert!(read.bucket(b"c").unwrap().is_none());
    let txid = read.meta().txid;
    db.write().unwrap().commit().unwrap();
    assert_eq!(db.read().unwrap().meta().txid, txid, "nothing to commit, nothing written");
}

#[test]
fn cursors_seek_and_step_through_all_keys() {
    let file = TestFile::new();
    let db = file.open();
    let keys: Vec<[u8; 8]> = (1..=500).map(|n| number_key(2 * n)).collect();
    put_all(&db, b"b", keys.iter().map(|key| (&key[..], &key[..])));
    let read = db.read().unwrap();
    let mut cursor = read.bucket(b"b").unwrap().unwrap().cursor();
    let number = |pair: Result<Option<Pair<'_>>, BoltError>| {
        pair.unwrap().map(|(key, _)| u64::from_be_bytes(key.try_into().unwrap()))
    };
    let all: Vec<u64> = std::iter::from_fn(|| number(cursor.next())).collect();
    assert!(all.iter().copied().eq((1..=500).map(|n| 2 * n)));
    assert_eq!((number(cursor.next()), cursor.page()), (None, None));
    assert_eq!(number(cursor.last()), Some(1000));
    assert_eq!(number(cursor.next()), None);
    assert_eq!(number(cursor.seek(&number_key(1001))), None);
    assert_eq!(number(cursor.next()), None);
    for n in 1..=500 {
        assert_eq!(number(cursor.seek(&number_key(2 * n - 1))), Some(2 * n));
        assert_eq!(number(cursor.seek(&number_key(2 * n))), Some(2 * n));
        assert_eq!(number(cursor.next()), Some(2 * n + 2).filter(|&n| n <= 1000));
    }
    assert_eq!(number(cursor.first()), Some(2));
    put_all(&db, b"empty", []);
    let read = db.read().unwrap();
    let mut cursor = read.bucket(b"empty").unwrap().unwrap().cursor();
    assert_eq!(number(cursor.first()), None);
    assert_eq!(number(cursor.last()), None);
    assert_eq!(number(cursor.seek(b"x")), None);
    assert_eq!(number(cursor.next()), None);
}

#[test]
fn rejects_keys_that_the_format_does_not_allow() {
    let file = TestFile::new();
    let db = file.open();
    let mut tx = db.write().unwrap();
    assert!(matches!(tx.put(b"b", b"k", b""), Err(BoltError::BucketNotFound { .. })));
    assert!(matches!(tx.delete(b"b", b"k"), Err(BoltError::BucketNotFound { .. })));
    assert!(matches!(tx.create_bucket_if_missing(b""), Err(BoltError::EmptyKey)));
    tx.create_bucket_if_missing(b"b").unwrap();
    assert!(matches!(tx.put(b"b", b"", b""), Err(BoltError::EmptyKey)));
    tx.put(b"b", &[1; KEY_BYTES_MAX], b"v").unwrap();
    let long = [1; KEY_BYTES_MAX + 1];
    assert!(matches!(tx.put(b"b", &long, b""), Err(BoltError::KeyTooLarge { bytes: 32_769 })));
    tx.commit().unwrap();
    assert_eq!(pairs(&db.read().unwrap(), b"b"), [(vec![1; KEY_BYTES_MAX], b"v".to_vec())]);
    assert_valid(&db);
}

#[test]
fn fills_pages_up_to_the_fill_percent() {
    let file = TestFile::new();
    let db = file.open();
    let mut next = 0u64;
    for _ in 0..20 {
        let mut tx = db.write().unwrap();
        tx.create_bucket_if_missing(b"key").unwrap();
        tx.set_fill_percent(b"key", 0.9).unwrap();
        for _ in 0..500 {
            let key = [&next.to_be_bytes()[..], b"_", &0u64.to_be_bytes()].concat();
            tx.put(b"key", &key, &[1; 256]).unwrap();
            next += 1;
        }
        tx.commit().unwrap();
    }
    assert_valid(&db);
    // Twelve pairs of 289 bytes fill nine tenths of a page.
    let leaves = 10_000 / 12;
    let in_use = db.size_in_use_bytes() / 4096;
    assert!((leaves..leaves + 50).contains(&in_use), "{in_use} pages");
}

#[test]
fn locks_the_file_while_it_is_open() {
    let file = TestFile::new();
    let db = file.open();
    assert!(matches!(file.try_open(), Err(BoltError::Locked { .. })));
    let read = db.read().unwrap();
    drop(db);
    assert!(matches!(file.try_open(), Err(BoltError::Locked { .. })), "a view keeps the file open");
    drop(read);
    file.open();
}

#[test]
fn child_processes_do_not_keep_the_lock() {
    crate::base::clock::watchdog::arm();
    let file = TestFile::new();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                std::process::Command::new("/bin/true").status().unwrap();
            }
        });
        let locked = (0..300).filter(|_| matches!(file.try_open(), Err(BoltError::Locked { .. }))).count();
        done.store(true, Ordering::Relaxed);
        assert_eq!(locked, 0);
    });
}

#[test]
fn handles_and_transactions_can_move_between_threads() {
    fn shared<T: Send + Sync + 'static>() {}
    shared::<Db>();
    shared::<ReadTx>();
    shared::<BoltError>();
}
