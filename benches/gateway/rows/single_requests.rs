//! Throughput and latency of single requests, with few and with many connections.

use std::{rc::Rc, time::Duration};

use super::{
    CpuTime, add_load, mixed, print_progress,
    requests::{KEYS, PUT, RANGE, get, key, put, value},
    turns,
};
use crate::{
    baselines,
    figures::{Figures, Side},
    fill, load,
    options::{Options, Row},
    profile::Profile,
    server::{Running, Target, remove},
};

const WARM_UP: Duration = Duration::from_millis(300);
/// Names of the disk baselines: syncs of a growing file, and of a preallocated one.
const SYNCS: &str = "fdatasyncs/s";
pub(crate) const SYNCS_PREALLOCATED: &str = "fdatasyncs/s, preallocated";

/// A kind of request.
struct Phase {
    row: Row,
    connections: usize,
    path: &'static str,
    body: fn(key: &str, value: &str) -> String,
    /// True if the axum route is measured too.
    has_baseline: bool,
}

const PHASES: [Phase; 6] = [
    Phase { row: Row::Put1, connections: 1, path: PUT, body: put, has_baseline: false },
    Phase { row: Row::Put64, connections: 64, path: PUT, body: put, has_baseline: true },
    Phase { row: Row::Put512, connections: 512, path: PUT, body: put, has_baseline: false },
    Phase { row: Row::ComparePut, connections: 64, path: "/v3/kv/txn", body: compare_and_put, has_baseline: false },
    Phase { row: Row::Get, connections: 64, path: RANGE, body: get, has_baseline: true },
    Phase { row: Row::GetSerializable, connections: 64, path: RANGE, body: get_serializable, has_baseline: false },
];

pub(crate) const ROWS: [Row; 7] =
    [Row::Put1, Row::Put64, Row::Put512, Row::ComparePut, Row::Get, Row::GetSerializable, Row::Mixed];

fn get_serializable(key: &str, _: &str) -> String {
    format!(r#"{{"key":"{key}","serializable":true}}"#)
}

/// Returns a txn that compares the value of a key and puts the same value, so that the compare always succeeds.
fn compare_and_put(key: &str, value: &str) -> String {
    format!(
        r#"{{"compare":[{{"key":"{key}","target":"VALUE","value":"{value}"}}],"success":[{put}],"failure":[{get}]}}"#,
        put = fill::put_op(key, value),
        get = format_args!(r#"{{"request_range":{{"key":"{key}"}}}}"#),
    )
}

/// Runs all rounds.
pub(crate) fn run(options: &Options, targets: &[Target], figures: &mut Figures) {
    println!("single requests with values of {} bytes, {} s each", options.value_bytes(), options.seconds);
    let baseline = Target::baseline(options);
    let mut all: Vec<&Target> = targets.iter().collect();
    if PHASES.iter().any(|phase| phase.has_baseline && options.measures(phase.row)) {
        all.push(&baseline);
    }
    for round in 0..options.rounds(Row::Put1) {
        if options.measures(Row::Put1) {
            for (name, preallocated) in [(SYNCS, false), (SYNCS_PREALLOCATED, true)] {
                let syncs = baselines::syncs_per_second(&options.dir, options.duration() / 2, preallocated);
                figures.add(Row::Put1, name, Side::Baseline, syncs);
            }
        }
        for which in turns(round, &all) {
            one_round(options, round, all[which], figures);
        }
    }
}

fn one_round(options: &Options, round: usize, target: &Target, figures: &mut Figures) {
    let (mut server, data_dir) = target.start_fresh(options, "single-requests");
    let value = value(options);
    if target.side != Side::Baseline {
        let filler = value.clone();
        fill::txns(server.address, KEYS, move |number| fill::put_op(&key(number), &filler));
        let first = load::ask(server.address, "/v3/kv/txn", &compare_and_put(&key(0), &value));
        assert!(first.contains(r#""succeeded":true"#), "the comparison failed: {first}");
    }
    for phase in PHASES.iter().filter(|phase| options.measures(phase.row)) {
        if target.side != Side::Baseline || phase.has_baseline {
            one_phase(options, round, target, &server, phase, &value, figures);
        }
    }
    if target.side != Side::Baseline && options.measures(Row::Mixed) {
        mixed::one_round(options, round, target, &server, figures);
    }
    server.stop();
    remove(&data_dir);
}

fn one_phase(
    options: &Options,
    round: usize,
    target: &Target,
    server: &Running,
    phase: &Phase,
    value: &str,
    figures: &mut Figures,
) {
    let request = |number| load::post(server.address, phase.path, &(phase.body)(&key(number), value));
    let requests: Vec<Rc<[u8]>> = (0..KEYS).map(request).collect();
    load::run_for(server.address, phase.connections, options.period(WARM_UP).min(options.duration()), &requests);
    let profile = Profile::start(options, phase.row, target, server);
    let before = CpuTime::now(server);
    let load = load::run_for(server.address, phase.connections, options.duration(), &requests);
    drop(profile);
    before.add_to(figures, phase.row, target.side, server, load.count() as f64);
    add_load(figures, phase.row, target.side, &load);
    print_progress(round, target, phase.row, &format!("{:.0}/s", load.per_second()));
}
