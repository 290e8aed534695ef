//! Tests of logs that were damaged by a crash or a bad disk, at the end or in the middle.

use std::fs;

use proptest::prelude::*;

use super::*;

/// A log with one segment. Its last record is an entry from offset `begin` to offset `end`.
struct Log {
    temp: TempDir,
    path: PathBuf,
    bytes: Vec<u8>,
    begin: usize,
    end: usize,
}

const OPTIONS: Options = Options { segment_bytes: 8192, ..SMALL };

fn reopen(dir: &Path) -> Result<(Wal, Recovered), WalError> {
    open_on(Arc::new(RealDisk), dir, 1, OPTIONS)
}

fn log(data_bytes: usize) -> Log {
    let temp = TempDir::new().unwrap();
    let (wal, _) = reopen(temp.path()).unwrap();
    append(&wal, vec![entry(1, "one"), LogRecord::HardState(Bytes::from_static(b"vote")), entry(2, vec![2; 300])])
        .unwrap();
    let path = segments(temp.path())[0].path(temp.path());
    let begin = used_bytes(&fs::read(&path).unwrap()).next_multiple_of(8);
    append(&wal, vec![entry(3, vec![0xab; data_bytes])]).unwrap();
    wal.close().unwrap();
    let bytes = fs::read(&path).unwrap();
    assert_eq!(bytes.len(), 8192);
    let end = used_bytes(&bytes);
    Log { temp, path, bytes, begin, end }
}

/// Checks that a torn log opens with all acknowledged records, accepts new ones, and needs no repair when it is opened
/// again.
fn assert_recovers(log: &Log, found: &[u8], what: &str) {
    fs::write(&log.path, found).unwrap();
    let (wal, recovered) = reopen(log.temp.path()).unwrap_or_else(|error| panic!("{what}: {error}"));
    assert_eq!(indexes(&recovered), [1, 2], "{what}");
    assert_eq!(recovered.hard_state.as_deref(), Some(&b"vote"[..]));
    let torn = used_bytes(found) > log.begin;
    assert_eq!(recovered.repaired.is_some(), torn, "{what}");
    if let Some(tail) = recovered.repaired {
        assert_eq!((&tail.path, tail.offset), (&log.path, log.begin as u64));
        assert_eq!(fs::read(&tail.backup).unwrap(), found[..used_bytes(found)]);
    }
    let repaired = fs::read(&log.path).unwrap();
    assert_eq!(repaired.len(), 8192, "{what}");
    assert_eq!(used_bytes(&repaired), used_bytes(&log.bytes[..log.begin]), "{what}: old bytes are left");
    append(&wal, vec![entry(3, "new")]).unwrap();
    wal.close().unwrap();
    let (wal, recovered) = reopen(log.temp.path()).unwrap();
    assert_eq!((indexes(&recovered), recovered.repaired), (vec![1, 2, 3], None), "{what}");
    wal.close().unwrap();
}

#[test]
fn a_record_without_its_end_is_removed() {
    let log = log(40);
    for cut in log.begin..log.end {
        let mut zeroed = log.bytes.clone();
        zeroed[cut..].fill(0);
        assert_recovers(&log, &zeroed, &format!("zeros from {cut}"));
        assert_recovers(&log, &log.bytes[..cut], &format!("file ends at {cut}"));
    }
}

#[test]
fn a_record_with_missing_sectors_is_removed() {
    let log = log(1500);
    let sectors = log.begin / 512..log.end.div_ceil(512);
    assert_eq!(sectors.len(), 4);
    for missing in 1_u32..1 << sectors.len() {
        let mut torn = log.bytes.clone();
        for sector in sectors.clone().filter(|sector| missing >> (sector - sectors.start) & 1 == 1) {
            torn[(sector * 512).max(log.begin)..(sector + 1) * 512].fill(0);
        }
        assert_recovers(&log, &torn, &format!("missing {missing:b}"));
    }
}

