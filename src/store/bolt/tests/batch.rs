//! Tests of lookups of several keys at a time.

use super::*;
use crate::store::bolt::{batch::find_all, bucket_root::BucketRoot};

/// Returns a key like that of a revision. Neighbouring keys differ only in their last byte.
fn key(number: u64) -> [u8; 17] {
    [&(number / 100).to_be_bytes()[..], b"_", &(number % 100).to_be_bytes()].concat().try_into().unwrap()
}

#[test]
fn a_batch_returns_the_values_up_to_the_first_missing_key() {
    for count in [1, 2, 50, 10_000] {
        let file = TestFile::new();
        let db = file.open();
        let mut keys: Vec<_> = (0..count).map(|number| key(2 * number + 1)).collect();
        put_all(&db, b"bucket", keys.iter().map(|key| (&key[..], &key[..])));
        fastrand::Rng::with_seed(count).shuffle(&mut keys);
        let tx = db.read().unwrap();
        let pages = tx.pages();
        let (page, element) = BucketRoot::Page(tx.meta().root).find(&pages, b"bucket").unwrap().unwrap();
        let root = BucketRoot::decode(&pages, page, &element).unwrap().0.page(&pages).unwrap();
        assert_eq!(find_all(&pages, root, &keys).expect("no key needs a normal lookup"), keys);

        let bucket = tx.bucket(b"bucket").unwrap().unwrap();
        for missing in [0, 2, 2 * count] {
            assert_eq!(bucket.get_batch(&[keys[0], key(missing), keys[0]]).unwrap(), [keys[0]]);
        }
    }
}
