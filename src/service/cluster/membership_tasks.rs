//! Background tasks that promote learners, and detect the removal of this member.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use tokio::time::sleep;

use super::membership::Membership;
use crate::base::proto::peerpb::membership_request::Change;

/// Number of consecutive checks that a learner must pass before it is promoted.
const PROMOTION_CHECKS: u32 = 3;

/// Runs the tasks. Each of them acts once per `interval`.
pub(in crate::service) async fn run(membership: Membership, interval: Duration) {
    membership.core.members.first_peer().wait().await;
    tokio::join!(promote_learners(&membership, interval), detect_removal(&membership, interval));
}

/// Promotes learners that keep up with the log: at each check, they have all entries that were committed before the
/// previous check.
async fn promote_learners(membership: &Membership, interval: Duration) {
    let consensus = &membership.core.consensus;
    let (mut leadership, mut passed) = (consensus.leadership(), BTreeMap::new());
    while leadership.wait_for(Option::is_some).await.is_ok() {
        let committed = consensus.status().committed;
        sleep(interval).await;
        let Some(current) = consensus.membership() else { continue };
        let mut learners = consensus.followers();
        learners.retain(|follower| !follower.is_voter && follower.is_reachable && follower.matched >= committed);
        learners.retain(|learner| current.members.get(&learner.id).is_some_and(|added| added.is_auto_promoted));
        passed = learners.iter().map(|learner| (learner.id, passed.get(&learner.id).unwrap_or(&0) + 1)).collect();
        for (id, _) in passed.iter().filter(|(_, checks)| **checks >= PROMOTION_CHECKS) {
            if let Err(error) = Box::pin(membership.change_as_leader(Change::Promote(*id))).await {
                tracing::warn!(member = format!("{id:x}"), %error, "failed to promote a learner, will retry");
            }
        }
    }
}

/// Calls all members while there is no leader. If one responds that this member was removed, the transport records the
/// removal.
async fn detect_removal(membership: &Membership, interval: Duration) {
    loop {
        if membership.core.consensus.status().leader == 0 {
            join_all(membership.core.members.list().iter().map(|member| membership.core.feature_level_of(member.id)))
                .await;
        }
        sleep(interval).await;
    }
}
