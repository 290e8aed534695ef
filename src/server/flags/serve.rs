//! Flags of `revgate serve`. Flags that etcd also has keep etcd's names.

use std::{path::PathBuf, time::Duration};

use clap::{ArgAction, Args, ValueEnum};

use super::{
    backup::BackupFlags,
    flag_values::{duration, duration_with_unit, milliseconds, seconds},
    follow::FollowFlags,
    oidc::OidcFlags,
    tls::{PeerTlsFlags, TlsFlags},
};
use crate::base::{
    config::AUTH_TOKEN_TTL_DEFAULT,
    input::{parse_bool, parse_bytes},
};

/// Default URL for peers, as in etcd.
pub(super) const PEER_URL_DEFAULT: &str = "http://localhost:2380";
/// Default data dir.
pub(super) const DATA_DIR_DEFAULT: &str = "./revgate.data";
/// Default of `--snapshot-count`, as in etcd.
pub(super) const SNAPSHOT_COUNT_DEFAULT: u64 = 10_000;
/// Default of `--max-request-bytes`, as in etcd.
pub(super) const REQUEST_BYTES_DEFAULT: usize = 1_572_864;
/// Default of `--bcrypt-cost`, as in etcd.
pub(super) const BCRYPT_COST_DEFAULT: u32 = 10;

/// Initial state of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ClusterState {
    /// Join if a member of --initial-cluster has a cluster. Create one if all of them are empty.
    Auto,
    /// Only create a cluster.
    New,
    /// Only join a cluster.
    Existing,
}

/// Unit of `--auto-compaction-retention`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum CompactionMode {
    /// Time.
    Periodic,
    /// Revisions.
    Revision,
}

/// Way of disarming the quota's NOSPACE alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum NospaceDisarm {
    /// By the member.
    Auto,
    /// By an operator.
    Manual,
}

/// Availability of the web console.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ConsoleMode {
    /// All functions.
    #[value(aliases = ["true", "t", "1", "yes", "y"])]
    On,
    /// Viewing only. This prevents mistakes; it is not access control.
    Readonly,
    /// No console.
    #[value(aliases = ["false", "f", "0", "no", "n"])]
    Off,
}

/// Amount of exported metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum MetricsDetail {
    /// All metrics except those with many series.
    Basic,
    /// All metrics.
    Extensive,
}

/// Lowest level of logged messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogLevel {
    Debug,
    Info,
    #[value(alias = "warning")]
    Warn,
    // etcd has higher levels, which revgate never uses.
    #[value(aliases = ["dpanic", "panic", "fatal"])]
    Error,
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    #[value(alias = "console")]
    Text,
    Json,
}

/// All flags of `serve`, in the order of the help text. `sources` also reads them from the environment and the
/// configuration file.
#[derive(Args, Clone, Debug)]
pub(crate) struct ServeFlags<const LAZY: bool = true> {
    // Data.
    /// YAML file with options by name, as in etcd. The command line and the environment take precedence.
    #[arg(long, value_name = "FILE")]
    pub(crate) config_file: Option<PathBuf>,

    /// Name of this member.
    #[arg(long, default_value = "default")]
    pub(crate) name: String,

    /// Directory for all data of the member. Created if it does not exist.
    #[arg(long, value_name = "DIR", default_value = DATA_DIR_DEFAULT)]
    pub(crate) data_dir: PathBuf,

    /// Directory for the log, such as one on a disk of its own. A log that is already in the data dir stays in use.
    #[arg(long, value_name = "DIR")]
    pub(crate) wal_dir: Option<PathBuf>,

    /// Number of applied entries between two purges of the log. A cluster purges by size instead.
    #[arg(long, value_name = "ENTRIES", default_value_t = SNAPSHOT_COUNT_DEFAULT)]
    pub(super) snapshot_count: u64,

    /// Number of applied entries that a restarted member can still send to followers.
    #[arg(long, alias = "experimental-snapshot-catchup-entries", value_name = "ENTRIES", default_value_t = 5_000)]
    pub(super) snapshot_catchup_entries: u64,

