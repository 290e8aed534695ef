//! Converts flags to a [`Settings`]. Invalid values fail with the name of the flag and the allowed values.

mod backup;
mod follow;
mod membership;
mod oidc;
#[cfg(test)]
mod tests;
mod tls;
pub(super) mod tracing;
mod transport;

use std::{ops::RangeInclusive, time::Duration};

use thiserror::Error;

use crate::base::config::{
    AUTH_TOKEN_TTL_DEFAULT, AutoCompaction, IntegrityConfig, ListenAddress, ListenUrl, QUOTA_DEFAULT_BYTES,
    RootPassword, Settings, SlowRequestLog,
};

use super::{
    auth_token,
    follow::HIDDEN_PASSWORD,
    serve::{
        BCRYPT_COST_DEFAULT, ClusterState, CompactionMode, LogLevel, MetricsDetail, NospaceDisarm,
        REQUEST_BYTES_DEFAULT, SNAPSHOT_COUNT_DEFAULT, ServeFlags,
    },
    urls,
};
use crate::{
    base::input::{parse_duration_in, text::without_line_break},
    server::has_data,
    store::auth::PASSWORD_BYTES_MAX,
};

const ELECTION_HEARTBEATS_MIN: u64 = 5;

/// An invalid flag.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("--{flag}: {problem}")]
pub(crate) struct FlagError {
    /// Name of the flag, without dashes.
    pub(crate) flag: &'static str,
    /// Description of the problem and of the allowed values.
    pub(crate) problem: String,
}

fn invalid<T>(flag: &'static str, problem: impl Into<String>) -> Result<T, FlagError> {
    Err(FlagError { flag, problem: problem.into() })
}

/// Validates the flags and their combination, and returns the settings.
pub(crate) fn config(flags: &ServeFlags) -> Result<Settings, FlagError> {
    let flag = |flag| move |problem| FlagError { flag, problem };
    check_name(&flags.name).map_err(flag("name"))?;
    check_elections(flags)?;
    let (initial_cluster, first_start_error) = membership::initial_cluster(flags)?;
    let advertise_client_urls = flags.advertise_client_urls.as_deref().map(urls::url_list).transpose();
    let listen_client_urls = urls::listen_urls(&flags.listen_client_urls).map_err(flag("listen-client-urls"))?;
    // As in etcd, an empty flag means that there are no such listeners.
    let metrics_urls = flags.listen_metrics_urls.as_deref().filter(|urls| !urls.trim_matches([' ', ',']).is_empty());
    let listen_metrics_urls = metrics_urls.map(urls::listen_urls).transpose().map_err(flag("listen-metrics-urls"))?;
    let listen_metrics_urls = listen_metrics_urls.unwrap_or_default();
    let listen_client_http_urls = http_urls(flags, &listen_client_urls)?;
    let client_urls = [&listen_client_urls[..], &listen_client_http_urls].concat();
    let simple_ttl_secs = or_default(flags.auth_token_ttl, AUTH_TOKEN_TTL_DEFAULT.as_secs());
    let simple_ttl_secs = within("auth-token-ttl", simple_ttl_secs, 1..=31_536_000)?;
    let (client_policy, peer_policy) = tls::policies(flags)?;
    let settings = Settings {
        name: flags.name.clone(),
        data_dir: flags.data_dir.clone(),
        transport: transport::transport(flags, &client_urls, &listen_metrics_urls, client_policy)?,
        listen_client_urls,
        listen_metrics_urls,
        advertise_client_urls: advertise_client_urls.map_err(flag("advertise-client-urls"))?.unwrap_or_default(),
        peers: transport::peers(flags, peer_policy)?,
        initial_cluster,
        initial_cluster_token: flags.initial_cluster_token.clone(),
        snapshot_count: within(
            "snapshot-count",
            or_default(flags.snapshot_count, SNAPSHOT_COUNT_DEFAULT),
            1..=1_000_000_000,
        )?,
        snapshot_catchup_entries: within(
            "snapshot-catchup-entries",
            flags.snapshot_catchup_entries,
            0..=1_000_000_000,
        )?,
        wals_max: if flags.max_wals == 0 { usize::MAX } else { flags.max_wals },
        wal_segment_bytes: within("wal-segment-bytes", flags.wal_segment_bytes, 65_536..=1_073_741_824)?,
        heartbeat_interval: Duration::from_millis(flags.heartbeat_interval),
        election_timeout: Duration::from_millis(flags.election_timeout),
        quota_backend_bytes: or_default(flags.quota_backend_bytes, QUOTA_DEFAULT_BYTES),
        nospace_low_water_percent: nospace_low_water(flags)?,
        backend_batch_interval: or_default(flags.backend_batch_interval, Duration::from_secs(1)),
        backend_batch_limit: or_default(flags.backend_batch_limit, 10_000),
        txn_ops_max: within("max-txn-ops", flags.max_txn_ops, 1..=1_000_000)?,
        request_bytes_max: within(
            "max-request-bytes",
            or_default(flags.max_request_bytes, REQUEST_BYTES_DEFAULT),
            1_024..=268_435_456,
        )?,
        connections_max: within("max-connections", flags.max_connections, 1..=1_000_000)?,
        extensive_metrics: flags.metrics == MetricsDetail::Extensive,
        auto_compaction: auto_compaction(flags)?,
        compaction_batch_limit: or_default(flags.compaction_batch_limit, 1_000),
        compaction_sleep_interval: or_default(flags.compaction_sleep_interval, Duration::from_millis(10)),
        compaction_reads_wait: flags.compaction_reads_wait,
        reclaim_free_percent: within("reclaim-free-percent", flags.reclaim_free_percent, 0..=99)?,
        reclaim_free_bytes: flags.reclaim_free_bytes,
        watch_progress_notify_interval: progress_notify(flags),
        warning_apply_duration: flags.warning_apply_duration,
        request_log: SlowRequestLog {
            slow: flags.warning_unary_request_duration,
            key_prefixes: flags.log_level == LogLevel::Debug,
        },
        tracing: tracing::tracing(flags)?,
        auth_tokens: auth_token::parse(&flags.auth_token, simple_ttl_secs).map_err(flag("auth-token"))?,
        bcrypt_cost: within("bcrypt-cost", or_default(flags.bcrypt_cost, BCRYPT_COST_DEFAULT), 4..=31)?,
        drain_timeout: flags.drain_timeout,
        wal_dir: flags.wal_dir.clone(),
        first_start_errors: first_start_error.iter().map(ToString::to_string).collect(),
        listen_client_http_urls,
        streams_max: Some(flags.max_concurrent_streams).filter(|streams| *streams > 0),
        is_connections_max_given: false,
        skips_syncs: flags.unsafe_no_fsync,
        skips_quorum_check: !flags.strict_reconfig_check,
        is_named_etcd: false,
        integrity: integrity(flags)?,
        backup: backup::backup(&flags.backup)?,
        follow: follow::follow(&flags.follow)?,
        oidc: oidc::oidc(&flags.oidc)?,
        repairing_from: None,
        upgrade_hold: flags.upgrade_hold,
        root_password: root_password(flags)?,
        quorum_wait: flags.quorum_wait,
        serves_hooks: flags.peer_hooks,
        publishes_prefixes: flags.metrics_prefix_names,
        compacts_before_full: flags.compact_before_full,
    };
    if settings.serves_hooks && !settings.verifies_peers() {
        return invalid("peer-hooks", "needs --peer-trusted-ca-file, and https in all --listen-peer-urls");
    }
    Ok(settings)
}

