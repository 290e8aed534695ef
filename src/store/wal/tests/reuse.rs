//! Tests of stamped segments, in new files and in the reused files of purged segments.

use std::{
    fs,
    ops::Range,
    sync::atomic::{AtomicBool, Ordering},
};

use super::*;
use crate::store::{
    disk::sim::{Op, SimDisk, scratch},
    wal::{layout::Layout, reader::replay},
};

const OPTIONS: Options = Options { segment_bytes: 16_384, purged_segments_kept: 5, ..SMALL };
const SECTOR: usize = 512;
const STAMP: Range<usize> = 504..512;

fn reopen(disk: &SimDisk, dir: &Path) -> Result<(Wal, Recovered), WalError> {
    open_reusing(Arc::new(disk.clone()), dir, 1, OPTIONS)
}

/// Appends an entry that purges all earlier ones, and waits for the start of a segment that may follow.
fn advance(wal: &Wal, index: u64, bytes: usize) {
    append(wal, vec![entry(index, vec![0xee; bytes]), LogRecord::Purge { index: index - 1, term: 1 }]).unwrap();
    append(wal, Vec::new()).unwrap();
}

fn layout_of(path: &Path) -> Layout {
    let file = RealDisk.open(path, OpenMode::Read).unwrap();
    Layout::of_file(&*file, file.len().unwrap()).unwrap()
}

fn newest(dir: &Path) -> PathBuf {
    segments(dir).last().unwrap().path(dir)
}

/// A log whose last segment is stamped, before and after the write of its last entry.
struct Log {
    temp: TempDir,
    path: PathBuf,
    before: Vec<u8>,
    after: Vec<u8>,
    /// Index and file offsets of the last entry. Its padding does not count.
    last: u64,
    record: Range<usize>,
}

impl Log {
    /// The last entry has `data`, and follows one of `gap_bytes` in the segment with the number `sequence`.
    fn new(sequence: u64, gap_bytes: usize, data: Vec<u8>) -> Log {
        let temp = scratch();
        let (wal, _) = reopen(&SimDisk::default(), temp.path()).unwrap();
        (1..=sequence).for_each(|index| advance(&wal, index, 17_000));
        advance(&wal, sequence + 1, gap_bytes);
        let path = newest(temp.path());
        assert_eq!(layout_of(&path).is_reused(), sequence >= 3);
        let valid = || replay(&RealDisk, temp.path(), &segments(temp.path()), Wanted::all_from(1)).unwrap().last;
        let (before, begin) = (fs::read(&path).unwrap(), valid().valid_bytes);
        append(&wal, vec![entry(sequence + 2, data)]).unwrap();
        wal.close().unwrap();
        let (after, end) = (fs::read(&path).unwrap(), used_bytes(&valid().bytes));
        let [begin, last_byte] = [begin, end - 1].map(|offset| layout_of(&path).file_offset(offset as u64) as usize);
        Log { temp, path, before, after, last: sequence + 2, record: begin..last_byte + 1 }
    }

    /// Returns a new and a reused segment, each with records at several places of a sector.
    fn samples(data: &[u8]) -> impl Iterator<Item = Log> {
        [(1, 100), (6, 100), (6, 320), (6, 328), (6, 336)].into_iter().map(|(at, gap)| Log::new(at, gap, data.to_vec()))
    }

    fn sectors(&self) -> Range<usize> {
        self.record.start / SECTOR..self.record.end.div_ceil(SECTOR)
    }

    /// Returns the index of the last entry that a start would find in a segment with this content.
    fn last_in(&self, content: &[u8]) -> Result<u64, WalError> {
        fs::write(&self.path, content).unwrap();
        Wal::last_index(&RealDisk, self.temp.path(), 1)
    }

    /// Checks that the log opens with the entries up to `last`, takes others, and then needs no repair.
    fn assert_recovers(&self, content: &[u8], last: u64, what: &str) {
        fs::write(&self.path, content).unwrap();
        let disk = SimDisk::default();
        let (wal, recovered) = reopen(&disk, self.temp.path()).unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_eq!(indexes(&recovered).last(), Some(&last), "{what}");
        append(&wal, vec![entry(last + 1, "new")]).unwrap();
        wal.close().unwrap();
        let (_wal, recovered) = reopen(&disk, self.temp.path()).unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_eq!((indexes(&recovered).last(), &recovered.repaired), (Some(&(last + 1)), &None), "{what}");
    }

