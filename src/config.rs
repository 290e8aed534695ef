//! Settings of one member, with all defaults applied. Names of numbers contain the unit, such as `bytes` or `percent`.
//!
//! The `cli` module reads them from flags, the environment and the configuration file. The defaults are in
//! `cli/flags.rs` and `cli/settings.rs`. Settings that etcd has too use etcd's defaults, except those for access.

mod exposure;
mod settings;
mod tls_policy;

use std::{net::SocketAddr, path::PathBuf, time::Duration};

pub use self::settings::Settings;
pub(crate) use self::{
    exposure::{Visitor, is_loopback},
    settings::{BackupConfig, FollowConfig, IntegrityConfig, OidcConfig, RootPassword, TraceOptions},
    tls_policy::*,
};

// Names of an earlier release.
#[doc(hidden)]
pub use self::SlowRequestLog as RequestLog;

/// Automatic compaction of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Never.
    Off,
    /// Keep changes for this duration.
    Periodic(Duration),
    /// Keep this many revisions.
    Revision(i64),
}

/// Address that a listener binds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenAddress {
    /// IP address and port; port 0 lets the system choose one.
    Tcp(SocketAddr),
    /// Path of a Unix socket.
    Unix(PathBuf),
}

/// Address of a listener, and the URL it was configured with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenUrl {
    /// Address to bind.
    pub address: ListenAddress,
    /// The URL as given, for logs and for the member list.
    pub url: String,
}

/// Kind of the tokens that users get after they log in with their password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthTokens {
    /// Random tokens that the members keep in memory.
    Simple {
        /// Lifetime of a token after its last use.
        ttl: Duration,
    },
    /// Signed tokens (JWT), which contain everything that is needed to check them.
    Jwt(JwtConfig),
}

/// Settings of signed tokens. The signing method decides which keys are needed: PEM files, or one shared secret for
/// HMAC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtConfig {
    /// Signing method by its JWT name: RS256, ES384, HS512, EdDSA, …
    pub sign_method: String,
    /// Key that verifies tokens.
    pub public_key: Option<PathBuf>,
    /// Key that signs tokens. Without it, this member only verifies them.
    pub private_key: Option<PathBuf>,
    /// Lifetime of a token.
    pub ttl: Duration,
}

impl ListenUrl {
    /// Returns true if the listener uses TLS.
    pub fn is_tls(&self) -> bool {
        self.url.starts_with("https://") || self.url.starts_with("unixs://")
    }
}

/// Lowest TLS version that the server accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsVersion {
    /// TLS 1.2 and newer.
    #[default]
    Tls12,
    /// TLS 1.3 only.
    Tls13,
}

/// Certificate files of the listeners for clients or for peers. All files are PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The member's certificate, followed by its chain.
    pub cert: PathBuf,
    /// Private key of the certificate.
    pub key: PathBuf,
    /// Authorities that sign client certificates. If set, every client needs a certificate.
    pub trusted_ca: Option<PathBuf>,
    /// Lowest TLS version that the server accepts.
    pub min_version: TlsVersion,
}

/// Peer URLs of the members of a new cluster, by name.
pub type InitialCluster = std::collections::BTreeMap<String, Vec<String>>;

/// Maximum number of voters in a cluster.
pub const VOTERS_MAX: usize = 9;

/// Behavior of a member with an empty data dir.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FirstStart {
    /// Join if one of the initial members has a cluster, and create a cluster if all of them are empty.
    #[default]
    CreateOrJoin,
    /// Only create a cluster.
    Create,
    /// Only join a cluster.
    Join,
}

