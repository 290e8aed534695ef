//! Power cuts and faults at every disk call of a workload. Recovery must return every acknowledged record, in order,
//! and must not return records that were never appended.

use std::collections::BTreeMap;

use super::*;
use crate::store::disk::sim::{CrashState, ExpectedSteps, Op, SimDisk, Workload, crash_states, explore};

/// Number of batch groups in one run of the workload.
const GROUPS: u64 = 9;

/// The expected contents of a log. Each step of the workload appends one record.
#[derive(Default, PartialEq, Debug)]
struct Model {
    entries: BTreeMap<u64, LogEntry>,
    last: u64,
    purged: Option<(u64, u64)>,
    state: Option<Bytes>,
}

impl Model {
    fn of(steps: &[u64]) -> Model {
        let mut model = Model::default();
        for step in steps {
            let record = model.record(*step);
            model.take(record);
        }
        model
    }

    fn purged_index(&self) -> u64 {
        self.purged.map_or(0, |(index, _)| index)
    }

    /// Returns the record that a step appends to a log with these contents.
    fn record(&self, step: u64) -> LogRecord {
        let entry = |index| {
            let data = vec![step as u8; (step * 131 % 900) as usize];
            LogRecord::Entry(LogEntry { index, term: step, kind: 7, data: data.into() })
        };
        match step {
            step if step % 11 == 7 => LogRecord::Truncate { last_index: self.last.saturating_sub(2) },
            step if step % 13 == 5 => LogRecord::Purge { index: self.last.saturating_sub(3), term: step },
            step if step % 5 == 3 => LogRecord::HardState(step.to_be_bytes().to_vec().into()),
            step if step % 7 == 6 => entry(self.last.max(self.purged_index() + 1)),
            _ => entry(self.last + 1),
        }
    }

    fn take(&mut self, record: LogRecord) {
        match record {
            LogRecord::Entry(entry) => {
                self.entries.split_off(&entry.index);
                self.last = entry.index;
                self.entries.insert(entry.index, entry);
            }
            LogRecord::HardState(state) => self.state = Some(state),
            LogRecord::Truncate { last_index } => {
                self.entries.split_off(&(last_index + 1));
                self.last = self.last.min(last_index).max(self.purged_index());
            }
            LogRecord::Purge { index, term } if index >= self.purged_index() => {
                self.purged = Some((index, term));
                self.entries = self.entries.split_off(&(index + 1));
                self.last = self.last.max(index);
            }
            LogRecord::Purge { .. } => {}
        }
    }
}

/// Returns the number of recovered steps. Returns an error if the contents are wrong.
fn count_recovered_steps(recovered: &Recovered, expected_steps: &ExpectedSteps) -> Result<usize, String> {
    if &recovered.metadata[..] != b"metadata" {
        return Err("the metadata is wrong".into());
    }
    let entries: BTreeMap<u64, LogEntry> = recovered.entries.iter().map(|entry| (entry.index, entry.clone())).collect();
    let mut model = Model::default();
    let is_held = |model: &Model| {
        (&model.entries, model.purged, &model.state) == (&entries, recovered.purged, &recovered.hard_state)
    };
    let mut held = is_held(&model).then_some(0);
    for (at, step) in expected_steps.steps.iter().enumerate() {
        let record = model.record(*step);
        model.take(record);
        if is_held(&model) {
            held = Some(at + 1);
        }
    }
    match held {
        Some(held) => expected_steps.check(held).map(|()| held),
        None => Err(format!("holds what never was: entries {:?}", entries.keys())),
    }
}

fn options(run: usize) -> Options {
    Options { purged_segments_kept: run % 2, ..SMALL }
}

fn work<const IS_REUSING: bool>(disk: &SimDisk, dir: &Path, may_refuse: bool) {
    if let Err(error) = try_work(disk, dir, IS_REUSING) {
        assert!(may_refuse, "{error}");
    }
}

