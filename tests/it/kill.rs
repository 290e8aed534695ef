//! Kills the server with SIGKILL at random moments while eight clients write. No acknowledged write is lost, no
//! revision goes backward, and a watch from the first revision delivers every event once and in order.
//!
//! `REVGATE_TEST_SEED` selects other random choices. No assertion depends on time.

mod history;
mod samples;
mod writer;

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use serde_json::{Value, json};

use self::{
    history::History,
    writer::{Outcome, Report, Writer},
};
use crate::support::{ANSWER_MAX, Client, Server, base64};

const ROUNDS: usize = 20;
const WRITERS: usize = 8;
/// The server is killed after a random number of acknowledged writes, which is below this limit.
const WRITES_PER_ROUND_MAX: usize = 300;
/// Maximum additional random delay before the kill, so that a kill can also happen between two acknowledgements.
const KILL_DELAY_MAX_MICROS: u64 = 3_000;
/// Maximum time from the start of the server to a kill that interrupts its recovery.
const RECOVERY_KILL_DELAY_MAX_MICROS: u64 = 60_000;
/// Flags that purge the log often, so that the server also restarts with a log that lacks its first entries.
const FLAGS: [&str; 4] = ["--snapshot-count", "500", "--snapshot-catchup-entries", "100"];

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn acknowledged_writes_survive_kills() {
    let mut random = fastrand::Rng::with_seed(crate::support::seed());
    let data = tempfile::tempdir().unwrap();
    let mut history = History::default();
    let mut writers: Vec<Writer> = (0..WRITERS).map(|number| Writer::new(number, random.fork())).collect();
    for round in 0..ROUNDS {
        if round % 4 == 3 {
            let delay = Duration::from_micros(random.u64(..RECOVERY_KILL_DELAY_MAX_MICROS));
            Server::start_and_kill_after(data.path(), &FLAGS, delay);
        }
        writers = run_round(data.path(), &mut history, writers, &mut random);
        println!("round {round}: revision {} acknowledged, {} in doubt", history.highest_seen(), history.in_doubt());
    }
    let server = Server::start_with(data.path(), &FLAGS);
    let mut client = server.client();
    assert_acknowledged_is_there(&mut client, &mut history);
    assert_watch_tells_everything(&server, &history);
}

/// Runs the server once: checks the writes that were acknowledged earlier, starts eight writers, and kills the server.
fn run_round(data_dir: &Path, history: &mut History, writers: Vec<Writer>, random: &mut fastrand::Rng) -> Vec<Writer> {
    let server = Server::start_with(data_dir, &FLAGS);
    assert_acknowledged_is_there(&mut server.client(), history);
    let (reports, received) = mpsc::channel::<Report>();
    let stop = Arc::new(AtomicBool::new(false));
    let lowest_revision = history.highest_seen();
    let running: Vec<_> = writers
        .into_iter()
        .map(|mut writer| {
            let (client, reports, stop) = (server.client(), reports.clone(), Arc::clone(&stop));
            thread::spawn(move || {
                writer.run(client, lowest_revision, &stop, &reports);
                writer
            })
        })
        .collect();
    drop(reports);
    let mut acknowledged = 0;
    let kill_after = random.usize(1..WRITES_PER_ROUND_MAX);
    while acknowledged < kill_after {
        let report = received.recv_timeout(ANSWER_MAX).expect("the writers go on");
        assert!(!matches!(report.outcome, Outcome::Unknown), "an answer was lost before the kill: {report:?}");
        acknowledged += 1;
        history.add(report);
    }
    spin(Duration::from_micros(random.u64(..KILL_DELAY_MAX_MICROS)));
    server.kill();
    // A writer may be between two requests, and must not send another one to the dead server.
    stop.store(true, Ordering::Relaxed);
    let writers = running.into_iter().map(|writer| writer.join().expect("no writer found anything wrong")).collect();
    received.iter().for_each(|report| history.add(report));
    writers
}

/// Waits in a busy loop, because sleeping is much less precise.
fn spin(delay: Duration) {
    let start = std::time::Instant::now();
    while start.elapsed() < delay {
        std::hint::spin_loop();
    }
}

/// Checks that every write acknowledged since the last check can be read at its revision, and that the revision of the
/// store has not gone backward.
fn assert_acknowledged_is_there(client: &mut Client, history: &mut History) {
    let now = revision_of(&client.call("/v3/kv/range", &json!({"key": base64("\0")}))["header"]["revision"]);
    assert!(now >= history.highest_seen(), "the store is at {now}, but {} was seen", history.highest_seen());
    for (revision, change) in history.take_unchecked() {
        let read = client.call("/v3/kv/range", &json!({"key": change.key, "revision": revision.to_string()}));
        match change.value {
            Some(value) => {
                assert_eq!(read["kvs"][0]["value"], Value::from(value), "{} at {revision}: {read}", change.key);
                assert_eq!(revision_of(&read["kvs"][0]["mod_revision"]), revision, "{read}");
            }
            None => assert_eq!(read.get("kvs"), None, "{} was deleted at {revision}: {read}", change.key),
        }
    }
}

/// Checks that a watch from the first revision delivers each revision once and in order, contains every acknowledged
/// write, and leads to the stored state.
fn assert_watch_tells_everything(server: &Server, history: &History) {
    let stored = server.client().call("/v3/kv/range", &json!({"key": base64("\0"), "range_end": base64("\0")}));
    let last_revision = revision_of(&stored["header"]["revision"]);
    let create = json!({"create_request": {"key": base64("\0"), "range_end": base64("\0"), "start_revision": "1"}});
    let mut watch = server.client().open_lines("/v3/watch", &create.to_string());
    assert_eq!(watch.next_json()["result"]["created"], Value::from(true));
    let mut replay = history.replay();
    while replay.revision() < last_revision {
        let line = watch.next_json();
        let events = line["result"]["events"].as_array().unwrap_or_else(|| panic!("a line without events: {line}"));
        replay.take(events);
    }
    replay.finish(stored["kvs"].as_array().map_or(&[], Vec::as_slice));
}

/// Parses a revision, which JSON represents as a string.
fn revision_of(value: &Value) -> i64 {
    value.as_str().and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("not a revision: {value}"))
}
