//! Runs the measurements of the requested rows.

use std::{panic::catch_unwind, time::Instant};

use crate::{
    cluster,
    figures::Figures,
    grpc, list,
    options::{Options, Row},
    rows::{compaction, defragment, fan_out, large_store, single_requests},
    server::Target,
    watch,
};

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
