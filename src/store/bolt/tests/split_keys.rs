//! Tests of the keys that split a bucket into parts.

use super::*;

const KEYS_MIN: usize = 64;

/// Creates a bucket with `keys` keys.
fn filled(keys: u64) -> (TestFile, Db, Vec<[u8; 8]>) {
    let file = TestFile::new();
    let db = file.open();
    let keys: Vec<_> = (0..keys).map(number_key).collect();
    put_same(&db, b"bucket", &keys, &[b'v'; 500]);
    (file, db, keys)
}

#[test]
fn split_keys_divide_a_bucket_into_similar_parts() {
    for count in [50, 600, 20_000] {
        let (_file, db, keys) = filled(count);
        let tx = db.read().unwrap();
        let bucket = tx.bucket(b"bucket").unwrap().unwrap();
        for keys_min in [1, KEYS_MIN, 1_000_000] {
            let split_keys = bucket.split_keys(keys_min).unwrap();
            assert_eq!(split_keys[0], keys[0], "the first part starts with the bucket");
            let indexes: Vec<usize> =
                split_keys.iter().map(|key| keys.binary_search_by(|other| other[..].cmp(key)).unwrap()).collect();
            assert!(indexes.is_sorted_by(|a, b| a < b));
            let ends = indexes[1..].iter().copied().chain([keys.len()]);
            let longest = indexes.iter().zip(ends).map(|(start, end)| end - start).max().unwrap();
            assert!(longest <= 4 * keys.len().div_ceil(split_keys.len()), "{longest} of {count} in one part");
            // Each leaf contains only a few keys, so there are enough leaves unless the bucket is small.
            assert!(
                split_keys.len() >= keys_min.min(keys.len() / 10),
                "{} for {keys_min} of {count}",
                split_keys.len()
            );
        }
    }
}

#[test]
fn a_single_leaf_has_no_split_keys() {
    let (_file, db, _) = filled(3);
    let tx = db.read().unwrap();
    assert!(tx.bucket(b"bucket").unwrap().unwrap().split_keys(KEYS_MIN).unwrap().is_empty());
    // An inline bucket has no split keys either.
    put_all(&db, b"small", [(&b"a"[..], &b"1"[..])]);
    let tx = db.read().unwrap();
    assert!(tx.bucket(b"small").unwrap().unwrap().split_keys(KEYS_MIN).unwrap().is_empty());
}
