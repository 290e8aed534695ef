//! Tests of power cuts and faults at every call of a workload. Afterwards, the file must be valid and contain exactly
//! the committed changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use super::*;
use crate::store::disk::sim::{
    Call, CrashState, EIO, ExpectedSteps, Failure, Fault, Op, SimDisk, Workload, crash_states, explore, scratch,
};

/// Bucket that stores the number of the last commit.
const COUNT_BUCKET: &[u8] = b"count";
const COUNT_KEY: &[u8] = b"last";
/// Number of commits in one run of the workload.
const STEPS: usize = 12;

type Content = BTreeMap<(Vec<u8>, Vec<u8>), Vec<u8>>;

/// A change: the bucket, the key, and the new value, or `None` to delete the key.
type Edit = (Vec<u8>, Vec<u8>, Option<Vec<u8>>);

/// Returns the changes of a commit.
fn edits(step: u64) -> Vec<Edit> {
    let bucket = |number: u64| vec![b'b', b'0' + (number % 3) as u8];
    let key = |number: u64| (number % 97).to_be_bytes().to_vec();
    let mut edits = vec![(COUNT_BUCKET.to_vec(), COUNT_KEY.to_vec(), Some(step.to_be_bytes().to_vec()))];
    for number in 0..step % 5 * 8 {
        let value = vec![(step + number) as u8; (step * 37 % 300) as usize];
        edits.push((bucket(step + number), key(step * 7 + number * 5), Some(value)));
    }
    if step % 4 == 1 {
        // Large values, so that pages overflow and the file grows.
        edits.push((bucket(step), key(1000 + step), Some(vec![step as u8; 20_000])));
    }
    if step % 3 == 2 {
        edits.extend((0..40).map(|number| (bucket(number), key(number * 3 + step), None)));
    }
    edits
}

/// Executes the operations between commits, which must not lose committed changes: reopening and shrinking the file.
fn upkeep(db: Db, disk: &SimDisk, path: &Path, step: u64) -> Result<Db, BoltError> {
    match step % 6 {
        2 => {
            db.close()?;
            Db::open(Arc::new(disk.clone()), path, &OPTIONS)
        }
        4 => {
            let limits = ReclaimLimits { kept_free_percent: 0, step_pages_max: 3, ..ReclaimLimits::default() };
            let mut reclaim = Reclaim::new(limits);
            while db.reclaim_step(&mut reclaim)?.progress == ReclaimProgress::More {}
            Ok(db)
        }
        _ => Ok(db),
    }
}

fn commit(db: &Db, step: u64) -> Result<(), BoltError> {
    let mut tx = db.write()?;
    for (bucket, key, value) in edits(step) {
        tx.create_bucket_if_missing(&bucket)?;
        match value {
            Some(value) => tx.put(&bucket, &key, &value)?,
            None => tx.delete(&bucket, &key)?,
        }
    }
    tx.commit().map(drop)
}

fn content(read: &ReadTx) -> Content {
    let buckets: [&[u8]; 4] = [COUNT_BUCKET, b"b0", b"b1", b"b2"];
    let there = buckets.into_iter().filter(|bucket| read.bucket(bucket).unwrap().is_some());
    there
        .flat_map(|bucket| pairs(read, bucket).into_iter().map(|(key, value)| ((bucket.to_vec(), key), value)))
        .collect()
}

/// Returns the number of steps that the file contains. Returns an error if the file is damaged or its content is wrong.
fn judge(db: &Db, expected_steps: &ExpectedSteps) -> Result<usize, String> {
    let problems = db.check().map_err(|error| error.to_string())?;
    if !problems.is_empty() {
        return Err(format!("check: {problems:?}"));
    }
    let found = content(&db.read().unwrap());
    let last = found.get(&(COUNT_BUCKET.to_vec(), COUNT_KEY.to_vec()));
    let last = last.map(|bytes| u64::from_be_bytes(bytes[..].try_into().unwrap()));
    let held = match last {
        None => 0,
        Some(step) => expected_steps.count_through(step).ok_or(format!("holds step {step}, which never was"))?,
    };
    expected_steps.check(held)?;
    let mut expected = Content::new();
    for (bucket, key, value) in expected_steps.steps[..held].iter().flat_map(|step| edits(*step)) {
        match value {
            Some(value) => drop(expected.insert((bucket, key), value)),
            None => drop(expected.remove(&(bucket, key))),
        }
    }
    let differ: BTreeSet<_> =
        found.iter().chain(&expected).filter(|(at, _)| found.get(*at) != expected.get(*at)).collect();
    if differ.is_empty() { Ok(held) } else { Err(format!("{} pairs are wrong at step {held}", differ.len())) }
}

