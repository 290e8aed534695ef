//! Settings for TLS. Inconsistent flags are rejected before any file or port is opened.

mod cipher_suites;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use super::{FlagError, invalid, within};
use crate::{
    base::config::{ListenUrl, Settings, TlsFiles, TlsPolicy, TlsVersion},
    server::flags::{flag_values, serve::ServeFlags, tls::TlsVersionName},
};

/// Longest validity of a self-signed certificate, in years. Dates in certificates end with the year 9999.
const SELF_SIGNED_YEARS_MAX: u64 = 5_000;

/// Returns the rules for the connections of clients, and for those of peers.
pub(super) fn policies(flags: &ServeFlags) -> Result<(TlsPolicy, TlsPolicy), FlagError> {
    let (clients, peers) = (&flags.tls, &flags.peer_tls);
    let shared = protocols(flags)?;
    let years = within("self-signed-cert-validity", clients.self_signed_cert_validity, 0..=SELF_SIGNED_YEARS_MAX)?;
    for (prefix, is_overridden) in [
        ("", clients.auto_tls && clients.cert_file.is_some()),
        ("peer-", peers.peer_auto_tls && peers.peer_cert_file.is_some()),
    ] {
        if is_overridden {
            tracing::warn!("--{prefix}auto-tls creates no certificate, because --{prefix}cert-file is set");
        }
    }
    let years = |is_auto: bool, cert: &Option<PathBuf>| (is_auto && cert.is_none()).then_some(years.max(1) as u16);
    let for_clients = TlsPolicy {
        crl: clients.client_crl_file.clone(),
        allowed_names: list("client-cert-allowed-cn", &clients.client_cert_allowed_cn)?,
        allowed_hosts: list("client-cert-allowed-hostname", &clients.client_cert_allowed_hostname)?,
        self_signed_years: years(clients.auto_tls, &clients.cert_file),
        ignores_common_name: clients.trusted_ca_file.is_some() && clients.client_cert_auth == Some(false),
        ..shared.clone()
    };
    let for_peers = TlsPolicy {
        crl: peers.peer_crl_file.clone(),
        allowed_names: list("peer-cert-allowed-cn", &peers.peer_cert_allowed_cn)?,
        allowed_hosts: list("peer-cert-allowed-hostname", &peers.peer_cert_allowed_hostname)?,
        dial_identity: pair(
            ("peer-client-cert-file", &peers.peer_client_cert_file),
            ("peer-client-key-file", &peers.peer_client_key_file),
        )?,
        self_signed_years: years(peers.peer_auto_tls, &peers.peer_cert_file),
        checks_source_address: peers.peer_trusted_ca_file.is_some()
            && peers.peer_skip_client_san_verification == Some(false),
        ..shared
    };
    Ok((for_clients, for_peers))
}

