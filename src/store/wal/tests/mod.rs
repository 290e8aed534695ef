//! Tests of the log in a real directory: creation, reopening, locking and purging.

#![allow(clippy::unwrap_used, reason = "tests")]

mod blocked_disk;
mod crash;
mod disk_full;
mod model;
mod reuse;
mod scrub;
mod torn;
mod window;
mod zeros;

use std::{
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    thread::{self, ThreadId},
};

use bytes::Bytes;
use tempfile::TempDir;

use super::{
    segment::{self, SegmentName},
    torn::used_bytes,
    *,
};
use crate::{
    base::metrics::{Metrics, Stage},
    store::{
        disk::{Disk, File, OpenMode, RealDisk},
        space::SpaceAccount,
    },
};

const SMALL: Options = Options { segment_bytes: 4096, queue_bytes_max: 1 << 20, purged_segments_kept: 0 };

fn open_on(disk: Arc<dyn Disk>, dir: &Path, from_index: u64, options: Options) -> Result<(Wal, Recovered), WalError> {
    Wal::open(
        disk,
        dir,
        b"metadata",
        Wanted::all_from(from_index),
        options,
        SpaceAccount::new(&Metrics::new()),
        &Metrics::new(),
    )
}

/// Like [`open_on`], for a log that stamps and reuses its segments.
fn open_reusing(
    disk: Arc<dyn Disk>,
    dir: &Path,
    from_index: u64,
    options: Options,
) -> Result<(Wal, Recovered), WalError> {
    open_on(disk, dir, from_index, options).inspect(|(wal, _)| wal.reuse_segments_if(Box::new(|| true)))
}

fn open(dir: &Path, from_index: u64) -> (Wal, Recovered) {
    open_on(Arc::new(RealDisk), dir, from_index, SMALL).unwrap()
}

fn entry(index: u64, data: impl Into<Bytes>) -> LogRecord {
    LogRecord::Entry(LogEntry { index, term: 1, kind: 0, data: data.into() })
}

fn append(wal: &Wal, records: Vec<LogRecord>) -> Result<(), WalError> {
    let (sender, outcome) = mpsc::channel();
    wal.append(records, Box::new(move |result| sender.send(result.map(drop)).unwrap()));
    outcome.recv().unwrap()
}

fn indexes(recovered: &Recovered) -> Vec<u64> {
    recovered.entries.iter().map(|entry| entry.index).collect()
}

/// Returns the segments, sorted by sequence number.
fn segments(dir: &Path) -> Vec<SegmentName> {
    segment::list(&RealDisk, dir).unwrap()
}

/// Appends entries of 1000 bytes, each in a batch of its own, so that about four fit into a segment.
fn fill(wal: &Wal, range: std::ops::RangeInclusive<u64>) {
    for index in range {
        append(wal, vec![entry(index, vec![index as u8; 1000])]).unwrap();
    }
}

#[test]
fn a_new_log_is_empty_and_keeps_its_metadata() {
    let temp = TempDir::new().unwrap();
    let dir = temp.path().join("member/wal");
    assert!(!Wal::exists(&RealDisk, &dir).unwrap());
    let (wal, recovered) = open(&dir, 0);
    assert_eq!((recovered.entries.len(), recovered.hard_state, recovered.purged), (0, None, None));
    assert_eq!(recovered.repaired, None);
    wal.close().unwrap();
    assert!(Wal::exists(&RealDisk, &dir).unwrap());
    assert_eq!(segments(&dir), [SegmentName { sequence: 0, first_index: 0 }]);
    assert_eq!(std::fs::metadata(segments(&dir)[0].path(&dir)).unwrap().len(), 4096);
    let (_wal, recovered) = Wal::open(
        Arc::new(RealDisk),
        &dir,
        b"other",
        Wanted::all_from(1),
        SMALL,
        SpaceAccount::new(&Metrics::new()),
        &Metrics::new(),
    )
    .unwrap();
    assert_eq!(recovered.metadata, &b"metadata"[..]);
}

