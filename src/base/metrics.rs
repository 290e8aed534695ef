//! All metrics that a member exports. Other modules hold handles to them, so that updating a metric needs no lookup.
//!
//! Metrics that etcd also has keep etcd's names, types and buckets, so that etcd's dashboards and alerts work
//! unchanged. For the same reason, the names of some gauges end in `_total`. Each server has its own registry, even if
//! several run in one process.

mod factory;
#[cfg(target_os = "linux")]
mod process;
mod ranges;
mod stages;
mod time;
mod timed;
mod window;

use prometheus::{
    Encoder, Gauge, GaugeVec, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry,
    TextEncoder, proto::MetricType,
};

use self::factory::Factory;
pub(crate) use self::{
    factory::Detail,
    ranges::{RangeDurations, RangeTimer},
    stages::{Stage, StageTimes, WriteStages},
    time::Time,
    timed::Timed,
    window::Recent,
};

/// Defines [`Metrics`] and its constructor. Each row calls the method of [`Factory`] that creates the metric. The
/// arguments are the exported name, the help text, and the labels and buckets, if any.
macro_rules! metrics {
    ($($field:ident: $type:ty = $create:ident($($argument:expr),*);)*) => {
        /// Handles of all metrics of one server.
        #[derive(Clone, Debug)]
        pub(crate) struct Metrics {
            registry: Registry,
            /// Clock that measures durations.
            pub(crate) time: Time,
            $(pub(crate) $field: $type,)*
        }

        impl Metrics {
            /// Creates a registry that uses the clock `time` and contains the metrics of `detail`.
            pub(crate) fn with(time: Time, detail: Detail) -> Self {
                let factory = Factory::new(time, detail);
                Self { $($field: factory.$create($($argument),*),)* time: factory.time, registry: factory.registry }
            }
        }
    };
}