/// Checks the rules for access that depend on the name of the program.
pub(super) fn check_access(flags: &ServeFlags, settings: &Settings) -> Result<(), FlagError> {
    if !settings.is_named_etcd {
        tls::check_restrictions_apply(flags, settings)?;
    }
    settings.check_peer_port().or_else(|problem| invalid("listen-peer-urls", problem))
}

/// Returns the first password of root. No error contains it.
fn root_password(flags: &ServeFlags) -> Result<Option<RootPassword>, FlagError> {
    const FLAG: &str = "root-password";
    let (flag, password) = match (&flags.root_password_file, flags.root_password.as_deref().map(without_line_break)) {
        (None, None) => return Ok(None),
        (Some(path), None) => ("root-password-file", RootPassword::File(path.clone())),
        (Some(_), Some(_)) => return invalid(FLAG, "--root-password-file is also set: remove one of them"),
        (None, Some(HIDDEN_PASSWORD)) => {
            return invalid(FLAG, "`config print` has hidden the password: set the real one");
        }
        (None, Some(text)) if text.trim().is_empty() || text.lines().count() > 1 || text.len() > PASSWORD_BYTES_MAX => {
            return invalid(FLAG, format!("expected a password of one line, with 1 to {PASSWORD_BYTES_MAX} bytes"));
        }
        (None, Some(text)) => (FLAG, RootPassword::Text(text.to_owned())),
    };
    if flags.follow.follow.is_some() {
        return invalid(flag, "has no effect with --follow, because the users come from etcd");
    }
    Ok(Some(password))
}

fn integrity(flags: &ServeFlags) -> Result<IntegrityConfig, FlagError> {
    const INTERVAL_MIN: Duration = Duration::from_millis(100);
    let shortest = |intervals: &[Duration]| {
        intervals.iter().filter(|interval| !interval.is_zero()).min().map(|interval| INTERVAL_MIN.max(*interval))
    };
    let usual = IntegrityConfig::default().comparison_interval;
    Ok(IntegrityConfig {
        scrub_interval: shortest(&[flags.scrub_interval, flags.corrupt_check_time]),
        scrub_bytes_per_second: within("scrub-rate", flags.scrub_rate, 1_024..=1 << 40)?,
        comparison_interval: shortest(&[usual, flags.corrupt_check_time, flags.compact_hash_check_time])
            .unwrap_or(usual),
        repairs: flags.auto_repair,
    })
}

