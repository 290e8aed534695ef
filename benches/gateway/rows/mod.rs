//! Rows of the report, and the measurements that they share.

pub(crate) mod compaction;
pub(crate) mod defragment;
pub(crate) mod fan_out;
pub(crate) mod large_store;
mod mixed;
mod requests;
pub(crate) mod single_requests;

use crate::{
    figures::{Figures, Side},
    load::Load,
    options::Row,
    server::{Running, Target, cpu_seconds},
};

/// CPU time of the server per request.
pub(crate) const CPU_MICROS: &str = "CPU µs/request";
pub(crate) const PER_SECOND: &str = "requests/s";
pub(crate) const P50_MILLIS: &str = "p50 ms";
pub(crate) const P99_MILLIS: &str = "p99 ms";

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
