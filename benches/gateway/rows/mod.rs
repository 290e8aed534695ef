//! Rows of the report, and the measurements that they share.

pub(crate) mod compaction;
pub(crate) mod defragment;
mod fan_out;
pub(crate) mod large_store;
mod mixed;
mod requests;
pub(crate) mod single_requests;

use std::{panic::catch_unwind, time::Instant};

use crate::{
    cluster,
    figures::{Figures, Side},
    grpc, list,
    load::Load,
    options::{Options, Row},
    server::{Running, Target, cpu_seconds},
    watch,
};

/// CPU time of the server per request.
pub(crate) const CPU_MICROS: &str = "CPU µs/request";
pub(crate) const PER_SECOND: &str = "requests/s";
pub(crate) const P50_MILLIS: &str = "p50 ms";
pub(crate) const P99_MILLIS: &str = "p99 ms";

/// Measures rows that share their servers.
type Measure = fn(&Options, &[Target], &mut Figures);

/// All measurements, in the order in which they run. gRPC is first, so that a missing tool shows at once.
const MEASUREMENTS: [(&[Row], Measure); 14] = [
    (&[Row::Grpc], grpc::run),
    (&[Row::Kubernetes], |options, targets, figures| grpc::run_kubernetes(Row::Kubernetes, options, targets, figures)),
    (&[Row::KubernetesTls], |options, targets, figures| {
        grpc::run_kubernetes(Row::KubernetesTls, options, targets, figures)
    }),
    (&single_requests::ROWS, single_requests::run),
    (&[Row::FanOut], fan_out::run),
    (&large_store::ROWS, large_store::run),
    (&[Row::Compaction], compaction::run),
    (&[Row::Defragment], defragment::run),
    (&[Row::Cluster], cluster::run),
    (&[Row::ClusterSnapshot], cluster::run_snapshot),
    (&[Row::Lists], |options, targets, _| list::run(options, targets)),
    (&[Row::Idle], |options, targets, _| watch::idle::run(options, targets)),
    (&[Row::Stalled], |options, targets, _| watch::stalled::run(options, targets)),
    (&[Row::Replays], |options, targets, _| watch::replays::run(options, targets)),
];

/// Runs the requested measurements. Returns the figures of finished rows, and a message for each failed row.
pub(crate) fn run(options: &Options, targets: &[Target]) -> (Figures, Vec<String>) {
    let (mut all, mut failures) = (Figures::default(), Vec::new());
    for (rows, measure) in MEASUREMENTS.iter().filter(|(rows, _)| options.measures_any(rows)) {
        let names: Vec<String> = rows.iter().filter(|row| options.measures(**row)).map(|row| row.name()).collect();
        let (names, started) = (names.join(", "), Instant::now());
        // Unwinding kills the servers of the measurement, so they do not disturb the next one.
        let result = catch_unwind(|| {
            let mut figures = Figures::default();
            measure(options, targets, &mut figures);
            figures
        });
        let outcome = if result.is_ok() { "finished" } else { "FAILED" };
        println!("{names}: {outcome} after {:.0} s\n", started.elapsed().as_secs_f64());
        match result {
            Ok(figures) => all.extend(figures),
            Err(_) => failures.push(format!("failed to measure {names}")),
        }
    }
    (all, failures)
}

/// Returns the order of the servers in a round. It changes from round to round.
pub(crate) fn turns<T>(round: usize, targets: &[T]) -> impl Iterator<Item = usize> + use<T> {
    let count = targets.len();
    (0..count).map(move |turn| (turn + round) % count)
}

/// CPU time of server and client at the start of a measurement.
pub(crate) struct CpuTime {
    server_seconds: f64,
    client_seconds: f64,
    /// CPU time of the Raft thread, which processes all writes.
    raft_seconds: f64,
}

impl CpuTime {
    pub(crate) fn now(server: &Running) -> CpuTime {
        CpuTime {
            server_seconds: server.cpu_seconds(),
            client_seconds: cpu_seconds("self"),
            raft_seconds: server.thread_seconds("revgate-raft"),
        }
    }

    /// Adds the CPU time used since `self` was created, per request.
    pub(crate) fn add_to(&self, figures: &mut Figures, row: Row, side: Side, server: &Running, requests: f64) {
        let now = CpuTime::now(server);
        figures.add(row, CPU_MICROS, side, (now.server_seconds - self.server_seconds) * 1e6 / requests);
        figures.add(row, "client CPU µs/request", side, (now.client_seconds - self.client_seconds) * 1e6 / requests);
        if side.is_revgate() {
            let raft_seconds = now.raft_seconds - self.raft_seconds;
            figures.add(row, "raft thread CPU µs/request", side, raft_seconds * 1e6 / requests);
        }
    }
}

/// Adds throughput and latencies.
pub(crate) fn add_load(figures: &mut Figures, row: Row, side: Side, load: &Load) {
    figures.add(row, PER_SECOND, side, load.per_second());
    for (name, share) in [(P50_MILLIS, 0.5), (P99_MILLIS, 0.99), ("p99.9 ms", 0.999)] {
        figures.add(row, name, side, load.quantile_millis(share));
    }
}

/// Prints the result of one round.
pub(crate) fn print_progress(round: usize, target: &Target, row: Row, result: &str) {
    println!("  round {round} {:<8} {:<16} {result}", target.name, row.name());
}
