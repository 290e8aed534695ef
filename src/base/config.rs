//! Settings of one member, with all defaults applied. Names of numbers contain the unit, such as `bytes` or `percent`.
//!
//! They come from flags, the environment and the configuration file. Settings that etcd has too use etcd's defaults,
//! except those for access.

mod exposure;
mod settings;
mod tls_policy;

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use thiserror::Error;

pub use self::settings::Settings;
pub(crate) use self::{
    exposure::{Visitor, is_loopback},
    settings::{BackupConfig, FollowConfig, IntegrityConfig, OidcConfig, RootPassword, TracingConfig},
    tls_policy::TlsPolicy,
};

/// The reason why [`Settings::from_flags`] failed. Its text names the flag, or the line of the configuration file.
#[derive(Clone, Debug, Error)]
#[error("{0}")]
pub struct InvalidFlags(pub(crate) String);

/// Automatic compaction of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AutoCompaction {
    /// Never.
    Off,
    /// Keep changes for this duration.
    Periodic(Duration),
    /// Keep this many revisions.
    Revision(i64),
}

/// Address that a listener binds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ListenAddress {
    /// IP address and port; port 0 lets the system choose one.
    Tcp(SocketAddr),
    /// Path of a Unix socket.
    Unix(PathBuf),
}

/// Address of a listener, and the URL it was configured with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListenUrl {
    /// Address to bind.
    pub(crate) address: ListenAddress,
    /// The URL as given, for logs and for the member list.
    pub(crate) url: String,
}

/// Kind of the tokens that users get after they log in with their password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AuthTokens {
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
pub(crate) struct JwtConfig {
    /// Signing method by its JWT name: RS256, ES384, HS512, EdDSA, …
    pub(crate) sign_method: String,
    /// Key that verifies tokens.
    pub(crate) public_key: Option<PathBuf>,
    /// Key that signs tokens. Without it, this member only verifies them.
    pub(crate) private_key: Option<PathBuf>,
    /// Lifetime of a token.
    pub(crate) ttl: Duration,
}

impl ListenUrl {
    /// Returns true if the listener uses TLS.
    pub(crate) fn is_tls(&self) -> bool {
        self.url.starts_with("https://") || self.url.starts_with("unixs://")
    }
}

/// Lowest TLS version that the server accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TlsVersion {
    /// TLS 1.2 and newer.
    #[default]
    Tls12,
    /// TLS 1.3 only.
    Tls13,
}

/// Certificate files of the listeners for clients or for peers. All files are PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TlsFiles {
    /// The member's certificate, followed by its chain.
    pub(crate) cert: PathBuf,
    /// Private key of the certificate.
    pub(crate) key: PathBuf,
    /// Authorities that sign client certificates. If set, every client needs a certificate.
    pub(crate) trusted_ca: Option<PathBuf>,
    /// Lowest TLS version that the server accepts.
    pub(crate) min_version: TlsVersion,
}

/// Peer URLs of the members of a new cluster, by name.
pub(crate) type InitialCluster = std::collections::BTreeMap<String, Vec<String>>;

/// Maximum number of voters in a cluster.
pub(crate) const VOTERS_MAX: usize = 9;

/// Behavior of a member with an empty data dir.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FirstStart {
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
pub(crate) struct PeerConfig {
    /// Addresses to listen on.
    pub(crate) listen_urls: Vec<ListenUrl>,
    /// Certificates for both incoming and outgoing connections.
    pub(crate) tls: Option<TlsFiles>,
    pub(crate) tls_policy: TlsPolicy,
    /// True if other machines may use the peer port without a certificate.
    pub(crate) allows_anonymous: bool,
    /// Behavior with an empty data dir.
    pub(crate) first_start: FirstStart,
    /// True if the peer URLs of this member are set to a value other than the default.
    pub(crate) has_advertised_urls: bool,
    /// True to join as a new member if this member was removed before this start.
    pub(crate) rejoin: bool,
    /// True to remove all other members at the start.
    pub(crate) force_new_cluster: bool,
    /// Maximum number of learners that are not promoted automatically.
    pub(crate) learners_max: usize,
}

/// List of allowed values: page origins (CORS), or host names of requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Allowed {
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
pub(crate) struct Transport {
    /// Certificates of the `https` and `unixs` listeners.
    pub(crate) tls: Option<TlsFiles>,
    pub(crate) tls_policy: TlsPolicy,
    /// True if other machines are served without a login or a certificate.
    pub(crate) allows_anonymous: bool,
    /// Origins whose web pages may use the API (CORS).
    pub(crate) cors: Allowed,
    /// Host names that are accepted in requests without TLS.
    pub(crate) hosts: Allowed,
    /// True if the JSON API is served; health checks and metrics always are.
    pub(crate) gateway: bool,
    /// True if the plain HTTP API is served.
    pub(crate) plain_http: bool,
    /// Settings of the web console; `None` turns it off. The console needs the JSON API and the plain HTTP API.
    pub(crate) console: Option<ConsoleConfig>,
    /// True if unknown fields in JSON requests are refused.
    pub(crate) strict_json: bool,
    /// Time between two pings on a connection with an open stream.
    pub(crate) ping_interval: Duration,
    /// Time after which a client is disconnected if it neither reads nor answers.
    pub(crate) stall_timeout: Duration,
}

/// Settings of the web console.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConsoleConfig {
    /// True if the console is read-only. The API still accepts writes.
    pub(crate) is_read_only: bool,
    /// Name of the environment, for the header and the browser tab. May be empty.
    pub(crate) title: String,
}

/// Selects the requests that are logged because they are slow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SlowRequestLog {
    /// Requests that take longer than this are logged; zero logs none.
    pub(crate) slow: Duration,
    /// True if the log line includes the beginning of the key.
    pub(crate) key_prefixes: bool,
}

impl Default for Transport {
    fn default() -> Transport {
        Transport {
            tls: None,
            tls_policy: TlsPolicy::default(),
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

/// Default lifetime of a simple token, as in etcd.
pub(crate) const AUTH_TOKEN_TTL_DEFAULT: Duration = Duration::from_secs(300);
/// Default quota in bytes, used for `--quota-backend-bytes 0`.
pub(crate) const QUOTA_DEFAULT_BYTES: i64 = 2 * 1024 * 1024 * 1024;
/// Default limit of client connections, if the memory holds that many.
pub(crate) const CONNECTIONS_MAX_DEFAULT: usize = 50_000;
