//! Requests over gRPC. Runs `benches/grpc/compare.py`, which drives etcd's `benchmark` tool, and reads its results.

use std::{
    collections::HashMap,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use serde::Deserialize;

use crate::{
    figures::{Figures, Side},
    options::{Options, Row},
    rows::{CPU_MICROS, P99_MILLIS, PER_SECOND, print_progress},
    server::{Target, free_addresses},
};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
/// Columns of the script, and their names in the report.
const COLUMNS: [(&str, &str); 5] = [
    ("requests/s", PER_SECOND),
    ("p99, ms", P99_MILLIS),
    ("server CPU, µs", CPU_MICROS),
    ("client CPU, µs", "client CPU µs/request"),
    ("peer segments", "TCP segments/request"),
];

/// A line of the script's output.
#[derive(Deserialize)]
struct Round {
    workload: String,
    round: usize,
    /// Values by column, for each server in the order of the arguments.
    servers: Vec<HashMap<String, f64>>,
    /// Limit of the workload, by column.
    #[serde(default)]
    limit: HashMap<String, f64>,
    /// Measurements that determine the limit, by name.
    #[serde(default)]
    probes: HashMap<String, f64>,
}

pub(crate) fn run(options: &Options, targets: &[Target], figures: &mut Figures) {
    println!("{} requests over gRPC", options.grpc_requests);
    let mut arguments = vec![format!("--requests={}", options.grpc_requests)];
    arguments.extend(targets.iter().map(single_server_command));
    run_script(Row::Grpc, &arguments, options, targets, figures);
}

/// Measures the loads of a Kubernetes control plane, and their limits.
pub(crate) fn run_kubernetes(row: Row, options: &Options, targets: &[Target], figures: &mut Figures) {
    let mut arguments = vec![
        "--kubernetes".to_owned(),
        format!("--tls={}", if row == Row::KubernetesTls { "on" } else { "off" }),
        format!("--scale={}", if options.quick { 0.01 } else { 1.0 }),
        format!("--empty-service={}", empty_service().display()),
    ];
    let older = options.older.iter().map(|binary| Target::new(Side::Other, binary, options));
    let targets: Vec<Target> = targets.iter().cloned().chain(older).collect();
    arguments.extend(targets.iter().map(server_command));
    run_script(row, &arguments, options, &targets, figures);
}

fn run_script(row: Row, arguments: &[String], options: &Options, targets: &[Target], figures: &mut Figures) {
    let mut script = Command::new("python3")
        .arg(Path::new(ROOT).join("benches/grpc/compare.py"))
        .args(["--json", "--tool"])
        .arg(options.grpc_tool.clone().unwrap_or_else(default_tool))
        .arg(format!("--rounds={}", options.rounds(row)))
        .args(arguments)
        // The script keeps its stores in temporary directories, which must be on the measured disk.
        .env("TMPDIR", &options.dir)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("failed to run python3: {error}"));
    for line in BufReader::new(script.stdout.take().unwrap()).lines() {
        let Round { workload, round, servers, limit, probes } = serde_json::from_str(&line.unwrap()).unwrap();
        let mut add_columns = |side: Side, values: &HashMap<String, f64>| {
            for (column, name) in COLUMNS {
                if let Some(value) = values.get(column) {
                    figures.add(row, &format!("{workload} {name}"), side, *value);
                }
            }
        };
        for (target, values) in targets.iter().zip(servers) {
            add_columns(target.side, &values);
            print_progress(round, target, row, &format!("{workload} {:.0}/s", values["requests/s"]));
        }
        add_columns(Side::Baseline, &limit);
        for (name, value) in probes {
            figures.add(row, &format!("{workload} {name}"), Side::Baseline, value);
        }
    }
    let status = script.wait().unwrap();
    assert!(status.success(), "benches/grpc/compare.py ended with {status}");
}

/// Returns the command that starts a server, quoted as for a shell.
fn server_command(target: &Target) -> String {
    let binary = format!("'{}'", target.binary.to_string_lossy().replace('\'', r"'\''"));
    if target.side.is_revgate() { format!("{binary} serve") } else { binary }
}

/// Returns the command for workloads in which the script sets no flags for peers.
fn single_server_command(target: &Target) -> String {
    let command = server_command(target);
    if target.side.is_revgate() {
        return command;
    }
    // Even a single etcd listens for peers, and its default port may be in use.
    let [peer] = free_addresses();
    format!(
        "{command} --listen-peer-urls=http://{peer} --initial-advertise-peer-urls=http://{peer} \
         --initial-cluster=default=http://{peer}"
    )
}

/// Returns the path of etcd's `benchmark` tool. Builds the tool if it is missing.
fn default_tool() -> PathBuf {
    let tool = Path::new(ROOT).join("target/ci/bin/benchmark");
    if !tool.exists() {
        let is_built = go_build("go.etcd.io/etcd/v3/tools/benchmark", &tool);
        assert!(is_built, "failed to build etcd's benchmark tool; install Go, or use --grpc-tool PATH");
    }
    tool
}

/// Builds the empty gRPC service, and returns its path.
fn empty_service() -> PathBuf {
    let program = Path::new(ROOT).join("target/ci/bin/empty");
    let is_built = go_build("./empty", &program);
    assert!(is_built, "failed to build tests/etcd/empty; install Go");
    program
}

/// Builds a package in the module `tests/etcd`. Returns true on success.
fn go_build(package: &str, program: &Path) -> bool {
    let module = Path::new(ROOT).join("tests/etcd");
    let status = Command::new("go").current_dir(module).args(["build", "-o"]).arg(program).arg(package).status();
    status.is_ok_and(|status| status.success())
}
