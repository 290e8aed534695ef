//! Tests of single properties of transactions, reads and compactions.

use super::*;

#[test]
fn a_new_store_is_at_revision_one_and_not_compacted() {
    let (_dir, _path, store) = fresh();
    assert_eq!((store.revision(), store.compact_revision()), (1, -1));
    assert_eq!(text(&store, 0).unwrap(), "");
    assert_eq!(store.write().end().map(|changes| changes.revision), None);
    assert_eq!(delete(&store, "nothing"), 0);
    assert_eq!(store.revision(), 1);
}

#[test]
fn puts_increase_the_version_and_deletes_reset_it() {
    let (_dir, _path, store) = fresh();
    put(&store, "k", "1");
    put_leased(&store, "k", "2", 7);
    delete(&store, "k");
    put(&store, "k", "3");
    let history = |store: &Store| {
        let at = |revision| store.get(b"k", revision).unwrap();
        let states =
            (1..=5).map(|revision| at(revision).map(|kv| (kv.create_revision, kv.mod_revision, kv.version, kv.lease)));
        states.collect::<Vec<_>>()
    };
    let expected = [None, Some((2, 2, 1, 0)), Some((2, 3, 2, 7)), None, Some((5, 5, 1, 0))];
    assert_eq!(history(&store), expected);
    store.end_entry(at(1));
    flush(&store).unwrap();
    assert_eq!(history(&store), expected);
    // After a second commit, the change is only in the file.
    store.end_entry(at(2));
    flush(&store).unwrap();
    assert_eq!(history(&store), expected);
}

#[test]
fn refuses_future_and_compacted_revisions() {
    let (_dir, _path, store) = fresh();
    for value in ["1", "2", "3"] {
        put(&store, "k", value);
    }
    store.compact(3, None).unwrap();
    assert!(matches!(store.get(b"k", 5), Err(MvccError::Future { requested: 5, current: 4 })));
    assert!(matches!(store.get(b"k", 2), Err(MvccError::Compacted { requested: 2, compacted: 3 })));
    assert_eq!(store.get(b"k", 3).unwrap().unwrap().value, "2");
    assert!(matches!(store.compact(3, None), Err(MvccError::Compacted { .. })));
    assert!(matches!(store.compact(5, None), Err(MvccError::Future { .. })));
    assert_eq!(store.compact_revision(), 3);
}

#[test]
fn changes_of_a_transaction_become_visible_together_when_it_ends() {
    let (_dir, _path, store) = fresh();
    put(&store, "a", "0");
    let mut txn = store.write();
    let key = |key: &'static str| Bytes::from_static(key.as_bytes());
    txn.put(key("a"), key("1"), 0).unwrap();
    txn.put(key("b"), key("2"), 0).unwrap();
    assert_eq!(txn.delete_range(&range("b", "\0")).unwrap(), 1);
    assert_eq!((store.revision(), txn.revision()), (2, 3));
    assert_eq!(txn.key_meta(b"a"), Some(KeyMeta { create_revision: 2, mod_revision: 3, version: 2 }));
    assert_eq!((txn.key_meta(b"b"), txn.get(b"b").unwrap()), (None, None));
    assert_eq!(text(&store, 0).unwrap(), "a=0");
    assert_eq!(change_text(&txn.end().unwrap()), "3 a=1 b=2 -b");
    assert_eq!(text(&store, 0).unwrap(), "a=1");
    drop(put_without_end(&store));
    assert_eq!((text(&store, 0).unwrap(), store.revision()), ("a=1".to_owned(), 3));
    assert_eq!(changes(&store, 0).unwrap(), ["2 a=0", "3 a=1 b=2 -b"]);
}

fn put_without_end(store: &Store) -> WriteTxn<'_> {
    let mut txn = store.write();
    txn.put(Bytes::from_static(b"z"), Bytes::new(), 0).unwrap();
    txn
}

#[test]
fn counts_all_keys_of_a_range_with_a_limit() {
    let (_dir, _path, store) = fresh();
    for key in ["a", "b", "c", "d"] {
        put(&store, key, key);
    }
    let query = |limit| RangeQuery { limit, ..RangeQuery::all(range("a", "d")) };
    let answer = |query| {
        let (pairs, more, count) = read(&store, &query, 1).unwrap();
        (pairs.len(), more, count)
    };
    assert_eq!(answer(query(2)), (2, true, 3));
    assert_eq!(answer(query(3)), (3, false, 3));
    assert_eq!(answer(query(0)), (3, false, 3));
    // Filters apply before the limit, and the count ignores them.
    assert_eq!(
        answer(RangeQuery { filter: Filter { min_mod_revision: 3, ..Filter::default() }, ..query(1) }),
        (1, true, 3)
    );
    assert_eq!(
        answer(RangeQuery { filter: Filter { min_mod_revision: 4, ..Filter::default() }, ..query(1) }),
        (1, false, 3)
    );
    assert_eq!(answer(RangeQuery { count_only: true, ..query(1) }), (0, false, 3));
    // A negative lower bound means no limit. A negative upper bound excludes everything.
    assert_eq!(
        answer(RangeQuery { filter: Filter { min_mod_revision: -1, ..Filter::default() }, ..query(0) }),
        (3, false, 3)
    );
    assert_eq!(
        answer(RangeQuery { filter: Filter { max_create_revision: -1, ..Filter::default() }, ..query(0) }),
        (0, false, 3)
    );
}

