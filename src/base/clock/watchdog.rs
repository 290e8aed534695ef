//! Ends a test program that hangs, and names the test. The unit tests and the integration tests share this file.
//!
//! The fixtures call [`arm`], which limits the time of the calling test. The limit holds for every kind of wait,
//! because a separate thread checks it. While no armed test runs, the same limit applies to the rest of the program, so
//! a test without a fixture cannot hang a full run either.

use std::{
    collections::BTreeMap,
    env, fs,
    io::{self, Write as _},
    process,
    sync::LazyLock,
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};

/// Default time limit, in seconds. It is far above the time of the slowest test on a loaded machine.
const SECONDS_MAX: u64 = 600;
/// Variable that replaces [`SECONDS_MAX`].
const SECONDS_MAX_VARIABLE: &str = "REVGATE_TEST_SECONDS_MAX";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Exit code of a test program with a failed test.
const EXIT_TEST_FAILED: i32 = 101;

struct Tests {
    /// Armed tests that still run, with the time of their last call of [`arm`].
    running: BTreeMap<String, Instant>,
    last_ended_at: Instant,
}

// The test harness has no object that outlives a test, so this state is static.
static TESTS: LazyLock<Mutex<Tests>> = LazyLock::new(|| {
    let seconds = env::var(SECONDS_MAX_VARIABLE).map_or(SECONDS_MAX, |text| text.parse().expect(SECONDS_MAX_VARIABLE));
    thread::spawn(move || watch(Duration::from_secs(seconds)));
    Mutex::new(Tests { running: BTreeMap::new(), last_ended_at: Instant::now() })
});

/// The name of a test. Dropped when the thread of the test ends.
struct Armed(Option<String>);

impl Drop for Armed {
    fn drop(&mut self) {
        if let Some(name) = &self.0 {
            let mut tests = TESTS.lock();
            tests.running.remove(name);
            tests.last_ended_at = Instant::now();
        }
    }
}

thread_local! {
    // The harness names each thread after its test. The names of other threads are not paths.
    static ARMED: Armed = Armed(thread::current().name().filter(|name| name.contains("::")).map(str::to_owned));
}

/// Starts or restarts the time limit of the calling test. Does nothing on other threads.
pub(crate) fn arm() {
    if let Some(name) = ARMED.with(|armed| armed.0.clone()) {
        TESTS.lock().running.insert(name, Instant::now());
    }
}

fn watch(limit: Duration) {
    let report = loop {
        thread::sleep(CHECK_INTERVAL);
        let tests = TESTS.lock();
        if let Some((name, _)) = tests.running.iter().find(|(_, armed_at)| armed_at.elapsed() > limit) {
            break format!("test {name} ... FAILED\nerror: {name} did not finish within {limit:?}");
        }
        if tests.running.is_empty() && tests.last_ended_at.elapsed() > limit {
            break format!("error: the test that is reported above as still running did not finish within {limit:?}");
        }
    };
    // The harness would capture the output of `eprintln!`. The exit code reports the failure even if the write fails.
    let _ = writeln!(io::stderr(), "\n{report} ({SECONDS_MAX_VARIABLE})");
    kill_children();
    process::exit(EXIT_TEST_FAILED);
}

/// Kills the processes that the tests have started, because the exit runs no destructors.
fn kill_children() {
    let child = |entry: fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let status = fs::read_to_string(entry.path().join("status")).ok()?;
        status.contains(&format!("\nPPid:\t{}\n", process::id())).then_some(pid)
    };
    for pid in fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(child) {
        // Fails if the process has just ended.
        let _ = kill_process(pid, Signal::KILL);
    }
}
