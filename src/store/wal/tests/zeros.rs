//! Tests that segments are filled with zeros before the log uses them, and that a partly filled segment is also safe.

use std::{
    collections::BTreeMap,
    ops::Range,
    time::{Duration, Instant},
};

use super::*;
use crate::store::disk::sim::{Call, CrashState, ENOSPC, Failure, Fault, FileId, Op, SimDisk, explore, scratch};

const ZEROS_WAIT_MAX: Duration = Duration::from_secs(60);
/// Options with segments that are larger than one request for zeros.
const LARGE: Options = Options { segment_bytes: 3 << 20, queue_bytes_max: 8 << 20, purged_segments_kept: 9 };

/// Returns the length of the durable data at the start of a file, in bytes.
fn written_durably(ops: &[Op], of: FileId) -> u64 {
    let (mut written, mut durable) = (0, 0);
    for op in ops {
        match op {
            Op::Write { file, offset, bytes } if *file == of && *offset <= written => {
                written = written.max(offset + bytes.len() as u64);
            }
            Op::Sync { file } if *file == of => durable = written,
            _ => {}
        }
    }
    durable
}

/// Returns how many bytes of each segment were durable when it got its name, in the order in which segments got their
/// names.
fn written_before_named(ops: &[Op]) -> Vec<u64> {
    let mut files = BTreeMap::new();
    let mut written = Vec::new();
    for (at, op) in ops.iter().enumerate() {
        match op {
            Op::Create { path, file } => drop(files.insert(path, *file)),
            Op::Rename { from, .. } => written.push(written_durably(&ops[..at], files[from])),
            _ => {}
        }
    }
    written
}

/// Waits until the segment that has no name yet contains at least `bytes` durable zeros.
fn wait_zeros(disk: &SimDisk, bytes: u64) {
    let deadline = Instant::now() + ZEROS_WAIT_MAX;
    loop {
        let recording = disk.recorded();
        let mut unnamed = BTreeMap::new();
        for op in recording.ops() {
            match op {
                Op::Create { path, file } if path.extension().is_some_and(|extension| extension == "tmp") => {
                    unnamed.insert(path, *file);
                }
                Op::Rename { from, .. } => drop(unnamed.remove(from)),
                _ => {}
            }
        }
        if unnamed.into_values().any(|file| written_durably(recording.ops(), file) >= bytes) {
            return;
        }
        assert!(Instant::now() < deadline, "the zeros never came");
        std::thread::yield_now();
    }
}

#[test]
fn segments_are_filled_with_zeros_before_use() {
    let dir = scratch();
    let disk = SimDisk::recording(dir.path());
    let options = Options { segment_bytes: 1 << 20, ..LARGE };
    let (wal, _) = open_on(Arc::new(disk.clone()), dir.path(), 1, options.clone()).unwrap();
    for segment in 0..3 {
        append(&wal, vec![entry(2 * segment + 1, vec![1; 600_000])]).unwrap();
        wait_zeros(&disk, options.segment_bytes);
        append(&wal, vec![entry(2 * segment + 2, vec![2; 600_000])]).unwrap();
    }
    wal.close().unwrap();
    assert_eq!(written_before_named(disk.recorded().ops()), [options.segment_bytes; 4]);
}

#[test]
fn the_first_segment_is_small_and_keeps_its_size() {
    let dir = scratch();
    let disk = SimDisk::recording(dir.path());
    let options = Options { segment_bytes: 64 << 20, ..LARGE };
    for _ in 0..2 {
        let (wal, _) = open_on(Arc::new(disk.clone()), dir.path(), 1, options.clone()).unwrap();
        wal.close().unwrap();
        assert_eq!(written_before_named(disk.recorded().ops()), [8 << 20]);
        assert_eq!(std::fs::metadata(segments(dir.path())[0].path(dir.path())).unwrap().len(), 8 << 20);
    }
    let (wal, _) = open_on(Arc::new(disk.clone()), dir.path(), 1, options).unwrap();
    append(&wal, vec![entry(1, vec![1; 5 << 20])]).unwrap();
    wait_zeros(&disk, 16 << 20);
    append(&wal, vec![entry(2, vec![1; 5 << 20])]).unwrap();
    wal.close().unwrap();
    assert_eq!(written_before_named(disk.recorded().ops()), [8 << 20, 16 << 20], "the next one is twice as large");
}