#[test]
fn applies_the_limit_before_sorting_if_there_is_no_order() {
    let (_dir, _path, store) = fresh();
    for key in ["d", "c", "b", "a"] {
        put(&store, key, key);
    }
    let keys = |order, min_mod_revision| {
        let target = SortTarget::ModRevision;
        let query = RangeQuery {
            limit: 2,
            order,
            target,
            filter: Filter { min_mod_revision, ..Filter::default() },
            ..RangeQuery::all(range("a", "e"))
        };
        let (pairs, more, count) = read(&store, &query, 1).unwrap();
        (pairs.iter().map(|kv| kv.key.clone()).collect::<Vec<_>>(), more, count)
    };
    // The limit first selects a, b and c, which changed at revisions 5, 4 and 3.
    assert_eq!(keys(SortOrder::None, 0), (vec!["c".into(), "b".into()], true, 4));
    assert_eq!(keys(SortOrder::Ascend, 0), (vec!["d".into(), "c".into()], true, 4));
    // With a filter, the whole range is read before the limit applies.
    assert_eq!(keys(SortOrder::None, 1), (vec!["d".into(), "c".into()], true, 4));
}

#[test]
fn keys_only_returns_the_lease_but_not_the_value() {
    let (_dir, _path, store) = fresh();
    put_leased(&store, "a", "value", 9);
    let query = RangeQuery { keys_only: true, ..RangeQuery::all(single("a")) };
    let (pairs, ..) = read(&store, &query, 1).unwrap();
    assert_eq!((pairs[0].lease, pairs[0].value.len()), (9, 0));
}

/// Sorts by key, revision and value, with limits below, at and above the number of keys.
#[test]
fn a_transaction_reads_its_own_changes_like_published_ones() {
    let (_dir, _path, store) = fresh();
    let key = |number: usize| Bytes::from(format!("{number:04}"));
    let mut txn = store.write();
    for number in (0..1_300).step_by(2) {
        txn.put(key(number), Bytes::from_static(b"old"), 7).unwrap();
    }
    txn.end().unwrap();
    let mut txn = store.write();
    for number in (1..1_300).step_by(2) {
        txn.put(key(number), Bytes::from_static(b"new"), 7).unwrap();
    }
    txn.delete_range(&range("0600", "0610")).unwrap();
    let mut queries = Vec::new();
    for order in [SortOrder::None, SortOrder::Ascend, SortOrder::Descend] {
        for target in [SortTarget::Key, SortTarget::ModRevision, SortTarget::Value] {
            for limit in [0, 1, 600, 1_290, 1_300] {
                queries.push(RangeQuery { order, target, limit, keys_only: true, ..RangeQuery::all(everything()) });
            }
        }
    }
    let answers: Vec<Answer> = queries
        .iter()
        .map(|query| {
            let mut pairs = Vec::new();
            let (more, count) = txn
                .range(query, &mut |kv| {
                    pairs.push(kv.to_owned());
                    ControlFlow::Continue(())
                })
                .unwrap();
            assert!(pairs.iter().all(|kv| kv.lease == 7 && kv.value.is_empty()), "{query:?}");
            (pairs, more, count)
        })
        .collect();
    txn.end().unwrap();
    for (query, answer) in queries.iter().zip(answers) {
        assert!(read(&store, query, 100).unwrap() == answer, "{query:?}");
    }
}

#[test]
fn a_read_in_progress_survives_a_new_compaction() {
    let (_dir, _path, store) = fresh();
    put(&store, "a", "old");
    let mut get = store.range(&RangeQuery::all(single("a"))).unwrap();
    put(&store, "a", "new");
    store.compact(3, None).unwrap();
    let mut values = Vec::new();
    get.next_chunk(1, &mut |kv| values.push(kv.value.to_vec())).unwrap();
    assert_eq!(values, [b"old"]);
}

