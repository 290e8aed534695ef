//! Tests of the checksums and the digests: damage is never returned, and intact files raise no alarm.

use std::{fs, os::unix::fs::FileExt as _};

use super::*;

const PAGE_BYTES: usize = 4096;

/// Overwrites the first byte of every copy of a text in the file. The store may be open.
pub(super) fn damage(path: &Path, text: &str) {
    let (bytes, file) = (fs::read(path).unwrap(), fs::OpenOptions::new().write(true).open(path).unwrap());
    let places: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(text.as_bytes())).collect();
    assert!(!places.is_empty(), "{text} is not in the file");
    places.into_iter().for_each(|at| file.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap());
}

pub(super) fn commit(store: &Store) {
    store.end_entry(at(store.newest_digest().0 + 1));
    flush(store).unwrap();
}

pub(super) fn compact(store: &Store, revision: i64) -> Result<LogPosition, MvccError> {
    let (done, result) = callback();
    store.compact(revision, Some(done)).unwrap();
    commit(store);
    result.recv_timeout(RESULT_WAIT_MAX).unwrap()
}

fn lease(id: &'static str, value: Option<&'static str>) -> Vec<BucketWrite> {
    vec![BucketWrite { bucket: buckets::LEASE, key: id.into(), value: value.map(Bytes::from) }]
}

/// Returns a store whose 600 keys are only in the file.
fn filled() -> (tempfile::TempDir, PathBuf, Store) {
    let (dir, path, store) = fresh();
    (0..600).for_each(|n| _ = put(&store, &format!("key-{n:03}"), &format!("value-{n:03}")));
    store.stage(lease("lease-id", Some("lease-record")));
    commit(&store);
    commit(&store);
    (dir, path, store)
}

fn reopen(store: &Store, path: &Path) -> Result<Store, MvccError> {
    store.close().unwrap();
    Ok(open_on(Arc::new(RealDisk), path, options())?.0)
}

pub(super) fn scrub(store: &Store) -> Result<(), MvccError> {
    let mut scrub = FileScrub::new();
    while scrub.step(store, 5_000)?.is_some() {}
    Ok(())
}

fn damaged_keys(store: &Store) -> Vec<Bytes> {
    store.find_damaged_keys(&|| false).unwrap().first
}

pub(super) fn snapshot(store: &Store) -> Result<Vec<u8>, MvccError> {
    let file = store.snapshot()?;
    let mut bytes = vec![0; file.size_bytes() as usize];
    for (number, part) in bytes.chunks_mut(10_000).enumerate() {
        file.read(number as u64 * 10_000, part)?;
    }
    Ok(bytes)
}

