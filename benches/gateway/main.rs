//! Benchmark that compares revgate with etcd, over HTTP and JSON: `cargo bench --bench gateway -- --help`.
//!
//! Both servers are measured in every round, on new data directories, so that other load on the machine affects both.
//! Each round also measures two baselines: an axum route that parses the request and returns a constant, and
//! `fdatasync` in a loop.
//!
//! Client and servers share the processors. The client therefore does little work: it has one thread, encodes requests
//! in advance, and only checks that responses are complete.

#![allow(clippy::unwrap_used, missing_docs, reason = "a benchmark stops at the first error")]

mod baselines;
mod cluster;
mod figures;
mod fill;
mod list;
mod load;
mod machine;
mod open_loop;
mod options;
mod profile;
mod report;
mod rows;
mod server;
mod table;
mod watch;

use std::{fs, time::Instant};

use rustix::{
    process::{Resource, Rlimit, getrlimit, setrlimit},
    thread::{CpuSet, sched_getaffinity, sched_setaffinity},
};

use self::{figures::Figures, options::Options, server::Target};

fn main() {
    let options = Options::from_command_line();
    if options.serve_baseline {
        return baselines::serve();
    }
    if let Some(count) = options.processors {
        limit_processors(count);
    }
    let started = Instant::now();
    fs::create_dir_all(&options.dir).unwrap();
    let files_max = raise_file_limit();
    let targets = targets(&options);
    println!("limit of open files: {files_max}\n");
    let mut figures = Figures::default();
    rows::run(&options, &targets, &mut figures);
    if !figures.by_row().is_empty() {
        report::write(&options, &targets, &figures, started.elapsed());
    }
}

fn targets(options: &Options) -> Vec<Target> {
    let mut targets = vec![Target::revgate(&options.revgate)];
    match options.etcd() {
        Some(etcd) => targets.push(Target::etcd(&etcd)),
        None if options.alone => {}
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

fn mib(bytes: u64) -> f64 {
    bytes as f64 / 1048576.0
}
