//! The flags of a member, their sources, and their conversion to settings.
//!
//! Flags that also exist in etcd have the same names as there. Each flag can also be set with an environment variable
//! `REVGATE_<FLAG>` or `ETCD_<FLAG>`, or a key in the configuration file.

pub(crate) mod auth_token;
mod backup;
pub(crate) mod embedding;
pub(crate) mod etcd_flags;
pub(crate) mod flag_values;
mod follow;
mod oidc;
pub(crate) mod serve;
pub(crate) mod settings;
pub(crate) mod sources;
pub(crate) mod tls;
pub(crate) mod urls;
