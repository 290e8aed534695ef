//! Settings for connections: TLS, allowed origins and host names. Inconsistent flags are rejected before any
//! file or port is opened.

use std::time::Duration;

use crate::{
    base::config::{Allowed, ConsoleConfig, FirstStart, ListenUrl, PeerConfig, TlsPolicy, Transport},
    server::flags::serve::{ClusterState, PEER_URL_DEFAULT},
};

use crate::base::input::parse_bool;

use super::{FlagError, at_least, invalid, tls};
use crate::server::flags::{
    flag_values::items,
    serve::{ConsoleMode, ServeFlags},
    urls,
};

/// Maximum number of origins or host names in one flag.
const ALLOWED_MAX: usize = 1024;

/// Validates the flags for client connections against the configured listeners.
pub(super) fn transport(
    flags: &ServeFlags,
    clients: &[ListenUrl],
    metrics: &[ListenUrl],
    tls_policy: TlsPolicy,
) -> Result<Transport, FlagError> {
    let tls = tls::client_files(flags, clients, metrics)?;
    // As in etcd, an empty list stands for the default.
    let cors = flags.cors.as_deref().filter(|origins| !origins.trim_matches([' ', ',']).is_empty());
    // Browsers send the scheme and the host of an origin in lower case.
    let cors = allowed("cors", &cors.unwrap_or_default().to_ascii_lowercase(), check_origin)?;
    Ok(Transport {
        tls,
        tls_policy,
        allows_anonymous: flags.allow_anonymous,
        cors,
        hosts: allowed("host-whitelist", flags.host_whitelist.as_deref().unwrap_or_default(), check_host)?,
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
    const STALL_FLAG: &str = "client-stall-timeout";
    let timeout = at_least(STALL_FLAG, flags.client_stall_timeout, Duration::from_secs(1))?;
    let interval = flags.client_ping_interval;
    if timeout < interval {
        return invalid(STALL_FLAG, format!("{timeout:?} is less than --client-ping-interval {interval:?}"));
    }
    Ok(timeout)
}

/// Validates the flags for the connections between members.
pub(super) fn peers(flags: &ServeFlags, tls_policy: TlsPolicy) -> Result<PeerConfig, FlagError> {
    let listen_urls =
        urls::listen_urls(&flags.listen_peer_urls).or_else(|problem| invalid("listen-peer-urls", problem))?;
    Ok(PeerConfig {
        listen_urls,
        first_start: match flags.initial_cluster_state {
            ClusterState::Auto => FirstStart::CreateOrJoin,
            ClusterState::New => FirstStart::Create,
            ClusterState::Existing => FirstStart::Join,
        },
        has_advertised_urls: urls::url_list(&flags.initial_advertise_peer_urls)
            .is_ok_and(|urls| urls != [PEER_URL_DEFAULT]),
        allows_anonymous: flags.allow_anonymous_peers,
        rejoin: flags.rejoin,
        force_new_cluster: forces_new_cluster(flags),
        learners_max: super::within("max-learners", flags.max_learners, 0..=7)?,
        tls: tls::peer_files(flags)?,
        tls_policy,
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
        Err(_) if !is_name && !value.is_empty() => {
            tracing::warn!(
                value,
                "--force-new-cluster has no effect: its value is no boolean, and names no listed member"
            );
            false
        }
        _ => value == flags.name,
    }
}

/// Parses a comma-separated list. An empty list stands for the default.
fn allowed(flag: &'static str, text: &str, check: fn(&str) -> Result<(), String>) -> Result<Allowed, FlagError> {
    let entries: Vec<&str> = items(text).collect();
    if entries.is_empty() && text.contains(',') {
        return invalid(flag, "has commas but no entry: list the allowed values, or write * to allow all");
    }
    if entries.is_empty() {
        return Ok(Allowed::Local);
    }
    if entries.contains(&"*") {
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
