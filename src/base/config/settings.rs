//! The settings of a member, and those of its features.

use std::{path::PathBuf, time::Duration};

use super::{AuthTokens, AutoCompaction, InitialCluster, ListenUrl, PeerConfig, SlowRequestLog, Transport};

/// All settings of a member. [`Settings::from_flags`] creates them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The member's name.
    pub(crate) name: String,
    /// Directory that holds all data of the member.
    pub(crate) data_dir: PathBuf,
    /// Listeners for clients.
    pub(crate) listen_client_urls: Vec<ListenUrl>,
    /// Listeners that serve only health probes, metrics and debug reports.
    pub(crate) listen_metrics_urls: Vec<ListenUrl>,
    /// Settings of client connections.
    pub(crate) transport: Transport,
    /// Client URLs that the member advertises in the member list.
    pub(crate) advertise_client_urls: Vec<String>,
    /// Connections between members.
    pub(crate) peers: PeerConfig,
    /// Members of a new cluster, including this one.
    pub(crate) initial_cluster: InitialCluster,
    /// Token that distinguishes clusters with equal URLs. Member and cluster ids depend on it.
    pub(crate) initial_cluster_token: String,
    /// Applied entries between two purges of the log.
    pub(crate) snapshot_count: u64,
    /// Number of entries that a purge keeps, so that slow followers can catch up.
    pub(crate) snapshot_catchup_entries: u64,
    /// Number of log segments that are kept after all their entries were purged.
    pub(crate) wals_max: usize,
    /// Size of a log segment, in bytes. The first segments of a log are smaller.
    pub(crate) wal_segment_bytes: u64,
    /// Time between heartbeats of the leader.
    pub(crate) heartbeat_interval: Duration,
    /// Time without a heartbeat after which followers elect a new leader.
    pub(crate) election_timeout: Duration,
    /// Quota: if the data file uses this many bytes, writes that add data are refused. Negative means no limit.
    pub(crate) quota_backend_bytes: i64,
    /// A member disarms its own NOSPACE alarm when less than this percentage of the quota is used. With `None`, an
    /// operator must disarm the alarm, as in etcd.
    pub(crate) nospace_low_water_percent: Option<u8>,
    /// Longest time between two commits of the data file while there are changes to commit.
    pub(crate) backend_batch_interval: Duration,
    /// Number of operations after which the data file is committed immediately.
    pub(crate) backend_batch_limit: usize,
    /// Maximum number of compares, and of operations, in one transaction.
    pub(crate) txn_ops_max: usize,
    /// Largest encoded proposal, in bytes.
    pub(crate) request_bytes_max: usize,
    /// Maximum number of client connections.
    pub(crate) connections_max: usize,
    /// True if metrics with many series are exported too.
    pub(crate) extensive_metrics: bool,
    /// Automatic compaction of the history.
    pub(crate) auto_compaction: AutoCompaction,
    /// Batch size of a compaction, in revisions. One commit covers up to ten batches.
    pub(crate) compaction_batch_limit: usize,
    /// Pause of a compaction after ten batches. After fewer batches, the pause is shorter in proportion.
    pub(crate) compaction_sleep_interval: Duration,
    /// Longest time that a compaction waits for running reads below its revision before it aborts them.
    pub(crate) compaction_reads_wait: Duration,
    /// The data file is shrunk automatically if more than this percentage and more than `reclaim_free_bytes` of it are
    /// free. 0 turns this off.
    pub(crate) reclaim_free_percent: u64,
    /// The data file is not shrunk automatically if at most this many bytes are free.
    pub(crate) reclaim_free_bytes: u64,
    /// Time between two progress notifications to an idle watcher that requested them.
    pub(crate) watch_progress_notify_interval: Duration,
    /// Commands that take longer than this to apply are counted and logged.
    pub(crate) warning_apply_duration: Duration,
    /// Logging of slow requests.
    pub(crate) request_log: SlowRequestLog,
    /// Export of traces; `None` turns it off.
    pub(crate) tracing: Option<TracingConfig>,
    /// Kind of the tokens that users get when they log in.
    pub(crate) auth_tokens: AuthTokens,
    /// bcrypt cost of a password hash: 2^cost rounds.
    pub(crate) bcrypt_cost: u32,
    /// Longest time that a stopping member waits for its clients.
    pub(crate) drain_timeout: Duration,
    /// Directory of the log, if it is not inside the data dir.
    pub(crate) wal_dir: Option<PathBuf>,
    /// Reasons why the flags do not allow a first start, each with its flag. A member with data ignores them.
    pub(crate) first_start_errors: Vec<String>,
    /// Listeners for HTTP. If there are any, the other listeners for clients serve only gRPC.
    pub(crate) listen_client_http_urls: Vec<ListenUrl>,
    /// Maximum number of open streams on one HTTP/2 connection of a client.
    pub(crate) streams_max: Option<u32>,
    /// True if a flag, a variable or a file has set the limit of connections. It then applies even beyond the memory.
    pub(crate) is_connections_max_given: bool,
    /// True if no file is synced.
    pub(crate) skips_syncs: bool,
    /// True if operators may remove a member even if the cluster then lacks a quorum.
    pub(crate) skips_quorum_check: bool,
    /// True if the program was started under the name `etcd`.
    pub(crate) is_named_etcd: bool,
    pub(crate) integrity: IntegrityConfig,
    pub(crate) backup: Option<BackupConfig>,
    pub(crate) follow: Option<FollowConfig>,
    pub(crate) oidc: Option<OidcConfig>,
    /// Time for which this member must run a new release before the feature level rises.
    pub(crate) upgrade_hold: Duration,
    /// The password with which the member enables authentication before it serves clients.
    pub(crate) root_password: Option<RootPassword>,
    /// Longest time for which a signal waits until the other members have a quorum without this one.
    pub(crate) quorum_wait: Duration,
    /// True if the peer port serves the hooks of the Helm chart.
    pub(crate) serves_hooks: bool,
    /// True if listeners for metrics name prefixes even to clients that may not read keys.
    pub(crate) publishes_prefixes: bool,
    /// True if the member compacts the oldest history before it reaches a limit; `None` lets the store decide.
    pub(crate) compacts_before_full: Option<bool>,
    /// Id of the cluster that has replaced this member, until the data has arrived. No flag sets this.
    pub(crate) repairing_from: Option<u64>,
}

