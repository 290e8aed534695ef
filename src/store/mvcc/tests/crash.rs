//! Power cuts and disk errors at every disk call of a workload. After a restart, the store must contain all flushed log
//! entries with their history, and nothing that was never written.

use std::collections::BTreeMap;

use super::*;
use crate::store::disk::sim::{CrashState, ExpectedSteps, Op, SimDisk, Workload, crash_states};

/// Rounds in one run of the workload. Each round ends with a flush.
const ROUNDS: usize = 7;

/// A step of the workload, applied as one log entry.
#[derive(Debug)]
enum Entry {
    Put(Vec<(String, String)>),
    Delete(String),
    /// Compacts at this number of revisions below the current one.
    Compact(i64),
}

fn entry(step: u64) -> Entry {
    let key = |number: u64| format!("k{}", number % 7);
    match step {
        step if step % 9 == 4 => Entry::Compact(2),
        step if step % 4 == 3 => Entry::Delete(key(step - 1)),
        _ => {
            let bytes = if step % 6 == 1 { 9_000 } else { (step * 53 % 400) as usize };
            let value = |number: u64| format!("{step}.{number}{}", "v".repeat(bytes));
            Entry::Put((0..1 + step % 3).map(|number| (key(step + number), value(number))).collect())
        }
    }
}

/// Expected state of a store after some steps.
struct Model {
    revision: i64,
    compacted: i64,
    /// Expected content at each revision from 1 on, such as "a=1 b=2".
    texts: Vec<String>,
}

impl Model {
    fn of(steps: &[u64]) -> Model {
        let mut model = Model { revision: 1, compacted: -1, texts: vec![String::new()] };
        let mut live = BTreeMap::new();
        for step in steps {
            match entry(*step) {
                Entry::Compact(back) if model.revision - back > model.compacted => {
                    model.compacted = model.revision - back
                }
                Entry::Compact(_) => {}
                Entry::Put(pairs) => {
                    live.extend(pairs);
                    model.write(&live);
                }
                Entry::Delete(key) => {
                    if live.remove(&key).is_some() {
                        model.write(&live);
                    }
                }
            }
        }
        model
    }

    fn write(&mut self, live: &BTreeMap<String, String>) {
        self.revision += 1;
        self.texts.push(live.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" "));
    }
}

/// Runs maintenance between rounds. Operations that must survive a crash can be added here.
fn maintain(store: &Store, round: usize) -> Result<(), MvccError> {
    match round % 4 {
        2 => wait(|done| store.defragment(done)).map(drop),
        _ => Ok(()),
    }
}

fn wait(ask: impl FnOnce(Callback)) -> Result<LogPosition, MvccError> {
    let (done, result) = callback();
    ask(done);
    result.recv_timeout(RESULT_WAIT_MAX).unwrap()
}

fn apply(store: &Store, step: u64, index: u64) -> Result<(), MvccError> {
    match entry(step) {
        Entry::Put(pairs) => {
            let mut txn = store.write();
            for (key, value) in pairs {
                txn.put(key.into(), value.into(), 0)?;
            }
            txn.end();
        }
        Entry::Delete(key) => {
            let mut txn = store.write();
            txn.delete_range(&single(&key))?;
            txn.end();
        }
        Entry::Compact(back) => match store.compact(store.revision() - back, None) {
            Ok(()) | Err(MvccError::Compacted { .. }) => {}
            Err(error) => return Err(error),
        },
    }
    store.end_entry(at(index));
    Ok(())
}

fn open_checked(disk: Arc<dyn Disk>, dir: &Path) -> Result<(Store, Restored), MvccError> {
    let db = bolt::Db::open(disk, &dir.join("db"), &bolt::Options { map_bytes_max: MAP_BYTES_MAX })?;
    // Refuse to open a damaged file. The first problem found is the error.
    if let Some(problem) = db.check()?.into_iter().next() {
        return Err(problem.into());
    }
    // The interval is short, because writes that wait for disk space are repeated after it. Each log entry is a
    // separate commit, so that power cuts also happen between the commits of one flush.
    let options = StoreOptions { commit_interval: Duration::from_millis(50), commit_bytes_max: 1, ..options() };
    Store::open(db, None, options, &Metrics::new())
}

