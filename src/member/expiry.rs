//! Background tasks for leases. One follows the leadership, the other revokes expired leases while this member is the
//! leader.

use std::time::Duration;

use futures_util::{StreamExt as _, future, stream};
use tokio::time::{MissedTickBehavior, interval};

use super::{Core, WorkKind};
use crate::{
    apply::Applied,
    error::ApiError,
    proto::{
        etcdserverpb::LeaseRevokeRequest,
        revgatepb::{InternalRaftRequest, internal_raft_request::Request},
    },
};

/// Interval at which the leader checks for expired leases, in milliseconds.
const EXPIRY_INTERVAL_MILLIS: u64 = 500;
const REVOKES_PER_CHECK_MAX: usize = 500;
/// Each round of revocations takes a round trip, so a slow network needs many in flight.
const REVOKES_IN_FLIGHT_MAX: usize = 256;
/// Time after which a failed revocation is retried, in seconds.
const REVOKE_RETRY_SECS: u64 = 3;

/// Lets the leases count down while this member is the leader, until consensus shuts down. In each new term, every
/// lease restarts with its full TTL plus an election timeout, because another leader may have renewed it.
///
/// If the leader loses and regains its quorum within a term, the countdowns only pause. Resetting them would let
/// clients renew leases whose revocation is already in the log.
pub(crate) async fn follow_leadership(core: Core) {
    let mut leadership = core.consensus.leadership();
    let mut promoted_in = None;
    loop {
        let led_term = *leadership.borrow_and_update();
        core.state.lessor.set_paused(led_term.is_none());
        if led_term > promoted_in {
            core.state.lessor.promote(core.settings.election_timeout);
            promoted_in = led_term;
        }
        core.primary.send_replace(led_term);
        if leadership.changed().await.is_err() {
            core.state.lessor.demote();
            core.primary.send_replace(None);
            return;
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
        let Some(term) = core.primary.borrow().filter(|_| core.admit(WorkKind::Expire).is_ok()) else { continue };
        let expired = core.state.lessor.expired(REVOKES_PER_CHECK_MAX, Duration::from_secs(REVOKE_RETRY_SECS));
        let revocations =
            stream::iter(expired).map(|id| revoke(&core, id, term)).buffer_unordered(REVOKES_IN_FLIGHT_MAX);
        let failures: Vec<(i64, ApiError)> = revocations.filter_map(future::ready).collect().await;
        // Log one line per check, not one per lease.
        if let Some((lease, error)) = failures.first() {
            tracing::warn!(failed = failures.len(), lease, %error, "failed to revoke expired leases, will retry");
        }
    }
}

/// Revokes a lease. Returns its ID and the error if that fails.
async fn revoke(core: &Core, id: i64, term: u64) -> Option<(i64, ApiError)> {
    loop {
        let command = core.own_command(Request::LeaseRevoke(LeaseRevokeRequest { id }));
        match core.commit(WorkKind::Expire, InternalRaftRequest { required_term: term, ..command }).await {
            // The lease has more keys than one command may delete.
            Ok(Applied::LeaseRevoke(None)) => {}
            Ok(_) => {
                core.metrics.lease_expired.inc();
                core.metrics.lease_revoked.inc();
                return None;
            }
            // A client has revoked the lease in the meantime.
            Err(ApiError::LeaseNotFound) => return None,
            Err(error) => return Some((id, error)),
        }
    }
}