    /// Maximum number of purged log segments that are kept for reuse. Segments in use do not count. 0 keeps all, and
    /// reuses none.
    #[arg(long, value_name = "SEGMENTS", default_value_t = 5)]
    pub(super) max_wals: usize,

    /// Size of a log segment. The first segments of a log are smaller.
    #[arg(long, value_name = "BYTES", default_value_t = 64_000_000, value_parser = parse_bytes::<u64>)]
    pub(super) wal_segment_bytes: u64,

    /// Longest time between two commits of the data file; 0 means 1s. (The log is synced before each response.)
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = duration)]
    pub(super) backend_batch_interval: Duration,

    /// Number of operations after which the data file is committed immediately; 0 means 10000.
    #[arg(long, value_name = "OPERATIONS", default_value_t = 0)]
    pub(super) backend_batch_limit: usize,

    /// Sync no file, for tests. A power failure can then lose acknowledged writes, or the whole store.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = false, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) unsafe_no_fsync: bool,

    // Listening.
    /// URLs to listen on for clients, separated by commas: http or https with an IP address or localhost, or
    /// unix://PATH.
    #[arg(long, value_name = "URLS", default_value = "http://127.0.0.1:2379")]
    pub(crate) listen_client_urls: String,

    /// URLs to listen on for all clients except those of gRPC. If set, --listen-client-urls serves only gRPC.
    #[arg(long, value_name = "URLS")]
    pub(super) listen_client_http_urls: Option<String>,

    /// Additional http or https URLs that serve only health probes, /metrics, /version and /debug. Only /debug/usage
    /// needs a login there.
    #[arg(long, value_name = "URLS")]
    pub(super) listen_metrics_urls: Option<String>,

    /// Client URLs that this member advertises in the member list. Default: the URLs it listens on.
    #[arg(long, value_name = "URLS")]
    pub(super) advertise_client_urls: Option<String>,

    /// Serve other machines without a login or a client certificate. They can then read and change all keys.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = false, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) allow_anonymous: bool,

    /// Origins whose web pages may use the API, such as https://app.example, separated by commas; * allows all.
    /// Default: pages on localhost.
    #[arg(long, value_name = "ORIGINS")]
    pub(super) cors: Option<String>,

    /// Host names that requests without TLS may use, separated by commas; * allows all. Default: without
    /// authentication, local clients must use an address or a name of this machine.
    #[arg(long, value_name = "HOSTS")]
    pub(super) host_whitelist: Option<String>,

    /// Serve the JSON API. Health probes and metrics are always served.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = true, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) enable_grpc_gateway: bool,

    /// Serve the plain HTTP API under /kv and /lock.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = true, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) plain_http: bool,

    /// Serve the web console under /console. It needs the JSON API and the plain HTTP API.
    #[arg(long, value_name = "MODE", ignore_case = true, default_value = "on")]
    pub(super) console: ConsoleMode,

    /// Name of this environment in the web console, for example "production".
    #[arg(long, value_name = "TEXT")]
    pub(super) console_title: Option<String>,

    /// Refuse JSON requests with unknown fields. By default, they are ignored, and the response has a warning.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = false, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) strict_json: bool,

    /// Longest time that a stopping member waits for its clients.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    pub(super) drain_timeout: Duration,

    // TLS.
    #[command(flatten)]
    pub(crate) tls: TlsFlags,

    // Limits.
    /// Maximum number of client connections. Without this flag, they must also fit into the memory limit.
    #[arg(long, value_name = "CONNECTIONS", default_value_t = crate::base::config::CONNECTIONS_MAX_DEFAULT)]
    pub(crate) max_connections: usize,

    /// Maximum number of open requests on one HTTP/2 connection. 0 means 2000, and numbers above 8000 mean 8000.
    #[arg(long, value_name = "STREAMS", default_value_t = 0)]
    pub(super) max_concurrent_streams: u32,

    /// Largest request.
    #[arg(long, value_name = "BYTES", default_value_t = REQUEST_BYTES_DEFAULT, value_parser = parse_bytes::<usize>)]
    pub(super) max_request_bytes: usize,

    /// Maximum number of compares, and of operations, in one transaction of etcd's API. /kv allows at least 10,000.
    #[arg(long, value_name = "OPERATIONS", default_value_t = 128)]
    pub(super) max_txn_ops: usize,

    /// Time between two pings to a client with an open watch or other stream, at least 100ms.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub(super) client_ping_interval: Duration,

    /// Time after which a client is disconnected if it neither reads nor answers. At least 1s and at least
    /// --client-ping-interval.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration)]
    pub(super) client_stall_timeout: Duration,

    /// Time between two progress notifications to an idle watch that requested them, at least 100ms; 0 means 10m.
    #[arg(
        long, alias = "experimental-watch-progress-notify-interval", value_name = "DURATION", default_value = "0",
        value_parser = duration
    )]
    pub(super) watch_progress_notify_interval: Duration,

    // History.
    /// Unit of --auto-compaction-retention: time or revisions.
    #[arg(long, value_name = "MODE", value_enum, ignore_case = true, default_value_t = CompactionMode::Periodic)]
    pub(crate) auto_compaction_mode: CompactionMode,

    /// History that automatic compaction keeps: a duration such as 7d or a number of hours (periodic), or a number of
    /// revisions (revision). 0 turns it off.
    #[arg(long, value_name = "RETENTION", default_value = "0")]
    pub(super) auto_compaction_retention: String,

    /// Delete the oldest history before it fills the quota, the memory or the disk, even within the retention. Default:
    /// on for a store that 2.0 has created.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) compact_before_full: Option<bool>,

    /// Batch size of a compaction, in revisions. It commits after ten batches or 1500 deletions. 0 means 1000.
    #[arg(long, alias = "experimental-compaction-batch-limit", value_name = "REVISIONS", default_value_t = 0)]
    pub(super) compaction_batch_limit: usize,

    /// Pause of a compaction after ten batches, less after fewer, but at least as long as the work took. 0 means 10ms.
    /// (etcd pauses after each batch.)
    #[arg(
        long, alias = "experimental-compaction-sleep-interval", value_name = "DURATION", default_value = "0",
        value_parser = duration
    )]
    pub(super) compaction_sleep_interval: Duration,

    /// Longest time that a compaction waits for running reads below its revision before it aborts them.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub(super) compaction_reads_wait: Duration,

    // Space.
    /// Quota: space in use in the data file at which writes that add data are refused (NOSPACE), such as 8GiB. 0 means
    /// 2GiB, a negative number no limit.
    #[arg(
        long, value_name = "BYTES", default_value_t = 0, allow_negative_numbers = true,
        value_parser = parse_bytes::<i64>
    )]
    pub(crate) quota_backend_bytes: i64,

    /// Disarm the quota's NOSPACE alarm automatically when there is space again, or manually, as in etcd.
    #[arg(long, value_name = "WHO", value_enum, ignore_case = true, default_value_t = NospaceDisarm::Auto)]
    pub(super) nospace_disarm: NospaceDisarm,

    /// Share of the quota, in percent, below which the NOSPACE alarm is disarmed automatically.
    #[arg(long, value_name = "PERCENT", default_value_t = 90)]
    pub(super) nospace_low_water_percent: u8,

    /// Share of free pages in the data file, in percent, above which it is shrunk automatically, down to half of that
    /// share. 0 turns this off.
    #[arg(long, value_name = "PERCENT", default_value_t = 25)]
    pub(super) reclaim_free_percent: u64,

    /// Free space in the data file below which it is never shrunk automatically.
    #[arg(long, value_name = "BYTES", default_value_t = 67_108_864, value_parser = parse_bytes::<u64>)]
    pub(super) reclaim_free_bytes: u64,

    // Damage.
    /// Time between two scrubs, which verify the data file and the log on the disk. 0 turns them off.
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = duration)]
    pub(crate) scrub_interval: Duration,

    /// Bytes per second that a scrub reads.
    #[arg(long, value_name = "BYTES", default_value = "8MiB", value_parser = parse_bytes::<u64>)]
    pub(super) scrub_rate: u64,

    /// Scrub, and compare the data with the other members, at least this often. 0 changes nothing.
    #[arg(
        long, alias = "experimental-corrupt-check-time", value_name = "DURATION", default_value = "0s",
        value_parser = duration
    )]
    pub(super) corrupt_check_time: Duration,

    /// Compare the data with the other members at least this often. They do so every 5 seconds anyway.
    #[arg(
        long, alias = "experimental-compact-hash-check-time", value_name = "DURATION", default_value = "1m",
        value_parser = duration
    )]
    pub(super) compact_hash_check_time: Duration,

    /// Replace damaged files with those of the other members. The old files are kept.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = true, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) auto_repair: bool,

    /// Time after an upgrade of all members in which the previous release can still open the store.
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = duration_with_unit)]
    pub(super) upgrade_hold: Duration,

    #[command(flatten)]
    pub(super) backup: BackupFlags,

    #[command(flatten)]
    pub(super) follow: FollowFlags,

    // Auth.
    /// Tokens that users get when they log in: "simple", or "jwt,sign-method=METHOD" with pub-key=FILE, priv-key=FILE
    /// and ttl=DURATION as needed.
    #[arg(long, value_name = "TOKEN", default_value = "simple")]
    pub(crate) auth_token: String,

    /// Lifetime of a simple token after its last use, in seconds or with a unit.
    #[arg(long, value_name = "SECONDS", default_value_t = AUTH_TOKEN_TTL_DEFAULT.as_secs(), value_parser = seconds)]
    pub(super) auth_token_ttl: u64,

    /// Cost of hashing a password with bcrypt: 2^COST rounds, 4 to 31.
    #[arg(long, value_name = "COST", default_value_t = BCRYPT_COST_DEFAULT)]
    pub(super) bcrypt_cost: u32,

    /// File with a password for the user root. If authentication is disabled, the member enables it before it serves a
    /// client.
    #[arg(long, value_name = "FILE")]
    pub(super) root_password_file: Option<PathBuf>,

    /// Like --root-password-file, with the password itself. Prefer REVGATE_ROOT_PASSWORD: other users of the machine
    /// can read a command line.
    #[arg(long, value_name = "PASSWORD")]
    pub(super) root_password: Option<String>,

    #[command(flatten)]
    pub(super) oidc: OidcFlags,

    // Cluster.
    /// Initial members, as NAME=URL pairs separated by commas. Default: only this member.
    #[arg(long, value_name = "NAME=URL,…")]
    pub(crate) initial_cluster: Option<String>,

    /// Create or join a cluster if the data dir is empty.
    #[arg(long, value_name = "STATE", value_enum, ignore_case = true, default_value_t = ClusterState::Auto)]
    pub(super) initial_cluster_state: ClusterState,

    /// Token that distinguishes clusters with equal URLs. Member and cluster ids depend on it.
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    pub(crate) initial_cluster_token: String,

    /// If this member was removed, set its data aside at the next start and join as a new member.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = false, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) rejoin: bool,

    /// Remove all other members, to recover from a lost quorum. With NAME, only that member does so.
    #[arg(
        long, value_name = "BOOL|NAME", num_args = 0..=1, require_equals = true,
        default_value = "false", default_missing_value = "true"
    )]
    pub(super) force_new_cluster: String,

    /// Maximum number of learners that are not promoted automatically.
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    pub(super) max_learners: usize,

    /// Refuse to remove a member if the other members that respond are no quorum. The setting of the leader applies.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = true, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) strict_reconfig_check: bool,

    /// URLs to listen on for peers. Opened only with other members or peer TLS.
    #[arg(long, value_name = "URLS", default_value = PEER_URL_DEFAULT)]
    pub(super) listen_peer_urls: String,

    /// Peer URLs that this member advertises. Its id depends on them.
    #[arg(long, value_name = "URLS", default_value = PEER_URL_DEFAULT)]
    pub(crate) initial_advertise_peer_urls: String,

    /// Accept peers on other machines without a certificate. They can then read and change all data.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = false, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) allow_anonymous_peers: bool,

    #[command(flatten)]
    pub(super) peer_tls: PeerTlsFlags,

    /// Time between heartbeats of the leader, in milliseconds or with a unit.
    #[arg(long, value_name = "MS", default_value_t = 100, value_parser = milliseconds)]
    pub(super) heartbeat_interval: u64,

    /// Time without a heartbeat after which a new leader is elected, in milliseconds or with a unit.
    #[arg(long, value_name = "MS", default_value_t = 1_000, value_parser = milliseconds)]
    pub(super) election_timeout: u64,

    /// Longest time for which the member delays its stop after a signal, while the quorum depends on it.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration_with_unit)]
    pub(super) quorum_wait: Duration,

    /// Serve the hooks of the Helm chart on the peer port. Needs --peer-trusted-ca-file.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = false, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) peer_hooks: bool,

    // Metrics, logs and traces.
    /// Amount of exported metrics. Only "extensive" includes grpc_server_handling_seconds.
    #[arg(long, value_name = "DETAIL", value_enum, ignore_case = true, default_value_t = MetricsDetail::Extensive)]
    pub(crate) metrics: MetricsDetail,

    /// Lowest level of logged messages.
    #[arg(long, value_name = "LEVEL", value_enum, ignore_case = true, default_value_t = LogLevel::Info)]
    pub(crate) log_level: LogLevel,

    /// Format of log lines. Default: text on a terminal, json otherwise.
    #[arg(long, value_name = "FORMAT", ignore_case = true)]
    pub(crate) log_format: Option<LogFormat>,

    /// Destinations of log lines, separated by commas: stderr, stdout, or paths of files to append to.
    #[arg(long, alias = "log-output", value_name = "OUTPUTS", default_value = "stderr")]
    pub(crate) log_outputs: String,

    /// Log requests that take longer than this to apply.
    #[arg(
        long, alias = "experimental-warning-apply-duration", value_name = "DURATION", default_value = "100ms",
        value_parser = duration
    )]
    pub(super) warning_apply_duration: Duration,

    /// Log requests that take longer than this, with sizes and times but without values. 0 logs none.
    #[arg(
        long, alias = "experimental-warning-unary-request-duration", value_name = "DURATION", default_value = "300ms",
        value_parser = duration
    )]
    pub(super) warning_unary_request_duration: Duration,

    /// Name prefixes in the metrics of --listen-metrics-urls even for clients that may not read keys.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = false, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) metrics_prefix_names: bool,

    /// Send traces to a collector, by OTLP over HTTP. Default: true if a collector address is set.
    #[arg(
        long, alias = "experimental-enable-distributed-tracing", value_name = "BOOL", action = ArgAction::Set,
        num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) enable_distributed_tracing: Option<bool>,

    /// Address of the trace collector: a URL or HOST:PORT. Default: OTEL_EXPORTER_OTLP_ENDPOINT, or
    /// http://localhost:4318.
    #[arg(long, alias = "experimental-distributed-tracing-address", value_name = "URL")]
    pub(super) distributed_tracing_address: Option<String>,

    /// PEM file with the authorities of the collector's certificate, for https. Default: those of the system.
    #[arg(long, value_name = "FILE")]
    pub(super) distributed_tracing_trusted_ca_file: Option<PathBuf>,

    /// Service name of the member in traces.
    #[arg(
        long,
        alias = "experimental-distributed-tracing-service-name",
        value_name = "NAME",
        default_value = "revgate"
    )]
    pub(super) distributed_tracing_service_name: String,

    /// Number of requests per million that are traced. Requests that their client samples (traceparent) are always
    /// traced.
    #[arg(
        long,
        alias = "experimental-distributed-tracing-sampling-rate",
        value_name = "REQUESTS",
        default_value_t = 0
    )]
    pub(super) distributed_tracing_sampling_rate: u32,
}