/// Returns the number of steps in the store, or an error if its state is not allowed.
fn check_state(store: &Store, restored: &Restored, expected_steps: &ExpectedSteps) -> Result<usize, String> {
    let applied = restored.position.index as usize;
    expected_steps.check(applied)?;
    let model = Model::of(&expected_steps.steps[..applied]);
    let found = (store.revision(), store.compact_revision());
    if found != (model.revision, model.compacted) {
        return Err(format!("revisions {found:?}, not {:?}", (model.revision, model.compacted)));
    }
    for revision in model.compacted.max(1)..=model.revision {
        let text = text(store, revision).map_err(|error| error.to_string())?;
        if text != model.texts[revision as usize - 1] {
            return Err(format!("at revision {revision}: {text:.80}"));
        }
    }
    let sets =
        store.changes_since(model.compacted.max(1) + 1, usize::MAX, usize::MAX).map_err(|error| error.to_string())?;
    let revisions: Vec<i64> = sets.iter().map(|set| set.revision).collect();
    let expected: Vec<i64> = (model.compacted.max(1) + 1..=model.revision).collect();
    if revisions == expected {
        Ok(applied)
    } else {
        Err(format!("changes of revisions {revisions:?}, not {expected:?}"))
    }
}

fn work(disk: &SimDisk, dir: &Path, may_refuse: bool) {
    if let Err(error) = try_work(disk, dir) {
        assert!(may_refuse, "{error}");
    }
}

fn try_work(disk: &SimDisk, dir: &Path) -> Result<(), MvccError> {
    let (store, restored) = open_checked(Arc::new(disk.clone()), dir)?;
    match check_state(&store, &restored, &disk.expected_steps()) {
        Ok(applied) => disk.restarted(applied),
        // If the resumed compaction failed, the store refuses all calls.
        Err(what) => return Err(flush(&store).expect_err(&what)),
    }
    for round in 0..ROUNDS {
        for _ in 0..1 + round % 3 {
            let expected_steps = disk.expected_steps();
            let step = expected_steps.next_step();
            disk.begin(step);
            apply(&store, step, expected_steps.steps.len() as u64 + 1)?;
        }
        let flushed = wait(|done| store.flush(done)).inspect_err(|_| {
            let refused = store.write().put(Bytes::from_static(b"x"), Bytes::new(), 0);
            assert!(refused.is_err(), "a failed store accepts no writes");
        })?;
        disk.done(disk.expected_steps().steps[flushed.index as usize - 1]);
        maintain(&store, round)?;
    }
    // Half of the runs end without closing the store, like a crash of the process.
    if disk.expected_steps().confirmed.is_multiple_of(2) { store.close() } else { Ok(()) }
}

fn check(state: &CrashState<'_>) -> Result<(), String> {
    let expected_steps = state.expected_steps();
    let text = |error: MvccError| error.to_string();
    let (store, restored) = open_checked(Arc::new(RealDisk), &state.dir).map_err(text)?;
    let applied = check_state(&store, &restored, &expected_steps)?;
    apply(&store, 1, applied as u64 + 1).map_err(text)?;
    store.close().map_err(text)?;
    drop(store);
    let (store, restored) = open_checked(Arc::new(RealDisk), &state.dir).map_err(text)?;
    let mut then = ExpectedSteps { confirmed: applied + 1, steps: expected_steps.steps[..applied].to_vec() };
    then.steps.push(1);
    check_state(&store, &restored, &then).map(drop)
}

const WORKLOAD: Workload = Workload { name: "mvcc", runs: 3, work, check };

#[test]
#[ignore = "takes several seconds: .ci/run crash"]
fn flushed_data_survives_a_power_failure() {
    WORKLOAD.assert_survives_power_cuts(crash_states(200, 2));
}

#[test]
#[ignore = "takes several seconds: .ci/run crash"]
fn flushed_data_survives_disk_errors() {
    WORKLOAD.assert_survives_faults(11, 20);
}

/// Checks that the tests with power cuts detect data loss if syncs do nothing.
#[test]
fn detects_data_loss_without_syncs() {
    WORKLOAD.assert_needs(100, |op| matches!(op, Op::Sync { .. }));
}
