//! Command line of the benchmark.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use clap::{Parser, ValueEnum};

/// A measurement: a row of the report, or one that prints its own table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Row {
    /// Puts, one at a time
    #[value(name = "put-1")]
    Put1,
    /// Puts on 64 connections
    #[value(name = "put-64")]
    Put64,
    /// Puts on 512 connections
    #[value(name = "put-512")]
    Put512,
    /// Transactions that compare the value of a key and put it, on 64 connections
    #[value(name = "compare-and-put")]
    ComparePut,
    /// Linearizable gets on 64 connections
    Get,
    /// Serializable gets on 64 connections
    GetSerializable,
    /// 90 % gets, 8 % puts and 2 % pages of 100 keys on 64 connections, with 100 watchers
    Mixed,
    /// Puts that are delivered to many WebSocket watchers
    FanOut,
    /// Memory of a store with many keys (--keys)
    Memory,
    /// Time from the start of the process until it is healthy, with many keys
    Restart,
    /// All keys in one response
    List,
    /// Pages of 500 keys, from random keys
    Page,
    /// 1,000 puts per second during a compaction (--revisions)
    Compaction,
    /// 200 reads and 200 writes per second while a half-empty file is defragmented (--defragment-mb)
    Defragment,
    /// Puts, gets, failover and handover in a cluster of three members
    Cluster,
    /// Latency of puts while a follower receives a snapshot of 1.1 kB per key (--keys)
    ClusterSnapshot,
    /// Puts, transactions and gets over gRPC, with etcd's benchmark tool
    Grpc,
    /// Loads of a Kubernetes control plane over gRPC: three members, values of 4 KiB, lists and watches
    #[value(name = "grpc-k8s")]
    Kubernetes,
    /// The loads of grpc-k8s, with TLS for clients and peers
    #[value(name = "grpc-k8s-tls")]
    KubernetesTls,
    /// Not in the report: ten concurrent lists, paging through all keys, and a slow reader
    Lists,
    /// Not in the report: memory of idle WebSocket watchers
    Idle,
    /// Not in the report: puts while watchers do not read, and the time until the watchers have caught up
    Stalled,
    /// Not in the report: latency of a live watcher while other watchers replay history
    Replays,
}

impl Row {
    /// Returns the name on the command line.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    fn is_in_report(self) -> bool {
        !matches!(self, Row::Lists | Row::Idle | Row::Stalled | Row::Replays)
    }

    /// Returns the default number of rounds. Slow rows have fewer, to keep the complete run short.
    fn default_rounds(self) -> usize {
        match self {
            Row::ClusterSnapshot => 1,
            Row::FanOut | Row::Compaction | Row::Defragment | Row::Cluster | Row::Grpc => 3,
            Row::Memory | Row::Restart | Row::List | Row::Page | Row::Kubernetes | Row::KubernetesTls => 3,
            _ => 5,
        }
    }
}

/// Compares revgate with etcd, with the same client on the same disk. Without arguments, writes the complete report
/// with its plots to benches/BENCHMARKS.md.
#[derive(Debug, Parser)]
#[command(bin_name = "cargo bench --bench gateway --", max_term_width = 120)]
pub(crate) struct Options {
    /// Measurements [default: all rows of the report]
    #[arg(value_enum, value_name = "ROW")]
    pub(crate) rows: Vec<Row>,
    /// Number of rounds; the report contains medians [default: 5; 3 for slow rows; 1 for cluster-snapshot]
    #[arg(long)]
    rounds: Option<usize>,
    /// Length of each measurement, in seconds
    #[arg(long, default_value_t = 2.0)]
    pub(crate) seconds: f64,
    /// Run one short round on small stores, to test the benchmark itself
    #[arg(long)]
    pub(crate) quick: bool,
    /// Number of processors that client and servers share [default: all]
    #[arg(long)]
    pub(crate) processors: Option<usize>,
    /// The etcd binary [default: built by .ci/fetch-etcd]
    #[arg(long, value_name = "PATH", conflicts_with = "alone")]
    pub(crate) etcd: Option<PathBuf>,
    /// Measure only revgate
    #[arg(long)]
    pub(crate) alone: bool,
    /// The revgate binary
    #[arg(long, value_name = "PATH", default_value = env!("CARGO_BIN_EXE_revgate"))]
    pub(crate) revgate: PathBuf,
    /// Compare with this other build of revgate instead of etcd
    #[arg(long, value_name = "PATH", conflicts_with_all = ["alone", "etcd"])]
    pub(crate) against: Option<PathBuf>,
    /// Also measure this older build of revgate in the rows grpc-k8s and grpc-k8s-tls; leaves benches/ unchanged
    #[arg(long, value_name = "PATH", conflicts_with = "against")]
    pub(crate) older: Option<PathBuf>,
    /// etcd's benchmark tool [default: target/ci/bin/benchmark, built with Go if it is missing]
    #[arg(long, value_name = "PATH")]
    pub(crate) grpc_tool: Option<PathBuf>,
    /// Number of requests in each measurement of the row grpc
    #[arg(long, default_value_t = 40_000)]
    pub(crate) grpc_requests: usize,
    /// Directory for the data, on the disk to be measured
    #[arg(long, value_name = "PATH", default_value = concat!(env!("CARGO_TARGET_TMPDIR"), "/bench"))]
    pub(crate) dir: PathBuf,
    /// Directory for BENCHMARKS.md and plots/ [default: benches/ for the complete report, otherwise report/ in --dir]
    #[arg(long, value_name = "PATH")]
    pub(crate) out: Option<PathBuf>,
    /// Number of keys in the large store, of 32 bytes each
    #[arg(long, default_value_t = 1_000_000)]
    pub(crate) keys: usize,
    /// Size of values, in bytes [default: 256; 192 for watches; 1024 for defragment and stalled]
    #[arg(long)]
    pub(crate) value_bytes: Option<usize>,
    /// Number of revisions to compact [default: 600,000] or to replay [default: 100,000]
    #[arg(long)]
    pub(crate) revisions: Option<usize>,
    /// Amount of data written to the file to defragment, in MB
    #[arg(long, default_value_t = 500)]
    pub(crate) defragment_mb: usize,
    /// Watch revgate through /kv in fan-out and idle. The server of --against keeps /v3/watch
    #[arg(long, requires = "against")]
    pub(crate) kv_watches: bool,
    /// Number of WebSocket watchers [default: 1,000 for fan-out, 9,900 for idle, 100 for stalled, 200 for replays]
    #[arg(long)]
    pub(crate) watchers: Option<usize>,
    /// Concurrent puts of fan-out
    #[arg(long, default_value_t = 4)]
    pub(crate) window: usize,
    /// Puts per second with stalled watchers
    #[arg(long, default_value_t = 2000.0)]
    pub(crate) rate: f64,
    /// Puts per second for the live watcher during replays
    #[arg(long, default_value_t = 100.0)]
    pub(crate) live_rate: f64,
    /// Time limit for replays, and for stalled watchers to catch up, in seconds
    #[arg(long, default_value_t = 300.0)]
    pub(crate) replay_limit: f64,
    /// Time for which the slow reader of a list reads slowly, in seconds
    #[arg(long, default_value_t = 20.0)]
    pub(crate) slow_seconds: f64,
    /// Kill a server that uses more anonymous memory than this while it lists keys, in MiB [default: 3/4 of the free
    /// memory]
    #[arg(long)]
    pub(crate) memory_mib_max: Option<u64>,
    /// Profile revgate with perf, and write ROW.data for each row to this directory (see benches/run flame)
    #[arg(long, value_name = "PATH")]
    pub(crate) profile: Option<PathBuf>,
    /// Serve the route of the baseline. For internal use
    #[arg(long, hide = true)]
    pub(crate) serve_baseline: bool,
    /// Argument that cargo adds
    #[arg(long, hide = true)]
    bench: bool,
}