#[test]
fn an_unfinished_first_segment_is_ignored() {
    let temp = TempDir::new().unwrap();
    std::fs::write(temp.path().join("0.tmp"), b"half").unwrap();
    assert!(!Wal::exists(&RealDisk, temp.path()).unwrap());
    let (wal, _) = open(temp.path(), 1);
    append(&wal, vec![entry(1, "a")]).unwrap();
    wal.close().unwrap();
    assert_eq!(indexes(&open(temp.path(), 1).1), [1]);
}

#[test]
fn recovers_entries_from_the_requested_index() {
    let temp = TempDir::new().unwrap();
    let (wal, _) = open(temp.path(), 1);
    append(&wal, vec![LogRecord::HardState(Bytes::from_static(b"old")), entry(1, "a"), entry(2, "b"), entry(3, "c")])
        .unwrap();
    append(&wal, vec![entry(2, "B"), LogRecord::HardState(Bytes::from_static(b"new"))]).unwrap();
    append(&wal, vec![entry(3, "C"), entry(4, "D"), LogRecord::Truncate { last_index: 3 }]).unwrap();
    append(&wal, vec![]).unwrap();
    wal.close().unwrap();
    let (wal, recovered) = open(temp.path(), 2);
    let data: Vec<_> = recovered.entries.iter().map(|entry| (entry.index, &entry.data[..])).collect();
    assert_eq!(data, [(2, &b"B"[..]), (3, b"C")]);
    assert_eq!(recovered.hard_state.unwrap(), &b"new"[..]);
    drop(wal);
    assert!(indexes(&open(temp.path(), 9).1).is_empty());
}

#[test]
fn a_limit_leaves_out_only_old_entries_that_are_not_needed() {
    let temp = TempDir::new().unwrap();
    let (wal, _) = open(temp.path(), 1);
    fill(&wal, 1..=20);
    fill(&wal, 12..=16);
    wal.close().unwrap();
    use super::extents::SavedBytes;
    let (plain, compressed): (SavedBytes, SavedBytes) = (|_| 0, |_| 4_000);
    for (needed_index, bytes_max, saved_bytes, first) in [
        (15, 3_000, plain, 14),
        (5, 3_000, plain, 5),
        (16, 0, plain, 16),
        (99, 0, plain, 16),
        (15, 20_000, plain, 2),
        (15, 20_000, compressed, 13),
    ] {
        let wanted = Wanted { from_index: 2, needed_index, bytes_max, saved_bytes };
        let (_, recovered) = Wal::open(
            Arc::new(RealDisk),
            temp.path(),
            b"",
            wanted,
            SMALL,
            crate::store::space::SpaceAccount::new(&Metrics::new()),
            &Metrics::new(),
        )
        .unwrap();
        assert_eq!(indexes(&recovered), Vec::from_iter(first..=16), "{wanted:?}");
    }
}

#[test]
fn a_purge_above_the_last_entry_moves_the_log_forward() {
    let temp = TempDir::new().unwrap();
    let (wal, _) = open(temp.path(), 1);
    append(&wal, vec![entry(1, "a"), entry(2, "b")]).unwrap();
    append(&wal, vec![LogRecord::Purge { index: 500, term: 3 }, entry(501, "c")]).unwrap();
    wal.close().unwrap();
    let (_wal, recovered) = open(temp.path(), 1);
    assert_eq!((indexes(&recovered), recovered.purged), (vec![501], Some((500, 3))));
}

#[test]
fn an_entry_that_leaves_a_gap_is_not_written() {
    let temp = TempDir::new().unwrap();
    let (wal, _) = open(temp.path(), 1);
    append(&wal, vec![entry(1, "a")]).unwrap();
    let refused = append(&wal, vec![entry(2, "b"), entry(4, "d")]).unwrap_err();
    assert!(refused.to_string().contains("entry 4 does not follow entry 2"), "{refused}");
    assert!(matches!(append(&wal, vec![entry(2, "b")]), Err(WalError::Stopped(_))));
    assert!(wal.close().is_err());
    assert_eq!(indexes(&open(temp.path(), 1).1), [1]);
}

#[test]
fn a_log_can_be_opened_only_once() {
    let temp = TempDir::new().unwrap();
    let (wal, _) = open(temp.path(), 1);
    let second = open_on(Arc::new(RealDisk), temp.path(), 1, SMALL);
    assert!(matches!(second, Err(WalError::Locked { .. })));
    wal.close().unwrap();
    open(temp.path(), 1);
}

