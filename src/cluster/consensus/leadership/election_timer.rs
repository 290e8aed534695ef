//! Computes when a member without a leader starts its next election.
//!
//! An election takes two round trips and three syncs, so the timer leaves it more time if the disk is slow or if
//! earlier elections have failed. On a slow network, several members start at nearly the same time, and would split the
//! votes. All but one of them therefore yield once.

use std::time::Duration;

use tokio::time::Instant;

/// Highest factor by which failed elections lengthen the wait of a candidate.
const BACKOFF_MAX: u32 = 4;

/// The events that delay an election.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::cluster::consensus) struct ElectionTimer {
    /// Arrival time of the last request of a leader.
    pub(in crate::cluster::consensus) heard_at: Option<Instant>,
    /// Time at which the leader has refused a connection, and the interval of heartbeats.
    crash: Option<(Instant, Duration)>,
    /// Start of the last pre-vote of this member.
    pub(super) campaigned_at: Option<Instant>,
    /// Time at which a member last refused a pre-vote of this one.
    pub(in crate::cluster::consensus) refused_at: Option<Instant>,
    /// Time at which this member last gave way to another candidate.
    yielded_at: Option<Instant>,
    /// Start of the sync of a vote, while it lasts.
    voting_since: Option<Instant>,
    /// End and duration of the sync of the last vote.
    voted: Option<(Instant, Duration)>,
    /// Number of consecutive terms in which this member was a candidate; 0 if it is none.
    candidacies: u32,
}

impl ElectionTimer {
    pub(super) fn record_crash(&mut self, heartbeat_interval: Duration) {
        self.crash = Some((Instant::now(), heartbeat_interval));
    }

    /// Returns the silence that proves a crash. A firewall can also refuse the connections to a leader that still
    /// sends, so one heartbeat must be missing. Later heartbeats end the suspicion. The first ones do not, because a
    /// busy member may read them after it has noticed the crash.
    pub(super) fn silence_after_crash(&self) -> Option<Duration> {
        let (_, interval) = self.crash.filter(|(at, interval)| self.heard_at < Some(*at + *interval * 3))?;
        Some(interval * 3 / 2)
    }

    /// Records that a vote is being stored.
    pub(in crate::cluster::consensus) fn begin_vote(&mut self, is_candidate: bool) {
        self.voting_since = Some(Instant::now());
        self.candidacies = if is_candidate { self.candidacies.saturating_add(1) } else { 0 };
    }

    /// Records that the vote is durable.
    pub(in crate::cluster::consensus) fn end_vote(&mut self) {
        self.voted = self.voting_since.take().map(|since| (Instant::now(), since.elapsed()));
    }

    /// Records that this member has granted a pre-vote. `is_preferred` is true if that candidate ranks above this
    /// member.
    pub(super) fn grant_pre_vote(&mut self, is_preferred: bool) {
        let active_at = self.heard_at.max(self.voted.map(|(at, _)| at));
        // Yielding again would let a candidate that receives no responses prevent all elections.
        if self.yielded_at <= active_at && (is_preferred || self.campaigned_at <= active_at) {
            self.yielded_at = Some(Instant::now());
        }
    }

    /// Returns true if this member has given way to another candidate since its last pre-vote began.
    pub(in crate::cluster::consensus) fn has_yielded(&self) -> bool {
        self.yielded_at.is_some() && self.yielded_at >= self.campaigned_at
    }

    /// Returns the earliest time of the next election. `jitter` is a random part of a fifth of the timeout.
    pub(in crate::cluster::consensus) fn due(&self, timeout: Duration, jitter: Duration) -> Option<Instant> {
        let retry = timeout * 2 / 5;
        let after_vote = match self.candidacies {
            0 => timeout,
            candidacies => retry * candidacies.min(BACKOFF_MAX),
        };
        // The other members may notice a crash later, so early attempts continue until the usual one is due.
        let refused_at = self.refused_at.filter(|at| {
            Some(*at) >= self.campaigned_at && self.heard_at.is_some_and(|heard_at| *at < heard_at + timeout)
        });
        let after_crash =
            self.silence_after_crash().filter(|_| self.campaigned_at <= self.heard_at || refused_at.is_some());
        let early_retry = refused_at.zip(after_crash).map(|(at, silence)| at + silence / 3);
        let (silence, jitter) = after_crash.map_or((timeout, jitter), |silence| (silence.min(timeout), jitter / 4));
        // The election of a leader that has crashed is over.
        let voted = self.voted.filter(|(at, _)| after_crash.is_none() || Some(*at) > self.heard_at);
        let ends = [
            self.heard_at.map(|at| at + silence),
            early_retry.or(self.campaigned_at.map(|at| at + retry)),
            self.yielded_at.filter(|at| Some(*at) > self.heard_at).map(|at| at + timeout * 3 / 2),
            self.voting_since.map(|_| Instant::now() + retry),
            // The other members probably need as long for their syncs.
            voted.map(|(at, took)| at + after_vote + 2 * took.min(timeout)),
        ];
        ends.into_iter().flatten().max().map(|end| end + jitter)
    }
}
