//! Tests of a failing disk: some errors roll the commit back, others block all later writes, and the last commit stays
//! readable.

use super::*;
use crate::store::disk::sim::{Call, ENOSPC, Failure, Fault, SimDisk};

/// Makes one call of this kind fail, after `calls` successful ones. A failing write stores half of its data first.
fn fail_after(disk: &SimDisk, what: Call, calls: usize) {
    disk.fail(Fault::after(calls, &[what], Failure::Short(ENOSPC)));
}

fn try_put(db: &Db, fill: u8, bytes: usize) -> Result<CommitStats, BoltError> {
    let mut tx = db.write()?;
    tx.create_bucket_if_missing(b"b")?;
    for key in 0..50 {
        tx.put(b"b", &number_key(key), &vec![fill; bytes])?;
    }
    tx.commit()
}

fn assert_filled(db: &Db, fill: u8) {
    let found = pairs(&db.read().unwrap(), b"b");
    assert_eq!(found.len(), 50);
    assert!(found.iter().all(|(_, value)| value.iter().all(|&byte| byte == fill)));
}

#[test]
fn refuses_writes_after_a_failed_write_or_sync() {
    for (what, grows) in [(Call::Write, false), (Call::SyncData, false), (Call::SyncAll, true)] {
        for calls in 0.. {
            let file = TestFile::new();
            let disk = SimDisk::default();
            let db = Db::open(Arc::new(disk.clone()), &file.path, &OPTIONS).unwrap();
            try_put(&db, 1, 100).unwrap();
            try_put(&db, 2, 100).unwrap();
            fail_after(&disk, what, calls);
            let outcome = try_put(&db, 3, if grows { 3000 } else { 100 });
            if disk.faults_triggered() == 0 {
                outcome.unwrap();
                assert!(calls > 0, "{what:?} is called at all");
                break;
            }
            assert!(matches!(outcome, Err(BoltError::Io { .. })), "{what:?} {calls}: {outcome:?}");
            let bytes = file.bytes();
            assert!(matches!(db.write(), Err(BoltError::Poisoned { .. })));
            assert!(matches!(db.clone().close(), Err(BoltError::Poisoned { .. })));
            assert_eq!(file.bytes(), bytes);
            assert_filled(&db, 2);
            drop(db);
            let db = file.open();
            assert_valid(&db);
            let fill = pairs(&db.read().unwrap(), b"b")[0].1[0];
            assert!(fill == 2 || fill == 3, "the commit before, or the last one whole");
            assert_filled(&db, fill);
        }
    }
}

#[test]
fn grows_without_support_for_fallocate() {
    const EOPNOTSUPP: i32 = 95;
    let file = TestFile::new();
    let disk = SimDisk::default();
    disk.fail(Fault::every(&[Call::Allocate], Failure::Errno(EOPNOTSUPP)));
    let db = Db::open(Arc::new(disk.clone()), &file.path, &OPTIONS).unwrap();
    try_put(&db, 1, 10_000).unwrap();
    disk.set_full(true);
    let size_bytes = db.size_bytes();
    assert!(matches!(try_put(&db, 2, 100_000), Err(BoltError::DiskFull { .. })));
    assert_eq!((db.size_bytes(), file.bytes().len() as u64), (size_bytes, size_bytes));
    disk.set_full(false);
    try_put(&db, 3, 100_000).unwrap();
    assert_filled(&db, 3);
    drop(db);
    assert_valid(&file.open());
}

#[test]
fn rolls_back_a_commit_on_a_full_disk() {
    let file = TestFile::new();
    let disk = SimDisk::default();
    let db = Db::open(Arc::new(disk.clone()), &file.path, &OPTIONS).unwrap();
    try_put(&db, 1, 100).unwrap();
    try_put(&db, 2, 100).unwrap();
    let before = (file.bytes(), db.size_bytes(), db.size_in_use_bytes());
    // The file cannot even grow by the required minimum.
    disk.fail(Fault::every(&[Call::Allocate], Failure::Errno(ENOSPC)));
    for _ in 0..3 {
        let outcome = try_put(&db, 3, 3000);
        assert!(matches!(outcome, Err(BoltError::DiskFull { .. })), "{outcome:?}");
        assert_eq!((file.bytes(), db.size_bytes(), db.size_in_use_bytes()), before);
        assert_valid(&db);
    }
    assert_filled(&db, 2);
    disk.heal();
    try_put(&db, 4, 100).unwrap();
    try_put(&db, 5, 3000).unwrap();
    assert_valid(&db);
    assert_filled(&db, 5);
}

#[test]
fn limits_the_file_to_the_size_of_the_map() {
    let file = TestFile::new();
    let limit = 1 << 20;
    let db = Db::open(Arc::new(RealDisk), &file.path, &Options { map_bytes_max: limit }).unwrap();
    try_put(&db, 1, 100).unwrap();
    let outcome = try_put(&db, 2, 30_000);
    assert!(
        matches!(outcome, Err(BoltError::SizeLimit { map_bytes_max, .. }) if map_bytes_max == limit),
        "{outcome:?}"
    );
    assert_filled(&db, 1);
    try_put(&db, 3, 9000).unwrap();
    assert!(db.size_bytes() <= limit);
    assert_filled(&db, 3);
    assert_valid(&db);
}

#[test]
fn creates_the_file_after_a_failed_attempt() {
    for what in [Call::Allocate, Call::Write, Call::SyncAll] {
        for calls in 0..2 {
            let file = TestFile::new();
            let disk = SimDisk::default();
            fail_after(&disk, what, calls);
            let outcome = Db::open(Arc::new(disk.clone()), &file.path, &OPTIONS);
            assert_eq!(outcome.is_err(), disk.faults_triggered() > 0);
            if outcome.is_err() {
                assert!(!file.path.exists());
            }
            drop(outcome);
            assert_valid(&file.open());
            assert_eq!(RealDisk.list(file.path.parent().unwrap()).unwrap(), std::slice::from_ref(&file.path));
        }
    }
}

#[test]
fn keeps_all_data_if_reclaiming_fails() {
    for what in [Call::Write, Call::SyncData, Call::SyncAll, Call::SetLen] {
        for calls in 0.. {
            let file = TestFile::new();
            let disk = SimDisk::default();
            let db = Db::open(Arc::new(disk.clone()), &file.path, &OPTIONS).unwrap();
            try_put(&db, 1, 9_000).unwrap();
            try_put(&db, 2, 3_000).unwrap();
            let mut reclaim = Reclaim::new(ReclaimLimits { step_pages_max: 30, ..ReclaimLimits::default() });
            fail_after(&disk, what, calls);
            let outcome = loop {
                match db.reclaim_step(&mut reclaim) {
                    Ok(step) if step.progress == ReclaimProgress::More => {}
                    ended => break ended,
                }
            };
            assert_filled(&db, 2);
            if disk.faults_triggered() == 0 {
                assert_eq!(outcome.unwrap().progress, ReclaimProgress::Done);
                assert!(calls > 0, "{what:?} is called at all");
                break;
            }
            assert!(matches!(outcome, Err(BoltError::Io { .. })), "{what:?} {calls}: {outcome:?}");
            assert!(matches!(db.write(), Err(BoltError::Poisoned { .. })));
            assert!(matches!(db.reclaim_step(&mut reclaim), Err(BoltError::Poisoned { .. })));
            drop(db);
            let db = file.open();
            assert_valid(&db);
            assert_filled(&db, 2);
        }
    }
}
