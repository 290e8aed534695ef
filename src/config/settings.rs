//! The complete settings of a member: a [`Config`], and the settings that it cannot hold.
//!
//! Programs build a `Config` field by field, so a new field would break them. New settings go into [`Settings`], whose
//! fields are private.

use std::{
    ops::{Deref, DerefMut},
    path::PathBuf,
    time::Duration,
};

use hyper::HeaderMap;

use super::{CONNECTIONS_MAX_DEFAULT, Config, ListenUrl, TlsPolicies};

/// All settings of a member. Dereferences to its [`Config`].
///
/// [`Settings::from_flags`] accepts every flag of `revgate serve`. A conversion from a `Config` uses the defaults of the
/// flags that `Config` has no field for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub(crate) config: Config,
    /// Directory of the log, if it is not inside the data dir.
    pub(crate) wal_dir: Option<PathBuf>,
    /// Reasons why the flags do not allow a first start, each with its flag. A member with data ignores them.
    pub(crate) first_start_errors: Vec<String>,
    /// Listeners for HTTP. If there are any, the other listeners for clients serve only gRPC.
    pub(crate) listen_client_http_urls: Vec<ListenUrl>,
    /// Maximum number of open streams on one HTTP/2 connection of a client.
    pub(crate) streams_max: Option<u32>,
    /// True if a flag, a variable or a file has set the limit of connections.
    pub(crate) is_connections_max_given: bool,
    /// True if no file is synced.
    pub(crate) skips_syncs: bool,
    /// True if operators may remove a member even if the cluster then lacks a quorum.
    pub(crate) skips_quorum_check: bool,
    /// True if the program was started under the name `etcd`.
    pub(crate) is_named_etcd: bool,
    /// Rules for TLS, in addition to the certificate files.
    pub(crate) tls: TlsPolicies,
    pub(crate) integrity: IntegrityConfig,
    pub(crate) backup: Option<BackupConfig>,
    pub(crate) follow: Option<FollowConfig>,
    pub(crate) oidc: Option<OidcConfig>,
    pub(crate) trace_options: TraceOptions,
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

/// The settings of traces that only the variables of OpenTelemetry set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TraceOptions {
    /// True if the member runs without traces when it cannot set them up.
    pub(crate) is_optional: bool,
    /// True if an unusable CA file only turns traces off, because a variable of OpenTelemetry names it.
    pub(crate) is_ca_optional: bool,
    /// Complete URL that replaces the configured one. Its query can contain a secret.
    pub(crate) endpoint: Option<String>,
    /// Files with the client certificate and its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    pub(crate) headers: HeaderMap,
    pub(crate) compresses: bool,
    /// Longest time for one request to the collector.
    pub(crate) timeout: Duration,
    /// Further attributes of the member.
    pub(crate) resource: Vec<(String, String)>,
    /// True if a call joins the trace in its header `traceparent`.
    pub(crate) joins_traces: bool,
    /// True if `traceparent` decides whether a call is sampled.
    pub(crate) is_parent_based: bool,
    /// Maximum number of spans that wait for the collector. Above it, new spans are dropped.
    pub(crate) queue_spans_max: usize,
    /// Maximum number of spans in one request to the collector.
    pub(crate) batch_spans_max: usize,
    /// Longest time that a span waits until its batch is sent.
    pub(crate) batch_delay_max: Duration,
}

impl Default for TraceOptions {
    fn default() -> TraceOptions {
        TraceOptions {
            is_optional: false,
            is_ca_optional: false,
            endpoint: None,
            headers: HeaderMap::new(),
            identity: None,
            compresses: false,
            timeout: Duration::from_secs(10),
            resource: Vec::new(),
            joins_traces: true,
            is_parent_based: true,
            queue_spans_max: 2048,
            batch_spans_max: 512,
            batch_delay_max: Duration::from_secs(5),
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
    /// Returns true if the limit of connections applies even if they do not fit into the memory.
    pub(crate) fn has_explicit_connections_max(&self) -> bool {
        self.is_connections_max_given || self.connections_max != CONNECTIONS_MAX_DEFAULT
    }
}

impl From<Config> for Settings {
    fn from(config: Config) -> Settings {
        Settings {
            config,
            wal_dir: None,
            first_start_errors: Vec::new(),
            listen_client_http_urls: Vec::new(),
            streams_max: None,
            is_connections_max_given: false,
            skips_syncs: false,
            skips_quorum_check: false,
            is_named_etcd: false,
            tls: TlsPolicies::default(),
            integrity: IntegrityConfig::default(),
            backup: None,
            follow: None,
            oidc: None,
            trace_options: TraceOptions::default(),
            root_password: None,
            quorum_wait: Duration::ZERO,
            serves_hooks: false,
            publishes_prefixes: false,
            compacts_before_full: None,
            repairing_from: None,
            upgrade_hold: Duration::from_secs(24 * 3600),
        }
    }
}

impl Deref for Settings {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.config
    }
}

impl DerefMut for Settings {
    fn deref_mut(&mut self) -> &mut Config {
        &mut self.config
    }
}
