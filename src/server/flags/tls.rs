//! Flags of `revgate serve` for TLS. They have the names of etcd's flags.

use std::path::PathBuf;

use clap::{ArgAction, Args, ValueEnum};

use crate::base::input::parse_bool;

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum TlsVersionName {
    #[value(name = "TLS1.2")]
    Tls12,
    #[value(name = "TLS1.3")]
    Tls13,
}

// Flags for the connections of clients. A doc comment would replace the description of the command.
#[derive(Args, Clone, Debug)]
pub(crate) struct TlsFlags<const LAZY: bool = true> {
    /// PEM file with the certificate for https URLs, followed by its chain. Reloaded when it changes.
    #[arg(long, value_name = "FILE")]
    pub(crate) cert_file: Option<PathBuf>,

    /// PEM file with the certificate's private key.
    #[arg(long, value_name = "FILE")]
    pub(super) key_file: Option<PathBuf>,

    /// PEM file with the authorities of client certificates. If set, clients need a certificate on https URLs. Its
    /// common name is the user name.
    #[arg(long, value_name = "FILE")]
    pub(super) trusted_ca_file: Option<PathBuf>,

    /// Require client certificates on https URLs, which --trusted-ca-file implies. If set to false, the common name of
    /// a certificate is not a login.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) client_cert_auth: Option<bool>,

    /// File with revoked client certificates (CRL in PEM or DER). Reloaded when it changes.
    #[arg(long, value_name = "FILE")]
    pub(super) client_crl_file: Option<PathBuf>,

    /// Accept only clients whose certificate has one of these common names, separated by commas.
    #[arg(long, value_name = "NAMES")]
    pub(super) client_cert_allowed_cn: Option<String>,

    /// Accept only clients whose certificate is valid for one of these hosts, separated by commas.
    #[arg(long, value_name = "HOSTS")]
    pub(super) client_cert_allowed_hostname: Option<String>,

    /// Without --cert-file, create a self-signed certificate for https URLs in the data dir.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = false, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) auto_tls: bool,

    /// Validity of the certificates of --auto-tls and --peer-auto-tls, in years.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(super) self_signed_cert_validity: u64,

    /// Allowed cipher suites of TLS 1.2 for clients and peers, with Go's names, separated by commas.
    #[arg(long, value_name = "NAMES")]
    pub(super) cipher_suites: Option<String>,

    /// Lowest accepted TLS version.
    #[arg(long, value_name = "VERSION", value_enum, ignore_case = true, default_value_t = TlsVersionName::Tls12)]
    pub(super) tls_min_version: TlsVersionName,

    /// Highest accepted TLS version.
    #[arg(long, value_name = "VERSION", value_enum, ignore_case = true, default_value_t = TlsVersionName::Tls13)]
    pub(super) tls_max_version: TlsVersionName,
}

// Flags for the connections between members.
#[derive(Args, Clone, Debug)]
pub(crate) struct PeerTlsFlags<const LAZY: bool = true> {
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

    /// If set to false, the certificate of a peer must name the address that the peer connects from.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) peer_skip_client_san_verification: Option<bool>,

    /// File with revoked certificates of members (CRL in PEM or DER). Reloaded when it changes.
    #[arg(long, value_name = "FILE")]
    pub(super) peer_crl_file: Option<PathBuf>,

    /// Certificate for connections to peers, in place of --peer-cert-file (PEM).
    #[arg(long, value_name = "FILE")]
    pub(super) peer_client_cert_file: Option<PathBuf>,

    /// Private key of --peer-client-cert-file (PEM).
    #[arg(long, value_name = "FILE")]
    pub(super) peer_client_key_file: Option<PathBuf>,

    /// Without --peer-cert-file, create a self-signed certificate. This encrypts, but does not authenticate peers.
    #[arg(
        long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        default_value_t = false, default_missing_value = "true", value_parser = parse_bool
    )]
    pub(super) peer_auto_tls: bool,
}
