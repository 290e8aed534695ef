//! Flags that only etcd has. Each has a text that names the replacement in revgate, or the reason why it is not needed.
//!
//! Command lines and configuration files of etcd work unchanged. These flags only cause a warning, because none of them
//! affects the stored data.

/// Durations that etcd's configuration file contains as a number of nanoseconds.
pub(super) const NANOSECONDS: [&str; 5] = [
    "backend-batch-interval",
    "compaction-sleep-interval",
    "watch-progress-notify-interval",
    "warning-apply-duration",
    "warning-unary-request-duration",
];

/// Sections of etcd's configuration file with TLS settings.
pub(super) const TLS_SECTIONS: [&str; 2] = ["client-transport-security", "peer-transport-security"];

/// Returns the name of the flag that a key of the configuration file stands for.
pub(super) fn flag_name(key: &str) -> String {
    let is_tls = |name: &str| {
        name.ends_with("-file") || ["client-cert-auth", "auto-tls", "allowed-cn", "allowed-hostname"].contains(&name)
    };
    match key.split_once('/') {
        Some((section, name)) if section == TLS_SECTIONS[0] && is_tls(name) => name.to_owned(),
        Some((section, name)) if section == TLS_SECTIONS[1] => {
            format!("peer-{}", name.replace("allowed-", "cert-allowed-"))
        }
        _ => key.to_owned(),
    }
}

/// Pairs of a reason and the flags that have no effect for this reason, separated by spaces. A name that ends in `*` is
/// a prefix.
const ETCD_ONLY: [(&str, &str); 15] = [
    ("every write is synced before it is acknowledged", "unsafe-no-fsync"),
    ("revgate has no such setting", "local-address memory-mlock max-snapshots backend-bbolt-freelist-type"),
    ("the data file has no such buffer", "txn-mode-write-with-shared-buffer"),
    ("free space is reclaimed automatically (--reclaim-free-percent)", "bootstrap-defrag-threshold-megabytes"),
    (
        "elections use etcd's defaults",
        "initial-election-tick-advance pre-vote strict-reconfig-check raft-read-timeout raft-write-timeout \
         wait-cluster-ready-timeout set-member-localaddr downgrade-check-time feature-gates memory-limit",
    ),
    (
        "--client-ping-interval and --client-stall-timeout set how clients are monitored, over gRPC as well",
        "grpc-keepalive-* max-concurrent-streams listen-client-http-urls socket-*",
    ),
    (
        "certificates are those of --cert-file, --key-file and --trusted-ca-file",
        "client-crl-file client-cert-allowed-hostname client-cert-file client-key-file auto-tls \
         self-signed-cert-validity cipher-suites tls-max-version allowed-cn allowed-hostname",
    ),
    (
        "peer TLS is configured only by --peer-cert-file, --peer-key-file and --peer-trusted-ca-file",
        "peer-auto-tls peer-client-cert-file peer-client-key-file peer-crl-file peer-skip-client-san-verification",
    ),
    ("members are named by --initial-cluster, not discovered", "discovery*"),
    (
        "logs are set by --log-level, --log-format and --log-outputs",
        "logger enable-log-rotation log-rotation-config-json log-package-levels disable-log-sampling debug",
    ),
    ("there is no profiler in the process", "enable-pprof"),
    (
        "pages are checked when they are read, and by revgate check",
        "corrupt-check-time compact-hash-check-time initial-corrupt-check compact-hash-check-enabled",
    ),
    ("leases get their full TTL again after a restart or a change of the leader", "enable-lease-checkpoint*"),
    ("every span contains the member's name and ID", "distributed-tracing-instance-id"),
    ("etcd has removed this setting", "proxy* enable-v2 enable-v2v3 v2-deprecation stop-grpc-service-on-defrag"),
];

/// Returns the reason why revgate ignores an etcd-only key, or `None` for any other key.
pub(super) fn reason_for_no_effect(key: &str) -> Option<&'static str> {
    let key = flag_name(key);
    let key = key.split('/').next().unwrap_or_default();
    let key = key.strip_prefix("experimental-").unwrap_or(key);
    let is_key = |name: &str| name.strip_suffix('*').map_or(name == key, |prefix| key.starts_with(prefix));
    ETCD_ONLY.iter().find(|(_, names)| names.split(' ').any(is_key)).map(|(reason, _)| *reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn knows_the_flags_of_etcd() {
        for key in [
            "enable-pprof",
            "experimental-initial-corrupt-check",
            "peer-transport-security/auto-tls",
            "client-transport-security/auto-tls",
            "discovery",
            "socket-reuse-port",
        ] {
            assert!(reason_for_no_effect(key).is_some(), "{key}");
        }
        for key in ["name", "no-such-key", "client-transport-security/cert-file", "experimental-name"] {
            assert_eq!(reason_for_no_effect(key), None, "{key}");
        }
    }
}
