//! Tests of damaged files: they may cause errors, but never a panic or a fallback to wrong data.

use super::*;

/// Returns a file with a branch, overflow pages, an inline bucket, free pages and, if it was closed cleanly, a
/// freelist.
fn sample(cleanly: bool) -> Vec<u8> {
    let file = TestFile::new();
    let db = file.open();
    let keys: Vec<[u8; 8]> = (0..150).map(number_key).collect();
    put_same(&db, b"large", &keys, &[5; 100]);
    put_all(&db, b"large", [(&number_key(77)[..], &[6; 9000][..])]);
    put_all(&db, b"small", [(&b"a"[..], &b"1"[..]), (&b"b"[..], &b"2"[..])]);
    if cleanly {
        db.close().unwrap()
    } else {
        drop(db)
    }
    file.bytes()
}

/// Executes all operations on a file. They may return errors.
fn exercise(file: &TestFile) -> Result<(), BoltError> {
    let db = file.try_open()?;
    let _ = db.check();
    let read = db.read()?;
    for name in [&b"large"[..], b"small"] {
        let Ok(Some(bucket)) = read.bucket(name) else { continue };
        let (mut cursor, mut steps) = (bucket.cursor(), 0);
        while let Ok(Some(_)) = cursor.next() {
            steps += 1;
            assert!(steps < 10_000, "a walk through a damaged tree ends");
        }
        if let Err(error) = cursor.next() {
            assert_eq!(
                cursor.next().unwrap_err().to_string(),
                error.to_string(),
                "further calls return the same error"
            );
        }
        let _ = bucket.cursor().last();
        for number in (0..150).step_by(10) {
            let _ = bucket.get(&number_key(number));
            let _ = bucket.cursor().seek(&number_key(number));
        }
    }
    let mut tx = db.write()?;
    for number in (0..150).step_by(3) {
        let _ = tx.delete(b"large", &number_key(number));
        let _ = tx.put(b"large", &number_key(number + 1), &[1; 500]);
    }
    let _ = tx.put(b"small", b"c", b"3");
    tx.commit()?;
    db.close()
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn flipped_bits_cause_errors_but_no_panics() {
    let file = TestFile::new();
    for cleanly in [false, true] {
        let good = sample(cleanly);
        std::fs::write(&file.path, &good).unwrap();
        exercise(&file).unwrap();
        // Flip some of the bits at the beginning of each page, where the header and the elements are.
        let places = (0..good.len()).filter(|at| at % 4096 < 120).flat_map(|at| (0..8).map(move |bit| (at, bit)));
        for (at, bit) in places.step_by(97) {
            let mut bad = good.clone();
            bad[at] ^= 1 << bit;
            std::fs::write(&file.path, &bad).unwrap();
            let _ = exercise(&file);
        }
    }
}

#[test]
fn reports_a_tree_with_a_cycle() {
    let file = TestFile::new();
    let good = sample(true);
    std::fs::write(&file.path, &good).unwrap();
    let branch = root_page(&file.open().read().unwrap(), b"large") as usize * 4096;
    let child = |index: usize| branch + 16 + 16 * index + 8;
    let own = (branch as u64 / 4096).to_le_bytes();
    let first: [u8; 8] = good[child(0)..child(0) + 8].try_into().unwrap();
    for (twisted, what) in [(first, "its parent says"), (own, "levels below")] {
        let mut bad = good.clone();
        bad[child(1)..child(1) + 8].copy_from_slice(&twisted);
        bad[child(0)..child(0) + 8].copy_from_slice(if what == "levels below" { &own } else { &first });
        std::fs::write(&file.path, &bad).unwrap();
        let db = file.open();
        let read = db.read().unwrap();
        let mut cursor = read.bucket(b"large").unwrap().unwrap().cursor();
        let error = std::iter::repeat_with(|| cursor.next()).take(1000).find_map(Result::err).unwrap().to_string();
        assert!(error.contains(what), "{error}");
        assert_eq!(cursor.first().unwrap_err().to_string(), error);
        assert!(!db.check().unwrap().is_empty());
    }
}

#[test]
fn rejects_a_truncated_file() {
    let file = TestFile::new();
    let good = sample(false);
    let db_bytes = {
        std::fs::write(&file.path, &good).unwrap();
        file.open().inner.state.lock().meta.used_bytes()
    };
    for keep in (0..db_bytes).step_by(1000) {
        std::fs::write(&file.path, &good[..keep as usize]).unwrap();
        let error = file.try_open().unwrap_err();
        match error {
            BoltError::TooShort { file_bytes, needed_bytes, .. } => {
                assert_eq!((file_bytes, needed_bytes), (keep, db_bytes));
            }
            BoltError::DamagedMetaPages { .. } => assert!(keep < 80, "{keep}"),
            other => panic!("{keep}: {other}"),
        }
    }
}

#[test]
fn reads_the_previous_commit_if_the_newest_meta_page_is_damaged() {
    let file = TestFile::new();
    let db = file.open();
    let keys: Vec<[u8; 8]> = (0..100).map(number_key).collect();
    for fill in 1..=6u8 {
        put_same(&db, b"b", &keys, &[fill; 100]);
    }
    let last = db.read().unwrap().meta().txid;
    drop(db);
    let good = file.bytes();
    for at in [16, 40, 72] {
        let mut bad = good.clone();
        bad[(last % 2) as usize * 4096 + at] ^= 0x10;
        std::fs::write(&file.path, &bad).unwrap();
        let db = file.open();
        assert_eq!(db.read().unwrap().meta().txid, last - 1);
        assert_valid(&db);
        assert!(pairs(&db.read().unwrap(), b"b").iter().all(|(_, value)| value[..] == [5; 100]));
        put_same(&db, b"b", &keys, &[9; 100]);
        drop(db);
        let db = file.open();
        assert_eq!(db.read().unwrap().meta().txid, last);
        assert_valid(&db);
    }
}

#[test]
fn rejects_a_file_with_two_damaged_meta_pages() {
    let file = TestFile::new();
    let mut bytes = sample(false);
    bytes[16] = 0;
    bytes[4096 + 20] = 9;
    std::fs::write(&file.path, &bytes).unwrap();
    let text = file.try_open().unwrap_err().to_string();
    assert!(text.starts_with(&format!("{}: both meta pages are damaged", file.path.display())), "{text}");
    assert!(text.contains("first, at byte 0: magic is 0xed0cda00, not 0xed0cdaed"), "{text}");
    assert!(text.contains("second, at byte 4096: format version is 9, not 2"), "{text}");
}

#[test]
fn opens_files_with_other_page_sizes() {
    for page_bytes in [1024u32, 8192, 65536] {
        let file = TestFile::new();
        let mut bytes = empty_file(page_bytes);
        bytes[20] ^= 1;
        std::fs::write(&file.path, &bytes).unwrap();
        let keys: Vec<[u8; 8]> = (0..500).map(number_key).collect();
        let db = file.open();
        put_all(&db, b"b", keys.iter().map(|key| (&key[..], &key[..])));
        assert_valid(&db);
        db.close().unwrap();
        let db = file.open();
        assert_valid(&db);
        assert_eq!(pairs(&db.read().unwrap(), b"b").len(), 500);
    }
}
