//! Flags of `revgate serve` for TLS. They have the names of etcd's flags.

use std::path::PathBuf;

use clap::{ArgAction, Args, ValueEnum};

use crate::input::parse_bool;

/// Lowest TLS version that the server accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum TlsMinVersion {
    /// TLS 1.2 and newer.
    #[value(name = "TLS1.2")]
    Tls12,
    /// TLS 1.3 only.
    #[value(name = "TLS1.3")]
    Tls13,
}

// Flags for the connections of clients. A doc comment would replace the description of the command.
#[derive(Args, Clone, Debug)]
pub(super) struct TlsFlags {
    /// PEM file with the certificate for https URLs, followed by its chain. Reloaded when it changes.
    #[arg(long, value_name = "FILE")]
    pub(super) cert_file: Option<PathBuf>,

    /// PEM file with the certificate's private key.
    #[arg(long, value_name = "FILE")]
    pub(super) key_file: Option<PathBuf>,

    /// PEM file with the authorities of client certificates. If set, clients need a certificate on https URLs. Its
    /// common name is the user name.
    #[arg(long, value_name = "FILE")]
    pub(super) trusted_ca_file: Option<PathBuf>,

    /// Require client certificates on https URLs. Needs --trusted-ca-file, which already implies it.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = false, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) client_cert_auth: bool,

    /// Lowest accepted TLS version.
    #[arg(long, value_name = "VERSION", value_enum, ignore_case = true, default_value_t = TlsMinVersion::Tls12)]
    pub(super) tls_min_version: TlsMinVersion,
}

// Flags for the connections between members.
#[derive(Args, Clone, Debug)]
pub(super) struct PeerTlsFlags {
    /// Certificate for connections from and to peers (PEM). Reloaded when the file changes.
    #[arg(long, value_name = "FILE")]
    pub(super) peer_cert_file: Option<PathBuf>,

    /// Private key of --peer-cert-file (PEM).
    #[arg(long, value_name = "FILE")]
    pub(super) peer_key_file: Option<PathBuf>,

    /// CAs that sign the certificates of the members (PEM).
    #[arg(long, value_name = "FILE")]
    pub(super) peer_trusted_ca_file: Option<PathBuf>,

    /// Require a certificate from each peer. Implied by --peer-trusted-ca-file.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = false, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) peer_client_cert_auth: bool,

    /// Accept only peers whose certificate has one of these common names, separated by commas.
    #[arg(long, value_name = "NAMES")]
    pub(super) peer_cert_allowed_cn: Option<String>,

    /// Accept only peers whose certificate is valid for one of these hosts, separated by commas.
    #[arg(long, value_name = "HOSTS")]
    pub(super) peer_cert_allowed_hostname: Option<String>,
}
