//! Calls to other members, with deadlines, metrics and log messages.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{
    Stream, StreamExt as _,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use prometheus::{Histogram, IntCounter, IntGauge};
use prost::Message;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until, timeout},
};
use tokio_util::task::TaskTracker;

use super::transport::{PeerCall, PeerError, Transport};
use crate::{
    metrics::Metrics,
    proto::peerpb::{self as pb, control_request::Request, control_response::Response},
};

/// Maximum number of append requests that wait for the response of one follower.
const UNANSWERED_REQUESTS_MAX: usize = 64;
/// Maximum size of these requests, in bytes. The last request may exceed it.
const UNANSWERED_BYTES_MAX: usize = 16 << 20;

/// The other members. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Peers {
    local_id: u64,
    transport: Arc<dyn Transport>,
    by_id: Arc<Mutex<BTreeMap<u64, Arc<Peer>>>>,
    metrics: Arc<Metrics>,
    /// Snapshots that are being sent to any member.
    pub(super) snapshot_transfers: TaskTracker,
    election_timeout: Duration,
}

impl Peers {
    pub(super) fn new(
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
            metrics: Arc::new(metrics.clone()),
            election_timeout,
        }
    }

    /// Drops the state and the metrics of all members for which `is_member` is false.
    pub(super) fn retain(&self, is_member: impl Fn(u64) -> bool) {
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

    pub(super) fn get(&self, id: u64) -> Arc<Peer> {
        let new = || {
            let (name, metrics) = (format!("{id:x}"), &self.metrics);
            Arc::new(Peer {
                id,
                election_timeout: self.election_timeout,
                transport: Arc::clone(&self.transport),
                snapshot_transfers: self.snapshot_transfers.clone(),
                is_failing: AtomicBool::new(false),
                waiting_since: Mutex::default(),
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
pub(super) struct Peer {
    id: u64,
    /// The id as it appears in log messages and metrics.
    pub(super) name: String,
    pub(super) election_timeout: Duration,
    transport: Arc<dyn Transport>,
    /// True if the last control call failed.
    is_failing: AtomicBool,
    /// Time at which the first unanswered heartbeat was sent. Cleared whenever a control call ends.
    waiting_since: Mutex<Option<Instant>>,
    active: IntGauge,
    sent_bytes: IntCounter,
    failures: IntCounter,
    round_trip_time: Histogram,
    pub(super) snapshots_sent: IntCounter,
    pub(super) snapshots_failed: IntCounter,
    pub(super) snapshot_transfers: TaskTracker,
}

impl Peer {
    /// Sends a control request. Fails if there is no response within the election timeout.
    pub(super) async fn call(&self, request: Request) -> Result<Response, PeerError> {
        self.call_within(self.election_timeout, request).await
    }

    pub(super) async fn call_within(&self, limit: Duration, request: Request) -> Result<Response, PeerError> {
        let request = pb::ControlRequest { request: Some(request) };
        let result = self.wait(limit, request.encoded_len(), self.transport.control(self.id, request)).await;
        *self.waiting_since.lock() = None;
        self.record(result.as_ref().err());
        result?.response.ok_or_else(unexpected)
    }

    pub(super) async fn heartbeat(&self, request: pb::AppendRequest) -> Result<pb::AppendResponse, PeerError> {
        let sent = Instant::now();
        // The library cancels late heartbeats, so the calls of a silent member never end with an error.
        if sent - *self.waiting_since.lock().get_or_insert(sent) > self.election_timeout {
            self.record(Some(&no_response(self.election_timeout)));
        }
        let Response::Append(response) = self.call(Request::Heartbeat(request)).await? else {
            return Err(unexpected());
        };
        self.round_trip_time.observe(sent.elapsed().as_secs_f64());
        Ok(response)
    }

    /// Returns true if the last control call failed.
    pub(super) fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// Records the result of a control call, and logs a change.
    fn record(&self, error: Option<&PeerError>) {
        self.active.set(i64::from(error.is_none()));
        match (error, self.is_failing.swap(error.is_some(), Ordering::Relaxed)) {
            (Some(error), false) => tracing::warn!(member = self.name, %error, "member is unreachable"),
            (None, true) => tracing::info!(member = self.name, "member is reachable again"),
            _ => {}
        }
    }

    pub(super) async fn send_chunk(
        &self,
        limit: Duration,
        chunk: pb::SnapshotChunk,
    ) -> Result<pb::SnapshotResponse, PeerError> {
        self.wait(limit, chunk.encoded_len(), self.transport.snapshot(self.id, chunk)).await
    }

    async fn wait<T>(&self, limit: Duration, bytes: usize, call: PeerCall<T>) -> Result<T, PeerError> {
        let result = timeout(limit, call).await.unwrap_or_else(|_| Err(no_response(limit)));
        result.inspect(|_| self.sent_bytes.inc_by(bytes as u64)).inspect_err(|_| self.failures.inc())
    }

    /// Sends log entries, and returns the responses. Reads `requests` only while few requests wait for a response, so a
    /// slow follower takes a limited amount of memory. The caller must drop the stream after an error.
    pub(super) fn append(
        self: Arc<Self>,
        requests: BoxStream<'static, pb::AppendRequest>,
    ) -> impl Stream<Item = Result<pb::AppendResponse, PeerError>> {
        let stream = AppendStream {
            peer: self,
            requests: requests.fuse(),
            call: None,
            unanswered: VecDeque::new(),
            waiting_since: Instant::now(),
        };
        stream::unfold(stream, async |mut stream| {
            let response = stream.next().await?.inspect_err(|_| stream.peer.failures.inc());
            Some((response, stream))
        })
    }
}

type AppendResponses = BoxStream<'static, Result<pb::AppendResponse, PeerError>>;

/// An append request that waits for its response.
struct SentRequest {
    bytes: usize,
    /// Index of the first entry, or of the previous entry if the request has none.
    first_index: u64,
}

struct AppendStream {
    peer: Arc<Peer>,
    requests: stream::Fuse<BoxStream<'static, pb::AppendRequest>>,
    /// The streaming call. It is opened only when the first request is ready, so that the Raft library's backoff after
    /// an error also delays the call.
    call: Option<(mpsc::UnboundedSender<pb::AppendRequest>, AppendResponses)>,
    unanswered: VecDeque<SentRequest>,
    waiting_since: Instant,
}

impl AppendStream {
    /// Sends requests until a response arrives. Returns `None` when all requests have their response.
    async fn next(&mut self) -> Option<Result<pb::AppendResponse, PeerError>> {
        let limit = 2 * self.peer.election_timeout;
        while !(self.requests.is_done() && self.unanswered.is_empty()) {
            let has_capacity = self.unanswered.len() < UNANSWERED_REQUESTS_MAX
                && self.unanswered.iter().map(|request| request.bytes).sum::<usize>() < UNANSWERED_BYTES_MAX;
            let is_open = self.call.is_some();
            tokio::select! {
                biased;
                response = async { self.call.as_mut()?.1.next().await }, if is_open => {
                    self.unanswered.pop_front();
                    self.waiting_since = Instant::now();
                    let response = response.unwrap_or_else(|| Err(PeerError::Unknown("the member is busy".into())));
                    if !response.as_ref().is_ok_and(|response| self.also_matches_next_request(response)) {
                        return Some(response);
                    }
                }
                request = self.requests.next(), if has_capacity && !self.requests.is_done() => {
                    request.into_iter().for_each(|request| self.send(request));
                }
                () = sleep_until(self.waiting_since + limit), if !self.unanswered.is_empty() => {
                    return Some(Err(no_response(limit)));
                }
            }
        }
        None
    }

    /// Returns true if the library would also count a response as the response to the next request.
    ///
    /// openraft 0.10.0-alpha.37 assigns responses to requests by log position. If the next request has no new entries,
    /// the library concludes that the follower still accepted this leader when that request was sent. A replaced
    /// leader could then serve stale reads. The response is therefore skipped: the next one has the same position.
    fn also_matches_next_request(&self, response: &pb::AppendResponse) -> bool {
        let Some(pb::append_response::Outcome::Matched(matched)) = response.outcome else { return false };
        self.unanswered.front().is_some_and(|next| next.first_index <= matched.index)
    }

    fn send(&mut self, request: pb::AppendRequest) {
        let (sender, _) = self.call.get_or_insert_with(|| {
            let (sender, mut receiver) = mpsc::unbounded_channel();
            let requests = stream::poll_fn(move |context| receiver.poll_recv(context));
            (sender, self.peer.transport.append(self.peer.id, requests.boxed()))
        });
        if self.unanswered.is_empty() {
            self.waiting_since = Instant::now();
        }
        let bytes = request.encoded_len();
        let first_index = request.previous.unwrap_or_default().index + u64::from(!request.entries.is_empty());
        self.unanswered.push_back(SentRequest { bytes, first_index });
        self.peer.sent_bytes.inc_by(bytes as u64);
        // If the call has ended, the stream of responses returns the reason.
        let _ = sender.send(request);
    }
}

fn no_response(limit: Duration) -> PeerError {
    PeerError::Unknown(format!("no response within {limit:?}"))
}

/// Returns the error for a response that does not match its request.
pub(super) fn unexpected() -> PeerError {
    PeerError::Unknown("the member sent an unexpected response".into())
}
