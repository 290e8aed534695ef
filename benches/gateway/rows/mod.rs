//! Rows of the report, and the measurements that they share.

pub(crate) mod compaction;
pub(crate) mod defragment;
mod fan_out;
pub(crate) mod large_store;
mod mixed;
mod requests;
pub(crate) mod single_requests;

use crate::{
    cluster,
    figures::{Figures, Side},
    list,
    load::Load,
    options::{Options, Row},
    server::{Running, Target, cpu_seconds},
    watch,
};

/// CPU time of the server per 1,000 requests.
pub(crate) const CPU_PER_THOUSAND: &str = "CPU s/1,000";
pub(crate) const PER_SECOND: &str = "requests/s";
pub(crate) const P50_MILLIS: &str = "p50 ms";
pub(crate) const P99_MILLIS: &str = "p99 ms";

/// A measurement that prints its own table.
type Detail = fn(&Options, &[Target]);

/// Runs the requested measurements.
pub(crate) fn run(options: &Options, targets: &[Target], figures: &mut Figures) {
    if options.measures_any(&single_requests::ROWS) || options.measures(Row::Mixed) {
        single_requests::run(options, targets, figures);
    }
    if options.measures(Row::FanOut) {
        fan_out::run(options, targets, figures);
    }
    if options.measures_any(&large_store::ROWS) {
        large_store::run(options, targets, figures);
    }
    if options.measures(Row::Compaction) {
        compaction::run(options, targets, figures);
    }
    if options.measures(Row::Defragment) {
        defragment::run(options, targets, figures);
    }
    let details: [(Row, Detail); 6] = [
        (Row::Cluster, cluster::run),
        (Row::ClusterSnapshot, cluster::run_snapshot),
        (Row::Lists, list::run),
        (Row::Idle, watch::idle::run),
        (Row::Stalled, watch::stalled::run),
        (Row::Replays, watch::replays::run),
    ];
    for (_, run) in details.iter().filter(|(row, _)| options.measures(*row)) {
        run(options, targets);
        println!();
    }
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

    /// Adds the CPU time used since `self` was created, per 1,000 requests.
    pub(crate) fn add_to(&self, figures: &mut Figures, row: Row, side: Side, server: &Running, requests: f64) {
        let now = CpuTime::now(server);
        figures.add(row, CPU_PER_THOUSAND, side, (now.server_seconds - self.server_seconds) * 1000.0 / requests);
        figures.add(row, "client CPU s/1,000", side, (now.client_seconds - self.client_seconds) * 1000.0 / requests);
        if side == Side::Revgate {
            let raft_seconds = now.raft_seconds - self.raft_seconds;
            figures.add(row, "raft thread CPU s/1,000", side, raft_seconds * 1000.0 / requests);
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
