//! Tests with damaged revision names, in files with many leaves that several threads read in parts.

use super::*;

const PAGE_BYTES: usize = 4096;
const REVISIONS: usize = 300;
/// Value sizes, in bytes. The first two sizes give leaves with three and with two records, in which a binary search
/// starts with the second record. The last size gives leaves with more records.
const VALUE_BYTES: [usize; 3] = [1_000, 1_400, 150];

/// Name of a record and the page that contains it.
type Place = (Vec<u8>, u64);

/// Creates a file with one record per revision. Returns its content and the place of each record.
fn file_of(value_bytes: usize, path: &Path) -> (Vec<u8>, Vec<Place>) {
    let (store, _) = open(path);
    for n in 0..REVISIONS {
        put(&store, &format!("k{n}"), &"v".repeat(value_bytes));
    }
    store.end_entry(at(1));
    flush(&store).unwrap();
    store.close().unwrap();
    drop(store);
    let db = bolt::Db::open(Arc::new(RealDisk), path, &bolt::Options { map_bytes_max: MAP_BYTES_MAX }).unwrap();
    let tx = db.read().unwrap();
    let mut cursor = tx.bucket(buckets::KEY).unwrap().unwrap().cursor();
    let mut pair = cursor.first().unwrap();
    let mut places = Vec::new();
    while let Some((name, _)) = pair {
        places.push((name.to_vec(), cursor.page().unwrap()));
        pair = cursor.next().unwrap();
    }
    assert_eq!(places.len(), REVISIONS);
    (std::fs::read(path).unwrap(), places)
}

/// Damages the name of one record after another, and checks that opening the file reports the damage. `flip` returns
/// the bits of the main revision to invert.
fn check_all_are_detected(flip: impl Fn(u64) -> u64) {
    for value_bytes in VALUE_BYTES {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let (bytes, places) = file_of(value_bytes, &path);
        for (name, page) in places {
            let start = page as usize * PAGE_BYTES;
            let found = bytes[start..].windows(name.len()).position(|window| window == name).unwrap();
            let name_at = start + found;
            let main = u64::from_be_bytes(name[..8].try_into().unwrap());
            let mut damaged = bytes.clone();
            damaged[name_at..name_at + 8].copy_from_slice(&(main ^ flip(main)).to_be_bytes());
            std::fs::write(&path, &damaged).unwrap();
            let opened = open_on(Arc::new(RealDisk), &path, options());
            let error = opened.map(|_| ()).expect_err(&format!("revision {main} in page {page}")).to_string();
            assert!(error.contains(&format!("page {page}")), "revision {main} in page {page}: {error}");
        }
    }
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn detects_names_that_became_larger() {
    check_all_are_detected(|_| 0x40 << 56);
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn detects_names_that_became_smaller() {
    check_all_are_detected(|main| 1 << main.ilog2());
}
