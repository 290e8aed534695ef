//! Requests over gRPC. Runs `benches/grpc.py`, which drives etcd's `benchmark` tool, and reads its results.

use std::{
    collections::HashMap,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use serde::Deserialize;

use crate::{
    figures::Figures,
    options::{Options, Row},
    rows::{CPU_MICROS, P99_MILLIS, PER_SECOND, print_progress},
    server::{Target, free_addresses},
};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
/// Columns of the script, and their names in the report.
const COLUMNS: [(&str, &str); 4] = [
    ("requests/s", PER_SECOND),
    ("p99, ms", P99_MILLIS),
    ("server CPU, µs", CPU_MICROS),
    ("client CPU, µs", "client CPU µs/request"),
];

/// A line of the script's output.
#[derive(Deserialize)]
struct Round {
    workload: String,
    round: usize,
    /// Values by column, for each server in the order of the arguments.
    servers: Vec<HashMap<String, f64>>,
}

pub(crate) fn run(options: &Options, targets: &[Target], figures: &mut Figures) {
    println!("{} requests over gRPC", options.grpc_requests);
    let mut script = Command::new("python3")
        .arg(Path::new(ROOT).join("benches/grpc.py"))
        .args(["--json", "--tool"])
        .arg(options.grpc_tool.clone().unwrap_or_else(default_tool))
        .arg(format!("--rounds={}", options.rounds(Row::Grpc)))
        .arg(format!("--requests={}", options.grpc_requests))
        .args(targets.iter().map(server_command))
        // The script keeps its stores in temporary directories, which must be on the measured disk.
        .env("TMPDIR", &options.dir)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("failed to run python3: {error}"));
    for line in BufReader::new(script.stdout.take().unwrap()).lines() {
        let Round { workload, round, servers } = serde_json::from_str(&line.unwrap()).unwrap();
        for (target, values) in targets.iter().zip(servers) {
            for (column, name) in COLUMNS {
                figures.add(Row::Grpc, &format!("{workload} {name}"), target.side, values[column]);
            }
            print_progress(round, target, Row::Grpc, &format!("{workload} {:.0}/s", values["requests/s"]));
        }
    }
    let status = script.wait().unwrap();
    assert!(status.success(), "benches/grpc.py ended with {status}");
}

/// Returns the command that starts a server, quoted as for a shell.
fn server_command(target: &Target) -> String {
    let binary = format!("'{}'", target.binary.to_string_lossy().replace('\'', r"'\''"));
    if target.side.is_revgate() {
        return format!("{binary} serve");
    }
    // Even a single etcd listens for peers, and its default port may be in use.
    let [peer] = free_addresses();
    format!(
        "{binary} --listen-peer-urls=http://{peer} --initial-advertise-peer-urls=http://{peer} \
         --initial-cluster=default=http://{peer}"
    )
}

/// Returns the path of etcd's `benchmark` tool. Builds the tool if it is missing.
fn default_tool() -> PathBuf {
    let tool = Path::new(ROOT).join("target/ci/bin/benchmark");
    if !tool.exists() {
        let status = Command::new("go")
            .current_dir(Path::new(ROOT).join("tests/etcd"))
            .args(["build", "-o"])
            .arg(&tool)
            .arg("go.etcd.io/etcd/v3/tools/benchmark")
            .status();
        let is_built = status.is_ok_and(|status| status.success());
        assert!(is_built, "failed to build etcd's benchmark tool; install Go, or use --grpc-tool PATH");
    }
    tool
}
