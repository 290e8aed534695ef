//! Starts elections, and decides if this member still protects its leader from them.
//!
//! The Raft library derives three things from one setting: the start of an election, the deadline of a vote, and the
//! leader's lease. A failed leader must be replaced within about one election timeout, but a vote or a heartbeat may
//! take longer. The library therefore gets long deadlines and no timer, and this module detects a failed leader. Safety
//! depends on none of these times.

use std::{sync::atomic::Ordering, time::Duration};

use openraft::{
    ServerState,
    async_runtime::watch::WatchReceiver as _,
    errors::Fatal,
    raft::{TransferLeaderRequest, VoteRequest, VoteResponse},
};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Leadership;
use crate::{
    base::error::ApiError,
    cluster::consensus::{
        log::log_store::LogStore,
        types::{TypeConfig, Vote, log_id_of},
    },
};

/// Time for the entries of a second leader to arrive after its heartbeats, in election timeouts.
const DISPUTE_ELECTION_TIMEOUTS: u32 = 3;

impl Leadership {
    /// Starts an election whenever the timer expires. Ends when the library stops.
    pub(in crate::cluster::consensus) async fn hold_elections(&self, log: &LogStore) -> Result<(), Fatal<TypeConfig>> {
        let mut server = self.raft.server_metrics();
        let random_jitter = || (self.election_timeout / 5).mul_f64(fastrand::f64());
        drop(timeout(self.election_timeout * 2 / 5 + random_jitter(), self.crashed.notified()).await);
        let mut jitter = random_jitter();
        loop {
            while server.borrow_and_update().state == ServerState::Leader {
                server.changed().await.map_err(|_| Fatal::Stopped)?;
            }
            let timer = *self.status.election_timer();
            let due = timer.due(self.election_timeout, jitter);
            if let Some(due) = due.filter(|due| *due > Instant::now()) {
                // A later event can shorten the wait.
                let check_after = timer.silence_after_crash().map_or(self.election_timeout / 2, |silence| silence / 3);
                drop(timeout_at(due.min(Instant::now() + check_after), self.crashed.notified()).await);
            } else if self.status.is_retiring() {
                return Ok(());
            } else if self.status.disputed_term.swap(0, Ordering::Relaxed) == self.status.term().max(1) {
                self.leave_term(log).await;
            } else if !self.may_elect(log_id_of(log.last_position())) {
                sleep(self.heartbeat_interval + random_jitter()).await;
            } else {
                self.status.election_timer().campaigned_at = Some(Instant::now());
                self.campaign().await?;
                jitter = random_jitter();
            }
        }
    }

    /// Enters the next term without a campaign, which makes a second leader of this term step down. The library would
    /// refuse that leader forever. Two leaders arise only if a member has lost its vote.
    async fn leave_term(&self, log: &LogStore) {
        let own = self.raft.server_metrics().borrow_watched().vote;
        // The entries of that leader can show that this member has another past. It must then not depose the leader of
        // the majority. If they arrive too late, both sides stay out until an operator chooses one.
        let has_failed = timeout(DISPUTE_ELECTION_TIMEOUTS * self.election_timeout, self.status.failed()).await.is_ok();
        if has_failed || self.raft.server_metrics().borrow_watched().vote != own {
            return;
        }
        let leader = own.leader_id;
        tracing::warn!(
            term = leader.term,
            "term has two leaders: a member has started from an older copy, or its disk has lost writes"
        );
        let vote = Vote::new(leader.term.saturating_add(1), leader.voted_for);
        // After a failure, the next call of that leader causes another attempt.
        drop(
            self.raft
                .vote(VoteRequest {
                    vote,
                    last_log_id: log_id_of(log.last_position()),
                    leadership_transfer_from: Some(own),
                })
                .await,
        );
    }

    /// Shortens the timer when the leader closes its connection and refuses new ones.
    pub(in crate::cluster::consensus) async fn notice_crashes(&self) {
        loop {
            let mut changes = self.leader.subscribe();
            if self.call_leader(|leader| leader.transport.crash(leader.id)).await.is_some() {
                self.status.election_timer().record_crash(self.heartbeat_interval);
                self.crashed.notify_one();
            }
            drop(timeout(self.election_timeout, changes.changed()).await);
        }
    }

    /// Starts a pre-vote, unless this member is no voter.
    async fn campaign(&self) -> Result<(), Fatal<TypeConfig>> {
        let vote = self.raft.server_metrics().borrow_watched().vote;
        let leader = vote.leader_id.voted_for;
        if vote.committed && leader != self.status.member_id {
            // The library starts no pre-vote during the lease of its leader. A transfer to another member ends the
            // lease, and has no other effect.
            let end_lease = self.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, leader, None));
            drop(timeout(self.heartbeat_interval, end_lease).await);
        }
        self.raft.trigger().elect(true).await
    }

    /// Returns true if this member is in contact with a leader, or is a leader with a quorum. It then grants no vote.
    /// The lease of the library cannot decide that, because `campaign` ends it for the rest of the term.
    pub(in crate::cluster::consensus) fn protects_leader(&self) -> bool {
        // Shorter than the timer, because the last heartbeat may have reached only some members.
        let after_crash = self.status.election_timer().silence_after_crash().unwrap_or(Duration::MAX);
        self.status.has_heard_within((self.election_timeout * 3 / 5).min(after_crash / 5 * 4))
            || (self.status.elected_term().is_some() && self.has_quorum())
    }

    pub(in crate::cluster::consensus) async fn vote(
        &self,
        mut request: VoteRequest<TypeConfig>,
        is_transfer: bool,
    ) -> Result<VoteResponse<TypeConfig>, ApiError> {
        // The target of a transfer has the log of its leader.
        if !is_transfer && (self.protects_leader() || !self.may_elect(request.last_log_id)) {
            // A pre-vote gives the content of the refusal, and changes nothing.
            let response = self.raft.pre_vote(request).await.map_err(|_| ApiError::Stopped)?;
            return Ok(VoteResponse::new(response.vote, response.last_log_id, false));
        }
        // The library ignores the lease of the leader that is named here.
        request.leadership_transfer_from = Some(self.raft.server_metrics().borrow_watched().vote);
        self.raft.vote(request).await.map_err(|_| ApiError::Stopped)
    }

    pub(in crate::cluster::consensus) async fn pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, ApiError> {
        let (vote, last) = (request.vote, request.last_log_id);
        let mut response = self.raft.pre_vote(request).await.map_err(|_| ApiError::Stopped)?;
        // The library has no flag to ignore the lease here. A pre-vote binds this member to nothing.
        response.vote_granted |= vote > response.vote && last >= response.last_log_id;
        response.vote_granted &= !self.protects_leader() && vote.leader_id.term > 0 && self.may_elect(last);
        if response.vote_granted {
            let is_preferred = (last, vote.leader_id.voted_for) > (response.last_log_id, self.status.member_id);
            self.status.election_timer().grant_pre_vote(is_preferred);
        }
        Ok(response)
    }
}