impl Options {
    /// Parses the command line. Exits if it is invalid.
    pub(crate) fn from_command_line() -> Options {
        let mut options = Options::parse();
        if options.quick {
            options.rounds = Some(1);
            options.grpc_requests = options.grpc_requests.min(500);
            options.seconds = options.seconds.min(0.1);
            options.slow_seconds = options.slow_seconds.min(0.2);
            options.keys = options.keys.min(10_000);
            options.revisions = Some(options.revisions.unwrap_or(2_000).min(2_000));
            options.defragment_mb = options.defragment_mb.min(4);
            options.watchers = Some(options.watchers.unwrap_or(20).min(20));
            options.rate = options.rate.min(200.0);
        }
        options.window = options.window.max(1);
        options
    }

    /// Returns true if the row is measured.
    pub(crate) fn measures(&self, row: Row) -> bool {
        if self.rows.is_empty() { row.is_in_report() } else { self.rows.contains(&row) }
    }

    /// Returns true if any of the rows is measured.
    pub(crate) fn measures_any(&self, rows: &[Row]) -> bool {
        rows.iter().any(|row| self.measures(*row))
    }

    pub(crate) fn rounds(&self, row: Row) -> usize {
        self.rounds.unwrap_or(row.default_rounds()).max(1)
    }

    /// Returns a fixed period of a measurement, such as a warm-up. `--quick` shortens it.
    pub(crate) fn period(&self, full: Duration) -> Duration {
        if self.quick { full / 20 } else { full }
    }

    pub(crate) fn duration(&self) -> Duration {
        Duration::from_secs_f64(self.seconds.max(0.1))
    }

    pub(crate) fn replay_limit(&self) -> Duration {
        Duration::from_secs_f64(self.replay_limit.max(1.0))
    }

    pub(crate) fn slow_duration(&self) -> Duration {
        Duration::from_secs_f64(self.slow_seconds.max(0.1))
    }

    /// Returns the size of values, except for measurements with their own default.
    pub(crate) fn value_bytes(&self) -> usize {
        self.value_bytes.unwrap_or(256)
    }

    pub(crate) fn memory_bytes_max(&self) -> u64 {
        self.memory_mib_max.map_or_else(|| available_memory_bytes() / 4 * 3, |mib| mib << 20)
    }

    /// Returns the etcd binary: the given one, or the one that `.ci/fetch-etcd` builds.
    pub(crate) fn etcd(&self) -> Option<PathBuf> {
        if self.alone || self.against.is_some() {
            return None;
        }
        self.etcd.clone().or_else(|| {
            let root = Path::new(env!("CARGO_MANIFEST_DIR"));
            let output = Command::new(root.join(".ci/fetch-etcd")).stderr(Stdio::inherit()).output().ok()?;
            let path = String::from_utf8(output.stdout).ok()?.trim().to_owned();
            (output.status.success() && !path.is_empty()).then(|| path.into())
        })
    }

    /// Returns true if the complete report is measured, with the default conditions.
    pub(crate) fn is_complete_report(&self) -> bool {
        self.rows.is_empty() && !self.quick && !self.alone && self.against.is_none() && self.processors.is_none()
    }

    /// Returns the directory for the report. A comparison with an older build does not replace the published page.
    pub(crate) fn out(&self) -> PathBuf {
        self.out.clone().unwrap_or_else(|| match self.is_complete_report() && self.older.is_none() {
            true => Path::new(env!("CARGO_MANIFEST_DIR")).join("benches"),
            false => self.dir.join("report"),
        })
    }
}

fn available_memory_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
}
