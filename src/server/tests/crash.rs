//! Simulated power failures and disk errors at every system call of a member, beginning with its first start. Every
//! write that was acknowledged over HTTP must exist after a restart.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::{life::call, *};
use crate::store::disk::sim::{CrashState, ExpectedSteps, SimDisk, Workload, crash_states};

/// Number of puts in one run of the workload.
const STEPS: usize = 3;

/// Returns the body of a successful response, or the reason of the failure.
async fn answer(address: SocketAddr, path: &str, body: Value) -> Result<Value, String> {
    match call(address, path, body).await {
        (200, answer) => Ok(answer),
        (status, error) => Err(format!("{path}: {status} {error}")),
    }
}

/// Returns the number of stored steps, or an error if they contradict `expected_steps`. Each step writes its own key.
async fn judge(address: SocketAddr, expected_steps: &ExpectedSteps) -> Result<usize, String> {
    let found = answer(address, "/v3/kv/range", json!({"key": "AA==", "range_end": "AA=="})).await?;
    let revision: usize = found["header"]["revision"].as_str().expect("a revision").parse().expect("a number");
    expected_steps.check(revision - 1)?;
    let count = found["kvs"].as_array().map_or(0, Vec::len);
    if count == revision - 1 { Ok(count) } else { Err(format!("{count} keys at revision {revision}")) }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
}

/// Returns settings with directories that do not exist yet, so that the member creates them as on its first start.
fn settings(dir: &Path, has_wal_dir: bool) -> Settings {
    let mut settings = config(&dir.join("below/data"));
    settings.wal_dir = has_wal_dir.then(|| dir.join("other/wal"));
    settings
}

fn work<const HAS_WAL_DIR: bool>(disk: &SimDisk, dir: &Path, may_refuse: bool) {
    let outcome = runtime().block_on(async {
        let started = Server::start_on(Arc::new(disk.clone()), settings(dir, HAS_WAL_DIR)).await;
        let server = started.map_err(|error| error.to_string())?;
        let outcome = put_all(server.addresses()[0], disk).await;
        let stopped = server.stop().await.map_err(|error| error.to_string());
        outcome.and(stopped)
    });
    assert!(may_refuse || outcome.is_ok(), "{outcome:?}");
}

async fn put_all(address: SocketAddr, disk: &SimDisk) -> Result<(), String> {
    disk.restarted(judge(address, &disk.expected_steps()).await?);
    for _ in 0..STEPS {
        let step = disk.expected_steps().next_step();
        disk.begin(step);
        answer(address, "/v3/kv/put", json!({"key": format!("{step:04}")})).await?;
        disk.done(step);
    }
    Ok(())
}

fn check<const HAS_WAL_DIR: bool>(state: &CrashState<'_>) -> Result<(), String> {
    let expected_steps = state.expected_steps();
    // A state is a copy. Its link still names the original directory, in which the workload has continued.
    let link = state.dir.join("below/data/member/wal-dir");
    if let Some((id, _)) = std::fs::read_to_string(&link).unwrap_or_default().split_once(' ') {
        std::fs::write(&link, format!("{id} {}\n", state.dir.join("other/wal").display())).expect("a link");
    }
    runtime().block_on(async {
        let server = Server::start_with(settings(&state.dir, HAS_WAL_DIR)).await.map_err(|error| error.to_string())?;
        let judged = judge(server.addresses()[0], &expected_steps).await;
        server.stop().await.map_err(|error| error.to_string())?;
        judged.map(drop)
    })
}

const WORKLOAD: Workload = Workload { name: "server", runs: 2, work: work::<false>, check: check::<false> };
const WITH_WAL_DIR: Workload =
    Workload { name: "server with --wal-dir", runs: 2, work: work::<true>, check: check::<true> };

#[test]
fn keeps_acknowledged_writes_after_a_power_failure() {
    WORKLOAD.assert_survives_power_cuts(crash_states(60, 20));
}

#[test]
fn keeps_acknowledged_writes_in_a_separate_log_after_a_power_failure() {
    WITH_WAL_DIR.assert_survives_power_cuts(crash_states(60, 20));
}

#[test]
#[ignore = "takes several seconds: .ci/run crash"]
fn keeps_acknowledged_writes_after_a_disk_error_at_any_call() {
    WORKLOAD.assert_survives_faults(29, 10);
    WITH_WAL_DIR.assert_survives_faults(29, 10);
}
