//! The flags of a member, their sources, and their conversion to settings.
//!
//! Flags that also exist in etcd have the same names as there. Each flag can also be set with an environment variable
//! `REVGATE_<FLAG>` or `ETCD_<FLAG>`, or a key in the configuration file.

pub(super) mod as_etcd;
pub(super) mod auth_token;
mod backup_flags;
pub(super) mod config_print;
pub(super) mod config_sources;
pub(super) mod embedding;
pub(super) mod etcd_flags;
pub(super) mod flag_values;
pub(super) mod flags;
mod follow_flags;
pub(super) mod logging;
pub(super) mod malformed_requests;
mod oidc_flags;
pub(super) mod settings;
pub(super) mod tls_flags;
pub(super) mod urls;
