//! Benchmark that compares revgate with etcd, or with another build: `cargo bench --bench gateway -- --help`.
//!
//! Both servers are measured in every round, on new data directories, so that other load on the machine affects both.
//! Each round also measures two baselines: an axum route that parses the request and returns a constant, and
//! `fdatasync` in a loop.
//!
//! Client and servers share the processors. The client therefore does little work: it has one thread, encodes requests
//! in advance, and only checks that responses are complete.

#![allow(clippy::unwrap_used, missing_docs, reason = "a measurement stops at the first error")]

mod baselines;
mod cluster;
mod figures;
mod fill;
mod grpc;
mod list;
mod load;
mod machine;
mod open_loop;
mod options;
mod profile;
mod report;
mod rows;
mod schedule;
mod server;
mod table;
mod watch;

use std::{fs, process::ExitCode, time::Instant};

use rustix::{
    process::{Resource, Rlimit, getrlimit, setrlimit},
    thread::{CpuSet, sched_getaffinity, sched_setaffinity},
};

use self::{figures::Side, options::Options, server::Target};

fn main() -> ExitCode {
    let options = Options::from_command_line();
    if options.serve_baseline {
        baselines::serve();
        return ExitCode::SUCCESS;
    }
    if let Some(count) = options.processors {
        limit_processors(count);
    }
    let started = Instant::now();
    fs::create_dir_all(&options.dir).unwrap();
    let files_max = raise_file_limit();
    let targets = targets(&options);
    println!("limit of open files: {files_max}\n");
    let (figures, mut failures) = schedule::run(&options, &targets);
    failures.extend(report::missing_values(&options, &targets, &figures));
    if !figures.by_row().is_empty() {
        report::write(&options, &targets, &figures, &failures, started.elapsed());
    }
    for failure in &failures {
        eprintln!("error: {failure}");
    }
    if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn targets(options: &Options) -> Vec<Target> {
    let mut targets = vec![Target::new(Side::Revgate, &options.revgate, options)];
    targets.extend(options.against.iter().map(|binary| Target::new(Side::Other, binary, options)));
    match options.etcd() {
        Some(etcd) => targets.push(Target::new(Side::Etcd, &etcd, options)),
        None if options.alone || options.against.is_some() => {}
        None => {
            eprintln!("error: etcd was not found; use --etcd PATH, or --alone to measure only revgate");
            std::process::exit(2);
        }
    }
    for target in &targets {
        println!("{}: {}", target.name, target.version());
    }
    targets
}

/// Limits this process, and the processes that it starts, to `count` processors.
fn limit_processors(count: usize) {
    let allowed = sched_getaffinity(None).unwrap();
    let mut kept = CpuSet::new();
    (0..CpuSet::MAX_CPU).filter(|at| allowed.is_set(*at)).take(count.max(1)).for_each(|at| kept.set(at));
    sched_setaffinity(None, &kept).unwrap();
}

/// Raises the limit of open files to the allowed maximum, because each connection uses a file. The servers inherit it.
fn raise_file_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum }).unwrap();
    limit.maximum.unwrap_or(u64::MAX)
}