/// Settings for the membership, and for the connections between members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerConfig {
    /// Addresses to listen on.
    pub listen_urls: Vec<ListenUrl>,
    /// Certificates for both incoming and outgoing connections.
    pub tls: Option<TlsFiles>,
    /// Common names that the certificate of a peer may have. An empty list allows all.
    pub allowed_names: Vec<String>,
    /// The certificate of a peer must be valid for one of these hosts. An empty list allows all.
    pub allowed_hosts: Vec<String>,
    /// True if other machines may use the peer port without a certificate.
    pub allows_anonymous: bool,
    /// Behavior with an empty data dir.
    pub first_start: FirstStart,
    /// True if the peer URLs of this member are set to a value other than the default.
    pub has_advertised_urls: bool,
    /// True to join as a new member if this member was removed before this start.
    pub rejoin: bool,
    /// True to remove all other members at the start.
    pub force_new_cluster: bool,
    /// Maximum number of learners that are not promoted automatically.
    pub learners_max: usize,
}

/// List of allowed values: page origins (CORS), or host names of requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Allowed {
    /// The values that stand for this machine.
    #[default]
    Local,
    /// Every value is allowed.
    Any,
    /// The values that the operator has listed.
    Only(Vec<String>),
}

/// Settings of client connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transport {
    /// Certificates of the `https` and `unixs` listeners.
    pub tls: Option<TlsFiles>,
    /// True if other machines are served without a login or a certificate.
    pub allows_anonymous: bool,
    /// Origins whose web pages may use the API (CORS).
    pub cors: Allowed,
    /// Host names that are accepted in requests without TLS.
    pub hosts: Allowed,
    /// True if the JSON API is served; health checks and metrics always are.
    pub gateway: bool,
    /// True if the plain HTTP API is served.
    pub plain_http: bool,
    /// Settings of the web console; `None` turns it off. The console needs the JSON API and the plain HTTP API.
    pub console: Option<ConsoleConfig>,
    /// True if unknown fields in JSON requests are refused.
    pub strict_json: bool,
    /// Time between two pings on a connection with an open stream.
    pub ping_interval: Duration,
    /// Time after which a client is disconnected if it neither reads nor answers.
    pub stall_timeout: Duration,
}

/// Settings of the web console.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsoleConfig {
    /// True if the console is read-only. The API still accepts writes.
    pub is_read_only: bool,
    /// Name of the environment, for the header and the browser tab. May be empty.
    pub title: String,
}

/// Selects the requests that are logged because they are slow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlowRequestLog {
    /// Requests that take longer than this are logged; zero logs none.
    pub slow: Duration,
    /// True if the log line includes the beginning of the key.
    pub key_prefixes: bool,
}

/// Export of traces, by OTLP over HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TracingConfig {
    /// URL at which the collector accepts traces, with its path.
    pub endpoint: String,
    /// PEM file with the authorities of the collector's certificate, for https. `None` for those of the system.
    pub trusted_ca: Option<PathBuf>,
    /// Service name of this member in the traces.
    pub service_name: String,
    /// Sampling rate of requests that are not part of a client's trace, in requests per million.
    pub samples_per_million: u32,
}

impl Default for Transport {
    fn default() -> Transport {
        Transport {
            tls: None,
            allows_anonymous: false,
            cors: Allowed::Local,
            hosts: Allowed::Local,
            gateway: true,
            plain_http: true,
            console: Some(ConsoleConfig::default()),
            strict_json: false,
            ping_interval: Duration::from_secs(30),
            stall_timeout: Duration::from_secs(120),
        }
    }
}

