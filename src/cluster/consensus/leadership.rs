//! Determines the current leader, and transfers the leadership.
//!
//! The Raft library keeps reporting the last known leader, even if that leader lost its quorum long ago. This module
//! reports a leader only while that leader is in contact with the other members, and this member can call it.

mod disk_faults;
mod disk_survey;
pub(super) mod election_timer;
pub(super) mod elections;
pub(super) mod log_survey;
pub(super) mod stall;

use std::{cmp::Reverse, sync::Arc, time::Duration};

use openraft::{ServerState, async_runtime::watch::WatchReceiver as _, metrics::RaftServerMetrics};
use tokio::{
    sync::{Mutex, Notify, watch},
    time::{Instant, sleep, timeout, timeout_at},
};

use self::log_survey::LogSurvey;
use super::{
    log::admission::Admission,
    member_status::MemberStatus,
    network::peers::{Peer, Peers, SLOW_CALL_ELECTION_TIMEOUTS},
    proposal_time::ProposalTime,
    state_machine::RaftHandle,
    types::{TypeConfig, is_sole_voter, position_of},
};
use crate::base::{
    clock::Timekeeper,
    error::ApiError,
    metrics::Metrics,
    proto::peerpb::{Empty, control_request::Request, control_response::Response},
    sort,
};
use crate::store::lease::Lessor;

/// Maximum time between two attempts while no leader accepts requests.
const RETRY_INTERVAL_MAX: Duration = Duration::from_millis(10);

/// The vote, the state, the leader and the membership that the library reports.
pub(super) type Role = RaftServerMetrics<TypeConfig>;

/// State of a follower, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Follower {
    /// Id of the member.
    pub(crate) id: u64,
    /// Index of the last entry that the follower has stored durably.
    pub(crate) matched: u64,
    /// True if the follower has responded within the election timeout.
    pub(crate) is_reachable: bool,
    /// True unless the follower is a learner.
    pub(crate) is_voter: bool,
}

pub(super) struct Leadership {
    pub(super) raft: RaftHandle,
    pub(super) status: Arc<MemberStatus>,
    pub(super) peers: Peers,
    pub(super) admission: Admission,
    pub(super) timekeeper: Timekeeper,
    /// Source of the cluster time.
    pub(super) lessor: Arc<Lessor>,
    pub(super) heartbeat_interval: Duration,
    pub(super) election_timeout: Duration,
    /// Id of the leader; `None` if there is none.
    pub(super) leader: watch::Sender<Option<u64>>,
    /// Term whose leader is not reported until it confirms that it has a quorum.
    pub(super) doubted_term: crate::base::sync::Mutex<Option<u64>>,
    pub(super) log_survey: crate::base::sync::Mutex<LogSurvey>,
    /// Held while a transfer starts, and while the membership changes. A transfer to a member that has just been
    /// removed would never end.
    pub(super) reconfiguring: Mutex<()>,
    /// Wakes the election timer when the leader has crashed.
    pub(super) crashed: Notify,
}

impl Leadership {
    /// Returns the time for a new log entry.
    pub(super) fn now(&self) -> ProposalTime {
        ProposalTime { wall: self.timekeeper.now(), cluster: self.lessor.cluster_clock.read() }
    }

    /// Returns a receiver of the role, and the future that updates it until the library stops.
    ///
    /// The library also reports each contact with the leader. On a follower, every entry would thus wake all tasks that
    /// wait for another role.
    pub(super) fn watch_role(&self) -> (watch::Receiver<Role>, impl Future<Output = ()> + use<>) {
        let without_contact = |reported: &Role| Role { last_leader_contact: None, ..reported.clone() };
        let mut reports = self.raft.server_metrics();
        let (sender, role) = watch::channel(without_contact(&reports.borrow_and_update()));
        let update = async move {
            while reports.changed().await.is_ok() {
                replace(&sender, without_contact(&reports.borrow_and_update()));
            }
        };
        (role, update)
    }