/// The first password of the user root.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum RootPassword {
    File(PathBuf),
    Text(String),
}

impl std::fmt::Debug for RootPassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RootPassword").finish_non_exhaustive()
    }
}

/// The etcd that a member follows.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct FollowConfig {
    /// Client URLs, each with a scheme, a host and a port.
    pub(crate) endpoints: Vec<String>,
    pub(crate) is_read_only: bool,
    /// File with the trusted authorities; `None` for those of the system.
    pub(crate) ca: Option<PathBuf>,
    /// Files with the client certificate and its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    /// Name and password of a user.
    pub(crate) login: Option<(String, String)>,
}

impl std::fmt::Debug for FollowConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FollowConfig").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

/// The OIDC issuer whose tokens a member accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OidcConfig {
    /// The names of the issuer, separated by commas.
    pub(crate) issuer: String,
    /// URL of the API server that names the issuer, for `--oidc-issuer=kubernetes`.
    pub(crate) api_server: Option<String>,
    pub(crate) audience: String,
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) token_file: Option<PathBuf>,
    pub(crate) jwks_file: Option<PathBuf>,
}

impl OidcConfig {
    /// The name that stands for the API server of the pod.
    pub(crate) const KUBERNETES: &str = "kubernetes";

    /// Returns the settings for each name of the issuer. The token and the CA of the API server are only for it.
    pub(crate) fn issuers(&self) -> Vec<OidcConfig> {
        let each = |name: &str| {
            let own = OidcConfig { issuer: name.trim().into(), ..self.clone() };
            let is_public = own.api_server.is_some() && own.issuer != OidcConfig::KUBERNETES;
            if is_public { OidcConfig { api_server: None, ca_file: None, token_file: None, ..own } } else { own }
        };
        self.issuer.split(',').map(each).collect()
    }