#[test]
fn a_new_segment_starts_with_metadata_and_hard_state() {
    let temp = TempDir::new().unwrap();
    let (wal, _) = open(temp.path(), 1);
    append(&wal, vec![LogRecord::HardState(Bytes::from_static(b"vote"))]).unwrap();
    fill(&wal, 1..=10);
    wal.close().unwrap();
    let names = segments(temp.path());
    let described: Vec<_> = names.iter().map(|name| (name.sequence, name.first_index)).collect();
    assert_eq!(described, [(0, 0), (1, 5), (2, 9)]);
    // Only the last segment is needed to read from entry 9 on.
    names[..2].iter().for_each(|name| std::fs::write(name.path(temp.path()), b"garbage").unwrap());
    let (_wal, recovered) = open(temp.path(), 9);
    assert_eq!(indexes(&recovered), [9, 10]);
    assert_eq!((recovered.metadata, recovered.hard_state.unwrap()), (b"metadata"[..].into(), b"vote"[..].into()));
}

#[test]
fn a_large_request_extends_its_segment() {
    let temp = TempDir::new().unwrap();
    let (wal, _) = open(temp.path(), 1);
    append(&wal, (1..=20).map(|index| entry(index, vec![7; 1000])).collect()).unwrap();
    append(&wal, vec![entry(21, vec![8; 100_000])]).unwrap();
    append(&wal, vec![entry(22, "small")]).unwrap();
    wal.close().unwrap();
    assert_eq!(segments(temp.path()).len(), 3);
    assert_eq!(indexes(&open(temp.path(), 1).1), (1..=22).collect::<Vec<_>>());
}

#[test]
fn purged_segments_are_removed_except_the_newest() {
    let temp = TempDir::new().unwrap();
    let options = Options { purged_segments_kept: 2, ..SMALL };
    let (wal, _) = open_on(Arc::new(RealDisk), temp.path(), 1, options.clone()).unwrap();
    for round in 1..=20 {
        fill(&wal, round * 10 - 9..=round * 10);
        append(&wal, vec![LogRecord::Purge { index: round * 10 - 1, term: 1 }]).unwrap();
    }
    wal.close().unwrap();
    // Two purged segments, and one or two with an entry that is not purged.
    let names = segments(temp.path());
    assert!(names.len() <= 4, "{names:?}");
    assert!(names[2].last_before() <= 199, "{names:?}");
    let (wal, recovered) = open_on(Arc::new(RealDisk), temp.path(), 1, options).unwrap();
    assert_eq!((indexes(&recovered), recovered.purged), (vec![200], Some((199, 1))));
    wal.close().unwrap();
    let files: Vec<_> = RealDisk.list(temp.path()).unwrap();
    assert!(files.len() <= 4 + 1 + 2, "segments, lock, prepared segment: {files:?}");
}

#[test]
fn a_missing_segment_with_live_entries_is_damage() {
    let temp = TempDir::new().unwrap();
    let (wal, _) = open(temp.path(), 1);
    fill(&wal, 1..=14);
    wal.close().unwrap();
    let names = segments(temp.path());
    assert_eq!(names.len(), 4);
    for missing in [0, 1, 2] {
        let path = names[missing].path(temp.path());
        let aside = temp.path().join("aside");
        std::fs::rename(&path, &aside).unwrap();
        let error = open_on(Arc::new(RealDisk), temp.path(), 1, SMALL).unwrap_err();
        let WalError::Damaged { path: named, .. } = &error else { panic!("{error}") };
        assert_eq!(*named, names[missing + 1].path(temp.path()));
        assert!(error.to_string().contains("nothing was changed"), "{error}");
        std::fs::rename(&aside, &path).unwrap();
    }
    assert_eq!(indexes(&open(temp.path(), 1).1), (1..=14).collect::<Vec<_>>());
}

