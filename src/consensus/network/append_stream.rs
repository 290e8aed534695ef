//! The stream of log entries to one follower.

use std::{
    collections::VecDeque,
    pin::pin,
    sync::{Arc, atomic::Ordering},
};

use futures_util::{
    Stream, StreamExt as _,
    stream::{self, BoxStream},
};
use prost::Message as _;
use tokio::sync::mpsc;

use super::{peers::Peer, transport::PeerError};
use crate::{consensus::member_status::MemberStatus, memory::UNANSWERED_BYTES_MAX, proto::peerpb as pb};

/// Maximum number of append requests that wait for the response of one follower.
const UNANSWERED_REQUESTS_MAX: usize = 256;
/// Time without progress after which the stream fails, in election timeouts.
const STALL_ELECTION_TIMEOUTS: u32 = 2;

impl Peer {
    /// Sends log entries, and returns the responses. Reads `requests` only while few requests wait for a response, so a
    /// slow follower takes a limited amount of memory. The caller must drop the stream after an error.
    pub(in crate::consensus) fn append(
        self: Arc<Self>,
        status: Arc<MemberStatus>,
        requests: BoxStream<'static, pb::AppendRequest>,
    ) -> impl Stream<Item = Result<pb::AppendResponse, PeerError>> {
        let stream = AppendStream {
            peer: self,
            status,
            requests: requests.fuse(),
            call: None,
            unanswered: VecDeque::new(),
            term: 0,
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
    /// Value of [`MemberStatus::confirmations`] when the request was sent.
    confirmations: u64,
    /// Value of [`Peer::acknowledged`] when the request was sent.
    acknowledged: (u64, u64),
}

struct AppendStream {
    peer: Arc<Peer>,
    status: Arc<MemberStatus>,
    requests: stream::Fuse<BoxStream<'static, pb::AppendRequest>>,
    /// The streaming call. It is opened only when the first request is ready, so that the Raft library's backoff after
    /// an error also delays the call.
    call: Option<(mpsc::UnboundedSender<pb::AppendRequest>, AppendResponses)>,
    unanswered: VecDeque<SentRequest>,
    /// Term of the leader.
    term: u64,
}

impl AppendStream {
    /// Sends requests until a response arrives. Returns `None` when all requests have their response.
    async fn next(&mut self) -> Option<Result<pb::AppendResponse, PeerError>> {
        let (peer, patience) = (Arc::clone(&self.peer), STALL_ELECTION_TIMEOUTS * self.peer.election_timeout);
        // The wait begins when it is first polled.
        let mut stalled = pin!(peer.stalled(patience));
        while !(self.requests.is_done() && self.unanswered.is_empty()) {
            let has_capacity = self.unanswered.len() < UNANSWERED_REQUESTS_MAX
                && self.unanswered.iter().map(|request| request.bytes).sum::<usize>() < UNANSWERED_BYTES_MAX;
            let is_open = self.call.is_some();
            tokio::select! {
                biased;
                response = async { self.call.as_mut()?.1.next().await }, if is_open => {
                    let sent = self.unanswered.pop_front();
                    let (answered, before) = sent.map(|sent| (sent.confirmations, sent.acknowledged)).unzip();
                    let before = before.unwrap_or_default();
                    let response = response.unwrap_or_else(|| Err(PeerError::Unknown("the member is busy".into())));
                    response.iter().for_each(|response| peer.record_response(self.term, before, response));
                    if !response.as_ref().is_ok_and(|response| self.would_confirm_later_read(response, answered)) {
                        return Some(response);
                    }
                    stalled.set(peer.stalled(patience));
                }
                request = self.requests.next(), if has_capacity && !self.requests.is_done() => {
                    if let Some(response) = request.as_ref().and_then(|request| self.known_response(request)) {
                        return Some(Ok(response));
                    }
                    if let Some(Err(error)) = request.map(|request| self.send(request)) {
                        return Some(Err(error));
                    }
                }
                error = &mut stalled, if !self.unanswered.is_empty() => {
                    // An unreachable member has its own log line.
                    if !peer.is_failing() {
                        tracing::warn!(member = peer.name, %error, "replication stalled, opening a new connection");
                    }
                    return Some(Err(error));
                }
            }
        }
        None
    }

    /// Returns the response to a request whose entries the follower had when it voted.
    ///
    /// A new leader searches the end of each follower's log by bisection, which would take a round trip for each step.
    /// The library takes any response as a confirmation for reads, so this stops when the first read begins.
    fn known_response(&self, request: &pb::AppendRequest) -> Option<pb::AppendResponse> {
        let (term, vote) = (request.entries.last()?.term, (*self.peer.granted_vote.lock())?);
        let index = request.previous.unwrap_or_default().index + request.entries.len() as u64;
        let is_known = self.unanswered.is_empty()
            && index <= vote.matched
            && request.vote?.term == vote.term
            && self.status.confirmations.load(Ordering::SeqCst) == vote.confirmations;
        let outcome = Some(pb::append_response::Outcome::Matched(pb::Position { term, index }));
        is_known.then_some(pb::AppendResponse { outcome })
    }

    /// Returns true if the library would take a response as the confirmation of a read that began after its request was
    /// sent. `confirmations` is the value of that request.
    ///
    /// openraft 0.10.0-alpha.37 assigns responses to requests by log position. If later requests have no new entries,
    /// the library concludes that the follower still accepted this leader when they were sent. A replaced leader could
    /// then serve stale reads. The response is therefore skipped: the next one has the same position.
    fn would_confirm_later_read(&self, response: &pb::AppendResponse, confirmations: Option<u64>) -> bool {
        let Some(pb::append_response::Outcome::Matched(matched)) = response.outcome else { return false };
        let mut also_matched = self.unanswered.iter().take_while(|later| later.first_index <= matched.index);
        also_matched.any(|later| Some(later.confirmations) != confirmations)
    }

    fn send(&mut self, request: pb::AppendRequest) -> Result<(), PeerError> {
        if self.call.is_none() {
            self.peer.check_may_send(&request)?;
        }
        self.term = request.vote.unwrap_or_default().term;
        let (sender, _) = self.call.get_or_insert_with(|| {
            let (sender, mut receiver) = mpsc::unbounded_channel();
            let requests = stream::poll_fn(move |context| receiver.poll_recv(context));
            (sender, self.peer.transport.append(self.peer.id, requests.boxed()))
        });
        let bytes = request.encoded_len();
        let first_index = request.previous.unwrap_or_default().index + u64::from(!request.entries.is_empty());
        let confirmations = self.status.confirmations.load(Ordering::SeqCst);
        self.unanswered.push_back(SentRequest {
            bytes,
            first_index,
            confirmations,
            acknowledged: self.peer.acknowledged(),
        });
        self.peer.sent_bytes.inc_by(bytes as u64);
        // If the call has ended, the stream of responses returns the reason.
        let _ = sender.send(request);
        Ok(())
    }
}
