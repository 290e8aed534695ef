//! Tests of the results of check, inspect and status.

use super::*;
use crate::store::mvcc::Revision;

#[test]
fn reports_an_intact_file_without_changing_it() {
    for cleanly in [true, false] {
        let dir = temp_dir();
        let path = sample(dir.path(), cleanly);
        let before = std::fs::read(&path).unwrap();
        let checked = check_file(&disk(), &path).unwrap();
        assert_eq!((checked.findings_total, &checked.findings[..], checked.has_hash), (0, &[][..], false));
        assert!(checked.pairs > 900);
        snapshot_status(&disk(), &path).unwrap();
        inspect_file(&disk(), &path, 3, 2).unwrap();
        assert!(std::fs::read(&path).unwrap() == before, "the file is unchanged");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "no other file was created");
    }
}

#[test]
fn a_file_that_another_program_has_written_has_no_checksums() {
    let dir = temp_dir();
    let path = sample(dir.path(), true);
    assert!(check_file(&disk(), &path).unwrap().has_checksums);
    let db = Db::open(disk(), &path, &bolt::Options { map_bytes_max: 1 << 30 }).unwrap();
    let mut tx = db.write().unwrap();
    tx.put(buckets::META, b"other", b"program").unwrap();
    tx.commit().unwrap();
    db.close().unwrap();
    let checked = check_file(&disk(), &path).unwrap();
    assert_eq!((checked.findings_total, checked.has_checksums), (0, false));
}

#[test]
fn accepts_a_data_dir_in_place_of_its_data_file() {
    let dir = temp_dir();
    let path = sample(dir.path(), true);
    let db = dir.path().join("data/member/snap/db");
    std::fs::create_dir_all(db.parent().unwrap()).unwrap();
    std::fs::rename(path, &db).unwrap();
    let data_dir = dir.path().join("data");
    assert_eq!(check_file(&disk(), &data_dir).unwrap(), check_file(&disk(), &db).unwrap());
    assert_eq!(
        inspect_file(&disk(), &data_dir, 3, 2).unwrap().pages.pages,
        inspect_file(&disk(), &db, 3, 2).unwrap().pages.pages
    );
    assert_eq!(snapshot_status(&disk(), &data_dir).unwrap(), snapshot_status(&disk(), &db).unwrap());
}

#[test]
fn refuses_a_file_in_use() {
    let dir = temp_dir();
    let path = sample(dir.path(), true);
    let store = open(&path).unwrap();
    let error = check_file(&disk(), &path).unwrap_err();
    assert!(matches!(error, OfflineError::InUse { .. }) && !error.is_damage());
    assert!(error.to_string().contains("revgate snapshot save"), "{error}");
    drop(store);
    check_file(&disk(), &path).unwrap();
    let reader = Db::open_read_only(&disk(), &path).unwrap();
    check_file(&disk(), &path).expect("several processes can read the file");
    assert!(open(&path).unwrap_err().contains("in use"), "the file cannot be opened for writing meanwhile");
    drop(reader);
    open(&path).unwrap();
}

#[test]
fn the_status_counts_existing_keys() {
    let dir = temp_dir();
    let path = sample(dir.path(), true);
    let status = snapshot_status(&disk(), &path).unwrap();
    let (store, _) = open(&path).unwrap();
    let mut cursor = store.range(&crate::store::mvcc::RangeQuery::all(everything())).unwrap();
    let mut keys = 0;
    while cursor.next_chunk(1000, &mut |_| keys += 1).unwrap() {}
    assert_eq!((status.file.revision, status.file.total_keys), (store.revision(), keys));
    assert_eq!((&status.file.version[..], status.has_hash), ("3.7.0", false));
}

#[test]
fn verifies_the_hash_at_the_end() {
    let dir = temp_dir();
    let path = sample(dir.path(), true);
    let mut bytes = with_hash(&path);
    std::fs::write(&path, &bytes).unwrap();
    assert!(snapshot_status(&disk(), &path).unwrap().has_hash && check_file(&disk(), &path).unwrap().has_hash);
    // This byte is inside the large value, so the structure stays intact.
    let at = bytes.windows(9).position(|window| window == b"zzzzzzzzz").unwrap();
    bytes[at + 100] ^= 1;
    std::fs::write(&path, &bytes).unwrap();
    let error = snapshot_status(&disk(), &path).unwrap_err();
    assert!(error.is_damage() && error.to_string().contains("SHA-256"), "{error}");
    let checked = check_file(&disk(), &path).unwrap();
    let [value, hash] = &checked.findings[..] else { panic!("{checked:?}") };
    assert!(value.what.contains("does not match its checksum") && hash.what.contains("SHA-256"), "{checked:?}");
    std::fs::write(&path, &bytes[..bytes.len() - 5]).unwrap();
    assert!(matches!(check_file(&disk(), &path).unwrap_err(), OfflineError::OddLength { .. }));
}

