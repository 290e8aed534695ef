//! Calls to other members, with deadlines, metrics and log messages.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::FutureExt as _;
use prometheus::{Histogram, IntCounter, IntGauge};
use prost::Message;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::TaskTracker;

use super::transport::{CONTROL_BYTES_MAX, PeerCall, PeerError, Transport};
use crate::base::{
    metrics::Metrics,
    proto::peerpb::{self as pb, append_response::Outcome, control_request::Request, control_response::Response},
    sync::Mutex,
};

/// Time for which a member can be unreachable without a warning, in election timeouts.
const RESTART_ELECTION_TIMEOUTS: u32 = 10;

/// Time limit for a request that the member answers from memory, in election timeouts. It allows for a new connection.
const CALL_ELECTION_TIMEOUTS: u32 = 2;
/// Time limit for a request that waits for a disk or for a quorum, in election timeouts.
pub(in crate::cluster::consensus) const SLOW_CALL_ELECTION_TIMEOUTS: u32 = 4;

/// The other members. Cheap to clone.
#[derive(Clone, Debug)]
pub(in crate::cluster::consensus) struct Peers {
    local_id: u64,
    pub(in crate::cluster::consensus) transport: Arc<dyn Transport>,
    by_id: Arc<Mutex<BTreeMap<u64, Arc<Peer>>>>,
    metrics: Arc<Metrics>,
    /// Snapshots that are being sent to any member.
    pub(in crate::cluster::consensus) snapshot_transfers: TaskTracker,
    /// Term in which this leader sends nothing for now, or 0.
    silent_term: Arc<AtomicU64>,
    election_timeout: Duration,
}

impl Peers {
    pub(in crate::cluster::consensus) fn new(
        local_id: u64,
        transport: Arc<dyn Transport>,
        election_timeout: Duration,
        metrics: &Metrics,
    ) -> Peers {
        Peers {
            local_id,
            transport,
            by_id: Arc::default(),
            snapshot_transfers: TaskTracker::new(),
            silent_term: Arc::default(),
            metrics: Arc::new(metrics.clone()),
            election_timeout,
        }
    }

    /// Drops the state and the metrics of all members for which `is_member` is false.
    pub(in crate::cluster::consensus) fn retain(&self, is_member: impl Fn(u64) -> bool) {
        self.by_id.lock().retain(|id, peer| {
            // The library may still use the peer, for example while it replicates the entry that removes it.
            if is_member(*id) || Arc::strong_count(peer) > 1 {
                return true;
            }
            // A removal fails only if the series does not exist.
            let (metrics, name) = (&self.metrics, [&peer.name]);
            let _ = metrics.active_peers.remove_label_values(&[&format!("{:x}", self.local_id), &peer.name]);
            let _ = metrics.peer_round_trip_time.remove_label_values(&name);
            let bytes = [&metrics.peer_sent_bytes, &metrics.peer_received_bytes];
            let counts = [&metrics.peer_sent_failures, &metrics.snapshots_sent, &metrics.snapshots_failed];
            bytes.iter().chain(&counts).for_each(|counters| _ = counters.remove_label_values(&name));
            false
        });
    }

    /// Stops the heartbeats and the repeated appends of a term. `None` lets them continue.
    pub(super) fn set_silent(&self, term: Option<u64>) {
        self.silent_term.store(term.unwrap_or(0), Ordering::Relaxed);
    }

    /// Returns true if a member has recently accepted this member as the leader of `term`.
    pub(in crate::cluster::consensus) fn is_following(&self, id: u64, term: u64) -> bool {
        let accepted = self.by_id.lock().get(&id).and_then(|peer| *peer.accepted.lock());
        // A leader steps back before its followers start an election.
        accepted.is_some_and(|(in_term, at)| in_term == term && at.elapsed() < self.election_timeout * 7 / 8)
    }

    pub(in crate::cluster::consensus) fn get(&self, id: u64) -> Arc<Peer> {
        let new = || {
            let (name, metrics) = (format!("{id:x}"), &self.metrics);
            Arc::new(Peer {
                id,
                election_timeout: self.election_timeout,
                transport: Arc::clone(&self.transport),
                snapshot_transfers: self.snapshot_transfers.clone(),
                is_failing: AtomicBool::new(false),
                missed_term: AtomicU64::new(0),
                warn_at: Mutex::default(),
                accepted: Mutex::default(),
                acknowledged: Mutex::default(),
                log_reversions: metrics.log_reversions.clone(),
                silent_term: Arc::clone(&self.silent_term),
                active: metrics.active_peers.with_label_values(&[&format!("{:x}", self.local_id), &name]),
                sent_bytes: metrics.peer_sent_bytes.with_label_values(&[&name]),
                failures: metrics.peer_sent_failures.with_label_values(&[&name]),
                round_trip_time: metrics.peer_round_trip_time.with_label_values(&[&name]),
                snapshots_sent: metrics.snapshots_sent.with_label_values(&[&name]),
                snapshots_failed: metrics.snapshots_failed.with_label_values(&[&name]),
                name,
            })
        };
        Arc::clone(self.by_id.lock().entry(id).or_insert_with(new))
    }
}