fn work(disk: &SimDisk, dir: &Path, may_refuse: bool) {
    if let Err(error) = try_work(disk, dir) {
        assert!(may_refuse, "{error}");
    }
}

fn try_work(disk: &SimDisk, dir: &Path) -> Result<(), BoltError> {
    let path = dir.join("db");
    let mut db = Db::open(Arc::new(disk.clone()), &path, &OPTIONS)?;
    disk.restarted(judge(&db, &disk.expected_steps()).unwrap());
    for _ in 0..STEPS {
        let step = disk.expected_steps().next_step();
        disk.begin(step);
        match commit(&db, step) {
            Ok(()) => disk.done(step),
            // Nothing was written, so the commit can be repeated.
            Err(BoltError::DiskFull { .. }) => {
                commit(&db, step)?;
                disk.done(step);
            }
            Err(error) => {
                let again = db.write().err();
                assert!(again.is_none() || matches!(again, Some(BoltError::Poisoned { .. })));
                return Err(error);
            }
        }
        db = upkeep(db, disk, &path, step)?;
    }
    Ok(())
}

/// Opens a state, checks its content, and commits to it. Then checks some states that another power cut could leave.
fn check(state: &CrashState<'_>) -> Result<(), String> {
    let expected_steps = state.expected_steps();
    let disk = SimDisk::recording(&state.dir);
    let path = state.dir.join("db");
    let db = Db::open(Arc::new(disk.clone()), &path, &OPTIONS).map_err(|error| error.to_string())?;
    let held = judge(&db, &expected_steps)?;
    commit(&db, 1_000_000).map_err(|error| error.to_string())?;
    assert_valid(&db);
    drop(db);
    disk.restarted(0);
    let again = explore(&disk.recorded(), 0, 2, &mut |again| {
        let db = Db::open(Arc::new(RealDisk), &again.dir.join("db"), &OPTIONS).map_err(|error| error.to_string())?;
        let mut expected_steps = ExpectedSteps { confirmed: held, ..expected_steps.clone() };
        expected_steps.steps.truncate(held);
        expected_steps.steps.push(1_000_000);
        judge(&db, &expected_steps).map(drop)
    });
    again.losses.into_iter().next().map_or(Ok(()), |loss| Err(format!("after another power cut: {loss}")))
}

const WORKLOAD: Workload = Workload { name: "bolt", runs: 2, work, check };

#[test]
fn keeps_commits_after_a_power_cut() {
    WORKLOAD.assert_survives_power_cuts(crash_states(200, 1));
}

#[test]
#[ignore = "takes several seconds: .ci/run crash"]
fn keeps_commits_after_a_fault_at_any_call() {
    WORKLOAD.assert_survives_faults(12, 20);
}

/// The kernel's cache can contain a meta page that is not on the disk. After a reopen, the pages that its commit freed
/// must not be overwritten until the meta page is durable.
#[test]
fn opening_syncs_a_commit_whose_last_sync_failed() {
    let dir = scratch();
    let disk = SimDisk::recording(dir.path());
    let path = dir.path().join("db");
    let commit_next = |db: &Db| {
        let step = disk.expected_steps().next_step();
        disk.begin(step);
        commit(db, step).map(|()| disk.done(step))
    };
    let db = Db::open(Arc::new(disk.clone()), &path, &OPTIONS).unwrap();
    (0..6).for_each(|_| commit_next(&db).unwrap());
    let failed_at = disk.recorded().ops().len();
    disk.fail(Fault::after(1, &[Call::SyncData], Failure::Errno(EIO)));
    assert!(matches!(commit_next(&db), Err(BoltError::Io { action: "syncing the meta page", .. })));
    drop(db);
    disk.heal();
    let db = Db::open(Arc::new(disk.clone()), &path, &OPTIONS).unwrap();
    disk.restarted(judge(&db, &disk.expected_steps()).unwrap());
    (0..4).for_each(|_| commit_next(&db).unwrap());
    drop(db);
    explore(&disk.recorded(), failed_at, 200, &mut check).assert_sound("a meta page in doubt");
}

/// Tests [`explore`] itself: it must detect the data loss if an engine omits syncs.
#[test]
#[ignore = "takes several seconds: .ci/run crash"]
fn exploration_detects_missing_syncs() {
    WORKLOAD.assert_needs(200, |op| matches!(op, Op::Sync { .. }));
    WORKLOAD.assert_needs(200, |op| matches!(op, Op::SyncDir { .. }));
    // Omit every other sync, so that pages and meta pages can reach the disk in the wrong order.
    let mut syncs = 0;
    WORKLOAD.assert_needs(200, |op| {
        syncs += usize::from(matches!(op, Op::Sync { .. }));
        matches!(op, Op::Sync { .. }) && syncs % 2 == 1
    });
}
