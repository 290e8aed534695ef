//! Settings for connections: TLS, allowed origins and host names. Inconsistent flags are rejected before any
//! file or port is opened.

use std::time::Duration;

use crate::cli::flags::{ClusterState, PEER_URL_DEFAULT};
use crate::config::{Allowed, ConsoleConfig, FirstStart, ListenUrl, PeerConfig, TlsFiles, TlsVersion, Transport};

use crate::input::{lowercase_scheme, parse_bool};

use super::{FlagError, at_least, invalid};
use crate::cli::{
    flags::{ConsoleMode, ServeFlags, TlsMinVersion},
    urls,
};

/// Maximum number of origins or host names in one flag.
const ALLOWED_MAX: usize = 1024;

/// Validates the flags for client connections against the configured listeners.
pub(super) fn transport(
    flags: &ServeFlags,
    clients: &[ListenUrl],
    metrics: &[ListenUrl],
) -> Result<Transport, FlagError> {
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
    // As in etcd, an empty list stands for the default.
    let cors = flags.cors.as_deref().filter(|origins| !origins.trim().is_empty());
    // Browsers send the scheme and the host of an origin in lower case.
    let cors = cors.map(|origins| allowed("cors", &origins.to_ascii_lowercase(), check_origin)).transpose()?;
    Ok(Transport {
        tls,
        cors: cors.clone().unwrap_or(Allowed::Any),
        plain_cors: cors.unwrap_or_else(|| Allowed::Only(Vec::new())),
        hosts: allowed("host-whitelist", &flags.host_whitelist, check_host)?,
        gateway: flags.enable_grpc_gateway,
        plain_http: flags.plain_http,
        console: (flags.console != ConsoleMode::Off).then(|| ConsoleConfig {
            is_read_only: flags.console == ConsoleMode::Readonly,
            title: flags.console_title.clone().unwrap_or_default(),
        }),
        strict_json: flags.strict_json,
        ping_interval: at_least("client-ping-interval", flags.client_ping_interval, Duration::from_millis(100))?,
        stall_timeout: stall_timeout(flags)?,
    })
}

fn stall_timeout(flags: &ServeFlags) -> Result<Duration, FlagError> {
    const FLAG: &str = "client-stall-timeout";
    let timeout = at_least(FLAG, flags.client_stall_timeout, Duration::from_secs(1))?;
    let interval = flags.client_ping_interval;
    if timeout < interval {
        return invalid(FLAG, format!("{timeout:?} is less than --client-ping-interval {interval:?}"));
    }
    Ok(timeout)
}

fn tls_files(flags: &ServeFlags) -> Result<Option<TlsFiles>, FlagError> {
    if flags.client_cert_auth && flags.trusted_ca_file.is_none() {
        return invalid("client-cert-auth", "needs --trusted-ca-file with the CAs of the clients");
    }
    match (&flags.cert_file, &flags.key_file) {
        (Some(cert), Some(key)) => Ok(Some(TlsFiles {
            cert: cert.clone(),
            key: key.clone(),
            trusted_ca: flags.trusted_ca_file.clone(),
            min_version: min_version(flags),
        })),
        (Some(_), None) => invalid("cert-file", "needs --key-file"),
        (None, Some(_)) => invalid("key-file", "needs --cert-file"),
        (None, None) if flags.trusted_ca_file.is_some() => {
            invalid("trusted-ca-file", "needs --cert-file and --key-file")
        }
        (None, None) => Ok(None),
    }
}

fn min_version(flags: &ServeFlags) -> TlsVersion {
    match flags.tls_min_version {
        TlsMinVersion::Tls12 => TlsVersion::Tls12,
        TlsMinVersion::Tls13 => TlsVersion::Tls13,
    }
}

