//! Tests with power cuts and disk faults at every call of a member's workload. After a restart, every acknowledged
//! write must be in the log or in the backend file, with its full history.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use futures_util::future::join_all;

use super::fixture::options;
use crate::{
    base::{
        metrics::Metrics,
        proto::{etcdserverpb as pb, revgatepb::command::Request},
    },
    cluster::consensus::{Consensus, ConsensusOptions, NoPeers},
    store::{
        apply::{
            Applier, ReplicatedState,
            fixture::{command, config, put, try_open_state},
        },
        disk::{
            Disk, RealDisk,
            sim::{
                Call, CrashState, ENOSPC, ExpectedSteps, Failure, Fault, Op, SimDisk, Workload, crash_states, explore,
                scratch,
            },
        },
        members::FEATURE_LEVEL,
        mvcc::Store,
    },
};

/// Number of groups of proposals in one run of the workload.
const GROUPS: u64 = 5;

const KEYS: u64 = 5;

fn key(step: u64) -> String {
    format!("k{}", step % KEYS)
}

/// Returns the request of a step. Every step creates exactly one revision: a deletion always finds its key, because the
/// step before it has put that key.
fn request(step: u64) -> Request {
    if step % 4 == 3 {
        return Request::DeleteRange(pb::DeleteRangeRequest { key: key(step - 1).into(), ..Default::default() });
    }
    // The log has the larger values in compressed form.
    let bytes = if step % 4 == 1 { 2_100 } else { step * 97 % 700 };
    put(&key(step), &format!("{step}{}", "v".repeat(bytes as usize)))
}

/// Returns the expected values of all keys after `steps` steps.
fn model(steps: u64) -> BTreeMap<String, String> {
    let mut live = BTreeMap::new();
    for step in 1..=steps {
        match request(step) {
            Request::Put(put) => {
                live.insert(key(step), String::from_utf8(put.value.to_vec()).unwrap());
            }
            _ => drop(live.remove(&key(step - 1))),
        }
    }
    live
}

/// Checks the store against the model and the acknowledged steps. Returns the number of steps that the store holds.
fn check_store(store: &Store, expected_steps: &ExpectedSteps) -> Result<usize, String> {
    let held = store.revision() - 1;
    expected_steps.check(held as usize)?;
    for revision in store.compact_revision().max(1)..=store.revision() {
        let expected = model(revision as u64 - 1);
        for step in 0..KEYS {
            let found = store.get(key(step).as_bytes(), revision).map_err(|error| error.to_string())?;
            let found = found.map(|kv| String::from_utf8(kv.value.to_vec()).unwrap());
            if found.as_ref() != expected.get(&key(step)) {
                return Err(format!("{} at revision {revision} is {found:.40?}", key(step)));
            }
        }
    }
    Ok(held as usize)
}

/// A member with tiny log segments, so that segments are created, purged and removed all the time.
struct Member {
    consensus: Consensus,
    state: ReplicatedState,
}

impl Member {
    async fn start(disk: Arc<dyn Disk>, dir: &Path) -> Result<Member, String> {
        Member::start_with(disk, dir, 4096).await
    }

    async fn start_with(disk: Arc<dyn Disk>, dir: &Path, wal_segment_bytes: u64) -> Result<Member, String> {
        let metrics = Metrics::new();
        let state = try_open_state(disk.clone(), dir, &metrics).map_err(|error| error.to_string())?;
        let applier = Applier::new(state.clone(), &config(-1), &metrics);
        let options = ConsensusOptions {
            snapshot_count: 8,
            snapshot_catchup_entries: 3,
            wal_segment_bytes,
            wals_max: 0,
            ..options(dir)
        };
        match Consensus::start(Arc::new(NoPeers), options, disk, state.store.clone(), applier, &metrics).await {
            Ok(consensus) => Ok(Member { consensus, state }),
            Err(error) => {
                state.hub.close();
                Err(error.to_string())
            }
        }
    }

    async fn propose(&self, request: Request) -> Result<(), String> {
        self.consensus.propose(command(request)).await.map(drop).map_err(|error| error.to_string())
    }

    async fn stop(self) -> Result<(), String> {
        let stopped = self.consensus.shutdown().await.map_err(|error| error.to_string());
        self.state.hub.close();
        stopped
    }

