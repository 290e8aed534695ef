//! The handle to the running Raft member.

use std::{future::ready, sync::Arc, time::Duration};

use futures_util::future::Either;
use prost::Message;
use tokio::{
    sync::{Mutex, oneshot, watch},
    time::{Instant, timeout},
};

use super::{
    demand::demand_of,
    error::ConsensusError,
    leadership::Follower,
    network::transport::{PeerError, Transport},
    proposer::ProposalCost,
    raft_thread::{self, ConsensusOptions, Member, Parts},
};
use crate::{
    base::{
        clock::Timekeeper,
        error::ApiError,
        memory::IMPORT_BYTES_MAX,
        metrics::{Metrics, StageTimes},
        proto::{
            peerpb::{control_request, control_response},
            profile::Profile,
            revgatepb::{Command, command},
        },
    },
    store::{
        apply::{Applied, Applier, ReplicatedState, validate},
        disk::Disk,
        members::{Feature, Members},
        mvcc::Store,
        space::{Demand, Fullness, Role, Work},
    },
};

/// Upper bound for the size that an idempotency key adds to a command, in bytes.
const IDEMPOTENCY_BYTES_MAX: usize = 64;
/// Maximum number of entries that are committed and not yet applied. Above it, requests are refused.
const APPLY_LAG_ENTRIES_MAX: u64 = 5_000;
/// Like [`APPLY_LAG_ENTRIES_MAX`], for requests that revoke leases. The limit is higher because these requests free
/// space.
const APPLY_LAG_PRIORITY_ENTRIES_MAX: u64 = 10_000;

/// Raft state of this member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Status {
    /// Id of the leader, or 0 if there is none.
    pub(crate) leader: u64,
    /// Current term.
    pub(crate) term: u64,
    /// Index of the last entry in the log.
    pub(crate) last_log_index: u64,
    /// Index of the last entry that the cluster has committed. This member may not have the entry yet.
    pub(crate) cluster_committed: u64,
    /// Index of the last committed entry in the log of this member.
    pub(crate) committed: u64,
    /// Index of the last applied entry.
    pub(crate) applied: u64,
    /// True if this member is the leader.
    pub(crate) is_leader: bool,
}

/// A handle to the running Raft member. Cheap to clone.
///
/// The member stops on [`Consensus::shutdown`], or when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Consensus {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) member: Member,
    pub(super) members: Arc<Members>,
    pub(super) store: Store,
    pub(super) state: ReplicatedState,
    pub(super) request_bytes_max: usize,
    /// Result of the Raft thread; `None` after a call to [`Consensus::shutdown`].
    pub(super) stopped: Mutex<Option<oneshot::Receiver<Result<(), ConsensusError>>>>,
}

impl std::fmt::Debug for Consensus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consensus").field("status", &self.inner.member.status).finish_non_exhaustive()
    }
}

impl Consensus {
    /// Opens the log, starts an election, and applies the entries that the backend file does not hold yet.
    ///
    /// A sole voter wins the election immediately, and is ready for reads and writes when this function returns.
    /// With other voters, it returns before the cluster has a leader.
    pub(crate) async fn start(
        transport: Arc<dyn Transport>,
        options: ConsensusOptions,
        disk: Arc<dyn Disk>,
        store: Store,
        applier: Applier,
        metrics: &Metrics,
    ) -> Result<Consensus, ConsensusError> {
        let (request_bytes_max, members) = (options.request_bytes_max, Arc::clone(applier.members()));
        let state = applier.state().clone();
        let parts = Parts { options, transport, disk, store: store.clone(), metrics: metrics.clone() };
        let (member, stopped) = raft_thread::start(parts, applier).await?;
        let stopped = Mutex::new(Some(stopped));
        let inner = Inner { member, members, store, state, request_bytes_max, stopped };
        Ok(Consensus { inner: Arc::new(inner) })
    }

    /// Commits a command and waits until this member has applied it.
    ///
    /// Dropping the future does not cancel a command that is already proposed.
    ///
    /// # Errors
    ///
    /// An error does not always mean that the command was refused. After a timeout, a change of the leader, a shutdown
    /// or an internal failure, it may still be applied. After [`ApiError::AnswerDropped`], it was applied.
    pub(crate) async fn propose(&self, command: Command) -> Result<Applied, ApiError> {
        self.propose_timed(command, ProposalCost::default()).await.0
    }

