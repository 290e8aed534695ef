//! Delays the stop of a member while the quorum depends on it. Kubernetes restarts a pod even if another one is down.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{StatusService, view::MemberView};
use crate::{
    base::proto::profile::{Departure, Profile},
    cluster::node::Caller,
};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Another voter that responds.
#[derive(Clone, Copy)]
struct Voter {
    departure: Departure,
    is_dependable: bool,
    /// Of two waiting members, the one with the lower id stays longer.
    has_lower_id: bool,
}

impl StatusService {
    /// Waits until this member can stop without a loss of the quorum, for `--quorum-wait` at most.
    pub(crate) async fn wait_until_dispensable(&self) {
        let limit = self.core.settings.quorum_wait;
        *self.inner.departure.lock() = Departure::Waiting;
        let dispensable = async {
            let (mut was_needed, mut is_logged) = (true, false);
            loop {
                // The second look sees a member that has decided to stop at the same time.
                let is_needed = self.is_needed().await;
                if !std::mem::replace(&mut was_needed, is_needed) && !is_needed {
                    return;
                }
                if is_needed && !std::mem::replace(&mut is_logged, true) {
                    tracing::warn!(?limit, "delaying the stop, because the quorum depends on this member");
                }
                sleep(CHECK_INTERVAL).await;
            }
        };
        if !limit.is_zero() && self.core.has_other_voters() && timeout(limit, dispensable).await.is_err() {
            tracing::error!("stopping although the quorum depends on this member: --quorum-wait has ended");
        }
        *self.inner.departure.lock() = Departure::Stopping;
    }

    async fn is_needed(&self) -> bool {
        let Ok((_, mut view)) = self.cluster(&Caller::operator()).await else { return false };
        view.members.retain(|view| !view.member.is_learner);
        let voter = |view: &MemberView| Voter {
            departure: view.profile().map(Profile::departure).unwrap_or_default(),
            is_dependable: view.is_dependable(),
            has_lower_id: view.member.id < self.core.members.local_id(),
        };
        let others = Vec::from_iter(view.members.iter().filter(|view| !view.is_local && view.runs_raft()).map(voter));
        view.members.iter().any(|view| view.is_local) && is_needed(view.members.len(), &others)
    }
}

/// Returns true if a cluster that is meant to keep running has a quorum only with this voter.
fn is_needed(voters: usize, others: &[Voter]) -> bool {
    let count = |counts: fn(&&Voter) -> bool| others.iter().filter(counts).count();
    let remaining = count(|voter| {
        let stays =
            voter.departure == Departure::Staying || (voter.departure == Departure::Waiting && voter.has_lower_id);
        stays && voter.is_dependable
    });
    remaining <= voters / 2
        && count(|voter| voter.departure != Departure::Stopping) >= voters / 2
        && count(|voter| voter.departure == Departure::Staying) > 0
}

#[cfg(test)]
mod tests {
    use super::{Departure::*, *};

    #[test]
    fn a_member_waits_only_if_that_keeps_a_quorum() {
        let up = Voter { departure: Staying, is_dependable: true, has_lower_id: false };
        let waiting = Voter { departure: Waiting, ..up };
        for (name, voters, others, expected) in [
            ("healthy", 3, &[up, up][..], false),
            ("one is down", 3, &[up], true),
            ("one catches up", 3, &[up, Voter { is_dependable: false, ..up }], true),
            ("one stops", 3, &[up, Voter { departure: Stopping, ..up }], true),
            ("the other goes first", 3, &[up, waiting], true),
            ("this one goes first", 3, &[up, Voter { has_lower_id: true, ..waiting }], false),
            ("all stop", 3, &[waiting, waiting], false),
            ("a learner replaces one", 2, &[up], true),
            ("one of five is down", 5, &[up, up, up], false),
            ("no quorum", 5, &[up], false),
        ] {
            assert_eq!(is_needed(voters, others), expected, "{name}");
        }
    }
}