metrics! {
    // etcd_server_
    has_leader: IntGauge = gauge("etcd_server_has_leader", "1 if this member knows the leader.");
    is_leader: IntGauge = gauge("etcd_server_is_leader", "1 if this member is the leader.");
    is_learner: IntGauge = gauge("etcd_server_is_learner", "1 if this member is a learner.");
    leader_changes_seen: IntCounter = counter("etcd_server_leader_changes_seen_total", "Number of leader changes.");
    snapshots_installed: IntCounter =
        counter("revgate_snapshots_installed_total", "Snapshots of the leader that this member has installed.");
    replication_lag_entries: IntGauge =
        gauge("revgate_replication_lag_entries", "Committed log entries that this member has not received yet.");
    follower_lag_entries: IntGaugeVec = gauge_vec(
        "revgate_follower_lag_entries",
        "Committed log entries that a follower has not stored durably. Only the leader exports it.", &["server_id"]
    );
    proposals_committed: IntGauge =
        gauge("etcd_server_proposals_committed_total", "Index of the last committed log entry.");
    proposals_applied: IntGauge = gauge("etcd_server_proposals_applied_total", "Index of the last applied log entry.");
    proposals_pending: IntGauge =
        gauge("etcd_server_proposals_pending", "Requests waiting to be committed and applied.");
    proposals_failed: IntCounter = counter("etcd_server_proposals_failed_total", "Requests that were not committed.");
    late_heartbeats: IntCounter = counter(
        "etcd_server_heartbeat_send_failures_total",
        "Rounds of heartbeats that this leader began more than one interval late."
    );
    slow_apply: IntCounter =
        counter("etcd_server_slow_apply_total", "Requests that took longer than the warning limit to apply.");
    slow_read_indexes: IntCounter =
        counter("etcd_server_slow_read_indexes_total", "Read index requests that took too long.");
    read_indexes_failed: IntCounter =
        counter("etcd_server_read_indexes_failed_total", "Read index requests that failed.");
    apply_duration: HistogramVec = histogram_vec(
        "etcd_server_apply_duration_seconds",
        "Time to apply a request.", &["version", "op", "success"], (0.0001, 20)
    );
    request_duration: HistogramVec = histogram_vec(
        "etcd_server_request_duration_seconds",
        "Time from the arrival of a request to its response.", &["type", "success"], (0.001, 14)
    );
    range_durations: RangeDurations = range_durations(
        "etcd_server_range_duration_seconds",
        "Time to read and encode a range, except ranges in transactions."
    );
    client_requests: IntCounterVec = counter_vec(
        "etcd_server_client_requests_total",
        "Calls by type. The version is `unknown` for clients of the JSON gateway, which do not send it.",
        &["type", "client_api_version"]
    );
    quota_backend_bytes: IntGauge =
        gauge("etcd_server_quota_backend_bytes", "Used space at which writes that add data are refused.");
    version: IntGaugeVec =
        gauge_vec("etcd_server_version", "Version of this member, as a label. Always 1.", &["server_version"]);
    build: IntGaugeVec =
        gauge_vec("revgate_build_info", "Version and build of revgate, as labels. Always 1.", &["version", "build"]);
    id: IntGaugeVec = gauge_vec("etcd_server_id", "Id of this member, as a label. Always 1.", &["server_id"]);
    cluster_version: IntGaugeVec = gauge_vec(
        "etcd_cluster_version",
        "Version that all members support, as a label. Always 1.", &["cluster_version"]
    );
    health_success: IntCounter = counter("etcd_server_health_success", "Successful health checks.");
    health_failures: IntCounter = counter("etcd_server_health_failures", "Failed health checks.");
    lease_expired: IntCounter = counter("etcd_debugging_server_lease_expired_total", "Expired leases.");
    // etcd_disk_
    wal_write_bytes: IntGauge = gauge(
        "etcd_disk_wal_write_bytes_total",
        "Bytes of records written to the log, without the zeros written in advance."
    );
    backend_commit: Timed =
        timed("etcd_disk_backend_commit_duration_seconds", "Duration of a commit of the backend file.", (0.001, 14));
    backend_commit_spill_duration: Histogram = histogram(
        "etcd_debugging_disk_backend_commit_spill_duration_seconds",
        "Time in a backend commit to create pages from changed nodes.", (0.001, 14)
    );
    backend_commit_write_duration: Histogram = histogram(
        "etcd_debugging_disk_backend_commit_write_duration_seconds",
        "Time in a backend commit to write and sync pages.", (0.001, 14)
    );
    backend_defrag_duration: Histogram =
        histogram("etcd_disk_backend_defrag_duration_seconds", "Duration of a defragmentation.", (0.1, 13));
    backend_snapshot_duration: Histogram =
        histogram("etcd_disk_backend_snapshot_duration_seconds", "Time to send a snapshot.", (0.01, 17));
    defrag_inflight: IntGauge = gauge("etcd_disk_defrag_inflight", "1 while a defragmentation is running.");
    // etcd_mvcc_
    hash_duration: Histogram =
        histogram("etcd_mvcc_hash_duration_seconds", "Time to hash the backend file.", (0.01, 15));
    hash_rev_duration: Histogram =
        histogram("etcd_mvcc_hash_rev_duration_seconds", "Time to hash the keys up to a revision.", (0.01, 15));
    range_total: IntCounter = counter("etcd_mvcc_range_total", "Range reads.");
    put_total: IntCounter = counter("etcd_mvcc_put_total", "Applied puts.");
    delete_total: IntCounter = counter("etcd_mvcc_delete_total", "Applied deletes.");
    txn_total: IntCounter = counter("etcd_mvcc_txn_total", "Applied transactions.");
    db_total_size: IntGauge = gauge("etcd_mvcc_db_total_size_in_bytes", "Size of the backend file.");
    db_total_size_in_use: IntGauge =
        gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Size of the backend file without its free pages.");
    db_open_read_transactions: IntGauge =
        gauge("etcd_mvcc_db_open_read_transactions", "Open read transactions of the backend file.");
    // etcd_debugging_
    keys_total: IntGauge = gauge("etcd_debugging_mvcc_keys_total", "Keys that exist at the current revision.");
    current_revision: IntGauge = gauge("etcd_debugging_mvcc_current_revision", "Revision of the latest change.");
    compact_revision: IntGauge = gauge("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction.");
    compaction_keys: IntCounter =
        counter("etcd_debugging_mvcc_db_compaction_keys_total", "Revisions deleted by compactions.");
    compaction_total_duration: Histogram = histogram(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Duration of a compaction, in milliseconds.", (100.0, 14)
    );
    watch_stream_total: IntGauge = gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams.");
    watcher_total: IntGauge = gauge("etcd_debugging_mvcc_watcher_total", "Watchers.");
    slow_watcher_total: IntGauge = gauge("etcd_debugging_mvcc_slow_watcher_total", "Watchers that are behind.");
    events_total: IntCounter = counter("etcd_debugging_mvcc_events_total", "Events queued for streams.");
    pending_events_total: IntGauge =
        gauge("etcd_debugging_mvcc_pending_events_total", "Events that are queued and not sent yet.");
    auth_revision: IntGauge = gauge("etcd_debugging_auth_revision", "Number of changes of users and roles, from 1.");
    lease_granted: IntCounter = counter("etcd_debugging_lease_granted_total", "Granted leases.");
    lease_revoked: IntCounter = counter("etcd_debugging_lease_revoked_total", "Revoked leases.");
    lease_emptied: IntCounter = counter("revgate_lease_emptied_total", "Leases that have ended with their last key.");
    idempotent_replays: IntCounter =
        counter("revgate_idempotent_replays_total", "Repeated writes that got the result of their idempotency key.");
    lease_renewed: IntCounter = counter("etcd_debugging_lease_renewed_total", "Renewals of leases.");
    lease_ttl: Histogram =
        histogram("etcd_debugging_lease_ttl_total", "TTLs of granted leases, in seconds.", (1.0, 24));
    // etcd_network_
    client_received_bytes: IntCounter =
        counter("etcd_network_client_grpc_received_bytes_total", "Bytes in the bodies of API requests.");
    client_sent_bytes: IntCounter =
        counter("etcd_network_client_grpc_sent_bytes_total", "Bytes in the bodies of API responses.");
    known_peers: IntGaugeVec = gauge_vec(
        "etcd_network_known_peers",
        "1 for each member of the cluster, including this one.", &["Local", "Remote"]
    );
    // A single member has no peers, so the other peer metrics have no series.
    active_peers: IntGaugeVec =
        gauge_vec("etcd_network_active_peers", "1 if the last call to the peer succeeded.", &["Local", "Remote"]);
    snapshots_sent: IntCounterVec =
        counter_vec("etcd_network_snapshot_send_success", "Snapshots that a peer has installed.", &["To"]);
    snapshots_failed: IntCounterVec =
        counter_vec("etcd_network_snapshot_send_failures", "Snapshots that could not be sent to a peer.", &["To"]);
    peer_received_bytes: IntCounterVec =
        counter_vec("etcd_network_peer_received_bytes_total", "Bytes received from peers.", &["From"]);
    peer_sent_bytes: IntCounterVec = counter_vec("etcd_network_peer_sent_bytes_total", "Bytes sent to peers.", &["To"]);
    peer_sent_failures: IntCounterVec =
        counter_vec("etcd_network_peer_sent_failures_total", "Messages that could not be sent to peers.", &["To"]);
    peer_round_trip_time: HistogramVec =
        histogram_vec("etcd_network_peer_round_trip_time_seconds", "Round-trip time to peers.", &["To"], (0.0001, 16));
    // grpc_server_
    rpc_started: IntCounterVec =
        counter_vec("grpc_server_started_total", "Started calls.", &["grpc_type", "grpc_service", "grpc_method"]);
    rpc_handled: IntCounterVec = counter_vec(
        "grpc_server_handled_total",
        "Finished calls, by code.", &["grpc_type", "grpc_service", "grpc_method", "grpc_code"]
    );
    rpc_handling: Option<HistogramVec> = extensive_histogram_vec(
        "grpc_server_handling_seconds",
        "Duration of a call.", &["grpc_type", "grpc_service", "grpc_method"]
    );
    // revgate_
    stages: WriteStages = write_stages(
        "revgate_write_stage_duration_seconds",
        "Duration of each stage of a write, measured per sync, log entry or request, depending on the stage."
    );
    stage_running: GaugeVec = float_gauge_vec(
        "revgate_stage_running_seconds",
        "Duration of the current run of a stage so far; 0 if the stage is idle.", &["stage"]
    );
    oldest_write_age: Gauge = float_gauge(
        "revgate_oldest_write_age_seconds",
        "Waiting time of the oldest write that is in a log entry and not applied yet."
    );
    oldest_read_age: Gauge = float_gauge(
        "revgate_oldest_read_age_seconds",
        "Age of the oldest read that keeps a revision or pages of the backend file from being deleted."
    );
    apply_lag_entries: IntGauge =
        gauge("revgate_apply_lag_entries", "Log entries that are committed and not applied yet.");
    proposal_batch_requests: Histogram =
        histogram("revgate_proposal_batch_requests", "Requests per log entry.", (1.0, 12));
    wal_batch_records: Histogram = histogram("revgate_wal_batch_records", "Log records per sync.", (1.0, 14));
    unwritten_bytes: IntGauge =
        gauge("revgate_backend_unwritten_bytes", "Applied bytes that are in the log but not in the backend file yet.");
    backend_written_bytes: IntCounter =
        counter("revgate_backend_written_bytes_total", "Bytes that commits have written to the backend file.");
    quota_used_bytes: IntGauge = gauge(
        "revgate_quota_used_bytes",
        "Bytes that count towards the quota: used bytes of the backend file, and applied bytes not in it yet."
    );
    nospace_alarm: IntGauge = gauge("revgate_nospace_alarm", "1 while the NOSPACE alarm of this member is raised.");
    nospace_raised: IntCounter =
        counter("revgate_nospace_raised_total", "Number of times that this member raised the NOSPACE alarm.");
    nospace_cleared: IntCounter = counter(
        "revgate_nospace_cleared_total",
        "Number of times that this member disarmed its NOSPACE alarm automatically."
    );
    disk_full: IntGaugeVec =
        gauge_vec("revgate_disk_full", "1 while writes are refused because this file cannot grow.", &["file"]);
    disk_missing_bytes: IntGauge = gauge(
        "revgate_disk_missing_bytes",
        "Further disk space that this member needs before it can follow its leader or delete keys; otherwise 0."
    );
    compaction_running: IntGauge =
        gauge("revgate_compaction_running", "1 while a compaction deletes revisions from the backend file.");
    compaction_target_revision: IntGauge =
        gauge("revgate_compaction_target_revision", "Revision up to which the latest compaction deletes.");
    compaction_done_revision: IntGauge = gauge(
        "revgate_compaction_done_revision",
        "Revision up to which the latest compaction has processed the backend file."
    );
    reclaim_pages_moved: IntCounter =
        counter("revgate_reclaim_pages_moved_total", "Pages moved to shrink the backend file.");
    reclaim_bytes_given_back: IntCounter =
        counter("revgate_reclaim_given_back_bytes_total", "Bytes by which the backend file was shrunk.");
    watch_buffered_bytes: IntGauge = gauge(
        "revgate_watch_buffered_bytes",
        "Bytes of events that are queued and not sent yet. Events shared by several streams count for each of them."
    );
    watch_events_delivered: IntCounter =
        counter("revgate_watch_events_delivered_total", "Events taken from the queues to be sent.");
    watch_lag_revisions_max: IntGauge =
        gauge("revgate_watch_lag_revisions_max", "Number of revisions by which the slowest watcher is behind.");
    watch_lag_revisions: Histogram = histogram(
        "revgate_watch_lag_revisions",
        "Number of revisions by which slow watchers are behind, measured every second.", (1.0, 24)
    );
    watch_delivery_duration: Histogram = histogram(
        "revgate_watch_delivery_duration_seconds",
        "Time from applying a change until its event is passed to the connection of a watcher.", (0.000_05, 20)
    );
    watch_delayed_writes: IntCounter = counter(
        "revgate_watch_delayed_writes_total",
        "Writes that had to wait, because the member was behind in delivering events."
    );
    watch_disconnects: IntCounterVec =
        counter_vec("revgate_watch_disconnects_total", "Ended watch streams, by reason.", &["reason"]);
    http_connections: IntGauge = gauge("revgate_http_connections", "Open client connections.");
    tls_handshake_failures: IntCounterVec = counter_vec(
        "revgate_tls_handshake_failures_total",
        "Failed TLS handshakes of incoming connections, by port (client or peer) and reason.", &["port", "reason"]
    );
    certificate_expiry: IntGaugeVec = gauge_vec(
        "revgate_certificate_expiry_timestamp_seconds",
        "Unix time of the expiry of a certificate in use, or of the CA that has signed it.", &["certificate"]
    );
    scrub_interval: IntGauge =
        gauge("revgate_scrub_interval_seconds", "Configured time between two scrubs; 0 if the member does not scrub.");
    requests: IntCounterVec = counter_vec(
        "revgate_requests_total",
        "Completed calls of all front ends. The codes QuotaExceeded and WaitExpired are no faults of the member.",
        &["method", "grpc_code"]
    );
    http_requests: IntCounterVec = counter_vec(
        "revgate_http_requests_total",
        "HTTP requests, by route, method and status.", &["route", "method", "status"]
    );
    http_request_duration: HistogramVec = histogram_vec(
        "revgate_http_request_duration_seconds",
        "Time from the arrival of a request until its response is passed to the connection. Without streams.",
        &["route", "method", "class"], (0.000_5, 14)
    );
    http_streams: IntGaugeVec =
        gauge_vec("revgate_http_streams", "Open streams: WebSockets, and responses in JSON lines.", &["kind"]);
    front_end_panics: IntCounter =
        counter("revgate_front_end_panics_total", "Panics that have ended a connection or a request, but not the member.");
    limit_used: IntGaugeVec = gauge_vec("revgate_limit_used", "Used part of a limit that clients share.", &["limit"]);
    limit_max: IntGaugeVec = gauge_vec("revgate_limit_max", "Size of a limit that clients share.", &["limit"]);
    limit_refusals: IntCounterVec =
        counter_vec("revgate_limit_refusals_total", "Requests that were refused at a limit.", &["route", "limit"]);
    range_streamed_bytes: IntCounter = counter(
        "revgate_range_streamed_bytes_total",
        "Bytes of range responses that were sent while the range was read."
    );
    mode: IntGaugeVec = gauge_vec("revgate_mode", "1 for the mode of this member, 0 for its earlier modes.", &["mode"]);
    damaged: IntGauge =
        gauge("revgate_damaged", "1 while the files of this member are damaged, or differ from those of the others.");
    scrub_progress: Gauge =
        float_gauge("revgate_scrub_progress_ratio", "Part of the current or last scrub that is done, from 0 to 1.");
    scrub_completed: IntGauge = gauge(
        "revgate_scrub_completed_timestamp_seconds",
        "Unix time at which the last scrub ended; 0 if none has ended since the start."
    );
    state_agreed: IntGauge = gauge(
        "revgate_state_agreed_timestamp_seconds",
        "Unix time at which this member last had the same state as a majority; 0 if not since the start."
    );
    repair_started: IntGauge = gauge(
        "revgate_repair_started_timestamp_seconds",
        "Unix time at which this member last set damaged files aside; 0 if it keeps no such files."
    );
    repairing: IntGauge = gauge("revgate_repairing", "1 from the start of a repair until the member votes again.");
    recent_repairs: IntGauge =
        gauge("revgate_recent_repairs", "Repairs of this member since its last week without a repair.");
    clock_lead: GaugeVec = float_gauge_vec(
        "revgate_clock_lead_seconds",
        "Least time by which this member's clock is ahead of the clock of another member or the bucket.", &["clock"]
    );
    backup_enabled: IntGauge = gauge("revgate_backup_enabled", "1 if this member has a URL for the continuous backup.");
    backup_uploading: IntGauge = gauge("revgate_backup_uploading", "1 while this member is responsible for the backup.");
    backup_lag: Gauge = float_gauge(
        "revgate_backup_lag_seconds",
        "Age of the oldest change that the backup cannot restore yet; 0 unless this member uploads."
    );
    backup_revision: IntGauge =
        gauge("revgate_backup_revision", "Newest revision in the backup; 0 unless this member uploads.");
    backup_snapshot_time: IntGauge = gauge(
        "revgate_backup_snapshot_timestamp_seconds",
        "Unix time of the newest snapshot in the backup; 0 unless this member uploads."
    );
    backup_uploaded_bytes: IntCounter = counter("revgate_backup_uploaded_bytes_total", "Bytes uploaded to the backup.");
    backup_failures: IntCounter = counter("revgate_backup_failures_total", "Failed attempts to continue the backup.");
    backup_gaps: IntCounter =
        counter("revgate_backup_gaps_total", "Times that the backup has missed changes, or lost objects.");
    key_memory: IntGauge = gauge("revgate_key_memory_bytes", "Memory that the keys, their history, the leases and the users need at a start.");
    key_memory_limit: IntGauge = gauge(
        "revgate_key_memory_limit_bytes",
        "Limit of the memory for keys. At this limit, the member refuses writes that add data."
    );
    memory_limit: IntGauge = gauge("revgate_memory_limit_bytes", "Memory limit that the member divides among its uses.");
    memory_used: IntGaugeVec = gauge_vec("revgate_memory_used_bytes", "Memory that the member counts for a use.", &["use"]);
    history_age: IntGauge =
        gauge("revgate_history_age_seconds", "Age of the oldest revision that is readable and has a time.");
    limit_compactions: IntCounterVec = counter_vec(
        "revgate_limit_compactions_total",
        "Compactions that this member has proposed with --compact-before-full.", &["limit", "history"]
    );
    expendable_history: IntGaugeVec = gauge_vec(
        "revgate_expendable_history_bytes",
        "Bytes of history that --compact-before-full deletes when writes need the space, by limit.", &["limit"]
    );
    follow_active: IntGauge = gauge("revgate_follow_active", "1 while this member follows an etcd.");
    follow_reachable: IntGauge =
        gauge("revgate_follow_source_reachable", "1 while this member reaches the etcd that it follows.");
    follow_lag: IntGauge = gauge("revgate_follow_lag_revisions", "Revisions of the followed etcd that this member lacks.");
    follow_stopped: IntGauge = gauge("revgate_follow_stopped", "1 if the followed etcd was restored or replaced.");
    follow_stalled: IntGauge = gauge(
        "revgate_follow_stalled_seconds",
        "Time for which this member has been behind etcd and has imported no revision."
    );
    follow_unfrozen: IntGauge =
        gauge("revgate_follow_unfrozen", "1 if etcd accepts writes although this cluster has taken over.");
    follow_copies: IntCounter =
        counter("revgate_follow_copies_total", "Copies of etcd's snapshot that this member has begun as the leader.");
    follow_forwarded: IntCounter = counter("revgate_follow_forwarded_total", "Writes that this member has sent to etcd.");
    log_reversions: IntCounter = counter(
        "revgate_follower_log_reversions_total",
        "Times that this leader found that a follower had lost entries that it had acknowledged."
    );
    start_time_seconds: Gauge =
        float_gauge("revgate_start_seconds", "Time from the start of the process until it was ready.");
}

impl Metrics {
    /// Creates a registry with all metrics, including those of the process.
    pub(crate) fn new() -> Self {
        // Nearly every fixture with threads creates metrics.
        #[cfg(test)]
        crate::base::clock::watchdog::arm();
        Metrics::with(Time::system(), Detail::default())
    }

    /// Returns all metrics in Prometheus' text format 0.0.4. A histogram with labels appears after its first value,
    /// because most kinds of calls are never made, and each has about 20 series.
    pub(crate) fn render(&self) -> Result<Vec<u8>, prometheus::Error> {
        let mut families = self.registry.gather();
        for family in families.iter_mut().filter(|family| family.get_field_type() == MetricType::HISTOGRAM) {
            let histograms = family.mut_metric();
            histograms.retain(|metric| metric.get_label().is_empty() || metric.get_histogram().get_sample_count() > 0);
        }
        families.retain(|family| !family.get_metric().is_empty());
        let mut text = Vec::new();
        TextEncoder::new().encode(&families, &mut text)?;
        Ok(text)
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}