    /// Like [`propose`](Self::propose), but also returns how long the command spent in each stage. The times are `None`
    /// if the command never reached the applier.
    pub(crate) fn propose_timed(
        &self,
        mut command: Command,
        cost: ProposalCost,
    ) -> impl Future<Output = (Result<Applied, ApiError>, Option<Box<StageTimes>>)> {
        // The limit on the size is for what the client has sent, without the extension.
        let extension = command.extension.take();
        let checked = self.check(&command);
        command.extension = extension;
        // Submit the command before creating the future, so that the future does not contain the command.
        let submitted = checked.and_then(|(bytes, demand)| {
            let mut encoded =
                Vec::with_capacity(if command.extension.is_some() { command.encoded_len() } else { bytes });
            command.encode_raw(&mut encoded);
            let may_compress = self.inner.members.allows(Feature::Compression);
            self.inner.member.proposals.propose(encoded, may_compress, cost, demand)
        });
        match submitted {
            Ok(outcome) => Either::Left(outcome),
            Err(refusal) => Either::Right(ready((Err(refusal), None))),
        }
    }

    /// Checks that a command may be proposed, and returns its encoded size in bytes and its demand.
    pub(super) fn check(&self, command: &Command) -> Result<(usize, (Demand, Role)), ApiError> {
        let bytes = command.encoded_len();
        let bytes_max = match command.request {
            Some(command::Request::Follow(_)) => IMPORT_BYTES_MAX,
            // A value that fits without an idempotency key must fit with one.
            _ if command.idempotency().is_some() => self.inner.request_bytes_max + IDEMPOTENCY_BYTES_MAX,
            _ => self.inner.request_bytes_max,
        };
        if bytes > bytes_max {
            return Err(ApiError::RequestTooLarge);
        }
        // An invalid command must not get into the log, because it might be impossible to decode.
        command.request.as_ref().map_or(Ok(()), validate::check)?;
        let (demand, role) = demand_of(&self.inner.state, command);
        if role == Role::Proposer {
            self.space().check(demand.work)?;
        }
        self.check_pressure(command, demand.work)?;
        Ok((bytes, (demand, role)))
    }

    /// Returns the age of the oldest write that is in a log entry and not yet applied.
    pub(crate) fn oldest_write_age(&self) -> Option<Duration> {
        self.inner.member.proposals.oldest_age()
    }

    /// Returns the reason why the log or the backend file cannot grow, or `None` if both can.
    pub(crate) fn disk_full_reason(&self) -> Option<String> {
        self.space().reason_from(Fullness::Full)
    }

    fn check_pressure(&self, command: &Command, work: Work) -> Result<(), ApiError> {
        let status = &self.inner.member.status;
        let lag_max = match command.request {
            Some(command::Request::LeaseRevoke(_)) => APPLY_LAG_PRIORITY_ENTRIES_MAX,
            _ => APPLY_LAG_ENTRIES_MAX,
        };
        let lag = status.committed().saturating_sub(status.applied());
        // The proposal of a client that has given up stays in the queue, and no request holds its memory.
        let is_queue_long =
            self.inner.member.proposals.waiting_bytes() > self.inner.store.memory().shares().stalled_writes();
        if lag > lag_max || self.is_file_far_behind() || (is_queue_long && work == Work::Adds) {
            return Err(ApiError::TooManyRequests);
        }
        Ok(())
    }

    /// Returns true if the changes that are not in the backend file take all the memory that they may.
    pub(super) fn is_file_far_behind(&self) -> bool {
        self.inner.store.unwritten_bytes() > self.inner.store.memory().shares().stalled_writes()
    }

    /// Returns the memory of the proposals and of the log entries, in bytes.
    pub(crate) fn queued_bytes(&self) -> u64 {
        let member = &self.inner.member;
        let cached_bytes = member.log.cache().memory_bytes as u64;
        member.proposals.waiting_bytes() + member.proposals.compressors.memory_bytes() + cached_bytes
    }

    /// Waits until a local read sees every write that was acknowledged before this call. Concurrent callers share one
    /// request to the leader.
    pub(crate) async fn ensure_linearizable(&self) -> Result<(), ApiError> {
        let status = &self.inner.member.status;
        if status.is_ready() && !status.has_learners() {
            return Ok(());
        }
        self.catch_up().await
    }

    /// Like [`ensure_linearizable`](Self::ensure_linearizable), but even a sole voter applies its pending entries.
    pub(crate) async fn catch_up(&self) -> Result<(), ApiError> {
        self.inner.member.read_indexes.wait().await
    }

    /// Returns the current term. Unlike [`status`](Self::status), it takes no lock.
    pub(crate) fn term(&self) -> u64 {
        self.inner.member.status.term()
    }

    /// Returns the Raft state of this member.
    pub(crate) fn status(&self) -> Status {
        let status = &self.inner.member.status;
        Status {
            leader: self.inner.member.leadership.leader.borrow().unwrap_or(0),
            term: status.term(),
            last_log_index: status.last_log(),
            cluster_committed: status.cluster_committed(),
            committed: status.committed(),
            applied: status.applied(),
            is_leader: self.inner.member.led_term.borrow().is_some(),
        }
    }