    /// Publishes the leader, and the term in which this member is the leader, until the library stops.
    pub(super) async fn publish(
        &self,
        mut role: watch::Receiver<Role>,
        led_term: watch::Sender<Option<u64>>,
        metrics: &Metrics,
    ) {
        let local_id = *self.raft.node_id();
        let (mut last_leader, mut warn_at) = (None, None);
        loop {
            let now = role.borrow_and_update().clone();
            let (term, is_elected) = (now.vote.leader_id.term, now.state == ServerState::Leader);
            let is_sole = is_sole_voter(now.membership_config.membership(), local_id);
            // A member that joins has no membership at first, and then perhaps one from before its leader was added.
            let membership = now.membership_config.membership();
            if membership.nodes().next().is_some() {
                self.peers.retain(|id| membership.get_node(&id).is_some() || now.current_leader == Some(id));
            }
            let leads = is_elected && (is_sole || self.has_quorum());
            let has_contact = {
                let mut doubted_term = self.doubted_term.lock();
                if now.current_leader.is_some() && !is_elected && !self.status.has_heard_within(self.election_timeout) {
                    *doubted_term = Some(term);
                }
                *doubted_term != Some(term)
            };
            let leader = now.current_leader.filter(|leader| if *leader == local_id { leads } else { has_contact });
            metrics.has_leader.set(i64::from(leader.is_some()));
            metrics.is_leader.set(i64::from(leads));
            if leader.is_some() && std::mem::replace(&mut last_leader, leader) != leader {
                metrics.leader_changes_seen.inc();
            }
            if replace(&self.leader, leader) && !is_sole {
                match leader {
                    Some(leader) => tracing::info!(leader = format!("{leader:x}"), term, "cluster has a leader"),
                    None => tracing::info!(term, "member has no leader"),
                }
                // A planned transfer also leaves the members without a leader for a moment.
                warn_at = leader.is_none().then(|| Instant::now() + self.election_timeout);
            }
            if warn_at.take_if(|at| *at <= Instant::now()).is_some() && !self.status.is_retiring() {
                tracing::warn!(term, "member still has no leader");
            }
            replace(&led_term, leads.then_some(term));
            // The library reports no change when a member gains or loses contact.
            let check_after = match () {
                () if is_sole => Duration::MAX,
                () if is_elected && !leads => RETRY_INTERVAL_MAX,
                () => self.heartbeat_interval,
            };
            if let Ok(Err(_)) = timeout(check_after, role.changed()).await {
                break;
            }
        }
        led_term.send_replace(None);
        self.leader.send_replace(None);
        metrics.has_leader.set(0);
        metrics.is_leader.set(0);
        let state = self.raft.metrics().borrow_watched().running_state.clone();
        let reason = state.err().map_or_else(|| "stopped".to_owned(), |fatal| fatal.to_string());
        self.status.fail(format!("raft: {reason}"));
    }

    /// Asks the leader for a read index after a pause in its heartbeats or a failed call, until it responds with one.
    /// Heartbeats alone prove too little: they also come from a leader without a quorum, and through a firewall that
    /// blocks the calls of this member.
    pub(super) async fn confirm_leader(&self) {
        loop {
            sleep(self.heartbeat_interval).await;
            let server = self.raft.server_metrics().borrow_watched().clone();
            let Some(leader) = server.current_leader.filter(|leader| leader != self.raft.node_id()) else { continue };
            let (leader, term) = (self.peers.get(leader), server.vote.leader_id.term);
            let is_doubted = leader.is_failing() || *self.doubted_term.lock() == Some(term);
            if is_doubted && self.status.has_heard_within(self.election_timeout) {
                let is_confirmed =
                    matches!(leader.call_slow(Request::ReadIndex(Empty {})).await, Ok(Response::ReadIndex(_)));
                if self.status.term() == term {
                    *self.doubted_term.lock() = (!is_confirmed).then_some(term);
                }
            }
        }
    }

    /// Returns true if a quorum has responded to this leader recently. Otherwise there may already be another leader.
    pub(super) fn has_quorum(&self) -> bool {
        let (server, term) = (self.raft.server_metrics(), self.status.term());
        let membership = Arc::clone(&server.borrow_watched().membership_config);
        let follows = |id: &&u64| **id == self.status.member_id || self.peers.is_following(**id, term);
        let mut voter_sets = membership.membership().get_joint_config().iter();
        voter_sets.all(|voters| voters.iter().filter(follows).count() > voters.len() / 2)
    }

    /// Returns the term in which `leader` was elected, or `None` if the library has moved on. The term of this member
    /// can be later, because it rises before the vote is stored and reported.
    pub(super) fn term_of(&self, leader: u64) -> Option<u64> {
        let vote = self.raft.server_metrics().borrow_watched().vote;
        (vote.committed && vote.leader_id.voted_for == leader).then_some(vote.leader_id.term)
    }

    /// Returns the error for a request that no leader has accepted before its deadline.
    pub(super) fn timeout_error(&self) -> ApiError {
        if self.leader.borrow().is_none() { ApiError::NoLeader } else { ApiError::Timeout }
    }

    /// Waits until a request that no leader has accepted should be tried again. Fails if the deadline is too close.
    pub(super) async fn wait_for_retry(&self, deadline: Instant) -> Result<(), ApiError> {
        let retry_at = Instant::now() + RETRY_INTERVAL_MAX;
        if retry_at >= deadline {
            return Err(self.timeout_error());
        }
        // The timeout covers the case where the same leader starts to accept requests, which sends no notification.
        let _ = timeout_at(retry_at, self.leader.subscribe().changed()).await;
        Ok(())
    }

    /// Sends a request to the leader. Returns `None` if there is no other member that is the leader, if the call fails,
    /// or if the leader changes in the meantime.
    pub(super) async fn ask_leader(&self, request: Request) -> Option<Response> {
        self.call_leader(|leader| async move { leader.call_slow(request).await }).await
    }