/// Validates the flags for the connections between members.
pub(super) fn peers(flags: &ServeFlags) -> Result<PeerConfig, FlagError> {
    let list = |text: &Option<String>| -> Vec<String> {
        text.iter()
            .flat_map(|text| text.split(','))
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .map(Into::into)
            .collect()
    };
    let (allowed_names, allowed_hosts) = (list(&flags.peer_cert_allowed_cn), list(&flags.peer_cert_allowed_hostname));
    let trusted_ca = flags.peer_trusted_ca_file.clone();
    for (flag, is_set) in [
        ("peer-client-cert-auth", flags.peer_client_cert_auth),
        ("peer-cert-allowed-cn", !allowed_names.is_empty()),
        ("peer-cert-allowed-hostname", !allowed_hosts.is_empty()),
    ] {
        if is_set && trusted_ca.is_none() {
            return invalid(flag, "needs --peer-trusted-ca-file with the CAs of the members");
        }
    }
    let tls = match (flags.peer_cert_file.clone(), flags.peer_key_file.clone()) {
        (Some(cert), Some(key)) => Some(TlsFiles { cert, key, trusted_ca, min_version: min_version(flags) }),
        (Some(_), None) => return invalid("peer-cert-file", "needs --peer-key-file"),
        (None, Some(_)) => return invalid("peer-key-file", "needs --peer-cert-file"),
        (None, None) if trusted_ca.is_some() => {
            return invalid("peer-trusted-ca-file", "needs --peer-cert-file and --peer-key-file");
        }
        (None, None) => None,
    };
    let listen_urls =
        urls::listen_urls(&flags.listen_peer_urls).or_else(|problem| invalid("listen-peer-urls", problem))?;
    Ok(PeerConfig {
        listen_urls,
        tls,
        allowed_names,
        allowed_hosts,
        first_start: match flags.initial_cluster_state {
            ClusterState::Auto => FirstStart::CreateOrJoin,
            ClusterState::New => FirstStart::Create,
            ClusterState::Existing => FirstStart::Join,
        },
        has_advertised_urls: lowercase_scheme(&flags.initial_advertise_peer_urls) != PEER_URL_DEFAULT,
        rejoin: flags.rejoin,
        force_new_cluster: forces_new_cluster(flags),
        learners_max: super::within("max-learners", flags.max_learners, 0..=7)?,
    })
}

/// Returns true if `--force-new-cluster` applies to this member.
///
/// A value such as `1` or `y` can be a boolean or the name of a member. It counts as a name wherever that is
/// plausible, because a cluster splits if several members remove each other.
fn forces_new_cluster(flags: &ServeFlags) -> bool {
    let value = flags.force_new_cluster.trim();
    let mut members = flags.initial_cluster.iter().flat_map(|members| members.split(','));
    let is_listed = members.any(|member| member.trim().split_once('=').is_some_and(|(name, _)| name == value));
    let is_name = is_listed || value == flags.name || value.len() == 1 && flags.name.len() == 1;
    match parse_bool(value) {
        Ok(is_forced) if !is_name || matches!(value, "true" | "false") => is_forced,
        _ => value == flags.name,
    }
}

/// Parses a comma-separated list. An empty list allows every value, like `*`.
fn allowed(flag: &'static str, text: &str, check: fn(&str) -> Result<(), String>) -> Result<Allowed, FlagError> {
    let entries: Vec<&str> = text.split(',').map(str::trim).filter(|entry| !entry.is_empty()).collect();
    if entries.is_empty() || entries.contains(&"*") {
        return Ok(Allowed::Any);
    }
    if entries.len() > ALLOWED_MAX {
        return invalid(flag, format!("at most {ALLOWED_MAX} entries are allowed"));
    }
    for entry in &entries {
        check(entry).or_else(|problem| invalid(flag, problem))?;
    }
    Ok(Allowed::Only(entries.into_iter().map(str::to_owned).collect()))
}

fn check_origin(origin: &str) -> Result<(), String> {
    let host = origin.split_once("://").filter(|(scheme, _)| matches!(*scheme, "http" | "https")).map(|(_, host)| host);
    match host {
        Some(host) if !host.is_empty() && !host.contains(['/', '?', '#', '@']) && is_plain(host) => Ok(()),
        _ => Err(format!("{origin}: expected an origin such as https://console.example, or *")),
    }
}

fn check_host(host: &str) -> Result<(), String> {
    if host.contains(['/', '?', '#', '@']) || !is_plain(host) {
        return Err(format!("{host}: expected a name or an address without a port, or *"));
    }
    Ok(())
}

/// Returns true if the text can be used in a header.
fn is_plain(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic())
}