/// Returns a policy with the allowed versions and cipher suites.
fn protocols(flags: &ServeFlags) -> Result<TlsPolicy, FlagError> {
    let excludes_tls13 = flags.tls.tls_max_version == TlsVersionName::Tls12;
    let suites = items(&flags.tls.cipher_suites);
    if min_version(flags) == TlsVersion::Tls13 {
        if excludes_tls13 {
            return invalid("tls-max-version", "TLS1.2 is lower than --tls-min-version TLS1.3");
        }
        if !suites.is_empty() {
            return invalid(
                "cipher-suites",
                "applies only to TLS 1.2, which --tls-min-version excludes: remove one of them",
            );
        }
    }
    let tls12_suites = (!suites.is_empty()).then(|| cipher_suites::parse(&suites, !excludes_tls13)).transpose();
    let tls12_suites = tls12_suites.or_else(|problem| invalid("cipher-suites", problem))?;
    Ok(TlsPolicy { tls12_suites, excludes_tls13, ..TlsPolicy::default() })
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

/// Fails if a flag restricts clients or peers, although no listener asks them for a certificate.
pub(super) fn check_restrictions_apply(flags: &ServeFlags, settings: &Settings) -> Result<(), FlagError> {
    let (clients, has_tls) = (&flags.tls, |listeners: &[ListenUrl]| listeners.iter().any(ListenUrl::is_tls));
    // The CA may be meant for the listeners for metrics.
    let is_for_metrics = has_tls(&settings.listen_metrics_urls) && clients.client_cert_auth != Some(true);
    if clients.trusted_ca_file.is_some() && !settings.requires_client_certificates() && !is_for_metrics {
        let flag = first_set(client_restrictions(flags)).unwrap_or("trusted-ca-file");
        return invalid(flag, "has no effect, because --listen-client-urls has no https URL: correct the URL");
    }
    match first_set(peer_restrictions(flags)) {
        Some(flag) if !has_tls(&settings.peers.listen_urls) && !settings.peers.allows_anonymous => invalid(
            flag,
            "keeps no peer out, because --listen-peer-urls has no https URL: correct the URL; during a move to https, \
             set REVGATE_ALLOW_ANONYMOUS_PEERS=true or --allow-anonymous-peers",
        ),
        _ => Ok(()),
    }
}

/// Returns the flags that restrict the certificates of clients, each with true if it is set.
fn client_restrictions(flags: &ServeFlags) -> [(&'static str, bool); 4] {
    let tls = &flags.tls;
    [
        ("client-cert-auth", tls.client_cert_auth == Some(true)),
        ("client-crl-file", tls.client_crl_file.is_some()),
        ("client-cert-allowed-cn", !items(&tls.client_cert_allowed_cn).is_empty()),
        ("client-cert-allowed-hostname", !items(&tls.client_cert_allowed_hostname).is_empty()),
    ]
}

/// Like [`client_restrictions`], for peers.
fn peer_restrictions(flags: &ServeFlags) -> [(&'static str, bool); 4] {
    let peers = &flags.peer_tls;
    [
        ("peer-client-cert-auth", peers.peer_client_cert_auth),
        ("peer-crl-file", peers.peer_crl_file.is_some()),
        ("peer-cert-allowed-cn", !items(&peers.peer_cert_allowed_cn).is_empty()),
        ("peer-cert-allowed-hostname", !items(&peers.peer_cert_allowed_hostname).is_empty()),
    ]
}

fn first_set(flags: [(&'static str, bool); 4]) -> Option<&'static str> {
    flags.into_iter().find_map(|(flag, is_set)| is_set.then_some(flag))
}

fn tls_files(flags: &ServeFlags) -> Result<Option<TlsFiles>, FlagError> {
    let tls = &flags.tls;
    check_authority(client_restrictions(flags), ("trusted-ca-file", &tls.trusted_ca_file), "clients")?;
    let given = pair(("cert-file", &tls.cert_file), ("key-file", &tls.key_file))?;
    let identity = given.or_else(|| tls.auto_tls.then(|| self_signed(flags, "client")));
    if identity.is_none() && tls.trusted_ca_file.is_some() {
        return invalid("trusted-ca-file", "needs --cert-file and --key-file");
    }
    let trusted_ca = tls.trusted_ca_file.clone();
    Ok(identity.map(|(cert, key)| TlsFiles { cert, key, trusted_ca, min_version: min_version(flags) }))
}

/// Fails if one of the flags is set, although there is no file with the CAs of the `owners` of certificates.
fn check_authority(
    flags: [(&'static str, bool); 4],
    (ca_flag, ca_file): (&str, &Option<PathBuf>),
    owners: &str,
) -> Result<(), FlagError> {
    let Some(flag) = first_set(flags).filter(|_| ca_file.is_none()) else { return Ok(()) };
    invalid(flag, format!("needs --{ca_flag} with the CAs of the {owners}: add that flag, or remove this one"))
}

fn min_version(flags: &ServeFlags) -> TlsVersion {
    match flags.tls.tls_min_version {
        TlsVersionName::Tls12 => TlsVersion::Tls12,
        TlsVersionName::Tls13 => TlsVersion::Tls13,
    }
}

/// Returns the default settings for peers with those for TLS filled in.
pub(super) fn peer_files(flags: &ServeFlags) -> Result<Option<TlsFiles>, FlagError> {
    let peers = &flags.peer_tls;
    let trusted_ca = peers.peer_trusted_ca_file.clone();
    check_authority(peer_restrictions(flags), ("peer-trusted-ca-file", &trusted_ca), "members")?;
    let given = pair(("peer-cert-file", &peers.peer_cert_file), ("peer-key-file", &peers.peer_key_file))?;
    // --peer-auto-tls does not suffice: no CA signs its certificate, and it verifies no peer.
    for (flag, file) in [("peer-trusted-ca-file", &trusted_ca), ("peer-client-cert-file", &peers.peer_client_cert_file)]
    {
        if file.is_some() && given.is_none() {
            return invalid(
                flag,
                "needs --peer-cert-file and --peer-key-file, even with --peer-auto-tls: add them, or remove this flag",
            );
        }
    }
    let identity = given.or_else(|| peers.peer_auto_tls.then(|| self_signed(flags, "peer")));
    Ok(identity.map(|(cert, key)| TlsFiles { cert, key, trusted_ca, min_version: min_version(flags) }))
}

/// Returns the paths of a self-signed certificate and its key. They are the same as in etcd.
fn self_signed(flags: &ServeFlags, kind: &str) -> (PathBuf, PathBuf) {
    let dir = flags.data_dir.join("fixtures").join(kind);
    (dir.join("cert.pem"), dir.join("key.pem"))
}

/// Returns the files of a certificate and its key. Each argument is a flag with its value.
fn pair(
    (cert_flag, cert): (&'static str, &Option<PathBuf>),
    (key_flag, key): (&'static str, &Option<PathBuf>),
) -> Result<Option<(PathBuf, PathBuf)>, FlagError> {
    match (cert, key) {
        (Some(_), None) => invalid(cert_flag, format!("needs --{key_flag}")),
        (None, Some(_)) => invalid(key_flag, format!("needs --{cert_flag}")),
        _ => Ok(cert.clone().zip(key.clone())),
    }
}

fn items(text: &Option<String>) -> Vec<String> {
    flag_values::items(text.as_deref().unwrap_or_default()).map(Into::into).collect()
}

/// Returns a list of allowed names. A list of only commas comes from a template whose names are missing, and must not
/// allow everybody.
fn list(flag: &'static str, text: &Option<String>) -> Result<Vec<String>, FlagError> {
    let names = items(text);
    if names.is_empty() && text.as_ref().is_some_and(|text| text.contains(',')) {
        return invalid(flag, "has commas but no name: list the allowed names, or remove the flag to allow all");
    }
    Ok(names)
}