/// Settings of a member. [`Settings`] extends this struct with further flags, such as `--wal-dir`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The member's name.
    pub name: String,
    /// Directory that holds all data of the member.
    pub data_dir: PathBuf,
    /// Listeners for clients.
    pub listen_client_urls: Vec<ListenUrl>,
    /// Listeners that serve only health probes, metrics and debug reports.
    pub listen_metrics_urls: Vec<ListenUrl>,
    /// Settings of client connections.
    pub transport: Transport,
    /// Client URLs that the member advertises in the member list.
    pub advertise_client_urls: Vec<String>,
    /// Connections between members.
    pub peers: PeerConfig,
    /// Members of a new cluster, including this one.
    pub initial_cluster: InitialCluster,
    /// Token that distinguishes clusters with equal URLs. Member and cluster ids depend on it.
    pub initial_cluster_token: String,
    /// Applied entries between two purges of the log.
    pub snapshot_count: u64,
    /// Number of entries that a purge keeps, so that slow followers can catch up.
    pub snapshot_catchup_entries: u64,
    /// Number of log segments that are kept after all their entries were purged.
    pub wals_max: usize,
    /// Size of a log segment, in bytes. The first segments of a log are smaller.
    pub wal_segment_bytes: u64,
    /// Time between heartbeats of the leader.
    pub heartbeat_interval: Duration,
    /// Time without a heartbeat after which followers elect a new leader.
    pub election_timeout: Duration,
    /// Quota: if the data file uses this many bytes, writes that add data are refused. Negative means no limit.
    pub quota_backend_bytes: i64,
    /// A member disarms its own NOSPACE alarm when less than this percentage of the quota is used. With `None`, an
    /// operator must disarm the alarm, as in etcd.
    pub nospace_low_water_percent: Option<u8>,
    /// Longest time between two commits of the data file while there are changes to commit.
    pub backend_batch_interval: Duration,
    /// Number of operations after which the data file is committed immediately.
    pub backend_batch_limit: usize,
    /// Maximum number of compares, and of operations, in one transaction.
    pub txn_ops_max: usize,
    /// Largest encoded proposal, in bytes.
    pub request_bytes_max: usize,
    /// Maximum number of client connections.
    pub connections_max: usize,
    /// True if metrics with many series are exported too.
    pub extensive_metrics: bool,
    /// Automatic compaction of the history.
    pub auto_compaction: AutoCompaction,
    /// Batch size of a compaction, in revisions. One commit covers up to ten batches.
    pub compaction_batch_limit: usize,
    /// Pause of a compaction after ten batches. After fewer batches, the pause is shorter in proportion.
    pub compaction_sleep_interval: Duration,
    /// Longest time that a compaction waits for running reads below its revision before it aborts them.
    pub compaction_reads_wait: Duration,
    /// The data file is shrunk automatically if more than this percentage and more than `reclaim_free_bytes` of it are
    /// free. 0 turns this off.
    pub reclaim_free_percent: u64,
    /// The data file is not shrunk automatically if at most this many bytes are free.
    pub reclaim_free_bytes: u64,
    /// Time between two progress notifications to an idle watcher that requested them.
    pub watch_progress_notify_interval: Duration,
    /// Commands that take longer than this to apply are counted and logged.
    pub warning_apply_duration: Duration,
    /// Logging of slow requests.
    pub request_log: SlowRequestLog,
    /// Export of traces; `None` turns it off.
    pub tracing: Option<TracingConfig>,
    /// Kind of the tokens that users get when they log in.
    pub auth_tokens: AuthTokens,
    /// bcrypt cost of a password hash: 2^cost rounds.
    pub bcrypt_cost: u32,
    /// Longest time that a stopping member waits for its clients.
    pub drain_timeout: Duration,
}

/// Default lifetime of a simple token, as in etcd.
pub const AUTH_TOKEN_TTL_DEFAULT: Duration = Duration::from_secs(300);
/// Default quota in bytes, used for `--quota-backend-bytes 0`.
pub const QUOTA_DEFAULT_BYTES: i64 = 2 * 1024 * 1024 * 1024;
/// Default limit of client connections, if the memory holds that many.
pub(crate) const CONNECTIONS_MAX_DEFAULT: usize = 50_000;

impl Config {
    /// Returns the time after which a request fails with a timeout: five seconds for the disk, plus two election
    /// timeouts.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }

    /// Returns the lowest TTL of a lease, in seconds. A new leader can be elected before such a lease expires.
    pub fn lease_ttl_min_secs(&self) -> i64 {
        let election_ticks = self.election_timeout.as_millis() / self.heartbeat_interval.as_millis().max(1);
        let shortest = Duration::from_millis(
            u64::try_from((election_ticks * 3).div_ceil(2) * self.heartbeat_interval.as_millis()).unwrap_or(u64::MAX),
        );
        i64::try_from(shortest.as_millis().div_ceil(1000)).unwrap_or(i64::MAX)
    }
}