#[test]
fn records_after_a_torn_one_are_removed() {
    let log = log(1500);
    let mut torn = log.bytes.clone();
    // Add a complete record after the torn one, as if both had been part of the same unsynced write.
    let behind = log.end.next_multiple_of(8);
    torn.copy_within(log.begin..log.end, behind);
    torn[1024..1536].fill(0);
    assert_recovers(&log, &torn, "a record behind");
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn any_flipped_bit_is_damage() {
    let log = log(40);
    let head = 16; // Skip the checksum record: a flipped bit in it is detected only at the next record.
    for bit in (head * 8..log.end * 8).step_by(3) {
        let mut flipped = log.bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        fs::write(&log.path, &flipped).unwrap();
        let error = reopen(log.temp.path()).err().unwrap_or_else(|| panic!("bit {bit} went unnoticed"));
        let WalError::Damaged { path, offset, .. } = &error else { panic!("{error}") };
        assert_eq!(path, &log.path);
        assert!(*offset as usize <= bit / 8, "{error} for byte {}", bit / 8);
        assert_eq!(fs::read(&log.path).unwrap(), flipped, "a damaged log was changed");
    }
}

#[test]
fn an_incomplete_record_before_the_last_segment_is_damage() {
    let temp = TempDir::new().unwrap();
    let (wal, _) = open(temp.path(), 1);
    fill(&wal, 1..=10);
    wal.close().unwrap();
    let path = segments(temp.path())[1].path(temp.path());
    let whole = fs::read(&path).unwrap();
    let cuts = [whole.len() - 20, whole.len() - 1100, whole.len() - 3000, 40];
    for cut in cuts {
        fs::write(&path, &whole[..cut]).unwrap();
        let error = open_on(Arc::new(RealDisk), temp.path(), 1, SMALL).unwrap_err();
        assert!(matches!(error, WalError::Damaged { .. }), "{error}");
    }
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 0x10;
    fs::write(&path, &flipped).unwrap();
    let error = open_on(Arc::new(RealDisk), temp.path(), 1, SMALL).unwrap_err();
    let WalError::Damaged { path: named, offset, .. } = error else { panic!("{error}") };
    assert_eq!(named, path);
    assert!(offset > 0 && offset < whole.len() as u64 / 2);
}

#[test]
fn a_segment_without_its_header_is_damage() {
    let log = log(40);
    for found in [&log.bytes[..0], &log.bytes[..16], &vec![0; 8192][..]] {
        fs::write(&log.path, found).unwrap();
        assert!(matches!(reopen(log.temp.path()), Err(WalError::Damaged { .. })));
    }
}

#[test]
fn continues_a_closed_segment_without_a_successor() {
    let temp = TempDir::new().unwrap();
    let (wal, _) = open(temp.path(), 1);
    fill(&wal, 1..=10);
    wal.close().unwrap();
    // Simulate a crash after the second segment was closed and before the third got its name.
    fs::remove_file(segments(temp.path())[2].path(temp.path())).unwrap();
    let (wal, recovered) = open(temp.path(), 1);
    assert_eq!(indexes(&recovered), (1..=8).collect::<Vec<_>>());
    fill(&wal, 9..=20);
    wal.close().unwrap();
    assert_eq!(indexes(&open(temp.path(), 1).1), (1..=20).collect::<Vec<_>>());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Any sectors of an unsynced batch may be missing. Recovery must return all records that were acknowledged before
    /// the batch, followed by a prefix of the batch, which may be empty.
    #[test]
    fn a_write_with_missing_sectors_keeps_a_prefix_of_its_records(
        before in proptest::collection::vec(0_usize..900, 0..4),
        batch in proptest::collection::vec(0_usize..900, 1..6),
        missing in any::<u32>(),
        cut in proptest::option::of(0_usize..6000),
    ) {
        let temp = TempDir::new().unwrap();
        let entries = |first: u64, sizes: &[usize]| -> Vec<LogRecord> {
            (first..).zip(sizes).map(|(index, size)| entry(index, vec![index as u8; *size])).collect()
        };
        let (wal, _) = reopen(temp.path()).unwrap();
        let path = segments(temp.path())[0].path(temp.path());
        append(&wal, entries(1, &before)).unwrap();
        let begin = used_bytes(&fs::read(&path).unwrap()).next_multiple_of(8);
        let acknowledged = before.len() as u64;
        append(&wal, entries(acknowledged + 1, &batch)).unwrap();
        wal.close().unwrap();

        let mut torn = fs::read(&path).unwrap();
        for sector in (begin / 512..torn.len() / 512).filter(|sector| missing >> (sector % 32) & 1 == 1) {
            torn[(sector * 512).max(begin)..(sector + 1) * 512].fill(0);
        }
        torn.truncate(cut.map_or(torn.len(), |cut| begin + cut));
        fs::write(&path, &torn).unwrap();
        let (wal, recovered) = reopen(temp.path()).unwrap();
        let found = recovered.entries.len() as u64;
        prop_assert!(found >= acknowledged && found <= acknowledged + batch.len() as u64);
        for entry in &recovered.entries {
            prop_assert!(entry.data.iter().all(|byte| *byte == entry.index as u8));
        }
        append(&wal, vec![entry(found + 1, "next")]).unwrap();
        wal.close().unwrap();
        let (wal, recovered) = reopen(temp.path()).unwrap();
        prop_assert_eq!((recovered.entries.len() as u64, recovered.repaired), (found + 1, None));
        wal.close().unwrap();
    }
}
