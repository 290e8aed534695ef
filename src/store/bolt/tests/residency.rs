//! Lookups in a file that is not in the page cache.

use rustix::fs::{Advice, fadvise};

use super::*;

/// The temporary directory may be in memory, where no page can be evicted.
fn file_on_disk() -> TestFile {
    let dir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
    TestFile { path: dir.path().join("db"), _dir: dir }
}

#[test]
fn lookups_in_short_leaves_stop_reading_their_neighbours() {
    crate::base::clock::watchdog::arm();
    let file = file_on_disk();
    let (db, keys) = (file.open(), Vec::from_iter((0..8_000_u128).map(u128::to_be_bytes)));
    db.allocate(40 << 20).unwrap();
    // Each of these values fills a leaf of one page.
    put_all(&db, b"bucket", keys.iter().map(|key| (&key[..], &[7; 4_000][..])));
    fadvise(std::fs::File::open(&file.path).unwrap(), 0, None, Advice::DontNeed).unwrap();

    let tx = db.read().unwrap();
    let bucket = tx.bucket(b"bucket").unwrap().unwrap();
    let is_cached = |number: usize| bucket.is_cached(&keys[number]).unwrap();
    if is_cached(3_000) {
        return eprintln!("skipped: this file system evicts no pages");
    }
    for key in keys[3_000..=4_000].iter().step_by(100) {
        assert_eq!(bucket.get(key).unwrap().unwrap(), [7; 4_000]);
    }
    // The first lookup expects a packed leaf.
    while !is_cached(3_002) {
        std::thread::yield_now();
    }
    assert_eq!([3_902, 4_002].map(is_cached), [false; 2]);
}

#[test]
fn lookups_in_a_cold_file_read_only_their_pages() {
    crate::base::clock::watchdog::arm();
    let file = file_on_disk();
    let (db, keys) = (file.open(), Vec::from_iter((0..8_000_u128).map(u128::to_be_bytes)));
    // With an unused end, all leaves have seven values.
    db.allocate(40 << 20).unwrap();
    put_all(&db, b"bucket", keys.iter().map(|key| (&key[..], &[7; 4_096][..])));
    assert!(db.read().unwrap().bucket(b"bucket").unwrap().unwrap().is_cached(&keys[0]).unwrap() && !db.is_cold());
    fadvise(std::fs::File::open(&file.path).unwrap(), 0, None, Advice::DontNeed).unwrap();

    let tx = db.read().unwrap();
    let bucket = tx.bucket(b"bucket").unwrap().unwrap();
    let is_cached = |number: usize| bucket.is_cached(&keys[number]).unwrap();
    if is_cached(4_000) {
        return eprintln!("skipped: this file system evicts no pages");
    }
    assert!(db.is_cold());
    assert_eq!(bucket.get(&keys[4_000]).unwrap().unwrap(), [7; 4_096]);
    assert_eq!(bucket.get_batch(&[keys[2_000], keys[6_000]]).unwrap(), [[7; 4_096]; 2]);
    bucket.prefetch(&[keys[1_000], keys[1_001], keys[7_000]]).unwrap();
    assert!(bucket.prefetch(&keys[..0]).is_ok());
    for prefetched in [1_000, 7_000] {
        // A prefetch waits only for the start of a leaf.
        while !is_cached(prefetched) {
            std::thread::yield_now();
        }
    }
    for read in [1_000, 2_000, 4_000, 6_000, 7_000] {
        assert_eq!([read - 8, read + 8].map(is_cached), [false; 2], "near {read}");
    }
    // The read of a leaf may end after that of its first value.
    for key in &keys[3_997..4_004] {
        bucket.get(key).unwrap().unwrap().iter().for_each(|byte| assert_eq!(*byte, 7));
    }
    assert!(is_cached(4_000));
    (0..20_000).for_each(|_| assert!(bucket.get(&keys[4_000]).is_ok()));
    assert!(!db.is_cold());
}
