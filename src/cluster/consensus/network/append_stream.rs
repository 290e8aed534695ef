//! The stream of log entries to one follower.

use std::{collections::VecDeque, pin::pin, sync::Arc};

use futures_util::{
    Stream, StreamExt as _,
    stream::{self, BoxStream},
};
use prost::Message as _;
use tokio::sync::mpsc;

use super::{
    peers::Peer,
    transport::{HintedResponse, PeerError},
};
use crate::{base::proto::peerpb as pb, cluster::consensus::log::sampler::LogSampler};

/// Maximum number of append requests that wait for the response of one follower.
const UNANSWERED_REQUESTS_MAX: usize = 256;
/// Time without progress after which the stream fails, in election timeouts.
const STALL_ELECTION_TIMEOUTS: u32 = 2;

impl Peer {
    /// Sends log entries, and returns the responses. Reads `requests` only while few requests wait for a response, so a
    /// slow follower takes a limited amount of memory. An error ends the stream.
    pub(in crate::cluster::consensus) fn append(
        self: Arc<Self>,
        sampler: LogSampler,
        requests: BoxStream<'static, SizedRequest>,
    ) -> impl Stream<Item = Result<HintedResponse, PeerError>> {
        let stream = AppendStream {
            peer: self,
            sampler,
            last_index: None,
            requests: requests.fuse(),
            call: None,
            unanswered: VecDeque::new(),
            term: 0,
        };
        stream::unfold(Some(stream), async |stream| {
            let mut stream = stream?;
            let response = stream.next().await?.inspect_err(|_| stream.peer.failures.inc());
            let stream = response.is_ok().then_some(stream);
            Some((response, stream))
        })
    }
}

/// A request, and the size of its entries without compression, which the follower counts for its backlog.
pub(super) type SizedRequest = (pb::AppendRequest, usize);

type AppendResponses = BoxStream<'static, Result<HintedResponse, PeerError>>;

/// An append request that waits for its response.
struct SentRequest {
    bytes: usize,
    last_index: u64,
    /// Value of [`Peer::acknowledged`] when the request was sent.
    acknowledged: (u64, u64),
}

struct AppendStream {
    peer: Arc<Peer>,
    sampler: LogSampler,
    requests: stream::Fuse<BoxStream<'static, SizedRequest>>,
    /// The streaming call. It is opened only when the first request is ready, so that the Raft library's backoff after
    /// an error also delays the call.
    call: Option<(mpsc::UnboundedSender<pb::AppendRequest>, AppendResponses)>,
    unanswered: VecDeque<SentRequest>,
    /// Index at which the previous request ends.
    last_index: Option<u64>,
    /// Term of the leader.
    term: u64,
}

impl AppendStream {
    /// Sends requests until a response arrives. Returns `None` when all requests have their response.
    async fn next(&mut self) -> Option<Result<HintedResponse, PeerError>> {
        let (peer, patience) = (Arc::clone(&self.peer), STALL_ELECTION_TIMEOUTS * self.peer.election_timeout);
        // The wait begins when it is first polled.
        let mut stalled = pin!(peer.stalled(patience));
        while !(self.requests.is_done() && self.unanswered.is_empty()) {
            let has_capacity = self.unanswered.len() < UNANSWERED_REQUESTS_MAX
                && self.unanswered.iter().map(|request| request.bytes).sum::<usize>()
                    < self.sampler.unanswered_bytes_max();
            let is_open = self.call.is_some();
            tokio::select! {
                biased;
                response = async { self.call.as_mut()?.1.next().await }, if is_open => {
                    let response = response.unwrap_or_else(|| Err(PeerError::Unknown("the member is busy".into())));
                    return Some(response.inspect(|(response, _)| self.record(response)));
                }
                request = self.requests.next(), if has_capacity && !self.requests.is_done() => {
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

    fn record(&mut self, response: &pb::AppendResponse) {
        let is_repeated = |next: &SentRequest| match response.outcome {
            Some(pb::append_response::Outcome::Matched(matched)) => matched.index < next.last_index,
            _ => false,
        };
        let sent = if self.unanswered.front().is_some_and(is_repeated) { None } else { self.unanswered.pop_front() };
        self.peer.record_response(self.term, sent.map(|sent| sent.acknowledged).unwrap_or_default(), response);
    }

    fn send(&mut self, (request, bytes): SizedRequest) -> Result<(), PeerError> {
        if self.call.is_none() {
            self.peer.check_may_send(&request)?;
        }
        self.term = request.vote.unwrap_or_default().term;
        let (sender, _) = self.call.get_or_insert_with(|| {
            let (sender, mut receiver) = mpsc::unbounded_channel();
            let requests = stream::poll_fn(move |context| receiver.poll_recv(context));
            let samples = self.sampler.samples(request.previous.unwrap_or_default().index);
            (sender, self.peer.transport.append(self.peer.id, samples, requests.boxed()))
        });
        let last_index = request.previous.unwrap_or_default().index + request.entries.len() as u64;
        // A request that only commits needs no response.
        if self.last_index.replace(last_index) != Some(last_index) {
            self.unanswered.push_back(SentRequest { bytes, last_index, acknowledged: self.peer.acknowledged() });
        }
        self.peer.sent_bytes.inc_by(request.encoded_len() as u64);
        // If the call has ended, the stream of responses returns the reason.
        let _ = sender.send(request);
        Ok(())
    }
}