/// Another member.
#[derive(Debug)]
pub(in crate::cluster::consensus) struct Peer {
    pub(in crate::cluster::consensus) id: u64,
    /// The id as it appears in log messages and metrics.
    pub(in crate::cluster::consensus) name: String,
    pub(in crate::cluster::consensus) election_timeout: Duration,
    pub(in crate::cluster::consensus) transport: Arc<dyn Transport>,
    /// True if the last control call failed.
    is_failing: AtomicBool,
    /// Newest term in which a heartbeat has failed.
    missed_term: AtomicU64,
    /// Time from which on a failed call causes a warning.
    warn_at: Mutex<Option<Instant>>,
    /// Term and arrival time of the last response in which the member accepted this leader.
    accepted: Mutex<Option<(u64, Instant)>>,
    /// Term of this leader, and index of the last entry that the member has acknowledged to it.
    acknowledged: Mutex<(u64, u64)>,
    log_reversions: IntCounter,
    silent_term: Arc<AtomicU64>,
    active: IntGauge,
    pub(super) sent_bytes: IntCounter,
    pub(in crate::cluster::consensus) failures: IntCounter,
    round_trip_time: Histogram,
    pub(in crate::cluster::consensus) snapshots_sent: IntCounter,
    pub(in crate::cluster::consensus) snapshots_failed: IntCounter,
    pub(in crate::cluster::consensus) snapshot_transfers: TaskTracker,
}

impl Peer {
    /// Sends a control request that the member answers from memory.
    pub(in crate::cluster::consensus) async fn call(&self, request: Request) -> Result<Response, PeerError> {
        self.call_within(CALL_ELECTION_TIMEOUTS * self.election_timeout, request).await
    }

    /// Sends a control request whose response waits for a disk or for a quorum.
    pub(in crate::cluster::consensus) async fn call_slow(&self, request: Request) -> Result<Response, PeerError> {
        self.call_within(SLOW_CALL_ELECTION_TIMEOUTS * self.election_timeout, request).await
    }

    pub(in crate::cluster::consensus) async fn call_within(
        &self,
        limit: Duration,
        request: Request,
    ) -> Result<Response, PeerError> {
        let request = pb::ControlRequest { request: Some(request) };
        let bytes = request.encoded_len();
        let call = self.transport.control(self.id, request);
        if bytes <= CONTROL_BYTES_MAX {
            return self.wait_for_control(limit, bytes, call).await;
        }
        // The member may have the whole request and still work on it, so a stall only replaces the connection.
        let watch = self.stalled(CALL_ELECTION_TIMEOUTS * self.election_timeout).then(|_| pending());
        tokio::select! {
            biased;
            result = self.wait_for_control(limit, bytes, call) => result,
            never = Box::pin(watch) => never,
        }
    }

    /// Asks the leader for a read index, with the term of this member.
    pub(in crate::cluster::consensus) async fn read_index(&self, term: u64) -> Result<Response, PeerError> {
        let limit = SLOW_CALL_ELECTION_TIMEOUTS * self.election_timeout;
        self.wait_for_control(limit, term.encoded_len(), self.transport.read_index(self.id, term)).await
    }

    async fn wait_for_control(
        &self,
        limit: Duration,
        bytes: usize,
        call: PeerCall<pb::ControlResponse>,
    ) -> Result<Response, PeerError> {
        let sent = SentBytes { peer: self, bytes };
        let result = sent.finish(timeout(limit, call).await.unwrap_or_else(|_| Err(no_response(limit))));
        self.record(result.as_ref().err());
        result?.response.ok_or_else(unexpected)
    }

    /// Waits until a transfer to the member has not advanced for `patience`, or until the member is unreachable. Later
    /// transfers then use a new connection.
    pub(super) async fn stalled(&self, patience: Duration) -> PeerError {
        let (mut received, mut advanced_at) = (None, Instant::now());
        let error = loop {
            sleep(self.election_timeout).await;
            let (request, limit) =
                (Request::ReceivedBytes(pb::Empty {}), SLOW_CALL_ELECTION_TIMEOUTS * self.election_timeout);
            let request = pb::ControlRequest { request: Some(request) };
            let (asked_at, bytes) = (Instant::now(), request.encoded_len());
            match self.wait_for_control(limit, bytes, self.transport.control(self.id, request)).await {
                Ok(Response::ReceivedBytes(bytes)) if received.replace(bytes) != Some(bytes) => {
                    advanced_at = Instant::now();
                    continue;
                }
                Ok(_) => {}
                Err(error) => break error,
            }
            if asked_at >= advanced_at + patience {
                break PeerError::Unknown(format!("no progress within {patience:?}"));
            }
        };
        self.transport.reconnect(self.id);
        error
    }