#[test]
fn large_writes_cause_no_zeros() {
    let dir = scratch();
    let disk = SimDisk::recording(dir.path());
    let (wal, _) =
        open_on(Arc::new(disk.clone()), dir.path(), 1, Options { segment_bytes: 64 << 20, ..LARGE }).unwrap();
    append(&wal, vec![entry(1, vec![1; 7 << 20])]).unwrap();
    append(&wal, vec![entry(2, vec![2; 512 << 10])]).unwrap();
    wait_zeros(&disk, 2 << 20);
    append(&wal, vec![entry(3, vec![3; 7 << 20])]).unwrap();
    wal.close().unwrap();
    assert_eq!(written_before_named(disk.recorded().ops()), [8 << 20, 2 << 20]);
}

/// Opens a log whose current segment has no zeros, because it follows a large write.
fn open_without_zeros(disk: &SimDisk, dir: &Path) -> Wal {
    let (wal, _) = open_on(Arc::new(disk.clone()), dir, 1, Options { segment_bytes: 64 << 20, ..LARGE }).unwrap();
    append(&wal, vec![entry(1, vec![1; 8 << 20])]).unwrap();
    append(&wal, vec![entry(2, "in the next segment")]).unwrap();
    wal
}

/// Appends entries of 1,000 bytes one at a time. Returns the number of writes that end in space without durable zeros.
fn append_small(wal: &Wal, disk: &SimDisk, indexes: Range<u64>) -> usize {
    let from = disk.recorded().ops().len();
    indexes.for_each(|index| append(wal, vec![entry(index, vec![7; 1_000])]).unwrap());
    let recording = disk.recorded();
    let is_uncovered = |(at, op): &(usize, &Op)| match op {
        Op::Write { file, offset, bytes } if bytes.contains(&7) => {
            offset + bytes.len() as u64 > written_durably(&recording.ops()[..*at], *file)
        }
        _ => false,
    };
    recording.ops().iter().enumerate().skip(from).filter(is_uncovered).count()
}

#[test]
fn a_run_of_small_writes_fills_its_own_segment_with_zeros() {
    let dir = scratch();
    let disk = SimDisk::recording(dir.path());
    let wal = open_without_zeros(&disk, dir.path());
    assert_eq!(append_small(&wal, &disk, 3..50), 47, "a few small writes between large ones cause no zeros");
    append(&wal, vec![entry(50, vec![1; 6 << 20])]).unwrap();
    assert_eq!(append_small(&wal, &disk, 51..115), 64, "a large write ends the run");
    assert_eq!(append_small(&wal, &disk, 115..715), 2, "one write in 256 KiB reaches new space");
    wal.close().unwrap();
    let (_, recovered) = open_on(Arc::new(RealDisk), dir.path(), 1, LARGE).unwrap();
    assert_eq!(indexes(&recovered), Vec::from_iter(1..715));
    assert!(recovered.entries[50..].iter().all(|entry| entry.data == vec![7; 1_000]));
}

#[test]
fn a_full_disk_that_refuses_zeros_does_not_stop_the_log() {
    let dir = scratch();
    let disk = SimDisk::recording(dir.path());
    let wal = open_without_zeros(&disk, dir.path());
    append_small(&wal, &disk, 3..65);
    // The first write is the entry, and the second one has the zeros.
    disk.fail(Fault::after(1, &[Call::Write], Failure::Short(ENOSPC)));
    append_small(&wal, &disk, 65..70);
    assert_eq!(disk.faults_triggered(), 1);
    wal.close().unwrap();
    assert_eq!(indexes(&open_on(Arc::new(RealDisk), dir.path(), 1, LARGE).unwrap().1), Vec::from_iter(1..70));
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn a_segment_without_all_its_zeros_is_safe() {
    let dir = scratch();
    let disk = SimDisk::recording(dir.path());
    let (wal, _) = open_on(Arc::new(disk.clone()), dir.path(), 1, LARGE).unwrap();
    append(&wal, vec![entry(1, vec![1; 800_000])]).unwrap();
    wait_zeros(&disk, 1 << 20);
    // Entry 2 exceeds the end of the first segment. Entry 3 ends just before the part of the next segment that is only
    // reserved, so the later entries are written to that part.
    append(&wal, vec![entry(2, vec![2; 3 << 20])]).unwrap();
    append(&wal, vec![entry(3, vec![3; (1 << 20) - 500])]).unwrap();
    let from = disk.recorded().ops().len();
    append(&wal, (4..=8).map(|index| entry(index, vec![index as u8; 700])).collect()).unwrap();
    wal.close().unwrap();
    let written = written_before_named(disk.recorded().ops());
    assert_eq!(written, [LARGE.segment_bytes, 1 << 20], "the second was handed over with a part of its zeros");
    let mut check = |state: &CrashState<'_>| {
        let (_, recovered) = open_on(Arc::new(RealDisk), &state.dir, 1, LARGE).map_err(|error| error.to_string())?;
        let sound = recovered
            .entries
            .iter()
            .zip(1..)
            .all(|(entry, index)| entry.index == index && entry.data.iter().all(|byte| *byte == index as u8));
        if sound && recovered.entries.len() >= 3 { Ok(()) } else { Err(format!("{:?}", indexes(&recovered))) }
    };
    explore(&disk.recorded(), from, 40, &mut check).assert_sound("a segment without all its zeros");
    assert_eq!(indexes(&open_on(Arc::new(RealDisk), dir.path(), 1, LARGE).unwrap().1), (1..=8).collect::<Vec<_>>());
}

