//! The table of etcd's flags. After a change, run `REVGATE_UPDATE_DOCS=1 cargo test --lib etcd_flags`.

use super::Class::{self, AlwaysOn, FeatureGates, Harmless, Refused, RefusedAtFirstStart, Works};

pub(super) const ALWAYS_COMPARED: &str = "members always compare their data, at each start and every 5 seconds";
pub(super) const ALWAYS_CHECKPOINTED: &str = "leases always keep their remaining time";
const NO_PAUSE: &str = "a member keeps serving while it reclaims space";
const NO_BUFFER: &str = "the data file has no such buffer";
const SOURCE_ADDRESS: &str = "connections to peers use the source address that the host's routes select";

/// Each class with its flags. Flags that do not work also match with the prefix `experimental-`.
pub(super) const FLAGS: &[(Class, &str)] = &[
    (
        Works,
        "advertise-client-urls auth-token auth-token-ttl auto-compaction-mode auto-compaction-retention auto-tls \
         backend-batch-interval backend-batch-limit bcrypt-cost cert-file cipher-suites client-cert-allowed-hostname \
         client-cert-auth client-crl-file compact-hash-check-time compaction-batch-limit \
         compaction-sleep-interval config-file corrupt-check-time cors data-dir distributed-tracing-address \
         distributed-tracing-sampling-rate distributed-tracing-service-name election-timeout \
         enable-distributed-tracing enable-grpc-gateway force-new-cluster heartbeat-interval host-whitelist \
         initial-advertise-peer-urls initial-cluster initial-cluster-state initial-cluster-token key-file \
         listen-client-http-urls listen-client-urls listen-metrics-urls listen-peer-urls log-format log-level \
         log-outputs max-concurrent-streams max-learners max-request-bytes max-txn-ops max-wals metrics name \
         peer-auto-tls peer-cert-allowed-cn peer-cert-allowed-hostname peer-cert-file peer-client-cert-auth \
         peer-client-cert-file peer-client-key-file peer-crl-file peer-key-file peer-skip-client-san-verification \
         peer-trusted-ca-file quota-backend-bytes self-signed-cert-validity snapshot-catchup-entries snapshot-count \
         strict-reconfig-check tls-max-version tls-min-version trusted-ca-file unsafe-no-fsync wal-dir \
         warning-apply-duration warning-unary-request-duration watch-progress-notify-interval \
         log-output experimental-compact-hash-check-time experimental-corrupt-check-time \
         experimental-compaction-batch-limit experimental-compaction-sleep-interval \
         experimental-distributed-tracing-address experimental-distributed-tracing-sampling-rate \
         experimental-distributed-tracing-service-name experimental-enable-distributed-tracing \
         experimental-max-learners experimental-peer-skip-client-san-verification \
         experimental-snapshot-catchup-entries experimental-warning-apply-duration \
         experimental-warning-unary-request-duration experimental-watch-progress-notify-interval",
    ),
    (
        RefusedAtFirstStart(
            "members are not discovered: remove the setting, and list all members in --initial-cluster",
        ),
        "discovery discovery-endpoints discovery-srv discovery-srv-name discovery-token",
    ),
    (Refused("there is no proxy mode: give clients the addresses of the members, or use a TCP load balancer"), "proxy"),
    (
        Refused("move the key into the section client-transport-security or peer-transport-security"),
        "allowed-cn allowed-hostname",
    ),
    (FeatureGates, "feature-gates"),
    (
        Harmless("it applies only to discovery"),
        "discovery-cacert discovery-cert discovery-dial-timeout discovery-fallback discovery-insecure-skip-tls-verify \
         discovery-insecure-transport discovery-keepalive-time discovery-keepalive-timeout discovery-key \
         discovery-password discovery-proxy discovery-request-timeout discovery-user",
    ),
    (
        Harmless("it applies only to the proxy mode"),
        "proxy-dial-timeout proxy-failure-wait proxy-read-timeout proxy-refresh-interval proxy-write-timeout",
    ),
    (
        Harmless("the JSON API makes no call to its own member, so it needs no certificate"),
        "client-cert-file client-key-file",
    ),
    (Harmless("the v2 API is not served, as in etcd 3.6 and later"), "enable-v2 enable-v2v3 v2-deprecation"),
    (Harmless("elections always begin with a pre-vote"), "pre-vote"),
    (Harmless("a starting member keeps its own time for the first election"), "initial-election-tick-advance"),
    (
        Harmless("--election-timeout decides how long a member waits for its peers"),
        "raft-read-timeout raft-write-timeout wait-cluster-ready-timeout",
    ),
    (Harmless("a downgrade needs no periodic check"), "downgrade-check-time"),
    (
        Harmless("--client-ping-interval and --client-stall-timeout set how clients are monitored, over gRPC as well"),
        "grpc-keepalive-interval grpc-keepalive-timeout",
    ),
    (Harmless("clients may ping at any rate"), "grpc-keepalive-min-time"),
    (Harmless("SO_REUSEADDR is always set"), "socket-reuse-address"),
    (Harmless("a port is never shared with another process"), "socket-reuse-port"),
    (Harmless(SOURCE_ADDRESS), "local-address set-member-localaddr"),
    (Harmless("the data file is the only snapshot that a member keeps"), "max-snapshots"),
    (Harmless("the data file has one kind of free list"), "backend-bbolt-freelist-type"),
    (Harmless(NO_BUFFER), "txn-mode-write-with-shared-buffer"),
    (Harmless("the kernel decides which pages of the data file stay in memory"), "memory-mlock"),
    (Harmless("the memory limit of the process's cgroup applies"), "memory-limit"),
    (
        Harmless("free space is reclaimed automatically (--reclaim-free-percent)"),
        "bootstrap-defrag-threshold-megabytes",
    ),
    (Harmless(NO_PAUSE), "stop-grpc-service-on-defrag"),
    (AlwaysOn(ALWAYS_COMPARED), "compact-hash-check-enabled initial-corrupt-check"),
    (AlwaysOn(ALWAYS_CHECKPOINTED), "enable-lease-checkpoint enable-lease-checkpoint-persist"),
    (
        Harmless("logs are set by --log-level, --log-format and --log-outputs"),
        "debug disable-log-sampling log-package-levels logger",
    ),
    (
        Harmless("log files are not rotated: use logrotate with copytruncate, or log to stderr"),
        "enable-log-rotation log-rotation-config-json",
    ),
    (Harmless("there is no profiler in the process"), "enable-pprof"),
    (Harmless("every span contains the member's name and ID"), "distributed-tracing-instance-id"),
];

/// Names of feature gates, and the reason why they have no effect.
pub(super) const FEATURE_GATES: [(&str, &str); 8] = [
    ("CompactHashCheck InitialCorruptCheck", ALWAYS_COMPARED),
    ("LeaseCheckpoint LeaseCheckpointPersist", ALWAYS_CHECKPOINTED),
    ("StopGRPCServiceOnDefrag", NO_PAUSE),
    ("TxnModeWriteWithSharedBuffer", NO_BUFFER),
    ("SetMemberLocalAddr", SOURCE_ADDRESS),
    ("FastLeaseKeepAlive", "a lease is renewed in one way only"),
    ("PriorityRequest", "the treatment of requests under overload cannot be changed"),
    ("AllAlpha AllBeta", "none of the gates has an effect"),
];