#[test]
fn no_kind_of_read_returns_a_value_that_is_damaged_while_the_store_is_open() {
    let (_dir, path, store) = filled();
    assert!(scrub(&store).is_ok() && snapshot(&store).is_ok() && !store.faults().is_any());
    damage(&path, "value-300");
    let error = store.get(b"key-300", 0).unwrap_err().to_string();
    assert_eq!(error, r#"damaged record at revision 302.0: key "key-300": the value does not match its checksum"#);
    assert_eq!(store.faults().damage().unwrap().what, error);
    let sorted = RangeQuery { target: SortTarget::Value, ..RangeQuery::all(everything()) };
    let in_txn = store.write().get(b"key-300").map(drop);
    let reads = [
        text(&store, 0).map(drop),
        read(&store, &sorted, 100).map(drop),
        changes(&store, 2).map(drop),
        store.history(b"key-300", i64::MAX, 9, 999).map(drop),
        in_txn,
        snapshot(&store).map(drop),
        scrub(&store),
    ];
    assert_eq!(reads.map(|read| read.is_err_and(|error| error.is_damage())), [true; 7]);
    assert_eq!(damaged_keys(&store), ["key-300"]);
    assert_eq!(store.find_damaged_keys(&|| false).unwrap().extent, DamageExtent::Values);
    assert_eq!(changes(&store, 303).unwrap().len(), 299);
}

#[test]
fn a_start_locates_up_to_three_damaged_values_in_a_block_and_otherwise_refuses_the_block() {
    let (_dir, path, mut store) = filled();
    let mut expected = Vec::new();
    for number in [599, 254, 300, 509] {
        damage(&path, &format!("value-{number}"));
        expected.push(format!("key-{number}"));
        expected.sort();
        store = reopen(&store, &path).unwrap();
        assert!(store.faults().is_any());
        assert_eq!(damaged_keys(&store), expected);
    }
    damage(&path, "value-400");
    let store = reopen(&store, &path).unwrap();
    assert_eq!(store.find_damaged_keys(&|| false).unwrap().total, 256 + 1);
    assert!(store.get(b"key-253", 0).is_ok() && changes(&store, 256).is_err());
}

#[test]
fn a_damaged_value_is_gone_after_it_was_replaced_and_compacted() {
    let (_dir, path, store) = filled();
    damage(&path, "value-300");
    let store = reopen(&store, &path).unwrap();
    let revision = put(&store, "key-300", "new");
    commit(&store);
    assert!(damaged_keys(&store).is_empty() && scrub(&store).is_err());
    compact(&store, revision).unwrap();
    scrub(&store).unwrap();
    assert!(!reopen(&store, &path).unwrap().faults().is_any());
}

#[test]
fn a_store_does_not_open_if_damage_hides_which_keys_are_affected() {
    for (text, expected) in [
        ("key-300", "a record of the revisions 256 to 511 is missing, or has a wrong key"),
        ("lease-record", "bucket lease does not match its checksum"),
        ("storageVersion", "bucket meta does not match its checksum"),
        ("totals", "bucket revgateChecksums does not match its checksum"),
    ] {
        let (_dir, path, store) = filled();
        store.close().unwrap();
        damage(&path, text);
        // The first attempt must not write new checksums.
        for _ in 0..2 {
            let error = reopen(&store, &path).unwrap_err();
            assert!(error.is_damage() && error.to_string().contains(expected), "{text}: {error}");
        }
    }
}

#[test]
fn no_lost_zeroed_or_misplaced_page_changes_a_result() {
    let (_dir, path, store) = filled();
    let older = fs::read(&path).unwrap();
    for round in 0..3 {
        (0..40).for_each(|n| _ = put(&store, &format!("key-{:03}", n * 7 + round), "new"));
        store.stage(lease("lease-id", Some(["a", "b", "c"][round])));
        compact(&store, store.revision() - 20).unwrap();
    }
    commit(&store);
    let state = |store: &Store| {
        Ok::<_, MvccError>((text(store, 0)?, changes(store, 710)?, store.bucket_pairs(buckets::LEASE)?))
    };
    let (expected, pages) = (state(&store).unwrap(), store.snapshot().unwrap().size_bytes() as usize / PAGE_BYTES);
    store.close().unwrap();
    let (intact, mut refused) = (fs::read(&path).unwrap()[..(pages + 8) * PAGE_BYTES].to_vec(), 0);
    let page = |bytes: &[u8], number: usize| bytes[number * PAGE_BYTES..][..PAGE_BYTES].to_vec();
    for number in 0..pages + 2 {
        for content in [vec![0; PAGE_BYTES], page(&older, number), page(&intact, number + 1)] {
            let mut bytes = intact.clone();
            bytes[number * PAGE_BYTES..][..PAGE_BYTES].copy_from_slice(&content);
            fs::write(&path, bytes).unwrap();
            match open_on(Arc::new(RealDisk), &path, options()).and_then(|(store, _)| state(&store)) {
                Ok(found) => assert!(found == expected, "page {number}"),
                Err(error) => refused += usize::from(error.is_damage()),
            }
        }
    }
    assert!(refused > pages, "{refused} of {pages}");
}

#[test]
fn a_scrub_finds_pages_that_are_all_from_an_earlier_commit() {
    let (_dir, path, store) = filled();
    // The root page alternates between two places.
    (0..3).for_each(|_| commit(&store));
    let older = fs::read(&path).unwrap();
    (0..2).for_each(|_| commit(&store));
    let file = fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(&older[2 * PAGE_BYTES..], 2 * PAGE_BYTES as u64).unwrap();
    assert!(scrub(&store).unwrap_err().to_string().ends_with("a write was lost"));
}

#[test]
fn a_file_that_another_program_has_changed_gets_new_checksums() {
    let (_dir, path, store) = filled();
    store.close().unwrap();
    let db = bolt::Db::open(Arc::new(RealDisk), &path, &bolt::Options { map_bytes_max: MAP_BYTES_MAX }).unwrap();
    let mut tx = db.write().unwrap();
    (2..300).for_each(|main| tx.delete(buckets::KEY, &Revision { main, sub: 0 }.encode()).unwrap());
    tx.put(buckets::LEASE, b"other", b"record").unwrap();
    tx.commit().unwrap();
    db.close().unwrap();
    let store = reopen(&store, &path).unwrap();
    assert!(!store.faults().is_any() && scrub(&store).is_ok());
    let store = reopen(&store, &path).unwrap();
    assert!(store.shared().read_file().unwrap().is_sealed() && scrub(&store).is_ok());
    damage(&path, "value-400");
    assert_eq!(damaged_keys(&reopen(&store, &path).unwrap()), ["key-400"]);
}

#[test]
fn a_defragmentation_and_a_snapshot_keep_the_checksums() {
    let (dir, _, store) = filled();
    (0..500).for_each(|n| _ = delete(&store, &format!("key-{n:03}")));
    compact(&store, store.revision()).unwrap();
    let (done, result) = callback();
    store.defragment(done);
    result.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap();
    let copy = dir.path().join("copy");
    fs::write(&copy, snapshot(&store).unwrap()).unwrap();
    drop(store.open_replacement(&RealDisk, &copy, None).unwrap());
    damage(&copy, "value-555");
    assert!(store.open_replacement(&RealDisk, &copy, None).is_err_and(|error| error.is_damage()));
}

#[test]
fn a_damaged_list_of_free_pages_is_rebuilt() {
    let (_dir, path, store) = filled();
    store.close().unwrap();
    let mut bytes = fs::read(&path).unwrap();
    // Lists page 5, which contains keys, in place of the first free page.
    bytes.chunks_mut(PAGE_BYTES).filter(|page| page[8] == 0x10).for_each(|page| page[16] = 5);
    fs::write(&path, bytes).unwrap();
    let store = reopen(&store, &path).unwrap();
    assert!(store.shared().db().unwrap().check().unwrap().is_empty());
}

/// Overwrites the page that holds a text with zeros. Returns a function that repairs the page.
fn erase_page(path: &Path, text: &str) -> impl FnOnce() + use<> {
    let bytes = fs::read(path).unwrap();
    let start =
        bytes.windows(text.len()).position(|window| window == text.as_bytes()).unwrap() / PAGE_BYTES * PAGE_BYTES;
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(&[0; PAGE_BYTES], start as u64).unwrap();
    move || file.write_all_at(&bytes[start..][..PAGE_BYTES], start as u64).unwrap()
}

#[test]
fn a_compaction_reads_only_the_pages_that_it_changes() {
    let (_dir, path, store) = filled();
    put(&store, "key-000", "new");
    commit(&store);
    let repair = erase_page(&path, "value-300");
    compact(&store, store.revision()).unwrap();
    assert!(!store.faults().is_any());
    repair();
    assert_eq!(store.bucket_pairs(buckets::KEY).unwrap().len(), 600);
}

#[test]
fn the_next_compaction_deletes_the_records_that_a_failed_one_has_left() {
    let (_dir, path, store) = filled();
    put(&store, "key-300", "new");
    commit(&store);
    let repair = erase_page(&path, "value-300");
    assert!(compact(&store, store.revision()).unwrap_err().is_damage());
    repair();
    delete(&store, "key-300");
    compact(&store, put(&store, "later", "write")).unwrap();
    assert_eq!(store.bucket_pairs(buckets::KEY).unwrap().len(), 600);
    assert_eq!(reopen(&store, &path).unwrap().get(b"key-300", 0).unwrap(), None);
}

#[test]
fn a_compaction_keeps_a_tombstone_if_it_cannot_find_the_put() {
    let (_dir, path, store) = filled();
    let (mut name, bytes) = (Revision { main: 302, sub: 0 }.encode(), fs::read(&path).unwrap());
    let start = bytes.windows(name.len()).position(|window| window == name).unwrap();
    *name.last_mut().unwrap() = 1;
    fs::OpenOptions::new().write(true).open(&path).unwrap().write_all_at(&name, start as u64).unwrap();
    delete(&store, "key-300");
    let error = compact(&store, put(&store, "later", "write")).unwrap_err();
    assert_eq!(error.to_string(), "damaged record at revision 302.0: missing in the file");
    assert_eq!(store.bucket_pairs(buckets::KEY).unwrap().len(), 602);
}

#[test]
fn a_compaction_that_meets_a_damaged_page_leaves_the_other_keys_readable() {
    let (_dir, path, store) = filled();
    put(&store, "key-301", "new");
    commit(&store);
    let _repair = erase_page(&path, "value-300");
    assert!(compact(&store, store.revision()).unwrap_err().is_damage());
    put(&store, "later", "write");
    commit(&store);
    let integrity::faults::DamagedKeys { first: keys, extent, .. } = store.find_damaged_keys(&|| false).unwrap();
    assert_eq!(extent, DamageExtent::Structure);
    assert!(keys.contains(&"key-300".into()) && keys.len() < 100 && store.get(b"key-000", 0).is_ok());
}

#[test]
fn a_store_notices_that_its_file_is_gone() {
    type Change = fn(&Path, &[u8]);
    let changes: [(&str, Change); 4] = [
        ("removed", |path, _| fs::remove_file(path).unwrap()),
        ("truncated", |path, _| fs::File::options().write(true).open(path).unwrap().set_len(8192).unwrap()),
        ("overwritten", |path, older| fs::write(path, older).unwrap()),
        ("replaced", |path, _| {
            fs::copy(path, path.with_extension("copy")).unwrap();
            fs::rename(path.with_extension("copy"), path).unwrap();
        }),
    ];
    for (expected, change) in changes {
        let (_dir, path, store) = filled();
        let older = fs::read(&path).unwrap();
        (0..2).for_each(|_| commit(&store));
        assert_eq!(store.file_absence().or(store.file_loss()), None);
        change(&path, &older);
        assert_eq!(store.file_absence().or(store.file_loss()), Some(format!("{} was {expected}", path.display())));
    }
}

#[test]
fn a_digest_depends_on_the_whole_state_and_survives_a_restart() {
    let digest = |old: &str, current: &str, record: &'static str, compacted: i64| {
        let (_dir, path, store) = fresh();
        (0..300).for_each(|n| _ = put(&store, "filler", &n.to_string()));
        put(&store, "key", old);
        put(&store, "key", current);
        delete(&store, "filler");
        store.write().put("dropped".into(), "value".into(), 0).unwrap();
        [lease("a", Some("first")), lease("b", Some("b")), lease("a", Some(record)), lease("b", None)]
            .into_iter()
            .for_each(|write| store.stage(write));
        compact(&store, compacted).unwrap();
        let digest = store.newest_digest();
        assert_eq!(reopen(&store, &path).unwrap().newest_digest(), digest);
        digest
    };
    let usual = digest("old", "current", "record", 270);
    assert_eq!(digest("old", "current", "record", 270), usual);
    assert_ne!(digest("OLD", "current", "record", 270), usual);
    assert_ne!(digest("old", "current", "RECORD", 270), usual);
    assert_ne!(digest("old", "current", "record", 271), usual);
    assert_eq!(digest("OLD", "current", "record", 304), digest("old", "current", "record", 304));
    assert_ne!(digest("old", "CURRENT", "record", 304), digest("old", "current", "record", 304));
}

#[test]
fn the_last_changes_of_a_file_are_missing_only_from_another_history() {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let last_changes = |store: &Store, path: &Path| {
        commit(store);
        store.close().unwrap();
        crate::store::mvcc::last_changes(&crate::store::bolt::Db::open_read_only(&disk, path).unwrap()).unwrap()
    };
    let [(_dir, path, closed), (_same_dir, _, same), (_other_dir, other_path, other)] = [filled(), filled(), filled()];
    for (store, value) in [(&closed, "own"), (&same, "own"), (&other, "other")] {
        put(store, "key", value);
    }
    let changes = last_changes(&closed, &path).unwrap();
    for _ in 0..300 {
        assert_eq!([&same, &other].map(|store| store.lacks_changes(changes)), [false, true]);
        put(&same, "later", "value");
        put(&other, "later", "value");
    }
    for revision in [changes.first_revision - 1, changes.first_revision + 1] {
        compact(&same, revision).unwrap();
        assert!(!same.lacks_changes(changes), "compacted at {revision}");
    }
    compact(&other, other.revision()).unwrap();
    assert_eq!(last_changes(&other, &other_path), None);
}