#[test]
fn a_failed_creation_on_a_full_disk_leaves_no_files() {
    let dir = scratch();
    let disk = SimDisk::default();
    disk.fail(Fault::after(0, &[Call::Write], Failure::Short(ENOSPC)));
    let error = open_on(Arc::new(disk.clone()), dir.path(), 1, LARGE).unwrap_err();
    assert!(error.is_disk_full(), "{error}");
    let left: Vec<_> = RealDisk.list(dir.path()).unwrap();
    assert_eq!(left, [dir.path().join("lock")]);
    let (wal, _) = open_on(Arc::new(disk), dir.path(), 1, LARGE).unwrap();
    append(&wal, vec![entry(1, "a")]).unwrap();
}

#[test]
fn the_parts_of_a_large_write_share_no_sector() {
    let dir = scratch();
    let disk = SimDisk::recording(dir.path());
    let (wal, _) =
        open_on(Arc::new(disk.clone()), dir.path(), 1, Options { segment_bytes: 64 << 20, ..LARGE }).unwrap();
    append(&wal, vec![entry(1, vec![0xee; 5 << 20])]).unwrap();
    let starts = Vec::from_iter(disk.recorded().ops().iter().filter_map(|op| match op {
        Op::Write { offset, bytes, .. } if bytes[0] == 0xee => Some(offset % 512),
        _ => None,
    }));
    assert_eq!(starts, [0, 0]);
}

#[test]
fn a_start_writes_only_what_a_failed_sync_can_have_left_in_doubt() {
    const DOUBTFUL_BYTES: usize = 2 << 20;
    let dir = scratch();
    let disk = SimDisk::recording(dir.path());
    let options = Options { segment_bytes: 64 << 20, ..LARGE };
    let (wal, _) = open_on(Arc::new(disk.clone()), dir.path(), 1, options.clone()).unwrap();
    let from = disk.recorded().ops().len();
    append(&wal, vec![entry(1, vec![1; 7 << 20])]).unwrap();
    wal.close().unwrap();
    let mut unsynced = BTreeMap::new();
    for op in &disk.recorded().ops()[from..] {
        match op {
            Op::Write { file, bytes, .. } => *unsynced.entry(*file).or_insert(0) += bytes.len(),
            Op::Sync { file } => assert!(unsynced.remove(file).unwrap_or(0) <= DOUBTFUL_BYTES),
            _ => {}
        }
    }

    let from = disk.recorded().ops().len();
    let (wal, _) = open_on(Arc::new(disk.clone()), dir.path(), 1, options).unwrap();
    append(&wal, vec![entry(2, "a")]).unwrap();
    let recording = disk.recorded();
    let writes = Vec::from_iter(recording.ops()[from..].iter().filter_map(|op| match op {
        Op::Write { offset, bytes, .. } => Some((*offset as usize, bytes.len())),
        _ => None,
    }));
    let [(start, DOUBTFUL_BYTES), (next, _)] = writes[..] else { panic!("{writes:?}") };
    assert_eq!(start + DOUBTFUL_BYTES, next);
    append(&wal, vec![entry(3, vec![1; 999 << 10])]).unwrap();
    wait_zeros(&disk, 8 << 20);
}