    fn assert_damaged(&self, content: &[u8], what: &str) {
        assert!(matches!(self.last_in(content), Err(WalError::Damaged { .. })), "{what}");
    }
}

#[test]
fn a_steady_log_creates_no_files_and_writes_only_its_records() {
    let dir = scratch();
    let disk = SimDisk::recording(dir.path());
    let options = Options { segment_bytes: 1 << 20, ..OPTIONS };
    let (wal, _) = open_reusing(Arc::new(disk.clone()), dir.path(), 1, options).unwrap();
    (1..=50).for_each(|index| advance(&wal, index, 100_000));
    let from = disk.recorded().ops().len();
    (51..=150).for_each(|index| advance(&wal, index, 100_000));
    wal.close().unwrap();
    let recording = disk.recorded();
    // The allocator may still be filling the spare segment.
    let spare = recording.ops().iter().rev().find_map(|op| match op {
        Op::Create { file, .. } => Some(*file),
        _ => None,
    });
    let (mut created, mut written) = (0, 0);
    for op in &recording.ops()[from..] {
        match op {
            Op::Create { .. } => created += 1,
            Op::Write { file, bytes, .. } if Some(*file) != spare => written += bytes.len(),
            _ => {}
        }
    }
    assert!(created == 0 && (10_000_000..10_700_000).contains(&written), "{created} files, {written} bytes");
    assert_eq!(segments(dir.path()).len(), 2);
    assert_eq!(indexes(&open(dir.path(), 1).1), [150]);
}

#[test]
fn a_write_to_a_reused_file_ends_with_a_page() {
    let dir = scratch();
    let disk = SimDisk::recording(dir.path());
    let (wal, _) = reopen(&disk, dir.path()).unwrap();
    (1..=3).for_each(|index| advance(&wal, index, 17_000));
    advance(&wal, 4, 5_000);
    let end = disk.recorded().ops().iter().rev().find_map(|op| match op {
        Op::Write { offset, bytes, .. } if bytes.contains(&0xee) => Some(offset + bytes.len() as u64),
        _ => None,
    });
    assert_eq!(end, Some(8_192));
}

#[test]
fn segments_stay_plain_until_reuse_is_allowed() {
    let (dir, is_allowed) = (scratch(), Arc::new(AtomicBool::new(false)));
    let (wal, _) = open_on(Arc::new(RealDisk), dir.path(), 1, OPTIONS).unwrap();
    let flag = Arc::clone(&is_allowed);
    wal.reuse_segments_if(Box::new(move || flag.load(Ordering::SeqCst)));
    let mut kinds = Vec::new();
    for index in 1..=6 {
        is_allowed.store(index > 3, Ordering::SeqCst);
        advance(&wal, index, 17_000);
        let layout = layout_of(&newest(dir.path()));
        kinds.push((layout != Layout::Plain, layout.is_reused()));
    }
    assert_eq!(kinds, [(false, false), (false, false), (false, false), (true, false), (true, false), (true, true)]);
    wal.close().unwrap();
    assert_eq!(segments(dir.path()).len(), 2, "the plain segments before the reused one are gone");
}

#[test]
fn a_log_that_keeps_all_segments_stamps_none() {
    let dir = scratch();
    let options = Options { purged_segments_kept: usize::MAX, ..OPTIONS };
    let (wal, _) = open_reusing(Arc::new(RealDisk), dir.path(), 1, options).unwrap();
    (1..=5).for_each(|index| advance(&wal, index, 17_000));
    let layouts = Vec::from_iter(segments(dir.path()).iter().map(|name| layout_of(&name.path(dir.path()))));
    assert_eq!(layouts, [Layout::Plain; 6]);
}