#[test]
fn a_compaction_waits_for_range_reads_in_progress() {
    let (_dir, _path, store) = fresh();
    for key in ["a", "b", "c"] {
        put(&store, key, "old");
    }
    let mut cursor = store.range(&RangeQuery::all(everything())).unwrap();
    let mut seen = Vec::new();
    assert!(cursor.next_chunk(1, &mut |kv| seen.push(kv.to_owned())).unwrap());
    put(&store, "b", "new");
    delete(&store, "c");
    let (done, finished) = callback();
    store.compact(6, Some(done)).unwrap();
    store.end_entry(at(1));
    flush(&store).unwrap();
    // New reads below the compact revision are refused. Reads in progress are not.
    let late = RangeQuery { revision: 4, ..RangeQuery::all(everything()) };
    assert!(matches!(store.range(&late), Err(MvccError::Compacted { requested: 4, compacted: 6 })));
    while cursor.next_chunk(1, &mut |kv| seen.push(kv.to_owned())).unwrap() {}
    let values: Vec<_> = seen.iter().map(|kv| kv.value.as_ref()).collect();
    assert_eq!((cursor.store_revision(), values), (4, vec![b"old".as_slice(); 3]));
    assert_eq!(cursor.more_and_count(), (false, 3));
    assert!(finished.try_recv().is_err());
    drop(cursor);
    finished.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap();
}

#[test]
fn a_compaction_ends_range_reads_that_take_too_long() {
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions { compaction_reads_wait: Duration::ZERO, ..options() };
    let (store, _) = open_with(&dir.path().join("db"), options);
    for key in ["a", "b", "c"] {
        put(&store, key, "old");
    }
    let mut cursor = store.range(&RangeQuery::all(everything())).unwrap();
    assert!(cursor.next_chunk(1, &mut |_| {}).unwrap());
    put(&store, "b", "new");
    let (done, finished) = callback();
    store.compact(5, Some(done)).unwrap();
    store.end_entry(at(1));
    flush(&store).unwrap();
    finished.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap();
    assert!(matches!(cursor.next_chunk(1, &mut |_| {}), Err(MvccError::Compacted { requested: 4, compacted: 5 })));
}

#[test]
fn returns_complete_revisions_up_to_the_limits() {
    let (_dir, _path, store) = fresh();
    let mut txn = store.write();
    for key in ["a", "b", "c"] {
        txn.put(Bytes::from_static(key.as_bytes()), Bytes::new(), 0).unwrap();
    }
    txn.end().unwrap();
    put(&store, "d", "4");
    put(&store, "e", "5");
    for round in 0..3 {
        let sizes = |from, revisions_max, bytes_max| {
            let sets = store.changes_since(from, revisions_max, bytes_max).unwrap();
            sets.iter().map(|set| (set.revision, set.changes.len())).collect::<Vec<_>>()
        };
        assert_eq!(sizes(0, 1, usize::MAX), [(2, 3)]);
        assert_eq!(sizes(2, 0, 0), [(2, 3)]);
        assert_eq!(sizes(2, 2, usize::MAX), [(2, 3), (3, 1)]);
        assert_eq!(sizes(3, 9, 1), [(3, 1)]);
        assert_eq!(sizes(4, 9, usize::MAX), [(4, 1)]);
        assert_eq!(sizes(5, 9, usize::MAX), []);
        // Read from memory before and after the first commit, and then from the file.
        store.end_entry(at(round));
        flush(&store).unwrap();
    }
}

#[test]
fn returns_changes_from_the_compact_revision_on() {
    let (_dir, _path, store) = fresh();
    put(&store, "a", "1");
    put(&store, "b", "1");
    let mut txn = store.write();
    txn.put(Bytes::from_static(b"a"), Bytes::from_static(b"2"), 0).unwrap();
    txn.delete_range(&single("b")).unwrap();
    txn.end().unwrap();
    put(&store, "a", "3");
    let (done, result) = callback();
    store.compact(4, Some(done)).unwrap();
    store.end_entry(at(1));
    assert_eq!(result.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap(), at(1));
    for index in 2..4 {
        assert!(matches!(changes(&store, 3), Err(MvccError::Compacted { requested: 3, compacted: 4 })));
        assert_eq!(changes(&store, 4).unwrap(), ["4 a=2 -b", "5 a=3"]);
        store.end_entry(at(index));
        flush(&store).unwrap();
    }
}

#[test]
fn refuses_to_sort_values_that_are_too_large() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(&dir.path().join("db"));
    let value_bytes = crate::base::memory::SORTED_BYTES_MAX / 10;
    for (number, letter) in (b'a'..=b'l').enumerate() {
        let mut txn = store.write();
        txn.put(Bytes::from(vec![letter]), Bytes::from(vec![number as u8; value_bytes]), 0).unwrap();
        txn.end().unwrap();
    }
    let query = RangeQuery {
        target: SortTarget::Value,
        order: SortOrder::Descend,
        ..RangeQuery::all(KeyRange::new(Bytes::from_static(b"a"), Bytes::from_static(b"z")))
    };
    assert!(matches!(store.range(&query), Err(MvccError::TooLargeToSort { .. })));
    let mut cursor = store.range(&RangeQuery { limit: 2, ..query }).unwrap();
    let mut keys = Vec::new();
    while cursor.next_chunk(9, &mut |kv| keys.push(kv.key.to_vec())).unwrap() {}
    assert_eq!(keys, [b"l", b"k"]);
}
