//! Tests of the pages that values of a few kilobytes take.

use std::ops::{Range, RangeInclusive};

use super::*;

const BUCKET: &[u8] = b"key";
/// Bytes that a record of the store has beside its value, without the 8 bytes of the key here.
const RECORD_BYTES: usize = 50;

/// Opens a file with an unused end, as the store keeps one.
fn open(file: &TestFile) -> Db {
    let db = file.open();
    db.allocate(32 << 20).unwrap();
    db
}

/// Appends values in one commit. Returns their size, and the bytes written.
fn append(db: &Db, numbers: Range<u64>, sizes: &RangeInclusive<usize>) -> (u64, u64) {
    let (mut tx, mut value_bytes) = (db.write().unwrap(), 0);
    tx.create_bucket_if_missing(BUCKET).unwrap();
    tx.set_fill_percent(BUCKET, 0.9).unwrap();
    for number in numbers {
        let bytes = fastrand::Rng::with_seed(number).usize(sizes.clone());
        tx.put(BUCKET, &number_key(number), &vec![number as u8; bytes + RECORD_BYTES]).unwrap();
        value_bytes += bytes as u64;
    }
    (value_bytes, tx.commit().unwrap().bytes_written)
}

fn delete(db: &Db, numbers: impl IntoIterator<Item = u64>) {
    let mut tx = db.write().unwrap();
    numbers.into_iter().for_each(|number| tx.delete(BUCKET, &number_key(number)).unwrap());
    tx.commit().unwrap();
}

fn reclaim(db: &Db, mut reclaim: Reclaim) {
    while db.reclaim_step(&mut reclaim).unwrap().progress == ReclaimProgress::More {}
}

fn percent_in_use(db: &Db, value_bytes: u64) -> u64 {
    db.size_in_use_bytes() * 100 / value_bytes
}

#[test]
fn appended_values_of_any_size_fill_their_leaves() {
    let single = [1_300, 1_700, 2_100, 2_500, 3_000, 4_096, 5_000, 6_200, 8_192, 12_300, 16_400, 33_000];
    for sizes in single.map(|bytes| bytes..=bytes).into_iter().chain([1_000..=8_000, 10..=20_000]) {
        let file = TestFile::new();
        let db = open(&file);
        let (value_bytes, _) = append(&db, 0..(8 << 20) / *sizes.end() as u64, &sizes);
        let percent = percent_in_use(&db, value_bytes);
        assert!(percent <= 115, "{sizes:?}: {percent} %");
        assert_valid(&db);
    }
}

#[test]
fn small_commits_fill_leaves_as_a_large_one_does() {
    for sizes in [2_100..=2_100, 4_096..=4_096, 1_000..=8_000] {
        let in_use = [1, 3, 60].map(|step| {
            let file = TestFile::new();
            let db = open(&file);
            (0..60).step_by(step).for_each(|first| _ = append(&db, first..first + step as u64, &sizes));
            db.size_in_use_bytes()
        });
        assert_eq!(in_use, [in_use[2]; 3], "{sizes:?}");
    }
}

#[test]
fn small_puts_soon_stop_copying_a_long_leaf() {
    let file = TestFile::new();
    let db = open(&file);
    append(&db, 0..70, &(4_096..=4_096));
    let pages = Vec::from_iter((70..110).map(|number| append(&db, number..number + 1, &(100..=100)).1 / 4_096));
    // Each commit also writes a branch, the tree of buckets and a meta page.
    assert!(pages[0] == 8 + 3 && pages[22..].iter().all(|pages| *pages <= 2 + 3), "{pages:?}");
}

#[test]
fn a_commit_packs_the_rest_of_adjacent_leaves_together() {
    let file = TestFile::new();
    let db = open(&file);
    append(&db, 0..3_000, &(2_100..=2_100));
    delete(&db, (0..3_000).filter(|number| number % 3 > 0));
    assert!(percent_in_use(&db, 1_000 * 2_100) <= 115, "{}", db.size_in_use_bytes());
    assert_valid(&db);
}

#[test]
fn a_defragmentation_packs_sparse_leaves() {
    for (bytes, kept) in [(2_100, 1), (2_100, 2), (4_096, 2)] {
        let file = TestFile::new();
        let db = open(&file);
        append(&db, 0..7 * 500, &(bytes..=bytes));
        // Each leaf has seven values, and no commit changes two adjacent leaves.
        for parity in 0..2 {
            delete(&db, (0..7 * 500).filter(|number| number / 7 % 2 == parity && number % 7 >= kept));
        }
        let (before, value_bytes) = (pairs(&db.read().unwrap(), BUCKET), 500 * kept * bytes as u64);
        assert!(percent_in_use(&db, value_bytes) >= 150);
        reclaim(&db, Reclaim::new(ReclaimLimits::default()));
        let percent = percent_in_use(&db, value_bytes);
        assert!(percent <= 116, "{bytes}, {kept}: {percent} %");
        assert!(db.size_bytes() <= db.size_in_use_bytes() * 104 / 100 + (64 << 12), "{}", db.size_bytes());
        assert_valid(&db);
        assert!(pairs(&db.read().unwrap(), BUCKET) == before);
    }
}

#[test]
fn a_file_without_long_runs_takes_values_without_growing() {
    let file = TestFile::new();
    let db = open(&file);
    append(&db, 0..400, &(4_000..=4_000));
    append(&db, 400..407, &(2_100..=2_100));
    delete(&db, (0..400).step_by(2));
    reclaim(&db, Reclaim::truncate_only(ReclaimLimits::default()));
    let size = db.size_bytes();
    delete(&db, [403]);
    append(&db, 407..550, &(2_100..=2_100));
    assert_eq!(db.size_bytes(), size);
    assert_valid(&db);
}

#[test]
fn updates_and_compactions_reuse_the_runs_that_they_free() {
    const KEYS: u64 = 600;
    const UPDATES: u64 = 60;
    for sizes in [2_100..=2_100, 4_096..=4_096, 1_000..=8_000] {
        let file = TestFile::new();
        let (db, mut random) = (open(&file), fastrand::Rng::with_seed(1));
        let (value_bytes, _) = append(&db, 0..KEYS, &sizes);
        let mut revisions = Vec::from_iter(0..KEYS);
        for first in (KEYS..KEYS + 60 * UPDATES).step_by(UPDATES as usize) {
            append(&db, first..first + UPDATES, &sizes);
            let update = |revision| std::mem::replace(&mut revisions[random.usize(..KEYS as usize)], revision);
            delete(&db, Vec::from_iter((first..first + UPDATES).map(update)));
            let percent = db.read().unwrap().meta().used_bytes() * 100 / value_bytes;
            assert!(percent <= 220, "{sizes:?}: {percent} % at revision {first}");
        }
        assert_valid(&db);
    }
}
