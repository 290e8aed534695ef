//! Finds out whether a majority of the voters has disk space.
//!
//! A follower with a full disk stores entries only until its reserve is used up. If the majority needs that follower,
//! no entry commits after that, not even a delete. The leader must therefore refuse new data earlier.

use std::time::Duration;

use futures_util::future::join_all;
use openraft::{ServerState, async_runtime::watch::WatchReceiver as _};
use tokio::time::sleep;

use super::Leadership;
use crate::proto::peerpb::{Empty, control_request::Request, control_response::Response, refusal::Reason};

/// Pause before each survey of a growing log. A follower that has just become full may have only 1 MiB left.
const SURVEY_DELAY: Duration = Duration::from_millis(20);

/// The state of a voter's disk.
enum DiskState {
    HasSpace,
    Full(String),
    Unknown,
}

impl Leadership {
    /// Asks the voters about their disks while the log grows, and while the majority lacks space.
    pub(in crate::consensus) async fn survey_disks(&self) {
        let mut is_short = false;
        loop {
            if is_short {
                sleep(self.heartbeat_interval).await;
            } else {
                self.admission.grown().await;
                sleep(SURVEY_DELAY).await;
            }
            let shortage = self.majority_shortage().await;
            match (&shortage, is_short) {
                (Some(reason), false) => tracing::warn!(reason, "no majority has disk space, refusing new data"),
                (None, true) => tracing::info!("no longer refusing new data for the disks of other members"),
                _ => {}
            }
            is_short = shortage.is_some();
            self.admission.set_majority_shortage(shortage);
        }
    }

    /// Returns the reason if this member is the leader, and no majority exists without a voter whose disk is full.
    async fn majority_shortage(&self) -> Option<String> {
        let role = self.raft.server_metrics().borrow_watched().clone();
        if role.state != ServerState::Leader {
            return None;
        }
        let voters = role.membership_config.voter_ids();
        let states = join_all(voters.map(|id| self.disk_state(id, role.vote.leader_id.term))).await;
        if states.iter().filter(|state| matches!(state, DiskState::HasSpace)).count() > states.len() / 2 {
            return None;
        }
        states.into_iter().find_map(|state| if let DiskState::Full(reason) = state { Some(reason) } else { None })
    }

    async fn disk_state(&self, id: u64, term: u64) -> DiskState {
        // The leader checks its own disk for each command.
        if id == self.status.member_id {
            return DiskState::HasSpace;
        }
        if !self.peers.is_following(id, term) {
            return DiskState::Unknown;
        }
        match self.peers.get(id).call(Request::CanLead(Empty {})).await {
            Ok(Response::Refusal(refusal)) if refusal.reason() == Reason::DiskFull => {
                DiskState::Full(format!("the majority needs member {id:x}, which reports {}", refusal.detail))
            }
            Ok(_) => DiskState::HasSpace,
            Err(_) => DiskState::Unknown,
        }
    }
}