fn try_work(disk: &SimDisk, dir: &Path, is_reusing: bool) -> Result<(), WalError> {
    let options = options(if is_reusing { 1 } else { disk.expected_steps().confirmed });
    let (wal, recovered) = open_on(Arc::new(disk.clone()), &dir.join("member/wal"), 1, options)?;
    wal.reuse_segments_if(Box::new(move || is_reusing));
    disk.restarted(count_recovered_steps(&recovered, &disk.expected_steps()).unwrap());
    for group in 0..GROUPS {
        let (sender, outcomes) = mpsc::channel();
        // These batches may share a sync.
        for batch in 0..1 + group % 3 {
            let mut records = Vec::new();
            let mut last = 0;
            for _ in 0..1 + (group + batch) % 4 {
                let expected_steps = disk.expected_steps();
                last = expected_steps.next_step();
                records.push(Model::of(&expected_steps.steps).record(last));
                disk.begin(last);
            }
            let sender = sender.clone();
            wal.append(records, Box::new(move |outcome| sender.send((last, outcome.map(drop))).unwrap()));
        }
        drop(sender);
        let mut failure = None;
        for (last, outcome) in outcomes {
            match outcome {
                Ok(()) => {
                    assert!(failure.is_none(), "acknowledged after a failure");
                    disk.done(last);
                }
                Err(error) => drop(failure.get_or_insert(error)),
            }
        }
        if let Some(failure) = failure {
            assert!(append(&wal, vec![entry(1, "x")]).is_err(), "a log that failed takes nothing");
            return Err(failure);
        }
    }
    wal.close()
}

/// Opens the log in the state after a crash, and simulates another power cut while it is opened and written to.
fn check(state: &CrashState<'_>) -> Result<(), String> {
    let expected_steps = state.expected_steps();
    let text = |error: WalError| error.to_string();
    let disk = SimDisk::recording(&state.dir);
    let dir = state.dir.join("member/wal");
    let (wal, recovered) = open_on(Arc::new(disk.clone()), &dir, 1, options(0)).map_err(text)?;
    let held = count_recovered_steps(&recovered, &expected_steps)?;
    let mut then = ExpectedSteps { confirmed: held, steps: expected_steps.steps[..held].to_vec() };
    append(&wal, vec![Model::of(&then.steps).record(10_000)]).map_err(text)?;
    wal.close().map_err(text)?;
    then.steps.push(10_000);
    let again = explore(&disk.recorded(), 0, 2, &mut |again| {
        let dir = again.dir.join("member/wal");
        let (_, recovered) = open_on(Arc::new(RealDisk), &dir, 1, options(0)).map_err(text)?;
        count_recovered_steps(&recovered, &then).map(drop)
    });
    again.losses.into_iter().next().map_or(Ok(()), |loss| Err(format!("after another power cut: {loss}")))
}

const WORKLOAD: Workload = Workload { name: "wal", runs: 4, work: work::<false>, check };
const REUSING: Workload = Workload { name: "wal with reuse", runs: 4, work: work::<true>, check };

#[test]
#[ignore = "takes several seconds: .ci/run crash"]
fn acknowledged_records_survive_a_power_cut() {
    WORKLOAD.assert_survives_power_cuts(crash_states(300, 1));
}

#[test]
#[ignore = "takes several seconds: .ci/run crash"]
fn acknowledged_records_survive_a_fault_at_any_call() {
    WORKLOAD.assert_survives_faults(7, 20);
}

#[test]
#[ignore = "takes several seconds: .ci/run crash"]
fn acknowledged_records_survive_a_power_cut_in_reused_segments() {
    let is_reuse = |op: &&Op| matches!(op, Op::Rename { to, .. } if to.ends_with("2.tmp"));
    assert!(REUSING.record().ops().iter().filter(is_reuse).count() >= 6);
    REUSING.assert_survives_power_cuts(crash_states(600, 1));
}

#[test]
#[ignore = "takes several seconds: .ci/run crash"]
fn acknowledged_records_survive_a_fault_at_any_call_in_reused_segments() {
    REUSING.assert_survives_faults(7, 20);
}

/// Checks that these tests detect a log that omits a sync.
#[test]
#[ignore = "takes several seconds: .ci/run crash"]
fn detects_a_missing_sync() {
    WORKLOAD.assert_needs(200, |op| matches!(op, Op::Sync { .. }));
    WORKLOAD.assert_needs(200, |op| matches!(op, Op::SyncDir { .. }));
}
