//! Flags for following a live etcd.

use std::path::PathBuf;

use clap::{ArgAction, Args};

use crate::base::input::parse_bool;

/// Text that `config print` shows instead of a password.
pub(super) const HIDDEN_PASSWORD: &str = "(hidden)";

/// Flags for following a live etcd.
#[derive(Args, Clone, Debug)]
pub(crate) struct FollowFlags<const LAZY: bool = true> {
    /// Serve a live copy of the etcd with these client URLs, separated by commas, until `revgate migrate finish`. Needs
    /// an empty store, and the same flag on all members.
    #[arg(long, value_name = "URLS")]
    pub(super) follow: Option<String>,

    /// Refuse writes, renewals of leases, locks and compactions while following, instead of sending them to etcd.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = false, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) follow_read_only: bool,

    /// PEM file with the CA certificates that verify etcd's certificate. Default: the CAs of the system.
    #[arg(long, value_name = "FILE")]
    pub(super) follow_cacert: Option<PathBuf>,

    /// PEM file with a client certificate for etcd.
    #[arg(long, value_name = "FILE")]
    pub(super) follow_cert: Option<PathBuf>,

    /// PEM file with the private key of --follow-cert.
    #[arg(long, value_name = "FILE")]
    pub(super) follow_key: Option<PathBuf>,

    /// User of etcd with the role root, if etcd has authentication enabled.
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    pub(super) follow_user: Option<String>,

    /// Password of --follow-user. Prefer REVGATE_FOLLOW_PASSWORD: other users of the machine can read a command line.
    #[arg(long, value_name = "PASSWORD")]
    pub(super) follow_password: Option<String>,
}
