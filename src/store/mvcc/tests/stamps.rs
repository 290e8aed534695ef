//! Tests of the times and authors of revisions.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::store::mvcc::time::stamps::{StampRun, record_from};

fn stamped(store: &Store, stamp: Option<(u64, &str)>, write: impl FnOnce() -> i64) -> i64 {
    store.set_stamp(stamp.map(|(millis, user)| Stamp { millis, user: user.into() }));
    let revision = write();
    store.end_entry(at(store.newest_digest().0 + 1));
    revision
}

fn put_stamped(store: &Store, stamp: Option<(u64, &str)>) -> i64 {
    stamped(store, stamp, || put(store, "key", "value"))
}

/// Returns the records of the file, each with its runs.
fn stored_runs(store: &Store) -> Vec<Vec<StampRun>> {
    let tx = store.shared().read_file().unwrap();
    let from = |revision| Some(record_from(&tx, revision).unwrap()).filter(|runs| !runs.is_empty());
    std::iter::successors(from(0), |runs| from(runs.last().unwrap().last + 1)).collect()
}

fn author(store: &Store, key: &str) -> Option<String> {
    let revision = store.get(key.as_bytes(), 0).unwrap().unwrap().mod_revision;
    Some(store.stamps().of_version(key.as_bytes(), revision)?.user.to_string())
}

fn compact_and_wait(store: &Store, revision: i64) {
    let (done, finished) = callback();
    store.compact(revision, Some(done)).unwrap();
    store.end_entry(at(store.newest_digest().0 + 1));
    finished.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap();
}

/// Returns the state at a time, by looking at every revision.
fn expected_at(model: &BTreeMap<i64, Stamp>, (compacted, current): (i64, i64), millis: u64) -> RevisionAt {
    let history = compacted.max(2)..=current;
    let newest = model.range(history.start()..).rfind(|(_, stamp)| stamp.millis <= millis);
    let revision = newest.map_or(history.start() - 1, |(revision, _)| *revision);
    if revision < current && !model.contains_key(&(revision + 1)) {
        let later = model.range(revision + 1..).next();
        if revision + 1 != compacted || later.is_none_or(|(later, _)| *later != compacted + 1) {
            return RevisionAt::Unknown(later.map(|(_, stamp)| stamp.millis));
        }
    }
    if revision < compacted { RevisionAt::Compacted } else { RevisionAt::Known(revision) }
}

#[test]
fn stamps_equal_a_model_across_commits_compactions_and_restarts() {
    for seed in 0..20 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (_dir, path, mut store) = fresh();
        let (mut model, mut newest) = (BTreeMap::new(), 10_u64);
        // Odd seeds keep many old values. A revision changes one or two keys.
        let (keys, mut changes) = (if seed % 2 == 0 { 3 } else { 400 }, Vec::new());
        // Compactions that have kept the newest run, although it was older than the history.
        let mut pinned = 0;
        for _ in 0..25 {
            // Some rounds have more runs than one record, and some have no stamps, as after a stay in etcd.
            let (writes, is_stamped) = (if random.u8(..8) == 0 { 300 } else { random.usize(..6) }, random.u8(..6) > 0);
            for _ in 0..writes {
                let (millis, user) = (newest + random.u64(..4) - 2, ["", "ann", "bob"][random.usize(..3)]);
                let number = random.usize(..keys);
                let names = Vec::from_iter((number..=number + random.usize(..2)).map(|number| number.to_string()));
                let is_deletion = random.u8(..4) == 0 && store.get(names[0].as_bytes(), 0).unwrap().is_some();
                let revision = stamped(&store, is_stamped.then_some((millis, user)), || {
                    let mut txn = store.write();
                    for (place, name) in names.iter().enumerate() {
                        if is_deletion && place == 0 {
                            txn.delete_range(&single(name)).unwrap();
                        } else {
                            txn.put(name.clone().into(), Bytes::new(), 0).unwrap();
                        }
                    }
                    txn.end().unwrap().revision
                });
                changes.extend(names.into_iter().map(|name| (name, revision)));
                if is_stamped {
                    newest = model.last_key_value().map_or(millis, |_| newest.max(millis));
                    model.insert(revision, Stamp { millis: newest, user: user.into() });
                }
            }
            match random.u8(..5) {
                0 => drop(flush(&store).unwrap()),
                1 if store.compact_revision().max(1) < store.revision() => {
                    compact_and_wait(&store, random.i64(store.compact_revision().max(1) + 1..=store.revision()));
                    pinned +=
                        usize::from(model.last_key_value().is_some_and(|(last, _)| *last < store.compact_revision()));
                }
                2 => {
                    store.close().unwrap();
                    store = open(&path).0;
                }
                _ => {}
            }
            let (history, mut reader) = ((store.compact_revision(), store.revision()), store.stamps());
            for revision in 0..=history.1 + 1 {
                let expected = model.get(&revision).filter(|_| revision >= history.0);
                assert_eq!(reader.of(revision).as_ref(), expected, "seed {seed}, revision {revision}");
            }
            let mut stored = BTreeSet::new();
            for (name, revision) in &changes {
                let kept = store.get(name.as_bytes(), history.0.max(1)).unwrap().map(|kv| kv.mod_revision);
                let is_stored = *revision >= history.0 || kept == Some(*revision);
                stored.extend(is_stored.then_some(*revision));
                let (found, expected) = (reader.of_version(name.as_bytes(), *revision), model.get(revision));
                assert_eq!(found.as_ref(), expected.filter(|_| is_stored), "seed {seed}, {name} at {revision}");
            }
            let runs = stored_runs(&store).concat();
            let unused = runs.iter().filter(|run| stored.range(run.first..=run.last).next().is_none()).count();
            assert!(unused <= pinned, "seed {seed}: {unused} runs have no value");
            for millis in 0..newest + 2 {
                let found = reader.revision_at(millis).unwrap();
                assert_eq!(found, expected_at(&model, history, millis), "seed {seed}, at {millis}");
            }
        }
    }
}

