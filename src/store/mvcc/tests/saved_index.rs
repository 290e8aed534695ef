//! Tests of the saved key index: it gives the state of the file, or it is ignored.

use std::{collections::HashMap, fs, time::Instant};

use super::{
    checksums::{commit, compact, damage, scrub},
    restore_in_order::{describe, open_file, restored, write_at_random},
    *,
};
use crate::store::mvcc::restore::{key_scan::IndexMemory, open_known, saved_index::load};

const ANY_MEMORY: IndexMemory = IndexMemory::Within(u64::MAX);

/// The files of a store.
struct Files {
    _dir: tempfile::TempDir,
    db: PathBuf,
    index: PathBuf,
}

impl Files {
    fn filled(seed: u64) -> (Files, Store) {
        let (_dir, db, store) = fresh();
        write_at_random(&store, seed, 1_000);
        put(&store, "key-0", "the last value");
        commit(&store);
        (Files { _dir, index: db.with_file_name("key-index"), db }, store)
    }

    fn index_file(&self) -> IndexFile<'_> {
        IndexFile { disk: &RealDisk, path: &self.index, cluster_id: 1, member_id: 2 }
    }

    /// Closes the store, and returns the saved index, if there is one.
    fn stop_within(&self, store: &Store, time: Duration) -> Option<Vec<u8>> {
        let mut leases = HashMap::new();
        let mut cursor = store.range(&RangeQuery::all(everything())).unwrap();
        while cursor.next_chunk(100, &mut |kv| _ = leases.insert(kv.key.to_vec(), kv.lease)).unwrap() {}
        drop(cursor);
        let closed = store.close_for_index().unwrap().unwrap();
        closed.save_index(&self.index_file(), &|key| leases[key], Instant::now() + time);
        fs::read(&self.index).ok()
    }

    fn stop(&self, store: &Store) -> Vec<u8> {
        self.stop_within(store, RESULT_WAIT_MAX).unwrap()
    }

    fn start(&self) -> Store {
        Store::open(open_file(&self.db), Some(&self.index_file()), options(), &Metrics::new()).unwrap().0
    }

    /// Returns the state with this saved index, or `None` if it is ignored.
    fn state_with(&self, db: &bolt::Db, saved: &[u8], file: IndexFile<'_>) -> Option<String> {
        fs::write(&self.index, saved).unwrap();
        let mut is_used = false;
        let contents = open_known(db, ANY_MEMORY, &mut |wanted| {
            load(&file, &wanted).map(|(keys, verified, _)| (keys, verified)).inspect(|_| is_used = true)
        });
        assert!(!self.index.exists(), "a start removes the file");
        is_used.then(|| describe(&contents.unwrap()))
    }

    fn is_used(&self, saved: &[u8]) -> bool {
        self.state_with(&open_file(&self.db), saved, self.index_file()).is_some()
    }
}

#[test]
fn a_saved_index_gives_the_same_keys_leases_and_sums_as_the_file() {
    for seed in 0..6 {
        let (files, store) = Files::filled(seed);
        if seed % 2 == 1 {
            compact(&store, 300).unwrap();
        }
        let saved = files.stop(&store);
        let loaded = files.state_with(&open_file(&files.db), &saved, files.index_file());
        assert!(loaded == Some(restored(&files.db, ANY_MEMORY)), "seed {seed}");
    }
}

#[test]
fn reads_and_the_scrub_find_the_damage_that_the_start_has_not_read() {
    let (files, store) = Files::filled(1);
    files.stop(&store);
    damage(&files.db, "the last value");
    let store = files.start();
    assert!(!store.faults().is_any(), "the start has read the records");
    assert!(scrub(&store).is_err_and(|error| error.is_damage()));
    assert!(store.get(b"key-0", 0).is_err_and(|error| error.is_damage()));
    store.close_for_index().unwrap().unwrap().save_index(&files.index_file(), &|_| 1, Instant::now() + RESULT_WAIT_MAX);
    assert!(!files.index.exists() && files.start().faults().is_any(), "a damaged store saves no index");
}

#[test]
fn a_compaction_continues_after_a_stop_between_its_deletions() {
    let (files, store) = Files::filled(2);
    store.close().unwrap();
    let slow = StoreOptions { compaction_sleep: Duration::from_secs(3_600), ..options() };
    let store = open_with(&files.db, slow).0;
    store.compact(600, None).unwrap();
    commit(&store);
    let deadline = Instant::now() + RESULT_WAIT_MAX;
    while store.shared().metrics.compaction_keys.get() == 0 {
        assert!(Instant::now() < deadline);
        std::thread::yield_now();
    }
    let (expected, saved) = (text(&store, 0).unwrap(), files.stop(&store));
    assert!(files.is_used(&saved));

    fs::write(&files.index, saved).unwrap();
    let store = files.start();
    compact(&store, 601).unwrap();
    assert!(store.shared().metrics.compaction_keys.get() > 100 && text(&store, 0).unwrap() == expected);
    let saved = files.stop(&store);
    let loaded = files.state_with(&open_file(&files.db), &saved, files.index_file());
    assert!(loaded == Some(restored(&files.db, ANY_MEMORY)), "the file keeps no record that the index has dropped");
}