#[test]
fn a_record_with_missing_sectors_is_removed() {
    // The old sectors have values of 0xee.
    for log in Log::samples(&[0xab; 1_500]).chain(Log::samples(&[0xee; 1_500])) {
        for missing in 1_u32..1 << log.sectors().len() {
            let mut torn = log.after.clone();
            for (_, sector) in log.sectors().enumerate().filter(|(bit, _)| missing >> bit & 1 == 1) {
                let range = sector * SECTOR..(sector + 1) * SECTOR;
                torn[range.clone()].copy_from_slice(&log.before[range]);
            }
            log.assert_recovers(&torn, log.last - 1, &format!("{:?}: missing {missing:b}", log.record));
        }
    }
}

#[test]
fn a_start_stamps_the_missing_sectors_of_a_complete_value_of_zeros() {
    let log = Log::new(6, 100, vec![0; 1_500]);
    let mut torn = log.after.clone();
    torn[SECTOR..2 * SECTOR].copy_from_slice(&log.before[SECTOR..2 * SECTOR]);
    fs::write(&log.path, torn).unwrap();
    reopen(&SimDisk::default(), log.temp.path()).unwrap();
    assert!(fs::read(&log.path).unwrap() == log.after);
}

#[test]
fn a_start_removes_a_stray_sector_of_zeros() {
    let log = Log::new(6, 100, vec![0; 1_500]);
    let mut torn = log.before.clone();
    torn[SECTOR..2 * SECTOR].copy_from_slice(&log.after[SECTOR..2 * SECTOR]);
    fs::write(&log.path, torn).unwrap();
    assert!(reopen(&SimDisk::default(), log.temp.path()).unwrap().1.repaired.is_some());
    assert_eq!(used_bytes(&fs::read(&log.path).unwrap()), SECTOR);
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn a_write_that_ends_at_any_byte_is_no_damage() {
    // The record reaches a page that the earlier writes have left as it was.
    for log in [1, 6].map(|sequence| Log::new(sequence, 3_700, vec![0xab; 800])) {
        for cut in log.record.start..(log.sectors().end + 2) * SECTOR {
            let torn = [&log.after[..cut], &log.before[cut..]].concat();
            let last = log.last_in(&torn).unwrap_or_else(|error| panic!("cut at {cut}: {error}"));
            let least = if cut >= log.sectors().end * SECTOR { log.last } else { log.last - 1 };
            let most = if cut >= log.record.end { log.last } else { log.last - 1 };
            assert!((least..=most).contains(&last), "cut at {cut}");
            if cut % 61 == 0 || STAMP.contains(&(cut % SECTOR)) {
                log.assert_recovers(&torn, last, &format!("cut at {cut}"));
            }
        }
    }
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn a_record_without_its_end_is_removed() {
    for log in Log::samples(&[0xab; 40]) {
        for cut in log.record.clone() {
            let mut zeroed = log.after.clone();
            zeroed[cut..].fill(0);
            log.assert_recovers(&zeroed, log.last - 1, &format!("zeros from {cut}"));
            log.assert_recovers(&log.after[..cut], log.last - 1, &format!("file ends at {cut}"));
        }
    }
}

#[test]
fn any_flipped_bit_is_damage_even_in_a_value_of_zeros() {
    for (sequence, byte) in [(1, 0xff), (6, 0)] {
        let log = Log::new(sequence, 100, vec![byte; 1_100]);
        let last_stamp = log.sectors().end * SECTOR - STAMP.len()..log.sectors().end * SECTOR;
        for at in (0..log.record.end).chain(last_stamp) {
            let is_near_edge = at < 100 || STAMP.contains(&(at % SECTOR));
            for bit in (0..8).filter(|bit| is_near_edge || at % 8 == *bit) {
                let mut flipped = log.after.clone();
                flipped[at] ^= 1 << bit;
                log.assert_damaged(&flipped, &format!("segment {sequence}, byte {at}, bit {bit}"));
            }
        }
    }
}

#[test]
fn foreign_sectors_and_short_runs_of_zeros_are_damage() {
    for log in Log::samples(&[0xab; 2_500]) {
        let at = (log.sectors().start + 1) * SECTOR;
        let other_segment = fs::read(segments(log.temp.path()).iter().rev().nth(1).unwrap().path(log.temp.path()));
        let (other_segment, noise) = (other_segment.unwrap(), Vec::from_iter((0..SECTOR).map(|at| (at * 37) as u8)));
        for (what, offset, bytes) in [
            ("a sector of another segment", at, &other_segment[at..at + SECTOR]),
            ("the first sector", at, &log.after[..SECTOR]),
            ("noise", at, &noise[..]),
            ("zeros across a stamp", at + 400, &[0; 200][..]),
            ("zeros up to a stamp", at, &[0; 504][..]),
        ] {
            let mut damaged = log.after.clone();
            damaged[offset..offset + bytes.len()].copy_from_slice(bytes);
            log.assert_damaged(&damaged, what);
        }
    }
}

#[test]
fn an_old_sector_hides_even_the_exact_next_record() {
    // In one of these logs, the last record begins with a sector.
    let logs = (304..352).step_by(8).map(|gap_bytes| Log::new(6, gap_bytes, vec![0xab; 700]));
    let log = logs.into_iter().find(|log| log.record.start % SECTOR == 0).unwrap();
    let former = &log.before[log.before.len() - STAMP.len()..];
    let mut forged = log.after.clone();
    for sector in log.sectors() {
        forged[sector * SECTOR..][STAMP].copy_from_slice(former);
    }
    assert_eq!(log.last_in(&log.after).unwrap(), log.last);
    log.assert_recovers(&forged, log.last - 1, "a forged record");
}

#[test]
fn a_reused_file_that_has_lost_all_its_writes_is_damage() {
    let dir = scratch();
    let (wal, _) = reopen(&SimDisk::default(), dir.path()).unwrap();
    (1..=2).for_each(|index| advance(&wal, index, 17_000));
    let former = fs::read(segments(dir.path())[1].path(dir.path())).unwrap();
    advance(&wal, 3, 17_000);
    wal.close().unwrap();
    assert!(layout_of(&newest(dir.path())).is_reused());
    fs::write(newest(dir.path()), former).unwrap();
    assert!(Wal::last_index(&RealDisk, dir.path(), u64::MAX).unwrap_err().is_damage());
    assert_eq!(Wal::last_entry(&RealDisk, dir.path()), None);
}

#[test]
fn a_scrub_and_a_read_find_a_damaged_stamp() {
    let log = Log::new(6, 100, vec![0xab; 1_500]);
    let (wal, _) = reopen(&SimDisk::default(), log.temp.path()).unwrap();
    let reader = wal.entry_reader();
    assert!(scrub::scrub(&wal, log.last - 2).is_ok());
    let mut damaged = log.after.clone();
    damaged[SECTOR + STAMP.start] ^= 1;
    fs::write(&log.path, damaged).unwrap();
    let error = scrub::scrub(&wal, log.last - 2).unwrap_err();
    assert!(matches!(error, WalError::Damaged { offset, .. } if offset == log.record.start as u64), "{error}");
    assert!(reader.read(log.last..log.last + 1, 0).unwrap_err().is_damage());
}

#[test]
fn the_last_entry_of_a_damaged_segment_is_found() {
    let log = Log::new(6, 900, vec![0xab; 1_500]);
    let mut damaged = log.after.clone();
    damaged[700] ^= 1;
    log.assert_damaged(&damaged, "a flipped bit");
    assert_eq!(Wal::last_entry(&RealDisk, log.temp.path()), Some(log.last));
}

#[test]
fn records_larger_than_a_read_or_a_write_survive_reuse() {
    let dir = scratch();
    let options = Options { segment_bytes: 8_000_001, ..OPTIONS };
    let (wal, _) = open_reusing(Arc::new(RealDisk), dir.path(), 1, options.clone()).unwrap();
    (1..=3).for_each(|index| advance(&wal, index, 8_000_000));
    let data = Bytes::from_iter((0..5_000_000_u32).map(|number| (number % 251) as u8));
    append(&wal, vec![entry(4, data.clone()), entry(5, "after")]).unwrap();
    assert!(layout_of(&newest(dir.path())).is_reused() && scrub::scrub(&wal, 3).unwrap() > 5_000_000);
    wal.close().unwrap();
    let (_wal, recovered) = open_reusing(Arc::new(RealDisk), dir.path(), 4, options).unwrap();
    assert!(indexes(&recovered) == [4, 5] && recovered.entries[0].data == data && recovered.repaired.is_none());
}