    pub(in crate::cluster::consensus) async fn heartbeat(
        &self,
        request: pb::AppendRequest,
    ) -> Result<pb::AppendResponse, PeerError> {
        let (sent, term) = (Instant::now(), request.vote.unwrap_or_default().term);
        let acknowledged = self.acknowledged();
        let result = self.call_slow(Request::Heartbeat(request)).await;
        if result.is_err() {
            self.missed_term.fetch_max(term, Ordering::Relaxed);
        }
        let Response::Append(response) = result? else {
            return Err(unexpected());
        };
        self.round_trip_time.observe(sent.elapsed().as_secs_f64());
        self.record_response(term, acknowledged, &response);
        Ok(response)
    }

    /// Fails if the leader that sends this request must be silent.
    pub(super) fn check_may_send(&self, request: &pb::AppendRequest) -> Result<(), PeerError> {
        if request.vote.is_some_and(|vote| vote.term == self.silent_term.load(Ordering::Relaxed)) {
            return Err(PeerError::NotSent("the leader has no quorum".into()));
        }
        Ok(())
    }

    /// Returns the term of this leader, and the index of the last entry that the member has acknowledged to it.
    pub(in crate::cluster::consensus) fn acknowledged(&self) -> (u64, u64) {
        *self.acknowledged.lock()
    }

    /// Records the response to a request of the leader of `term`. `before` is the value of
    /// [`acknowledged`](Self::acknowledged) when the request was sent.
    pub(super) fn record_response(&self, term: u64, before: (u64, u64), response: &pb::AppendResponse) {
        let mut acknowledged = self.acknowledged.lock();
        match response.outcome {
            Some(Outcome::Matched(matched)) => *acknowledged = (term, matched.index).max(*acknowledged),
            Some(Outcome::Conflict(lacking)) if before.0 == term && lacking.index <= before.1.min(acknowledged.1) => {
                tracing::warn!(
                    member = self.name,
                    acknowledged = before.1,
                    "follower has lost entries that it had acknowledged: its data dir is an older copy, or its disk \
                     loses writes"
                );
                self.log_reversions.inc();
                *acknowledged = (term, 0);
            }
            Some(Outcome::Conflict(_)) => {}
            _ => return,
        }
        self.record_acceptance(term);
    }

    pub(super) fn record_acceptance(&self, term: u64) {
        let mut accepted = self.accepted.lock();
        *accepted = Some((term, Instant::now())).max(*accepted);
    }

    /// Returns true if the last control call failed.
    pub(in crate::cluster::consensus) fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// Like [`is_failing`](Self::is_failing), for the leader of `term`. Followers rarely call each other, so a failure
    /// from before the election can be old.
    pub(in crate::cluster::consensus) fn is_failing_in(&self, term: u64) -> bool {
        self.is_failing() && self.missed_term.load(Ordering::Relaxed) == term
    }

    /// Records the result of a control call, and logs a change.
    fn record(&self, error: Option<&PeerError>) {
        self.active.set(i64::from(error.is_none()));
        match (error, self.is_failing.swap(error.is_some(), Ordering::Relaxed)) {
            (Some(error), false) => {
                // The member may only be restarting.
                *self.warn_at.lock() = Some(Instant::now() + RESTART_ELECTION_TIMEOUTS * self.election_timeout);
                tracing::info!(member = self.name, %error, "member is unreachable");
            }
            (Some(error), true) if self.warn_at.lock().take_if(|at| *at <= Instant::now()).is_some() => {
                tracing::warn!(member = self.name, %error, "member is still unreachable");
            }
            (None, true) => tracing::info!(member = self.name, "member is reachable again"),
            _ => {}
        }
    }

    /// Sends a part of a snapshot. Fails if the transfer does not advance for `patience`.
    pub(in crate::cluster::consensus) async fn send_chunk(
        &self,
        patience: Duration,
        chunk: pb::SnapshotChunk,
    ) -> Result<pb::SnapshotResponse, PeerError> {
        let sent = SentBytes { peer: self, bytes: chunk.encoded_len() };
        let result = tokio::select! {
            biased;
            result = self.transport.snapshot(self.id, chunk) => result,
            error = self.stalled(patience) => Err(error),
        };
        sent.finish(result)
    }
}

/// Counts the bytes of a request unless it fails. That includes a request whose response nobody waits for: a follower
/// often applies a forwarded write before the leader responds.
struct SentBytes<'a> {
    peer: &'a Peer,
    bytes: usize,
}

impl SentBytes<'_> {
    fn finish<T>(mut self, result: Result<T, PeerError>) -> Result<T, PeerError> {
        if result.is_err() {
            self.bytes = 0;
            self.peer.failures.inc();
        }
        result
    }
}

impl Drop for SentBytes<'_> {
    fn drop(&mut self) {
        self.peer.sent_bytes.inc_by(self.bytes as u64);
    }
}

fn no_response(limit: Duration) -> PeerError {
    PeerError::Unknown(format!("no response within {limit:?}"))
}

/// Returns the error for a response that does not match its request.
pub(in crate::cluster::consensus) fn unexpected() -> PeerError {
    PeerError::Unknown("the member sent an unexpected response".into())
}