    pub(crate) fn is_plain(&self) -> bool {
        self.issuer.starts_with("http://")
    }

    pub(crate) fn is_loopback(url: &url::Url) -> bool {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        host == "localhost" || host.parse().is_ok_and(|address: std::net::IpAddr| address.is_loopback())
    }
}

/// Export of traces, by OTLP over HTTP. The SDK reads the variables for headers, batches and span limits itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TracingConfig {
    /// URL at which the collector accepts traces, with its path.
    pub(crate) endpoint: String,
    /// URL from a variable, which requests use in place of `endpoint`. Its query can contain a secret.
    pub(crate) secret_endpoint: Option<String>,
    /// PEM file with the authorities of the collector's certificate, for https. `None` for those of the system.
    pub(crate) trusted_ca: Option<PathBuf>,
    /// Files with the client certificate and its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    /// True if the member runs without traces when it cannot set them up.
    pub(crate) is_optional: bool,
    /// True if an unusable CA file only turns traces off, because a variable of OpenTelemetry names it.
    pub(crate) is_ca_optional: bool,
    pub(crate) compresses: bool,
    /// Longest time for one request to the collector.
    pub(crate) timeout: Duration,
    /// Service name of this member in the traces.
    pub(crate) service_name: String,
    /// Further attributes of the member.
    pub(crate) resource: Vec<(String, String)>,
    /// Sampling rate of requests that are not part of a client's trace, in requests per million.
    pub(crate) samples_per_million: u32,
    /// True if a call joins the trace in its header `traceparent`.
    pub(crate) joins_traces: bool,
    /// True if `traceparent` decides whether a call is sampled.
    pub(crate) is_parent_based: bool,
}

impl Default for TracingConfig {
    fn default() -> TracingConfig {
        TracingConfig {
            endpoint: String::new(),
            secret_endpoint: None,
            trusted_ca: None,
            identity: None,
            is_optional: false,
            is_ca_optional: false,
            compresses: false,
            timeout: Duration::from_secs(10),
            service_name: String::new(),
            resource: Vec::new(),
            samples_per_million: 0,
            joins_traces: true,
            is_parent_based: true,
        }
    }
}

/// Settings of the continuous backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackupConfig {
    pub(crate) url: String,
    pub(crate) retention: Duration,
    /// Public keys of age.
    pub(crate) recipients: Vec<String>,
    /// True if credentials may come from the metadata service of a cloud.
    pub(crate) uses_metadata: bool,
    /// True if a member without recipients may continue an encrypted backup.
    pub(crate) allows_plaintext: bool,
}

/// Settings for finding and repairing damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IntegrityConfig {
    /// Time between the starts of two scrubs; `None` for no scrubs.
    pub(crate) scrub_interval: Option<Duration>,
    pub(crate) scrub_bytes_per_second: u64,
    /// Time between two comparisons with the other members.
    pub(crate) comparison_interval: Duration,
    /// True if a damaged member replaces its files with those of the others.
    pub(crate) repairs: bool,
}

impl Default for IntegrityConfig {
    fn default() -> IntegrityConfig {
        IntegrityConfig {
            scrub_interval: Some(Duration::from_secs(24 * 3600)),
            scrub_bytes_per_second: 8 << 20,
            comparison_interval: Duration::from_secs(5),
            repairs: true,
        }
    }
}

impl Settings {
    /// Returns the time after which a request fails with a timeout: five seconds for the disk, plus two election
    /// timeouts.
    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }

    /// Returns the lowest TTL of a lease, in seconds. A new leader can be elected before such a lease expires.
    pub(crate) fn lease_ttl_min_secs(&self) -> i64 {
        let election_ticks = self.election_timeout.as_millis() / self.heartbeat_interval.as_millis().max(1);
        let shortest = Duration::from_millis(
            u64::try_from((election_ticks * 3).div_ceil(2) * self.heartbeat_interval.as_millis()).unwrap_or(u64::MAX),
        );
        i64::try_from(shortest.as_millis().div_ceil(1000)).unwrap_or(i64::MAX)
    }
}
