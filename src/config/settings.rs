//! The complete settings of a member: a [`Config`], and the settings that it cannot hold.
//!
//! Programs build a `Config` field by field, so a new field would break them. New settings go into [`Settings`], whose
//! fields are private.

use std::{
    ops::{Deref, DerefMut},
    path::PathBuf,
};

use super::{Config, ListenUrl, TlsPolicies};

/// All settings of a member. Dereferences to its [`Config`].
///
/// [`Settings::from_flags`] accepts every flag of `revgate serve`. A conversion from a `Config` uses the defaults of the
/// flags that `Config` has no field for.
#[derive(Clone, Debug)]
pub struct Settings {
    pub(crate) config: Config,
    pub(crate) extended: ExtendedConfig,
}

/// Settings that [`Config`] has no field for. The default is the behavior without their flags.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExtendedConfig {
    /// Directory of the log, if it is not inside the data dir.
    pub(crate) wal_dir: Option<PathBuf>,
    /// Reasons why the flags do not allow a first start, each with its flag. A member with data ignores them.
    pub(crate) first_start_errors: Vec<String>,
    /// Listeners for HTTP. If there are any, the other listeners for clients serve only gRPC.
    pub(crate) listen_client_http_urls: Vec<ListenUrl>,
    /// Maximum number of open streams on one HTTP/2 connection of a client.
    pub(crate) streams_max: Option<u32>,
    /// True if no file is synced.
    pub(crate) skips_syncs: bool,
    /// True if operators may remove a member even if the cluster then lacks a quorum.
    pub(crate) skips_quorum_check: bool,
    /// True if the program was started under the name `etcd`.
    pub(crate) is_named_etcd: bool,
    /// Rules for TLS, in addition to the certificate files.
    pub(crate) tls: TlsPolicies,
}

impl From<Config> for Settings {
    fn from(config: Config) -> Settings {
        Settings { config, extended: ExtendedConfig::default() }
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