#[test]
fn findings_name_the_damaged_page_and_keys() {
    let dir = temp_dir();
    let path = sample(dir.path(), true);
    let good = std::fs::read(&path).unwrap();
    // A leaf page of the bucket `key`: the first page that contains a late revision.
    let name = Revision { main: 700, sub: 0 }.encode();
    let page = good.windows(17).position(|window| window == name).unwrap() / 4096;
    let mut bad = good.clone();
    bad[page * 4096 + 8] ^= 0x40;
    std::fs::write(&path, &bad).unwrap();
    let checked = check_file(&disk(), &path).unwrap();
    let finding = &checked.findings[0];
    assert_eq!(finding.page, Some(page as u64));
    let place = finding.place.clone().unwrap();
    assert_eq!(place.bucket, b"key");
    assert!(place.low.as_slice() <= &name[..] && place.high.is_none_or(|high| high.as_slice() > &name[..]));
    let error = inspect_file(&disk(), &path, 3, 2).unwrap_err();
    assert!(error.is_damage() && error.to_string().contains(&format!("page {page}:")), "{error}");

    // One of the two meta pages is damaged.
    let mut bad = good.clone();
    bad[4096 + 20] ^= 1;
    std::fs::write(&path, &bad).unwrap();
    assert_eq!(check_file(&disk(), &path).unwrap().findings[0].page, Some(1));
}

#[test]
fn finds_records_that_contradict_the_history() {
    let dir = temp_dir();
    let path = sample(dir.path(), true);
    let db = Db::open(disk(), &path, &bolt::Options { map_bytes_max: 1 << 30 }).unwrap();
    let mut tx = db.write().unwrap();
    let pair = |key: &[u8], create: i64, modified: i64, version: i64| {
        crate::base::proto::mvccpb::KeyValue {
            key: Bytes::copy_from_slice(key),
            create_revision: create,
            mod_revision: modified,
            version,
            ..Default::default()
        }
        .encode_to_vec()
    };
    let name = |main: i64| Revision { main, sub: 0 }.encode();
    tx.put(buckets::KEY, &name(5000), &pair(b"new", 5000, 5000, 1)).unwrap();
    tx.put(buckets::KEY, &name(5003), &pair(b"new", 5000, 5003, 3)).unwrap();
    tx.put(buckets::KEY, &name(5002), &pair(b"other", 5002, 5009, 1)).unwrap();
    tx.put(buckets::KEY, &name(5004), b"\xff").unwrap();
    tx.put(buckets::KEY, &Revision { main: 5005, sub: 0 }.encode_tombstone(), &pair(b"new", 1, 5005, 1)).unwrap();
    tx.put(buckets::KEY, &name(5006), &pair(b"new", 5000, 5006, 4)).unwrap();
    tx.put(buckets::LEASE, &[0; 7], b"").unwrap();
    tx.put(buckets::AUTH_USERS, b"v", &authpb::User { name: "w".into(), ..Default::default() }.encode_to_vec())
        .unwrap();
    tx.put(buckets::MEMBERS, b"8", b"{}").unwrap();
    tx.put(buckets::ALARM, &alarm_key(), b"").unwrap();
    tx.put(buckets::META, b"finishedCompactRev", &name(900)).unwrap();
    tx.commit().unwrap();
    db.close().unwrap();
    let checked = check_file(&disk(), &path).unwrap();
    let texts: Vec<&str> = checked.findings.iter().map(|finding| &finding.what[..]).collect();
    for expected in [
        "has version 3 since revision 5000, after version 1",
        "contains revision 5009",
        "revision 5004.0",
        "a deletion contains more than its key",
        "has version 4 since revision 5000, although it was deleted before",
        "is not 8 bytes long",
        "the name in it is different",
        "members bucket",
        "finished compaction 900 is newer",
    ] {
        assert_eq!(texts.iter().filter(|what| what.contains(expected)).count(), 1, "{expected}: {texts:#?}");
    }
    assert_eq!(checked.findings_total, 9, "{texts:#?}");
    assert!(checked.findings.iter().filter(|finding| finding.page.is_none()).count() == 1);
}

#[test]
fn does_not_replace_a_misnamed_bucket_with_an_empty_one() {
    let dir = temp_dir();
    let path = sample(dir.path(), true);
    let mut bytes = std::fs::read(&path).unwrap();
    let at = bytes.windows(5).position(|window| window == b"lease").unwrap();
    bytes[at + 3] ^= 2;
    std::fs::write(&path, &bytes).unwrap();
    let checked = check_file(&disk(), &path).unwrap();
    assert_eq!(checked.findings[0].page, Some(at as u64 / 4096));
    let error = open(&path).unwrap_err();
    assert!(error.contains("bucket leaqe is unknown, and bucket lease is missing (page "), "{error}");
}

#[test]
fn the_sizes_of_buckets_and_keys_add_up() {
    let dir = temp_dir();
    let path = sample(dir.path(), true);
    let inspected = inspect_file(&disk(), &path, 3, 2).unwrap();
    let pages = &inspected.pages;
    let all = pages.meta_pages + pages.branch_pages + pages.leaf_pages + pages.overflow_pages;
    assert_eq!(all + pages.freelist_pages + pages.free_pages, pages.pages);
    assert_eq!(pages.file_bytes, std::fs::metadata(&path).unwrap().len());
    let keys = pages.buckets.iter().find(|bucket| bucket.name == b"key").unwrap();
    assert_eq!((keys.depth_levels, keys.overflow_pages >= 4), (2, true));
    assert!(pages.buckets.iter().any(|bucket| bucket.name == b"auth" && bucket.depth_levels == 0 && bucket.keys == 2));
    assert_eq!((&inspected.keys[0].name[..], inspected.keys[0].revisions), (&key(KEYS)[..], 1));
    assert_eq!(inspected.newest[0].newest_value_bytes, 20_000);
    assert_eq!(inspected.prefixes[0].name, b"/registry/0/");
    assert_eq!(inspected.prefixes.len(), 3);
    assert_eq!(inspected.prefixes.iter().map(|prefix| prefix.revisions).sum::<u64>(), keys.keys);
    assert_eq!(inspected.dropped_bytes, 0);
}
