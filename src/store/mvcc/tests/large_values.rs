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
