//! Background tasks for leases and idempotency keys. One follows the leadership. The others record the cluster time, and
//! revoke expired leases, while this member is the leader.

use std::time::Duration;

use futures_util::{StreamExt as _, future, stream::FuturesUnordered};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::{Core, WorkKind};
use crate::{
    base::{error::ApiError, proto::revgatepb::OwnedLease},
    store::{
        apply::{Applied, ReplicatedState},
        members::Feature,
    },
};

/// Interval at which the leader checks for expired leases, in milliseconds.
const EXPIRY_INTERVAL_MILLIS: u64 = 500;
/// Interval at which the leader checks if the cluster time must be recorded.
const CLUSTER_TIME_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of leases that are revoked at once. Other writes wait for at most one such batch.
const BATCH_LEASES_MAX: usize = 1_024;
/// A batch ends with the lease that brings it to this number of keys.
const BATCH_KEYS_MAX: usize = 2_048;
/// Time after which a failed revocation is retried, in seconds.
const REVOKE_RETRY_SECS: u64 = 3;

/// Lets the leases count down while this member is the leader, until consensus shuts down.
///
/// If the leader loses and regains its quorum within a term, the countdowns only pause. Resetting them would let
/// clients renew leases whose revocation is already in the log.
pub(crate) async fn follow_leadership(core: Core) {
    let (mut leadership, lessor) = (core.consensus.leadership(), &core.state.lessor);
    let mut promoted_in = None;
    loop {
        let led_term = *leadership.borrow_and_update();
        let primary_term = led_term.filter(|_| led_term <= promoted_in);
        lessor.cluster_clock.set_paused(primary_term.is_none());
        core.primary.send_replace(primary_term);
        tokio::select! {
            biased;
            changed = leadership.changed() => if changed.is_err() { break },
            () = apply_earlier_terms(&core), if led_term > promoted_in => {
                lessor.promote(led_term.unwrap_or(0), core.members.allows(Feature::ClusterTime));
                promoted_in = led_term;
            }
        }
    }
    lessor.demote();
    core.primary.send_replace(None);
}

/// Waits until this member has the renewals and the cluster time that earlier leaders have recorded.
async fn apply_earlier_terms(core: &Core) {
    while core.consensus.catch_up().await.is_err() {
        sleep(core.settings.heartbeat_interval).await;
    }
}

/// Writes a log entry whenever the recorded cluster time is too old for the leases, or idempotency records have expired.
pub(crate) async fn record_cluster_time(core: Core) {
    let ReplicatedState { lessor, idempotency, .. } = &core.state;
    let is_due = || {
        let next_expiry = idempotency.lock().next_expiry_millis().map(Duration::from_millis);
        lessor.is_checkpoint_due() || next_expiry.is_some_and(|expiry| expiry <= lessor.cluster_clock.now())
    };
    loop {
        core.update_idempotency_limits();
        let term = core.primary.borrow().filter(|_| core.members.allows(Feature::ClusterTime));
        let term = term.filter(|_| is_due() && core.admit(WorkKind::Expire).is_ok());
        // The next round tries again.
        let has_written = match term {
            Some(term) => core.commit_checkpoint(Vec::new(), term).await.is_ok(),
            None => false,
        };
        if !has_written {
            sleep(CLUSTER_TIME_INTERVAL).await;
        }
    }
}

/// Revokes expired leases until the task is stopped.
///
/// A former leader that has not yet noticed its successor must not revoke leases that clients have renewed at the
/// successor. Each revocation is therefore bound to the term in which this member is the leader.
pub(crate) async fn revoke_expired(core: Core) {
    let mut ticks = interval(Duration::from_millis(EXPIRY_INTERVAL_MILLIS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        while revoke_batch(&core).await {}
    }
}

/// Revokes the leases that have expired first. Returns true if the next batch should follow at once.
async fn revoke_batch(core: &Core) -> bool {
    let Some(term) = core.primary.borrow().filter(|_| core.admit(WorkKind::Expire).is_ok()) else { return false };
    let retry_after = Duration::from_secs(REVOKE_RETRY_SECS);
    let expired = core.state.lessor.expired(BATCH_LEASES_MAX, BATCH_KEYS_MAX, retry_after);
    let revocations: FuturesUnordered<_> = expired.iter().map(|lease| revoke(core, *lease, term)).collect();
    let failures: Vec<(i64, ApiError)> = revocations.filter_map(future::ready).collect().await;
    // Log one line per batch, not one per lease.
    if let Some((lease, error)) = failures.first() {
        tracing::warn!(failed = failures.len(), lease, %error, "failed to revoke expired leases, will retry");
    }
    failures.is_empty() && !expired.is_empty()
}

/// Revokes a lease. Returns its ID and the error if that fails.
async fn revoke(core: &Core, lease: OwnedLease, term: u64) -> Option<(i64, ApiError)> {
    loop {
        match core.commit_revocation(WorkKind::Expire, lease, term).await {
            // The lease has more keys than one command may delete.
            Ok(Applied::LeaseRevoke(None)) => {}
            Ok(_) => {
                core.metrics.lease_expired.inc();
                core.metrics.lease_revoked.inc();
                return None;
            }
            // A client has ended the lease in the meantime, and may have created it again with the same claim.
            Err(ApiError::LeaseNotFound) => return None,
            Err(ApiError::Replaced) => return None,
            Err(error) => return Some((lease.id, error)),
        }
    }
}