    /// Like [`ask_leader`](Self::ask_leader), for any call.
    pub(super) async fn call_leader<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        call: impl FnOnce(Arc<Peer>) -> F,
    ) -> Option<T> {
        let mut changes = self.leader.subscribe();
        let leader = changes.borrow_and_update().filter(|leader| leader != self.raft.node_id())?;
        let leader = self.peers.get(leader);
        tokio::select! {
            biased;
            response = call(leader) => response.ok(),
            _ = changes.changed() => None,
        }
    }

    /// Returns the index of the last entry that a purge may remove. A follower behind `overdue` does not delay it.
    pub(super) fn last_unneeded(&self, overdue: u64) -> u64 {
        // Keep the newest entries even if the disk is full, because followers may have no space for a snapshot.
        // No follower needs the first entry.
        let slowest = self.followers().iter().map(|follower| follower.matched).min();
        slowest.map_or(u64::MAX, |matched| matched.max(overdue).max(1))
    }

    /// Returns the followers of this member. The list is empty unless this member was elected.
    pub(super) fn followers(&self) -> Vec<Follower> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let others = metrics.replication.iter().flatten().filter(|(id, _)| *id != self.raft.node_id());
        let followers = others.map(|(id, matched)| Follower {
            id: *id,
            is_voter: metrics.membership_config.voter_ids().any(|voter| voter == *id),
            matched: matched.map_or(0, |matched| position_of(&matched).index),
            is_reachable: self.peers.is_following(*id, metrics.current_term),
        });
        followers.collect()
    }

    /// Returns true if a follower catches up within two election timeouts, has disk space, and is not stopping.
    pub(super) async fn is_up_to_date(&self, target: u64) -> bool {
        let committed = self.status.committed();
        let has_caught_up = |metrics: &openraft::RaftMetrics<_>| {
            let matched = metrics.replication.as_ref().and_then(|all| *all.get(&target)?);
            matched.is_some_and(|matched| position_of(&matched).index >= committed)
        };
        let (wait, peer) = (self.raft.wait(Some(2 * self.election_timeout)), self.peers.get(target));
        !peer.is_failing_in(self.status.term())
            && wait.metrics(has_caught_up, "the target has caught up").await.is_ok()
            && matches!(peer.call(Request::CanLead(Empty {})).await, Ok(Response::Done(_)))
    }

    /// Makes another voter the leader, and waits until it is elected.
    ///
    /// A transfer cannot be canceled, and no member accepts writes until it ends. It therefore starts only after the
    /// target has caught up and has agreed.
    pub(super) async fn transfer(&self, target: u64) -> Result<(), ApiError> {
        if !self.is_up_to_date(target).await {
            return Err(ApiError::BadLeaderTransferee);
        }
        self.hand_to(target).await
    }

    /// Like [`transfer`](Self::transfer), without asking the target.
    pub(super) async fn hand_to(&self, target: u64) -> Result<(), ApiError> {
        {
            let _reconfiguring = self.reconfiguring.lock().await;
            let is_voter = self
                .raft
                .with_raft_state(move |state| state.membership_state.effective().voter_ids().any(|id| id == target));
            if !is_voter.await.map_err(|_| ApiError::Stopped)? {
                return Err(ApiError::BadLeaderTransferee);
            }
            self.raft.trigger().transfer_leader(target).await.map_err(|_| ApiError::Stopped)?;
        }
        let (mut leader, limit) = (self.leader.subscribe(), SLOW_CALL_ELECTION_TIMEOUTS * self.election_timeout);
        let successor = leader.wait_for(|leader| leader.is_some_and(|leader| leader != self.status.member_id));
        let is_elected = matches!(timeout(limit, successor).await, Ok(Ok(leader)) if *leader == Some(target));
        if is_elected { Ok(()) } else { Err(ApiError::Timeout) }
    }

    /// Transfers the leadership to a follower that has the entry at `index_min`. Prefers the one with the longest log.
    pub(super) async fn resign(&self, index_min: u64, reason: &str) {
        let mut followers = self.followers();
        followers.retain(|follower| follower.is_voter && follower.is_reachable && follower.matched >= index_min);
        sort::by_key(&mut followers, |follower| Reverse(follower.matched));
        for Follower { id, .. } in followers {
            match self.transfer(id).await {
                Ok(()) => return tracing::info!(to = format!("{id:x}"), reason, "transferred the leadership"),
                Err(ApiError::BadLeaderTransferee) => {}
                Err(error) => return tracing::warn!(%error, reason, "failed to transfer the leadership"),
            }
        }
    }
}

/// Sets the value of a channel. Notifies the receivers and returns true if the value has changed.
fn replace<T: PartialEq>(sender: &watch::Sender<T>, value: T) -> bool {
    sender.send_if_modified(|current| std::mem::replace(current, value) != *current)
}