    /// Runs one maintenance operation between two groups of proposals.
    async fn maintain(&self, group: u64) -> Result<(), String> {
        let (sender, done) = tokio::sync::oneshot::channel();
        let callback = Box::new(move |result| drop(sender.send(result)));
        match group {
            1 => self.state.store.flush(callback),
            2 => {
                let revision = self.state.store.revision() - 2;
                let compaction = pb::CompactionRequest { revision, physical: true };
                return self.propose(Request::Compaction(compaction)).await;
            }
            3 => self.state.store.defragment(callback),
            _ => return Ok(()),
        }
        done.await.unwrap().map(drop).map_err(|error| error.to_string())
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

fn work(disk: &SimDisk, dir: &Path, may_refuse: bool) {
    if let Err(error) = runtime().block_on(try_work(disk, dir)) {
        assert!(may_refuse, "{error}");
    }
}

async fn try_work(disk: &SimDisk, dir: &Path) -> Result<(), String> {
    let member = Member::start(Arc::new(disk.clone()), dir).await?;
    let outcome = match check_store(&member.state.store, &disk.expected_steps()) {
        Ok(held) => {
            disk.restarted(held);
            propose_all(&member, disk).await
        }
        // After a resumed compaction has failed, the store refuses every request.
        Err(what) => Err(member.maintain(1).await.expect_err(&what)),
    };
    let stopped = member.stop().await;
    outcome.and(stopped)
}

async fn propose_all(member: &Member, disk: &SimDisk) -> Result<(), String> {
    member.propose(Request::FeatureLevelSet(FEATURE_LEVEL)).await?;
    for group in 0..GROUPS {
        let first = disk.expected_steps().next_step();
        let steps: Vec<u64> = (first..first + 1 + group % 3).collect();
        // A full disk refuses puts but accepts deletions, so a deletion waits for the steps before it.
        for steps in steps.chunk_by(|_, next| !matches!(request(*next), Request::DeleteRange(_))) {
            propose_together(member, disk, steps).await?;
        }
        member.maintain(group).await?;
    }
    Ok(())
}

async fn propose_together(member: &Member, disk: &SimDisk, steps: &[u64]) -> Result<(), String> {
    steps.iter().for_each(|step| disk.begin(*step));
    // `join_all` polls in order, so each request is in the queue before the next one is created.
    let outcomes = join_all(steps.iter().map(|step| member.propose(request(*step)))).await;
    let mut failure = Ok(());
    for (step, outcome) in steps.iter().zip(outcomes) {
        match outcome {
            Ok(()) => disk.done(*step),
            Err(error) => failure = failure.and(Err(error)),
        }
    }
    failure
}

fn check(state: &CrashState<'_>) -> Result<(), String> {
    let expected_steps = state.expected_steps();
    runtime().block_on(async {
        let member = Member::start(Arc::new(RealDisk), &state.dir).await?;
        let checked = check_store(&member.state.store, &expected_steps);
        let continued = member.propose(put("after", "1")).await;
        member.stop().await?;
        checked.and(continued)
    })
}

const WORKLOAD: Workload = Workload { name: "member", runs: 3, work, check };

#[test]
#[ignore = "takes several seconds: .ci/run crash"]
fn acknowledged_writes_survive_a_power_cut() {
    WORKLOAD.assert_survives_power_cuts(crash_states(150, 20));
}

#[test]
#[ignore = "takes several seconds: .ci/run crash"]
fn acknowledged_writes_survive_a_fault_at_any_call() {
    WORKLOAD.assert_survives_faults(31, 10);
}

/// While the backend file cannot grow, reads still work, and acknowledged writes stay in the log.
#[test]
fn acknowledged_writes_survive_a_full_disk() {
    const SEGMENT_BYTES: u64 = 4 << 20;
    let value_bytes = |step: u64| 200_000 * step as usize;
    let dir = scratch();
    let disk = SimDisk::recording(dir.path());
    runtime().block_on(async {
        let member = Member::start_with(Arc::new(disk.clone()), dir.path(), SEGMENT_BYTES).await.unwrap();
        // The first log segment has enough space for all writes of this test.
        disk.fail(Fault::every(&[Call::Allocate], Failure::Errno(ENOSPC)));
        for step in 1..=3 {
            disk.begin(step);
            match member.propose(put(&key(step), &"v".repeat(value_bytes(step)))).await {
                Ok(()) => disk.done(step),
                // The member already knows that the file is full, and refuses the write.
                Err(_) => assert!(step > 1),
            }
            member.state.store.flush(Box::new(drop));
        }
        assert_eq!(member.state.store.get(key(1).as_bytes(), 0).unwrap().unwrap().value.len(), value_bytes(1));
        disk.heal();
        member.stop().await.unwrap();
    });
    let explored = explore(&disk.recorded(), 0, 40, &mut |state| {
        let done = state.expected_steps().confirmed as u64;
        runtime().block_on(async {
            let member = Member::start_with(Arc::new(RealDisk), &state.dir, SEGMENT_BYTES).await?;
            let found = |step| member.state.store.get(key(step).as_bytes(), 0).unwrap().map_or(0, |kv| kv.value.len());
            let are_there = (1..=done).all(|step| found(step) == value_bytes(step));
            member.stop().await?;
            if are_there { Ok(()) } else { Err(format!("one of {done} values is lost")) }
        })
    });
    explored.assert_sound("member on a full disk");
}

/// Checks the test itself: if syncs do nothing, it must find lost writes.
#[test]
fn detects_missing_syncs() {
    WORKLOAD.assert_needs(30, |op| matches!(op, Op::Sync { .. }));
}
