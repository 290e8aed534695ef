//! Tests of the times and authors of revisions.

use std::collections::BTreeMap;

use super::*;

fn put_stamped(store: &Store, stamp: Option<(u64, &str)>) -> i64 {
    store.set_stamp(stamp.map(|(millis, user)| Stamp { millis, user: user.into() }));
    let revision = put(store, "key", "value");
    store.end_entry(at(store.newest_digest().0 + 1));
    revision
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
        for _ in 0..25 {
            // Some rounds have more runs than one record, and some have no stamps, as after a stay in etcd.
            let (writes, is_stamped) = (if random.u8(..8) == 0 { 300 } else { random.usize(..6) }, random.u8(..6) > 0);
            for _ in 0..writes {
                let (millis, user) = (newest + random.u64(..4) - 2, ["", "ann", "bob"][random.usize(..3)]);
                let revision = put_stamped(&store, is_stamped.then_some((millis, user)));
                if is_stamped {
                    newest = model.last_key_value().map_or(millis, |_| newest.max(millis));
                    model.insert(revision, Stamp { millis: newest, user: user.into() });
                }
            }
            match random.u8(..5) {
                0 => drop(flush(&store).unwrap()),
                1 if store.compact_revision().max(1) < store.revision() => {
                    compact_and_wait(&store, random.i64(store.compact_revision().max(1) + 1..=store.revision()));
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
            for millis in 0..newest + 2 {
                let found = reader.revision_at(millis).unwrap();
                assert_eq!(found, expected_at(&model, history, millis), "seed {seed}, at {millis}");
            }
        }
    }
}

#[test]
fn a_compaction_deletes_all_older_records_but_the_newest() {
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
