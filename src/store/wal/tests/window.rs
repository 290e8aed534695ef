//! Tests of segments that are larger than the part that a start holds in memory.

use std::{fs, os::unix::fs::FileExt as _};

use super::*;
use crate::store::wal::reader::replay;

/// Sizes of entries: some cross the end of a part, and one is larger than a part.
const SIZES: [usize; 11] =
    [3_000_000, 1_500_000, 7, 2_900_001, 9_000_000, 100, 3_000_000, 3_000_000, 1, 2_000_000, 5_000];

fn data(index: u64) -> Vec<u8> {
    vec![index as u8; SIZES[index as usize - 1]]
}

/// Writes all entries into one large segment. Returns its path and its contents without the zeros at the end.
fn write_large_segment(dir: &Path) -> (PathBuf, Vec<u8>) {
    let options = Options { segment_bytes: 64_000_000, ..SMALL };
    let (wal, _) = open_on(Arc::new(RealDisk), dir, 1, options.clone()).unwrap();
    wal.close().unwrap();
    let path = segments(dir)[0].path(dir);
    fs::File::options().write(true).open(&path).unwrap().set_len(options.segment_bytes).unwrap();
    let (wal, _) = open_on(Arc::new(RealDisk), dir, 1, options).unwrap();
    (1..=SIZES.len() as u64).for_each(|index| append(&wal, vec![entry(index, data(index))]).unwrap());
    wal.close().unwrap();
    assert_eq!(segments(dir).len(), 1);
    let mut bytes = fs::read(&path).unwrap();
    bytes.truncate(used_bytes(&bytes));
    (path, bytes)
}

#[test]
fn a_large_segment_is_recovered_whole_and_stays_unchanged() {
    let temp = TempDir::new().unwrap();
    let (path, before) = write_large_segment(temp.path());
    let (_wal, recovered) = open(temp.path(), 1);
    assert_eq!((recovered.entries.len(), &recovered.repaired), (SIZES.len(), &None));
    assert!(recovered.entries.iter().all(|entry| entry.data == data(entry.index)));
    assert!(fs::read(path).unwrap().starts_with(&before));
    let last = replay(&RealDisk, temp.path(), &segments(temp.path()), Wanted::all_from(1)).unwrap().last;
    assert!(used_bytes(&last.bytes[..10_000_000]) == 0, "the beginning is not kept in memory");
}

#[test]
fn a_torn_end_is_cut_and_copied_but_damage_in_any_part_is_reported() {
    let temp = TempDir::new().unwrap();
    let (path, bytes) = write_large_segment(temp.path());
    let file = fs::File::options().write(true).open(&path).unwrap();
    for offset in [2_000_000, 4 << 20, 12_000_000, 22_000_000] {
        file.write_all_at(&[!bytes[offset]], offset as u64).unwrap();
        let opened = open_on(Arc::new(RealDisk), temp.path(), 1, SMALL);
        assert!(matches!(opened, Err(WalError::Damaged { .. })), "{offset}");
        file.write_all_at(&[bytes[offset]], offset as u64).unwrap();
    }
    let torn = &bytes[..bytes.len() - 1_000];
    file.write_all_at(&[0; 1_000], torn.len() as u64).unwrap();
    let (_wal, recovered) = open(temp.path(), 1);
    assert_eq!(recovered.entries.len(), SIZES.len() - 1);
    assert!(fs::read(recovered.repaired.unwrap().backup).unwrap() == torn);
}
