//! Status of this member, shared by all parts of the module: readiness for local reads, log positions and failures.
//!
//! If the leader is the only voter, it applies each write before the client gets a response. Once the leader has
//! applied an entry of its own term, its local data is therefore up to date, and reads need no read index. That
//! does not hold with a learner, which may apply and acknowledge a write first.
//!
//! The log storage updates this state itself, because the metrics of the Raft library change too late. Local reads must
//! stop before an added voter or a new leader takes effect.

use std::{
    io,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use tokio::{
    sync::{SetOnce, watch},
    time::{Instant, sleep},
};

use super::{
    leadership::election_timer::ElectionTimer,
    types::{Membership, Vote, is_sole_voter},
};
use crate::{
    base::{
        proto::peerpb::{AppendRequest, Position},
        sync::{Mutex, MutexGuard},
    },
    store::{mvcc::LogPosition, wal::WalError},
};

const FAILED_READ_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct MemberStatus {
    pub(super) member_id: u64,
    /// State that determines `ready`. Changing `ready` requires this lock, reading it does not.
    role: Mutex<Role>,
    ready: AtomicBool,
    has_learners: AtomicBool,
    term: AtomicU64,
    committed: AtomicU64,
    applied: AtomicU64,
    applied_position: Mutex<LogPosition>,
    last_log: AtomicU64,
    election_timer: Mutex<ElectionTimer>,
    /// Number of times that this member has begun to confirm its leadership for a read.
    pub(super) confirmations: AtomicU64,
    /// Last term in which a second leader has called.
    pub(super) disputed_term: AtomicU64,
    /// Index of the last durable entry.
    pub(super) durable: watch::Sender<u64>,
    /// Time that the last write of entries and its sync have taken.
    pub(super) sync_time: Mutex<Duration>,
    /// The last entry that this member has sent as committed or announced as durable. A follower may have applied it.
    released: Mutex<LogPosition>,
    /// Set to leave announcements out of `released`. Used to test the checks of the simulation.
    #[cfg(test)]
    pub(super) forgets_announcements: AtomicBool,
    /// Highest read index that this member has given to a follower.
    pub(super) followers_read_index: watch::Sender<u64>,
    /// Highest commit index that a leader has sent.
    leader_committed: AtomicU64,
    /// Index up to which the log must be purged, even if a follower still needs the entries.
    overdue: AtomicU64,
    is_retiring: AtomicBool,
    is_condemned: AtomicBool,
    pub(super) has_diverged: AtomicBool,
    /// Set when the member refuses a snapshot because its data differs.
    pub(super) has_refused_snapshot: AtomicBool,
    /// True while committed entries or applied changes wait without progress.
    pub(super) is_apply_stuck: AtomicBool,
    /// Set when the disk fails to read entries for a follower.
    pub(super) has_failed_read: AtomicBool,
    pub(super) failure: SetOnce<String>,
}

#[derive(Debug, Default)]
struct Role {
    sole_voter: bool,
    /// The other two of three voters, once the newest membership is applied.
    other_voters: Option<[u64; 2]>,
    /// Index of the newest membership in the log.
    membership_index: u64,
    /// Term in which this member is the leader, or 0 if it is not.
    led_term: u64,
    stopped: bool,
}

impl MemberStatus {
    pub(super) fn new(member_id: u64) -> MemberStatus {
        MemberStatus { member_id, ..MemberStatus::default() }
    }

    /// Returns true if this member is the only voter, and has applied every write that it has acknowledged.
    pub(super) fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Acquire)
    }

    /// Returns true if the cluster has no other voter and no learner.
    pub(super) fn is_only_member(&self) -> bool {
        let role = self.role.lock();
        role.sole_voter && !self.has_learners()
    }

    pub(super) fn has_learners(&self) -> bool {
        self.has_learners.load(Ordering::Acquire)
    }

    /// Returns the current term if this member was elected in it, even if it has lost its quorum since.
    pub(super) fn elected_term(&self) -> Option<u64> {
        Some(self.role.lock().led_term).filter(|term| *term != 0)
    }

    /// Returns the term and the other voters if this member leads three voters, and no change of them is pending.
    pub(super) fn leads_three(&self) -> Option<(u64, [u64; 2])> {
        let role = self.role.lock();
        role.other_voters.filter(|_| role.led_term != 0 && !role.stopped).map(|others| (role.led_term, others))
    }

    /// Records a request of this leader. Must be called before the request is sent.
    pub(super) fn sending(&self, request: &AppendRequest) {
        let Position { term, index } = request.committed.unwrap_or_default();
        let committed = LogPosition { term, index };
        let announced = LogPosition { term: request.vote.unwrap_or_default().term, index: request.durable_index };
        let has_announcement = announced.index > 0;
        #[cfg(test)]
        let has_announcement = has_announcement && !self.forgets_announcements.load(Ordering::Relaxed);
        let mut released = self.released.lock();
        *released = committed.max(*released);
        if has_announcement {
            *released = announced.max(*released);
        }
    }

    /// Returns the last entry that a follower of this member may have applied. Each read index must cover it, unless it
    /// is from an earlier term: the entry is then either lost, or before the first one of the current term.
    pub(super) fn released(&self) -> LogPosition {
        *self.released.lock()
    }

    /// Records a request of the leader of `term`, and the commit index in it.
    pub(super) fn heard_from_leader(&self, term: u64, committed: u64) {
        if term >= self.term() {
            self.election_timer().heard_at = Some(Instant::now());
            self.leader_committed.fetch_max(committed, Ordering::Relaxed);
        }
    }

    pub(super) fn has_heard_within(&self, limit: Duration) -> bool {
        self.election_timer().heard_at.is_some_and(|at| at.elapsed() < limit)
    }

    pub(super) fn election_timer(&self) -> MutexGuard<'_, ElectionTimer> {
        self.election_timer.lock()
    }

    /// Returns the index of the last entry that the cluster has committed. This member may not have the entry yet.
    pub(super) fn cluster_committed(&self) -> u64 {
        self.leader_committed.load(Ordering::Relaxed).max(self.committed())
    }

    pub(super) fn set_overdue(&self, index: u64) {
        self.overdue.store(index, Ordering::Relaxed);
    }

    /// Returns true if a follower whose log ends at `matched` must continue with a snapshot.
    pub(super) fn is_overdue(&self, matched: u64) -> bool {
        matched < self.overdue.load(Ordering::Relaxed)
    }

    /// Records that the member will stop soon, and must not become the leader.
    pub(super) fn retire(&self) {
        self.is_retiring.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_retiring(&self) -> bool {
        self.is_retiring.load(Ordering::Relaxed)
    }

    /// Records a vote. Must be called before the vote becomes durable.
    pub(super) fn voted(&self, vote: &Vote) {
        self.term.store(vote.leader_id.term, Ordering::Release);
        let mut role = self.role.lock();
        let leads = vote.committed && vote.leader_id.voted_for == self.member_id;
        let led_term = if leads { vote.leader_id.term } else { 0 };
        if role.led_term != led_term {
            role.led_term = led_term;
            self.ready.store(false, Ordering::Release);
        }
    }

    /// Records a membership. Must be called before its entry is appended, because the membership takes effect with the
    /// append.
    pub(super) fn membership_appended(&self, index: u64, membership: &Membership) {
        let mut role = self.role.lock();
        (role.membership_index, role.other_voters) = (index, None);
        if !is_sole_voter(membership, self.member_id) {
            role.sole_voter = false;
            self.ready.store(false, Ordering::Release);
        }
    }

    /// Records that a committed membership was applied.
    pub(super) fn membership_applied(&self, index: u64, membership: &Membership) {
        let mut role = self.role.lock();
        self.has_learners.store(membership.non_write_voter_ids().next().is_some(), Ordering::Release);
        // A newer membership in the log takes precedence.
        if index >= role.membership_index {
            role.sole_voter = is_sole_voter(membership, self.member_id);
            let is_one_of_three = matches!(&membership.get_joint_config()[..], [voters] if voters.len() == 3);
            let others = membership.voter_ids().filter(|id| is_one_of_three && *id != self.member_id);
            role.other_voters = Vec::from_iter(others).try_into().ok();
        }
    }

    /// Records that an entry of `term`, and every entry before it, was applied.
    pub(super) fn entry_applied(&self, term: u64, index: u64) {
        debug_assert!(index > self.applied(), "entry {index} is applied once, and in order");
        // No commit is known while the library applies entries again after a restart.
        let committed = self.committed.load(Ordering::Acquire);
        debug_assert!(committed == 0 || index <= committed, "entry {index} is applied, but only {committed} committed");
        self.set_applied(LogPosition { term, index });
        if !self.is_ready() {
            let role = self.role.lock();
            if role.sole_voter && role.led_term == term && term != 0 && !role.stopped {
                self.ready.store(true, Ordering::Release);
            }
        }
    }

    /// Marks the member as stopped. It is never ready again.
    pub(super) fn stopped(&self) {
        let mut role = self.role.lock();
        role.stopped = true;
        self.ready.store(false, Ordering::Release);
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.role.lock().stopped
    }

    /// Returns the term of the last vote.
    pub(super) fn term(&self) -> u64 {
        self.term.load(Ordering::Acquire)
    }

    /// Returns the index of the last entry that is known to be committed.
    pub(super) fn committed(&self) -> u64 {
        // After a restart, the library applies entries again without reporting them as committed.
        self.committed.load(Ordering::Acquire).max(self.applied())
    }

    pub(super) fn set_committed(&self, index: u64) {
        self.committed.store(index, Ordering::Release);
    }

    /// Returns the index of the last applied entry.
    pub(super) fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    pub(super) fn applied_position(&self) -> LogPosition {
        *self.applied_position.lock()
    }

    pub(super) fn set_applied(&self, position: LogPosition) {
        *self.applied_position.lock() = position;
        self.applied.store(position.index, Ordering::Release);
    }

    /// Returns the index of the last entry in the log.
    pub(super) fn last_log(&self) -> u64 {
        self.last_log.load(Ordering::Acquire)
    }

    pub(super) fn set_last_log(&self, index: u64) {
        self.last_log.store(index, Ordering::Release);
    }

    /// Pauses after the disk has failed to read entries for a follower, which can wait. Returns all other errors.
    pub(super) async fn outlast_failed_read(&self, error: io::Error) -> io::Result<()> {
        let Some(WalError::Io { .. }) = error.get_ref().and_then(|cause| cause.downcast_ref()) else {
            return Err(error);
        };
        tracing::warn!(%error, "failed to read entries for a follower, will retry");
        self.has_failed_read.store(true, Ordering::Relaxed);
        sleep(FAILED_READ_PAUSE).await;
        Ok(())
    }

    /// Records a fatal failure. Only the first reason is kept.
    pub(super) fn fail(&self, reason: String) {
        self.stopped();
        if self.failure.initialized() {
            return;
        }
        if self.is_condemned() {
            tracing::error!(reason, "member stops using its files");
        } else {
            tracing::error!(reason, "fatal failure, the member must stop");
        }
        drop(self.failure.set(reason));
    }

    /// Records a fatal failure after which the files of this member must not be used again.
    pub(super) fn condemn(&self, reason: String) {
        self.is_condemned.store(true, Ordering::Release);
        self.fail(reason);
    }

    /// Records that the log of a leader lacks entries that this member has applied.
    pub(super) fn diverge(&self, reason: String) {
        self.has_diverged.store(true, Ordering::Release);
        self.condemn(reason);
    }

    pub(super) fn is_condemned(&self) -> bool {
        self.is_condemned.load(Ordering::Acquire)
    }

    /// Waits for a fatal failure and returns its reason.
    pub(super) async fn failed(&self) -> String {
        self.failure.wait().await.clone()
    }
}