/// Returns the listeners for HTTP. They cannot share an address with those for gRPC.
fn http_urls(flags: &ServeFlags, for_grpc: &[ListenUrl]) -> Result<Vec<ListenUrl>, FlagError> {
    const HTTP_FLAG: &str = "listen-client-http-urls";
    let listeners = flags.listen_client_http_urls.as_deref().map(urls::listen_urls).transpose();
    let listeners = listeners.or_else(|problem| invalid(HTTP_FLAG, problem))?.unwrap_or_default();
    let is_shared = |own: &&ListenUrl| {
        !matches!(own.address, ListenAddress::Tcp(address) if address.port() == 0)
            && for_grpc.iter().any(|other| other.address == own.address)
    };
    match listeners.iter().find(is_shared) {
        Some(shared) => invalid(HTTP_FLAG, format!("{} is also in --listen-client-urls: use another port", shared.url)),
        None => Ok(listeners),
    }
}

/// Checks the name of a member.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() || name.contains([',', '=']) {
        return Err("must not be empty, and must not contain ',' or '='".to_owned());
    }
    Ok(())
}

/// Replaces 0 by the default, as in etcd.
fn or_default<T: PartialEq + Default>(value: T, default: T) -> T {
    if value == T::default() { default } else { value }
}

fn within<T: PartialOrd + std::fmt::Display>(
    flag: &'static str,
    value: T,
    allowed: RangeInclusive<T>,
) -> Result<T, FlagError> {
    if allowed.contains(&value) {
        Ok(value)
    } else {
        invalid(flag, format!("{value} is not between {} and {}", allowed.start(), allowed.end()))
    }
}

fn at_least(flag: &'static str, value: Duration, min: Duration) -> Result<Duration, FlagError> {
    if value >= min { Ok(value) } else { invalid(flag, format!("{value:?} is less than {min:?}")) }
}

fn check_elections(flags: &ServeFlags) -> Result<(), FlagError> {
    let heartbeat = within("heartbeat-interval", flags.heartbeat_interval, 1..=10_000)?;
    let election = within("election-timeout", flags.election_timeout, 5..=50_000)?;
    if election < ELECTION_HEARTBEATS_MIN * heartbeat {
        let problem =
            format!("{election} is less than {ELECTION_HEARTBEATS_MIN} times --heartbeat-interval {heartbeat}");
        return invalid("election-timeout", problem);
    }
    Ok(())
}

/// Checks that a member with the cluster state `existing` has data or lists other members. A wrong data directory must
/// not start a new, empty cluster.
pub(crate) fn check_existing(flags: &ServeFlags, config: &Settings) -> Result<(), FlagError> {
    let is_alone = config.initial_cluster.len() == 1;
    if flags.initial_cluster_state == ClusterState::Existing && is_alone && !has_data(&flags.data_dir) {
        let problem = format!(
            "\"existing\", but there is no data in {}: list the members to join in --initial-cluster, or \
             correct --data-dir",
            flags.data_dir.display()
        );
        return invalid("initial-cluster-state", problem);
    }
    Ok(())
}

fn auto_compaction(flags: &ServeFlags) -> Result<AutoCompaction, FlagError> {
    const RETENTION_FLAG: &str = "auto-compaction-retention";
    const HOUR: Duration = Duration::from_secs(3600);
    let text = flags.auto_compaction_retention.trim();
    match flags.auto_compaction_mode {
        CompactionMode::Revision => match text.parse() {
            _ if parse_duration_in(HOUR, text) == Ok(Duration::ZERO) => Ok(AutoCompaction::Off),
            Ok(revisions @ 1..) => Ok(AutoCompaction::Revision(revisions)),
            _ => invalid(RETENTION_FLAG, format!("{text:?}: revision mode expects a number of revisions")),
        },
        CompactionMode::Periodic => {
            // As in etcd, a plain number means hours.
            match parse_duration_in(HOUR, text).ok() {
                Some(Duration::ZERO) => Ok(AutoCompaction::Off),
                Some(retention) => Ok(AutoCompaction::Periodic(retention)),
                None => invalid(
                    RETENTION_FLAG,
                    format!("{text:?}: periodic mode expects a number of hours, or a duration such as 30m or 7d"),
                ),
            }
        }
    }
}

fn nospace_low_water(flags: &ServeFlags) -> Result<Option<u8>, FlagError> {
    let percent = within("nospace-low-water-percent", flags.nospace_low_water_percent, 1..=99)?;
    Ok((flags.nospace_disarm == NospaceDisarm::Auto).then_some(percent))
}

fn progress_notify(flags: &ServeFlags) -> Duration {
    const MIN: Duration = Duration::from_millis(100);
    let interval = or_default(flags.watch_progress_notify_interval, Duration::from_secs(600));
    if interval < MIN {
        ::tracing::warn!(?interval, "--watch-progress-notify-interval is raised to its minimum of 100ms, as in etcd");
    }
    interval.max(MIN)
}