#[test]
fn a_compaction_deletes_the_records_of_replaced_values_except_the_newest() {
    let (_dir, _path, store) = fresh();
    // A revision without a stamp ends a record.
    for millis in 1..=1_100 {
        put_stamped(&store, Some((millis, "ann")));
        put_stamped(&store, None);
    }
    flush(&store).unwrap();
    assert_eq!(store.bucket_pairs(buckets::STAMPS).unwrap().len(), 1_100);
    compact_and_wait(&store, store.revision());
    assert_eq!(store.bucket_pairs(buckets::STAMPS).unwrap().len(), 1);
}

#[test]
fn a_compaction_merges_the_stamps_of_current_values_and_removes_them_with_the_values() {
    let (_dir, path, mut store) = fresh();
    let (keys, user) = (1_200, |number: u64| format!("user{}", number % 7));
    // A revision without a stamp ends a record, so each key has a record of its own.
    for number in 0..keys {
        stamped(&store, Some((number + 1, &user(number))), || put(&store, &format!("old/{number}"), ""));
        put_stamped(&store, None);
    }
    for round in 0..2 {
        compact_and_wait(&store, put_stamped(&store, Some((keys + round, "ann"))));
        let lengths = Vec::from_iter(stored_runs(&store).iter().map(Vec::len));
        assert_eq!((lengths.len(), lengths.iter().sum()), (11, keys as usize + 1), "{lengths:?}");
        (0..keys).for_each(|number| assert_eq!(author(&store, &format!("old/{number}")), Some(user(number))));
        store.close().unwrap();
        store = open(&path).0;
    }
    stamped(&store, None, || {
        let mut txn = store.write();
        txn.delete_range(&range("old/", "old0")).unwrap();
        txn.end().unwrap().revision
    });
    compact_and_wait(&store, put_stamped(&store, Some((9_000, "ann"))));
    assert_eq!(stored_runs(&store).concat().len(), 1);
}

#[test]
fn a_value_without_a_stamp_gets_none_from_its_neighbours() {
    let (_dir, _path, store) = fresh();
    let authors = [("a", Some("ann")), ("b", None), ("c", Some("bob")), ("d", None), ("e", Some("eve"))];
    for (key, user) in authors {
        stamped(&store, user.map(|user| (5, user)), || put(&store, key, ""));
    }
    compact_and_wait(&store, store.revision());
    authors.iter().for_each(|(key, user)| assert_eq!(author(&store, key).as_deref(), *user, "{key}"));
}

#[test]
fn a_compaction_removes_stamps_that_etcd_has_left_without_values_and_damaged_ones() {
    let (_dir, path, store) = fresh();
    stamped(&store, Some((1, "ann")), || put(&store, "kept", ""));
    (0..2_000).for_each(|_| _ = put_stamped(&store, None));
    compact_and_wait(&store, put_stamped(&store, Some((3, "ann"))));
    store.close().unwrap();
    let db = bolt::Db::open(Arc::new(RealDisk), &path, &bolt::Options { map_bytes_max: MAP_BYTES_MAX }).unwrap();
    let (mut tx, stamp) = (db.write().unwrap(), Stamp { millis: 2, user: "bob".into() });
    for (name, record) in time::stamps::records(&[StampRun { first: 600, last: 900, stamp }]) {
        tx.put(buckets::STAMPS, &name, &record).unwrap();
    }
    tx.put(buckets::STAMPS, &1_000_i64.to_be_bytes(), b"damaged record").unwrap();
    tx.commit().unwrap();
    db.close().unwrap();
    let (store, _) = open(&path);
    compact_and_wait(&store, put_stamped(&store, Some((4, "eve"))));
    assert_eq!(Vec::from_iter(stored_runs(&store).concat().iter().map(|run| run.stamp.millis)), [1, 4]);
    assert_eq!(author(&store, "kept").as_deref(), Some("ann"));
}

#[test]
fn stamps_change_no_hash() {
    let [without, with] = [None, Some((5, "ann"))].map(|stamp| {
        let (_dir, _path, store) = fresh();
        put_stamped(&store, stamp);
        flush(&store).unwrap();
        (store.hash_keys(0).unwrap().hash, store.hash_file().unwrap())
    });
    assert_eq!(without, with);
}

#[test]
fn a_damaged_stamp_is_reported_and_never_shown() {
    let (_dir, path, store) = fresh();
    let revision = put_stamped(&store, Some((5, "annabelle")));
    store.close().unwrap();
    let mut file = std::fs::read(&path).unwrap();
    let places: Vec<usize> = (0..file.len()).filter(|at| file[*at..].starts_with(b"annabelle")).collect();
    places.into_iter().for_each(|at| file[at] = b'h');
    std::fs::write(&path, file).unwrap();
    let (store, _) = open(&path);
    assert!(store.faults().is_any());
    assert_eq!(store.stamps().of(revision), None);
    assert!(store.stamps().revision_at(9).unwrap_err().is_damage());
    assert_eq!(store.get(b"key", 0).unwrap().unwrap().value, "value");
}
