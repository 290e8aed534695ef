//! Keeps a member that has just started from electing a leader with a shorter log than that of another voter.
//!
//! A disk that loses the last records of a log leaves the same file as a crash during their write. The member cannot
//! know that it had acknowledged them, so its own log is too weak a test for candidates. Until it has caught up with a
//! leader, it therefore compares them with the logs of all voters that respond. This only withholds votes, which is
//! always safe in Raft.

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::Leadership;
use crate::{
    base::proto::peerpb::{self as pb, control_request::Request, control_response::Response},
    cluster::consensus::{network::wire, types::LogId},
};

/// Time that the voter with the longest log gets for its election, in election timeouts. It may be unable to win, for
/// example behind a firewall that blocks its calls.
const WAIT_ELECTION_TIMEOUTS: u32 = 5;

/// The knowledge of a member about the logs of the other voters.
#[derive(Clone, Copy, Debug)]
pub(in crate::cluster::consensus) enum LogSurvey {
    /// The first responses are outstanding.
    Pending,
    Answered {
        /// End of the longest log.
        longest: Option<LogId>,
        /// Time at which this member first refused a candidate because of such a log.
        refused_at: Option<Instant>,
    },
    /// The log of this member suffices.
    Ended,
}

impl Leadership {
    /// Asks the other voters for the ends of their logs until this member has caught up with a leader.
    pub(in crate::cluster::consensus) async fn survey_logs(&self) {
        let ask = async {
            while !matches!(*self.log_survey.lock(), LogSurvey::Ended) {
                let found = self.longest_log().await;
                match &mut *self.log_survey.lock() {
                    LogSurvey::Answered { longest, .. } => *longest = found,
                    LogSurvey::Ended => return,
                    pending => *pending = LogSurvey::Answered { longest: found, refused_at: None },
                }
                sleep(self.heartbeat_interval).await;
            }
        };
        let catch_up = async {
            while !self.has_caught_up() {
                sleep(self.heartbeat_interval).await;
            }
            *self.log_survey.lock() = LogSurvey::Ended;
        };
        tokio::select! {
            biased;
            () = catch_up => {}
            () = ask => {}
        }
    }

    fn has_caught_up(&self) -> bool {
        let (status, applied) = (&self.status, self.status.applied_position());
        let has_met_leader = status.elected_term().is_some() || status.election_timer().heard_at.is_some();
        has_met_leader && applied.term == status.term() && status.last_log() >= status.cluster_committed()
    }

    async fn longest_log(&self) -> Option<LogId> {
        self.log_ends().await.into_iter().flatten().max()
    }

    /// Returns the ends of the logs of the other voters; `None` for one that does not respond.
    pub(in crate::cluster::consensus) async fn log_ends(&self) -> Vec<Option<LogId>> {
        // The metrics of the library are still empty at the start.
        let voters = self.raft.with_raft_state(|state| Vec::from_iter(state.membership_state.effective().voter_ids()));
        let others = voters.await.unwrap_or_default().into_iter().filter(|id| *id != self.status.member_id);
        // Every release refuses a pre-vote for term 0, and responds with the end of its log.
        let ends = others.map(|id| async move {
            match self.peers.get(id).call(Request::PreVote(pb::VoteRequest::default())).await {
                Ok(Response::Vote(response)) => response.last.and_then(wire::read_position),
                _ => None,
            }
        });
        join_all(ends).await
    }

    /// Returns true if this member may support a candidate whose log ends at `last`.
    pub(super) fn may_elect(&self, last: Option<LogId>) -> bool {
        let mut survey = self.log_survey.lock();
        match &mut *survey {
            LogSurvey::Pending => false,
            LogSurvey::Answered { longest, refused_at } if last < *longest => {
                let limit = WAIT_ELECTION_TIMEOUTS * self.election_timeout;
                let is_over = refused_at.get_or_insert_with(Instant::now).elapsed() >= limit;
                if is_over {
                    tracing::warn!(waited = ?limit, "the member with the longest log was not elected, accepting others");
                    *survey = LogSurvey::Ended;
                }
                is_over
            }
            _ => true,
        }
    }
}
