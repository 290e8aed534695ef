//! Metrics of applied commands, and a warning for slow ones.

use std::time::Duration;

use prometheus::{Histogram, IntCounter, IntGauge, IntGaugeVec};
use prost::Message;

use super::ReplicatedState;
use crate::{
    base::{
        memory::Use,
        metrics::Metrics,
        proto::revgatepb::{Command, command::Request},
    },
    store::limits::LimitKind,
};

/// Names of the operations, as in etcd's metric.
const OPERATIONS: [&str; 12] = [
    "Put",
    "DeleteRange",
    "Txn",
    "Compaction",
    "LeaseGrant",
    "LeaseRevoke",
    "Alarm",
    "LeaseCheckpoint",
    "Auth",
    "DowngradeInfoSet",
    "Membership",
    "unknown",
];

/// Metrics of applied commands. Their labels are resolved once, in advance.
#[derive(Debug)]
pub(super) struct ApplyMetrics {
    /// Histograms by index in [`OPERATIONS`]: one for failed and one for successful commands.
    durations: Vec<[Histogram; 2]>,
    slow: IntCounter,
    slow_min: Duration,
    txns: IntCounter,
    auth_revision: IntGauge,
    known_peers: IntGaugeVec,
    is_learner: IntGauge,
    leases: IntGauge,
    key_memory: IntGauge,
    lease_granted: IntCounter,
    lease_revoked: IntCounter,
    lease_emptied: IntCounter,
    lease_ttl: Histogram,
}

impl ApplyMetrics {
    pub(super) fn new(slow_min: Duration, state: &ReplicatedState, metrics: &Metrics) -> ApplyMetrics {
        let histogram =
            |operation: &str, success: &str| metrics.apply_duration.with_label_values(&["v3", operation, success]);
        let durations =
            OPERATIONS.iter().map(|operation| [histogram(operation, "false"), histogram(operation, "true")]).collect();
        let apply_metrics = ApplyMetrics {
            durations,
            slow: metrics.slow_apply.clone(),
            slow_min,
            txns: metrics.txn_total.clone(),
            auth_revision: metrics.auth_revision.clone(),
            known_peers: metrics.known_peers.clone(),
            is_learner: metrics.is_learner.clone(),
            leases: metrics.limit_used.with_label_values(&[LimitKind::Leases.name()]),
            key_memory: metrics.key_memory.clone(),
            lease_granted: metrics.lease_granted.clone(),
            lease_emptied: metrics.lease_emptied.clone(),
            lease_revoked: metrics.lease_revoked.clone(),
            lease_ttl: metrics.lease_ttl.clone(),
        };
        apply_metrics.set_auth_revision(state);
        apply_metrics.set_members(state);
        apply_metrics.set_leases(state);
        apply_metrics
    }

    /// Records a command that was applied or refused.
    pub(super) fn observe(&self, command: &Command, took: Duration, success: bool) {
        let operation = operation(command);
        self.durations[operation][usize::from(success)].observe(took.as_secs_f64());
        if took > self.slow_min {
            self.slow.inc();
            tracing::warn!(
                operation = OPERATIONS[operation],
                ?took,
                expected = ?self.slow_min,
                request_bytes = command.encoded_len(),
                "applying a request took too long"
            );
        }
    }

    /// Counts a txn. As in etcd, a txn with a single operation does not count. The operation itself is counted when it
    /// executes.
    pub(super) fn count_txn(&self, operations: usize) {
        if operations > 1 {
            self.txns.inc();
        }
    }

    /// Counts bound leases. Like other leases, they count on the member that has received the request.
    pub(super) fn count_grants(&self, ttls_secs: &[i64]) {
        self.lease_granted.inc_by(ttls_secs.len() as u64);
        ttls_secs.iter().for_each(|ttl| self.lease_ttl.observe(*ttl as f64));
    }

    /// Counts leases that have ended with their last key. They count as revoked too.
    pub(super) fn count_emptied(&self, leases: usize) {
        self.lease_emptied.inc_by(leases as u64);
        self.lease_revoked.inc_by(leases as u64);
    }

    pub(super) fn set_leases(&self, state: &ReplicatedState) {
        let memory = state.store.memory();
        self.leases.set(state.lessor.report_memory(memory) as i64);
        self.key_memory.set(memory.stored_peak().cast_signed());
    }

    pub(super) fn set_auth_revision(&self, state: &ReplicatedState) {
        state.store.memory().report(Use::Users, state.auth.stored_bytes() as u64);
        self.auth_revision.set(i64::try_from(state.auth.revision()).unwrap_or(i64::MAX));
    }

    pub(super) fn set_members(&self, state: &ReplicatedState) {
        let local_id = state.members.local_id();
        self.known_peers.reset();
        for member in state.members.list() {
            self.known_peers.with_label_values(&[format!("{local_id:x}"), format!("{:x}", member.id)]).set(1);
        }
        self.is_learner.set(i64::from(!state.members.voters().contains(&local_id)));
    }
}

/// Returns the index of a command in [`OPERATIONS`].
fn operation(command: &Command) -> usize {
    match command.request {
        Some(Request::Put(_)) => 0,
        Some(Request::DeleteRange(_)) => 1,
        Some(Request::Txn(_)) => 2,
        Some(Request::Compaction(_)) => 3,
        Some(Request::LeaseGrant(_)) => 4,
        Some(Request::LeaseRevoke(_)) => 5,
        Some(Request::Alarm(_)) => 6,
        Some(Request::LeaseCheckpoint(_)) => 7,
        Some(Request::DowngradeInfoSet(_)) => 9,
        Some(
            Request::MemberAdd(_)
            | Request::MemberUpdate(_)
            | Request::FeatureLevelSet(_)
            | Request::MemberRemove(_)
            | Request::ClusterMemberAttrSet(_),
        ) => 10,
        Some(Request::Range(_) | Request::PageKeySet(_) | Request::Follow(_) | Request::QuotaSet(_)) | None => 11,
        // All commands for users and roles share one name.
        Some(_) => 8,
    }
}
