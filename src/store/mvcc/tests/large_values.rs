//! Values of several kilobytes: their sizes, their keys at a start, and reads outside the page cache.

use super::*;

fn name(number: usize) -> String {
    format!("key/{:04}", number * 7 % 1_000)
}

#[test]
fn measuring_a_range_gives_the_sizes_of_reading_it() {
    let (_dir, _, store) = fresh();
    for (number, bytes) in [0, 1, 127, 128, 4_096, 16_383, 16_384].into_iter().cycle().take(30).enumerate() {
        put_leased(&store, &name(number % 25), &"v".repeat(bytes), if number % 3 == 0 { 1 << number } else { 0 });
        store.end_entry(at(number as u64 + 1));
        if number == 20 {
            flush(&store).unwrap();
        }
    }
    delete(&store, &name(4));
    for limit in [0, 1, 4, 23, 24, 25] {
        for (keys_only, order, revision) in
            [(false, SortOrder::None, 0), (true, SortOrder::None, 0), (false, SortOrder::Descend, 12)]
        {
            let query = RangeQuery { limit, keys_only, order, revision, ..RangeQuery::all(range("k", "l")) };
            let [mut read, mut measured] = [(); 2].map(|()| (store.range(&query).unwrap(), Vec::new()));
            while read.0.next_chunk(5, &mut |kv| read.1.push(kv.encoded_len())).unwrap() {}
            measured.0.measure(&mut |bytes| measured.1.push(bytes)).unwrap();
            assert_eq!((measured.0.more_and_count(), measured.1), (read.0.more_and_count(), read.1), "{query:?}");
        }
    }
}

#[test]
fn a_start_finds_the_keys_of_small_and_large_values() {
    let (_dir, path, store) = fresh();
    let pair = |number: usize| (name(number).repeat(1 + number % 2 * 40), "v".repeat(number % 5 * 1_000));
    for (key, value) in (0..200).map(pair) {
        put(&store, &key, &value);
    }
    store.end_entry(at(1));
    store.close().unwrap();
    let (store, _) = open(&path);
    for (key, value) in (0..200).map(pair) {
        assert_eq!(store.get(key.as_bytes(), 0).unwrap().unwrap().value, value);
    }
}

#[test]
fn the_claimed_space_holds_values_of_any_size() {
    let (_dir, _, store) = fresh();
    let (db, mut random) = (store.shared().db().unwrap(), fastrand::Rng::with_seed(1));
    let all_sizes = [400..=600, 1..=5_000, 2_100..=2_100, 4_096..=4_096, 8_192..=8_192, 1..=70_000];
    for (sizes, index) in all_sizes.into_iter().zip(1..) {
        for number in 0..200 {
            put(&store, &name(number), &"v".repeat(random.usize(sizes.clone())));
        }
        store.end_entry(at(index));
        let claimed_bytes = store.space().data(|data| data.needed_bytes() - data.reserve_bytes());
        let before = db.size_in_use_bytes();
        flush(&store).unwrap();
        let taken_bytes = db.size_in_use_bytes() - before;
        assert!(taken_bytes <= claimed_bytes, "{sizes:?}: {taken_bytes} of {claimed_bytes}");
    }
}

#[test]
fn a_compaction_copies_long_leaves_in_several_commits() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open_with(&dir.path().join("db"), StoreOptions { compaction_batch_revisions: 1_000, ..options() });
    let (db, value) = (store.shared().db().unwrap(), "v".repeat(4_096));
    (0..7_000).for_each(|number| _ = put(&store, &number.to_string(), &value));
    (0..7_000).step_by(7).for_each(|number| _ = delete(&store, &number.to_string()));
    put(&store, "last", "");
    store.end_entry(at(1));
    flush(&store).unwrap();
    let (before, (done, finished)) = (db.read().unwrap().snapshot_bytes(), callback());
    store.compact(store.revision(), Some(done)).unwrap();
    store.end_entry(at(2));
    flush(&store).unwrap();
    finished.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap();
    // One commit would need new pages for all 28 MB.
    let grown_bytes = db.read().unwrap().snapshot_bytes().saturating_sub(before);
    assert!(grown_bytes < 14 << 20, "{grown_bytes}");
    assert_eq!(store.shared().metrics.compaction_keys.get(), 2_000);
}
