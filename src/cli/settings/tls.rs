//! Settings for TLS. Inconsistent flags are rejected before any file or port is opened.

use super::{FlagError, invalid};
use crate::{
    cli::{flags::ServeFlags, tls_flags::TlsMinVersion},
    config::{ListenUrl, PeerConfig, TlsFiles, TlsPolicies, TlsVersion},
};

/// Returns the rules for TLS that [`TlsFiles`] has no field for.
pub(super) fn policies(_flags: &ServeFlags) -> Result<TlsPolicies, FlagError> {
    Ok(TlsPolicies::default())
}

/// Returns the certificate files for clients, and checks them against the listeners for clients and for metrics.
pub(super) fn client_files(
    flags: &ServeFlags,
    clients: &[ListenUrl],
    metrics: &[ListenUrl],
) -> Result<Option<TlsFiles>, FlagError> {
    let tls = tls_files(flags)?;
    for (flag, listeners) in [("listen-client-urls", clients), ("listen-metrics-urls", metrics)] {
        match (&tls, listeners.iter().find(|listener| listener.is_tls())) {
            (None, Some(listener)) => {
                return invalid(flag, format!("{}: https needs --cert-file and --key-file", listener.url));
            }
            (Some(_), None) if flag == "listen-client-urls" => {
                tracing::warn!("the TLS certificate is not used for clients: --listen-client-urls has no https URL");
            }
            _ => {}
        }
    }
    Ok(tls)
}

fn tls_files(flags: &ServeFlags) -> Result<Option<TlsFiles>, FlagError> {
    if flags.tls.client_cert_auth && flags.tls.trusted_ca_file.is_none() {
        return invalid("client-cert-auth", "needs --trusted-ca-file with the CAs of the clients");
    }
    match (&flags.tls.cert_file, &flags.tls.key_file) {
        (Some(cert), Some(key)) => Ok(Some(TlsFiles {
            cert: cert.clone(),
            key: key.clone(),
            trusted_ca: flags.tls.trusted_ca_file.clone(),
            min_version: min_version(flags),
        })),
        (Some(_), None) => invalid("cert-file", "needs --key-file"),
        (None, Some(_)) => invalid("key-file", "needs --cert-file"),
        (None, None) if flags.tls.trusted_ca_file.is_some() => {
            invalid("trusted-ca-file", "needs --cert-file and --key-file")
        }
        (None, None) => Ok(None),
    }
}

fn min_version(flags: &ServeFlags) -> TlsVersion {
    match flags.tls.tls_min_version {
        TlsMinVersion::Tls12 => TlsVersion::Tls12,
        TlsMinVersion::Tls13 => TlsVersion::Tls13,
    }
}

/// Returns the default settings for peers with those for TLS filled in.
pub(super) fn peer_config(flags: &ServeFlags) -> Result<PeerConfig, FlagError> {
    let list = |text: &Option<String>| -> Vec<String> {
        text.iter()
            .flat_map(|text| text.split(','))
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .map(Into::into)
            .collect()
    };
    let (allowed_names, allowed_hosts) =
        (list(&flags.peer_tls.peer_cert_allowed_cn), list(&flags.peer_tls.peer_cert_allowed_hostname));
    let trusted_ca = flags.peer_tls.peer_trusted_ca_file.clone();
    for (flag, is_set) in [
        ("peer-client-cert-auth", flags.peer_tls.peer_client_cert_auth),
        ("peer-cert-allowed-cn", !allowed_names.is_empty()),
        ("peer-cert-allowed-hostname", !allowed_hosts.is_empty()),
    ] {
        if is_set && trusted_ca.is_none() {
            return invalid(flag, "needs --peer-trusted-ca-file with the CAs of the members");
        }
    }
    let tls = match (flags.peer_tls.peer_cert_file.clone(), flags.peer_tls.peer_key_file.clone()) {
        (Some(cert), Some(key)) => Some(TlsFiles { cert, key, trusted_ca, min_version: min_version(flags) }),
        (Some(_), None) => return invalid("peer-cert-file", "needs --peer-key-file"),
        (None, Some(_)) => return invalid("peer-key-file", "needs --peer-cert-file"),
        (None, None) if trusted_ca.is_some() => {
            return invalid("peer-trusted-ca-file", "needs --peer-cert-file and --peer-key-file");
        }
        (None, None) => None,
    };
    Ok(PeerConfig { tls, allowed_names, allowed_hosts, ..PeerConfig::default() })
}
