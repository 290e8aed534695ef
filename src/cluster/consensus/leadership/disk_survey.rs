//! Finds out whether the other voters have disk space for new data.
//!
//! A follower with a full disk takes new data only until its margin is used up. It then takes no later entry either,
//! not even a delete. The leader must therefore refuse new data earlier.

use std::time::Duration;

use futures_util::future::join_all;
use openraft::{ServerState, async_runtime::watch::WatchReceiver as _};
use tokio::time::{sleep, timeout};

use super::{Leadership, stall::Stall};
use crate::{
    base::proto::peerpb::{
        Empty, TransferRequest, control_request::Request, control_response::Response, refusal::Reason,
    },
    cluster::consensus::network::wire,
    store::space::SpaceAccount,
};

/// Pause before each survey of a growing log.
const SURVEY_DELAY: Duration = Duration::from_millis(10);
/// Time that full followers get to free space for the entries of their leader, in election timeouts.
const STALL_ELECTION_TIMEOUTS: u32 = 2;

/// The state of a voter's disk.
enum DiskState {
    HasSpace,
    Full { id: u64, detail: String },
    Unknown,
}

impl Leadership {
    /// Asks the voters about their disks while the log grows or waits for them, and while they lack space. A former
    /// leader keeps asking, because the leadership returns to a member that has space.
    pub(in crate::cluster::consensus) async fn survey_disks(&self, space: &SpaceAccount) {
        let (mut is_refusing, mut commits) = (false, Stall::new());
        loop {
            if is_refusing {
                sleep(self.heartbeat_interval).await;
            } else if timeout(self.election_timeout, self.admission.grown()).await.is_ok() {
                sleep(SURVEY_DELAY).await;
            } else if self.status.elected_term().is_none() || self.status.committed() >= self.status.last_log() {
                continue;
            }
            let shortage = self.peer_shortage(space).await;
            match (&shortage, is_refusing) {
                (Some(reason), false) => tracing::warn!(reason, "other members have no disk space, refusing new data"),
                (None, true) => tracing::info!("no longer refusing new data for the disks of other members"),
                _ => {}
            }
            let (committed, was_refusing) = (self.status.committed(), is_refusing);
            is_refusing = shortage.is_some();
            self.admission.set_peer_shortage(shortage);
            let is_stalled = was_refusing && is_refusing && committed < self.status.last_log();
            if commits.measure(committed, is_stalled) >= STALL_ELECTION_TIMEOUTS * self.election_timeout {
                self.give_up_uncommitted().await;
                commits = Stall::new();
            }
        }
    }

    /// Returns the reason if no majority exists without a voter whose disk is full. If the disk of this member is
    /// near its reserve as well, one such voter suffices: with equal disks, all of them must reach the same deletes.
    async fn peer_shortage(&self, space: &SpaceAccount) -> Option<String> {
        let role = self.raft.server_metrics().borrow_watched().clone();
        let led_term = (role.state == ServerState::Leader).then_some(role.vote.leader_id.term);
        let states = join_all(role.membership_config.voter_ids().map(|id| self.disk_state(id, led_term))).await;
        let has_majority =
            states.iter().filter(|state| matches!(state, DiskState::HasSpace)).count() > states.len() / 2;
        states.into_iter().find_map(|state| match state {
            DiskState::Full { id, detail } if !has_majority => {
                Some(format!("the majority needs member {id:x}, which reports {detail}"))
            }
            DiskState::Full { id, detail } if space.data(|data| data.is_near_reserve()) => {
                Some(format!("the leader has little space left, and member {id:x} reports {detail}"))
            }
            DiskState::Full { .. } | DiskState::HasSpace | DiskState::Unknown => None,
        })
    }

    async fn disk_state(&self, id: u64, led_term: Option<u64>) -> DiskState {
        // The leader checks its own disk for each command.
        if id == self.status.member_id {
            return DiskState::HasSpace;
        }
        if led_term.is_some_and(|term| !self.peers.is_following(id, term)) {
            return DiskState::Unknown;
        }
        match self.peers.get(id).call(Request::CanLead(Empty {})).await {
            Ok(Response::Refusal(refusal)) if refusal.reason() == Reason::DiskFull => {
                DiskState::Full { id, detail: refusal.detail }
            }
            Ok(_) => DiskState::HasSpace,
            Err(_) => DiskState::Unknown,
        }
    }

    /// Lets the followers elect one of themselves, which discards the entries that no majority has space for. These
    /// would otherwise block all deletes. The votes protect the committed entries, as in any election.
    async fn give_up_uncommitted(&self) {
        let mut voters = self.followers();
        voters.retain(|follower| follower.is_voter);
        let quorum = voters.len().div_ceil(2) + 1;
        voters.retain(|follower| follower.is_reachable);
        let longest = voters.iter().max_by_key(|follower| follower.matched);
        let can_win = voters.len() >= quorum;
        let Some(target) = longest.filter(|target| can_win && target.matched >= self.status.committed()) else {
            return;
        };
        tracing::warn!(
            to = format!("{:x}", target.id),
            "no majority has disk space for the last writes, giving them up"
        );
        let vote = Some(wire::write_vote(self.raft.server_metrics().borrow_watched().vote));
        let request = TransferRequest { vote, target: target.id, last: None };
        // After a failure, the next stall causes another attempt.
        drop(self.peers.get(target.id).call(Request::Transfer(request)).await);
    }
}