    /// Waits until there has been no leader for `limit` without interruption.
    pub(crate) async fn leaderless(&self, limit: Duration) {
        let mut leader = self.inner.member.leadership.leader.subscribe();
        while leader.wait_for(Option::is_none).await.is_ok() {
            // Boxed, because every idle watch holds this future.
            if Box::pin(timeout(limit, leader.wait_for(Option::is_some))).await.is_err() {
                return;
            }
        }
    }

    /// Returns the current term if this member was elected in it, even if it has lost its quorum since.
    pub(crate) fn elected_term(&self) -> Option<u64> {
        self.inner.member.status.elected_term()
    }

    /// Returns the followers of this member. The list is empty unless this member was elected.
    pub(crate) fn followers(&self) -> Vec<Follower> {
        self.inner.member.leadership.followers()
    }

    /// Sends a request to another member. Returns `None` if the call fails.
    pub(crate) async fn ask(
        &self,
        member_id: u64,
        request: control_request::Request,
    ) -> Option<control_response::Response> {
        self.inner.member.leadership.peers.get(member_id).call(request).await.ok()
    }

    /// Returns the source of the times of log entries.
    pub(crate) fn timekeeper(&self) -> &Timekeeper {
        &self.inner.member.leadership.timekeeper
    }

    /// Asks another member for the time of its wall clock, without a time limit. Returns `None` if the call fails.
    pub(crate) async fn clock_of(&self, member_id: u64) -> Option<u64> {
        self.inner.member.leadership.peers.transport.clock(member_id).await.ok()
    }

    /// Asks another member for its profile, without a time limit. Returns `None` if the call fails.
    pub(crate) async fn profile_of(&self, member_id: u64) -> Option<Profile> {
        Profile::decode(&*self.inner.member.leadership.peers.transport.profile(member_id).await.ok()?).ok()
    }

    /// Sends a request to the leader. Returns `None` if the call fails, or if no other member is the leader.
    pub(crate) async fn ask_leader(&self, request: control_request::Request) -> Option<control_response::Response> {
        self.inner.member.leadership.ask_leader(request).await
    }

    /// Sends a request to the leader, which must be another member. Used for requests that must not be executed twice.
    ///
    /// # Errors
    /// Fails with [`ApiError::NotLeader`] if the request was not sent, and with [`ApiError::Timeout`] if its outcome is
    /// unknown.
    pub(crate) async fn forward(
        &self,
        request: control_request::Request,
        limit: Duration,
    ) -> Result<control_response::Response, ApiError> {
        let Member { leadership, status, .. } = &self.inner.member;
        let leader = leadership.leader.borrow().filter(|leader| *leader != status.member_id);
        leadership.peers.get(leader.ok_or(ApiError::NotLeader)?).call_within(limit, request).await.map_err(|error| {
            match error {
                PeerError::NotSent(_) => ApiError::NotLeader,
                PeerError::Unknown(_) => ApiError::Timeout,
            }
        })
    }

    /// Transfers the leadership to the voter with the longest log, if possible. `reason` is for the log message.
    pub(crate) async fn resign(&self, reason: &str) {
        self.inner.member.leadership.resign(0, reason).await;
    }

    /// Waits until a request that no leader has accepted should be tried again. Fails if the deadline is too close.
    pub(crate) async fn wait_for_retry(&self, deadline: Instant) -> Result<(), ApiError> {
        self.inner.member.leadership.wait_for_retry(deadline).await
    }

    /// Makes another voter the leader, and waits until it is elected.
    ///
    /// # Errors
    /// Fails with [`ApiError::BadLeaderTransferee`] if the target is behind, unreachable, stopping or out of disk
    /// space.
    pub(crate) async fn transfer_leadership(&self, target: u64) -> Result<(), ApiError> {
        self.inner.member.leadership.transfer(target).await
    }

    /// Prepares a shutdown: transfers the leadership if possible, and stands for no further election.
    pub(crate) async fn retire(&self) {
        let member = &self.inner.member;
        member.status.retire();
        member.leadership.resign(0, "the member is stopping").await;
    }

    /// Returns a receiver of the term in which this member is the leader; `None` while it is not.
    pub(crate) fn leadership(&self) -> watch::Receiver<Option<u64>> {
        self.inner.member.led_term.clone()
    }

    /// Waits for a fatal failure, such as a failed sync or a damaged record, and returns the reason. The member must
    /// then stop.
    pub(crate) async fn failed(&self) -> String {
        self.inner.member.status.failed().await
    }

    /// Stops the member, and waits until the library has ended and the log is closed. Pending requests fail with
    /// [`ApiError::Stopped`]. A second call does nothing.
    pub(crate) async fn shutdown(&self) -> Result<(), ConsensusError> {
        self.inner.member.stop.send_replace(());
        match self.inner.stopped.lock().await.take() {
            Some(stopped) => {
                stopped.await.unwrap_or_else(|_| Err(ConsensusError::Raft("the raft thread panicked".into())))
            }
            None => Ok(()),
        }
    }
}
