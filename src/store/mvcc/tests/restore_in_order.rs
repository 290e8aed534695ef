//! Tests that a start with little memory builds the same state as one with much.

use super::{
    checksums::{commit, compact, damage},
    *,
};
use crate::store::mvcc::restore::{Contents, census, key_scan::IndexMemory, open_within};

pub(super) fn open_file(path: &Path) -> bolt::Db {
    bolt::Db::open(Arc::new(RealDisk), path, &bolt::Options { map_bytes_max: MAP_BYTES_MAX }).unwrap()
}

pub(super) fn restored(path: &Path, memory: IndexMemory) -> String {
    describe(&open_within(&open_file(path), memory).unwrap())
}

/// Returns everything that a start derives from bucket `key`, as text.
pub(super) fn describe(contents: &Contents) -> String {
    let states = Vec::from_iter((0..300).map(|key| contents.index.states(format!("key-{key}").as_bytes())));
    let (index, leases) = (&contents.index, &contents.restored.lease_attachments);
    let figures = (index.len(), index.live_len(), index.start_bytes(), contents.last_put);
    format!("{states:?} {leases:?} {figures:?} {:?} {:?}", contents.key_sums, contents.damage)
}

/// Puts and deletes 300 keys at random, some with leases.
pub(super) fn write_at_random(store: &Store, seed: u64, count: usize) {
    let mut random = fastrand::Rng::with_seed(seed);
    for number in 0..count {
        let key = format!("key-{}", random.u32(..300));
        match random.u8(..4) {
            0 => delete(store, &key),
            _ => put_leased(store, &key, &format!("<{number}>").repeat(random.usize(1..300)), random.i64(0..3)),
        };
    }
}

#[test]
fn both_methods_restore_the_same_keys_leases_sums_and_damage() {
    for seed in 0..8 {
        let (_dir, path, store) = fresh();
        write_at_random(&store, seed, 2_000);
        let last_put = put(&store, "key-0", "the last value");
        delete(&store, "key-0");
        commit(&store);
        if seed % 2 == 1 {
            compact(&store, 100).unwrap();
        }
        assert_eq!(store.last_put(), last_put);
        store.close().unwrap();
        let intact = restored(&path, IndexMemory::Within(u64::MAX));
        assert!(intact.contains(&format!(", {last_put}) KeySums")) && intact.ends_with("None"));
        assert!(restored(&path, IndexMemory::InOrder) == intact, "seed {seed}");
        // This memory holds copies of all keys, but not the file.
        assert!(restored(&path, IndexMemory::Within(1 << 20)) == intact, "seed {seed}");
        damage(&path, "the last value");
        let damaged = restored(&path, IndexMemory::Within(u64::MAX));
        assert!(!damaged.ends_with("None") && restored(&path, IndexMemory::InOrder) == damaged, "seed {seed}");
    }
}

#[test]
fn a_census_finds_the_memory_of_the_index_exactly_or_from_a_sample() {
    for (keys, error_permille) in [(2_000, 0), (20_000, 50)] {
        let (_dir, path, store) = fresh();
        // The names grow towards the end of the file, so its beginning says little about the rest.
        for number in (0..keys).chain(0..keys / 2) {
            put(&store, &format!("{number:0width$}", width = number / 100), "value");
        }
        (0..100).for_each(|number| _ = delete(&store, &number.to_string()));
        commit(&store);
        let exact = store.key_memory_bytes();
        store.close().unwrap();
        let (counted, _) = census::count(&open_file(&path).read().unwrap(), 0).unwrap().peak_and_used_bytes();
        assert!(counted.abs_diff(exact) * 1_000 <= exact * error_permille, "{counted} instead of {exact}");
    }
}