#[test]
fn an_index_of_another_commit_member_cluster_or_restore_is_ignored() {
    let (files, store) = Files::filled(3);
    let (saved, db) = (files.stop(&store), open_file(&files.db));
    for other in [IndexFile { member_id: 3, ..files.index_file() }, IndexFile { cluster_id: 3, ..files.index_file() }] {
        assert!(files.state_with(&db, &saved, other).is_none());
    }
    drop(db);
    assert!(files.is_used(&saved));
    let (other, store) = Files::filled(4);
    assert!(!files.is_used(&other.stop(&store)));

    let store = files.start();
    commit(&store);
    let later = files.stop(&store);
    assert!(files.is_used(&later) && !files.is_used(&saved));
    let db = open_file(&files.db);
    let mut tx = db.write().unwrap();
    reset_log_position(&mut tx).unwrap();
    tx.commit().unwrap();
    drop(db);
    assert!(!files.is_used(&later));
}

/// The file is not synced, so a power cut can leave any length, and zeros in any sector.
#[test]
fn a_torn_or_damaged_index_is_ignored() {
    let ((files, store), mut random) = (Files::filled(5), fastrand::Rng::with_seed(5));
    let (saved, db) = (files.stop(&store), open_file(&files.db));
    let expected = files.state_with(&db, &saved, files.index_file()).unwrap();
    for trial in 0..120 {
        let (mut damaged, at) = (saved.clone(), random.usize(..[saved.len(), 128][trial / 3 % 2]));
        match trial % 3 {
            0 => damaged[at] ^= 1 << random.u8(..8),
            1 => damaged.truncate(at),
            _ => damaged[at / 512 * 512..].iter_mut().take(512).for_each(|byte| *byte = 0),
        }
        assert!(files.state_with(&db, &damaged, files.index_file()).is_none(), "trial {trial}, byte {at}");
    }
    assert!(files.state_with(&db, &saved, files.index_file()) == Some(expected));
}

/// An index that was wrong in memory has valid checksums. Only the sums in the data file contradict it.
#[test]
fn an_index_with_valid_checksums_and_other_records_is_ignored() {
    let ((_dir, db, store), mut random) = (fresh(), fastrand::Rng::with_seed(6));
    (0..600).for_each(|n| _ = put(&store, &format!("key-{}", n % 200), &"v".repeat(500)));
    commit(&store);
    let files = Files { _dir, index: db.with_file_name("key-index"), db };
    let (saved, db) = (files.stop(&store), open_file(&files.db));
    let mut reader = files.index_file().open(&db.read().unwrap()).unwrap();
    let blocks = Vec::from_iter(std::iter::from_fn(|| reader.read(u64::MAX).unwrap()));
    let records = |saved: &[u8]| {
        let state = files.state_with(&db, saved, files.index_file())?;
        // The sums do not cover the sizes, which only quotas and reports use.
        let fields = state.split_once("]]")?.0.split(", ").filter(|field| !field.starts_with("bytes"));
        Some(String::from_iter(fields))
    };
    let (expected, mut ignored) = (records(&saved).unwrap(), 0);
    for trial in 0..200 {
        let (mut blocks, number) = (blocks.clone(), random.usize(..blocks.len() - 1));
        let at = random.usize(..blocks[number].len());
        match trial % 20 {
            0 => drop(blocks.remove(number)),
            1 => blocks.insert(number, blocks[number].clone()),
            2 => blocks[number].truncate(at),
            _ => blocks[number][at] ^= 1 << random.u8(..8),
        }
        let mut writer = files.index_file().create(&db.read().unwrap()).unwrap();
        blocks.iter().for_each(|block| writer.write(block).unwrap());
        let found = records(&fs::read(&files.index).unwrap());
        assert!(found.as_ref().is_none_or(|found| *found == expected), "trial {trial}");
        ignored += usize::from(found.is_none());
    }
    assert!(ignored > 140, "{ignored}");
}

#[test]
fn no_index_is_saved_for_a_small_store_without_time_or_on_a_short_disk() {
    let (files, store) = Files::filled(7);
    assert_eq!(files.stop_within(&store, Duration::ZERO), None);
    let store = files.start();
    let (space, closed) = (Arc::clone(store.space()), store.close_for_index().unwrap().unwrap());
    space.data(|data| data.file.growth_bytes = 2 * data.reserve_bytes() + 10_000);
    closed.save_index(&files.index_file(), &|_| 1, Instant::now() + RESULT_WAIT_MAX);
    assert!(!files.index.exists());
    let store = files.start();
    (1..300).for_each(|n| _ = delete(&store, &format!("key-{n}")));
    compact(&store, store.revision()).unwrap();
    assert_eq!(files.stop_within(&store, RESULT_WAIT_MAX), None);
}