#[test]
fn a_missing_purged_segment_is_not_damage() {
    let temp = TempDir::new().unwrap();
    let keep = Options { purged_segments_kept: 100, ..SMALL };
    let (wal, _) = open_on(Arc::new(RealDisk), temp.path(), 1, keep).unwrap();
    fill(&wal, 1..=14);
    append(&wal, vec![LogRecord::Purge { index: 9, term: 1 }]).unwrap();
    wal.close().unwrap();
    let names = segments(temp.path());
    std::fs::remove_file(names[1].path(temp.path())).unwrap();
    let (wal, recovered) = open(temp.path(), 1);
    assert_eq!(indexes(&recovered), (10..=14).collect::<Vec<_>>());
    wal.close().unwrap();
    assert_eq!(segments(temp.path()), names[2..]);
}

#[test]
fn segments_purged_before_the_last_one_are_not_read() {
    let temp = TempDir::new().unwrap();
    let keep = Options { purged_segments_kept: 100, ..SMALL };
    let (wal, _) = open_on(Arc::new(RealDisk), temp.path(), 1, keep).unwrap();
    fill(&wal, 1..=14);
    append(&wal, vec![LogRecord::Purge { index: 12, term: 1 }]).unwrap();
    fill(&wal, 15..=18);
    wal.close().unwrap();
    let names = segments(temp.path());
    let garble = |name: &SegmentName| {
        let path = name.path(temp.path());
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[2000] ^= 1;
        std::fs::write(&path, bytes).unwrap();
    };
    let is_needed = |name: &&SegmentName| name.first_index > 12;
    let first_needed = names.iter().position(|name| is_needed(&name)).unwrap() - 1;
    // At least one of the damaged segments would be read if purged entries were not skipped.
    assert!(names[..first_needed].iter().any(|name| name.first_index > 1), "{names:?}");
    names[..first_needed].iter().for_each(garble);
    let (wal, recovered) = open(temp.path(), 1);
    assert_eq!((indexes(&recovered), recovered.purged), ((13..=18).collect(), Some((12, 1))));
    wal.close().unwrap();
    // Segments that are needed are still verified.
    garble(segments(temp.path()).first().unwrap());
    let error = open_on(Arc::new(RealDisk), temp.path(), 1, SMALL).unwrap_err();
    assert!(matches!(error, WalError::Damaged { .. }), "{error}");
}

#[test]
fn a_segment_can_start_at_a_lower_index_than_the_previous_one() {
    let temp = TempDir::new().unwrap();
    let options = Options { purged_segments_kept: 1, ..SMALL };
    let (wal, _) = open_on(Arc::new(RealDisk), temp.path(), 1, options.clone()).unwrap();
    fill(&wal, 1..=10);
    append(&wal, vec![entry(3, vec![3; 4000])]).unwrap();
    append(&wal, vec![entry(4, "d"), LogRecord::Purge { index: 3, term: 1 }]).unwrap();
    wal.close().unwrap();
    let first_indexes: Vec<_> = segments(temp.path()).iter().map(|name| name.first_index).collect();
    assert_eq!(first_indexes, [9, 4]);
    for from_index in [1, 4, 9] {
        let (wal, recovered) = open_on(Arc::new(RealDisk), temp.path(), from_index, options.clone()).unwrap();
        assert_eq!(indexes(&recovered), if from_index > 4 { vec![] } else { vec![4] });
        wal.close().unwrap();
    }
}

#[test]
fn metrics_count_each_write_and_sync() {
    let temp = TempDir::new().unwrap();
    let metrics = Metrics::new();
    let opened = Wal::open(
        Arc::new(RealDisk),
        temp.path(),
        b"",
        Wanted::all_from(1),
        SMALL,
        SpaceAccount::new(&metrics),
        &metrics,
    )
    .unwrap();
    append(&opened.0, vec![LogRecord::Truncate { last_index: 0 }]).unwrap();
    append(&opened.0, vec![]).unwrap();
    opened.0.close().unwrap();
    assert_eq!([Stage::Fsync, Stage::WalWrite].map(|stage| metrics.stages.of(stage).recent().count), [1, 1]);
    // 8 header, 2 type, 2..=6 checksum, 2 field, 2 data, 2 end, padding.
    assert_eq!(metrics.wal_write_bytes.get(), 24);
}
