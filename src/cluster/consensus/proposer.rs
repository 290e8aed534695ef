//! Batches requests into log entries. All waiting requests go into the next entry, and few entries are in flight at
//! once. Under load, [`CommitDelay`] makes the entries larger.
//!
//! Every request gets exactly one response: its outcome, a refusal if it was not proposed, or an error if its outcome
//! is unknown. If a client disconnects before its request is proposed, the request is discarded.

pub(super) mod commit_delay;
pub(super) mod forwarding;
pub(super) mod wakeups;

use std::{
    collections::VecDeque,
    future::Future,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::{
    FutureExt as _, StreamExt,
    stream::{FuturesOrdered, FuturesUnordered},
};
use openraft::{errors::ClientWriteError, impls::OneshotResponder};
use prometheus::IntCounter;
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc, oneshot},
    time::{Instant, sleep, sleep_until, timeout_at},
};

use self::{
    commit_delay::{Backlog, CommitDelay, Pipeline, Trigger},
    forwarding::{Attempt, ForwardedBatches},
};
use super::{
    batch::{ProposalBatch, Response, Waiter},
    compressed_commands::CompressorPool,
    demand,
    leadership::Leadership,
    network::{transport::PeerError, wire::read_refusal},
    proposal_time::ProposalTime,
    types::TypeConfig,
};
use crate::{
    base::{
        error::ApiError,
        memory::{BATCH_BYTES_MAX, PROPOSALS_BYTES_MAX},
        metrics::{Metrics, StageTimes},
        proto::peerpb::{ForwardRequest, control_request, control_response},
        sync::Mutex,
    },
    store::{
        apply::Applied,
        space::{Demand, Role},
    },
};

/// Maximum number of requests in one entry.
const BATCH_REQUESTS_MAX: usize = 1024;
/// Maximum number of entries that are proposed and not yet applied, unless replication is slow. Two keep the disk busy
/// while the next batch is collected. More would only make the batches smaller.
const ENTRIES_IN_FLIGHT_MAX: usize = 2;
/// If replication is slow, a further small entry is proposed in this interval. Otherwise a write would first wait for
/// the round trip of an earlier entry.
const SLOW_ENTRY_INTERVAL: Duration = Duration::from_millis(10);
/// Like [`ENTRIES_IN_FLIGHT_MAX`], if replication is slow.
const SLOW_ENTRIES_IN_FLIGHT_MAX: usize = 64;
/// Maximum number of parts of a refused batch that are proposed at once.
const PARTS_IN_FLIGHT_MAX: usize = 16;
/// Maximum number of requests in the queue.
const QUEUE_REQUESTS_MAX: usize = 65_536;
/// A request that has no response this long after its deadline fails with a timeout.
pub(super) const RESPONSE_GRACE: Duration = Duration::from_millis(20);
/// Time to wait for a forwarded batch after the connection to the leader fails, in election timeouts. This is long
/// enough for two elections. The batch then fails with a timeout, so that it no longer delays other batches.
const FAILOVER_ELECTION_TIMEOUTS: u32 = 3;

/// Resources that a command takes in addition to its encoded size.
#[derive(Debug, Default)]
pub(crate) struct ProposalCost {
    /// Size of the stored values and names that the command writes again, in bytes.
    pub(crate) rewritten_bytes: u64,
    /// Permit that limits concurrent heavy commands. It is released when the command is applied, or when the proposer
    /// gives up on it.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
}

/// A [`Response`] with boxed times, which keeps the futures of callers small.
type TimedOutcome = (Result<Applied, ApiError>, Option<Box<StageTimes>>);

/// A request in the queue.
struct Request {
    /// The command as the log stores it.
    command: Vec<u8>,
    /// Plain size plus the size of the stored values that the command writes again.
    bytes: usize,
    waiter: Waiter,
    deadline: Instant,
}

/// Queue of requests for the [`Proposer`]. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct ProposalQueue {
    sender: mpsc::Sender<Request>,
    pub(super) compressors: Arc<CompressorPool>,
    delay_trigger: Arc<Trigger>,
    waiting_bytes: Arc<AtomicUsize>,
    /// Submission time of the first request of each entry in flight, oldest entry first. Holds at most
    /// `SLOW_ENTRIES_IN_FLIGHT_MAX` items.
    in_flight_since: Arc<Mutex<VecDeque<Duration>>>,
    request_timeout: Duration,
    metrics: Metrics,
}

/// Batches and proposes the requests of a queue.
pub(super) struct Proposer {
    queue: ProposalQueue,
    requests: mpsc::Receiver<Request>,
    /// First request of the next batch, if it was already taken from the queue.
    carried: Option<Request>,
    delay: CommitDelay,
}

pub(super) fn proposal_queue(request_timeout: Duration, metrics: &Metrics) -> (ProposalQueue, Proposer) {
    let (sender, requests) = mpsc::channel(QUEUE_REQUESTS_MAX);
    let delay = CommitDelay::default();
    let queue = ProposalQueue {
        sender,
        compressors: Arc::default(),
        delay_trigger: delay.trigger(),
        waiting_bytes: Arc::default(),
        in_flight_since: Arc::default(),
        request_timeout,
        metrics: metrics.clone(),
    };
    (queue.clone(), Proposer { queue, requests, carried: None, delay })
}

/// A pending request. If it is dropped without a response, such as when its client gives up, it counts as failed.
struct Pending<'a> {
    metrics: &'a Metrics,
    has_response: bool,
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.metrics.proposals_pending.dec();
        if !self.has_response {
            self.metrics.proposals_failed.inc();
        }
    }
}

impl ProposalQueue {
    /// Submits an encoded command. The returned future waits for the outcome.
    ///
    /// # Errors
    /// Fails if the queue is full or closed.
    pub(super) fn propose(
        &self,
        command: Vec<u8>,
        may_compress: bool,
        cost: ProposalCost,
        demand: (Demand, Role),
    ) -> Result<impl Future<Output = TimedOutcome>, ApiError> {
        let deadline = Instant::now() + self.request_timeout;
        let bytes = command.len().saturating_add(usize::try_from(cost.rewritten_bytes).unwrap_or(usize::MAX));
        let command = if may_compress { self.compressors.compress(command) } else { command };
        Ok(self.wait(self.enqueue(command, bytes, cost.permit, demand, deadline)?, deadline))
    }

    async fn wait(&self, response: oneshot::Receiver<Response>, deadline: Instant) -> TimedOutcome {
        self.metrics.proposals_pending.inc();
        let mut pending = Pending { metrics: &self.metrics, has_response: false };
        // The proposer enforces the deadline too, with a more precise error. But its thread may be blocked by the disk.
        let response = timeout_at(deadline + RESPONSE_GRACE, response).await;
        pending.has_response = matches!(response, Ok(Ok(_)));
        match response {
            Ok(Ok((outcome, stages))) => (outcome, stages.map(Box::new)),
            // No response was sent: the member stopped, and the outcome is unknown.
            Ok(Err(_)) => (Err(ApiError::Stopped), None),
            Err(_) => (Err(ApiError::Timeout), None),
        }
    }

    /// Returns the size of the requests in the queue, in bytes.
    pub(super) fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes.load(Ordering::Relaxed) as u64
    }

    /// Returns the backlog during a delay, including the request in `Proposer::carried`.
    fn backlog(&self) -> Backlog {
        let requests = 1 + QUEUE_REQUESTS_MAX - self.sender.capacity();
        Backlog { requests, bytes: self.waiting_bytes.load(Ordering::Relaxed) }
    }

    /// Returns the age of the first request of the oldest entry in flight.
    pub(super) fn oldest_age(&self) -> Option<Duration> {
        let oldest = self.in_flight_since.lock().front().copied();
        oldest.map(|submitted_at| self.metrics.time.now().saturating_sub(submitted_at))
    }

    fn enqueue(
        &self,
        command: Vec<u8>,
        bytes: usize,
        permit: Option<OwnedSemaphorePermit>,
        demand: (Demand, Role),
        deadline: Instant,
    ) -> Result<oneshot::Receiver<Response>, ApiError> {
        let (recipient, response) = wakeups::channel();
        let waiter = Waiter { recipient, submitted_at: self.metrics.time.now(), demand, _permit: permit };
        let waiting_bytes = self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let refusal = if waiting_bytes > PROPOSALS_BYTES_MAX && !self.sender.is_closed() {
            ApiError::TooManyRequests
        } else {
            match self.sender.try_send(Request { command, bytes, waiter, deadline }) {
                Ok(()) => {
                    self.delay_trigger.request_added(self.backlog());
                    return Ok(response);
                }
                Err(mpsc::error::TrySendError::Full(_)) => ApiError::TooManyRequests,
                Err(mpsc::error::TrySendError::Closed(_)) => ApiError::Stopped,
            }
        };
        self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
        Err(refusal)
    }
}

impl Proposer {
    /// Proposes requests until the task is dropped. Requests that are still pending then get no response.
    pub(super) async fn run(mut self, leadership: &Leadership, forwarded: &ForwardedBatches) {
        let failed = self.queue.metrics.proposals_failed.clone();
        let mut in_flight = FuturesOrdered::new();
        let (mut in_flight_requests, mut in_flight_bytes, mut proposed_at) = (0, 0, Instant::now());
        loop {
            let is_full = in_flight.len() >= ENTRIES_IN_FLIGHT_MAX;
            let pipeline = Pipeline { is_sole_voter: leadership.status.is_ready(), is_empty: in_flight.is_empty() };
            let may_overlap = in_flight.len() < SLOW_ENTRIES_IN_FLIGHT_MAX
                && in_flight_bytes < BATCH_BYTES_MAX
                && !pipeline.is_sole_voter;
            let not_before = is_full.then(|| proposed_at + SLOW_ENTRY_INTERVAL);
            tokio::select! {
                // Finished entries come first, because they free capacity for new ones.
                biased;
                Some((completed, bytes)) = in_flight.next(), if !in_flight.is_empty() => {
                    let writes = in_flight_requests + self.requests.len() + usize::from(self.carried.is_some());
                    self.delay.observe(writes, *leadership.status.sync_time.lock());
                    in_flight_requests -= completed;
                    in_flight_bytes -= bytes;
                    self.queue.in_flight_since.lock().pop_front();
                }
                first = self.wait_for_batch(pipeline, not_before), if !is_full || may_overlap => {
                    let Some(first) = first else { return };
                    let (submitted_at, deadline) = (first.waiter.submitted_at, first.deadline);
                    if let Some((batch, requests, bytes)) = self.pack(first, leadership.now()) {
                        in_flight_requests += requests;
                        in_flight_bytes += bytes;
                        // The time matters only if several entries are in flight.
                        if !in_flight.is_empty() {
                            proposed_at = Instant::now();
                        }
                        self.queue.in_flight_since.lock().push_back(submitted_at);
                        // Boxed, because the queue moves its futures several times.
                        let proposal = Box::pin(propose(leadership, forwarded, batch, deadline, &failed));
                        in_flight.push_back(proposal.map(move |()| (requests, bytes)));
                    }
                }
            }
        }
    }

    /// Waits until the next batch is due, and returns its first request. Cancel safe.
    async fn wait_for_batch(&mut self, pipeline: Pipeline, not_before: Option<Instant>) -> Option<Request> {
        if self.carried.is_none() {
            self.carried = Some(self.requests.recv().await?);
        }
        if let Some(not_before) = not_before {
            sleep_until(not_before).await;
        }
        self.delay.wait(pipeline, || self.queue.backlog()).await;
        self.carried.take()
    }

    /// Batches the waiting requests, up to the limits. Returns the batch with the number and the size of its requests,
    /// or `None` if all their clients have disconnected.
    fn pack(&mut self, first: Request, time: ProposalTime) -> Option<(ProposalBatch, usize, usize)> {
        let mut bytes = 0;
        let waiting = (self.requests.len() + 1).min(BATCH_REQUESTS_MAX);
        let (mut commands, mut waiters) = (Vec::with_capacity(waiting), Vec::with_capacity(waiting));
        let mut next = Some(first);
        while let Some(request) = next {
            if commands.len() == BATCH_REQUESTS_MAX || (bytes > 0 && bytes + request.bytes > BATCH_BYTES_MAX) {
                self.carried = Some(request);
                break;
            }
            self.queue.waiting_bytes.fetch_sub(request.bytes, Ordering::Relaxed);
            if !request.waiter.recipient.sender.is_closed() {
                bytes += request.bytes;
                commands.push(request.command);
                waiters.push(request.waiter);
            }
            next = self.requests.try_recv().ok();
        }
        if commands.is_empty() {
            return None;
        }
        self.queue.metrics.proposal_batch_requests.observe(commands.len() as f64);
        Some((ProposalBatch::new(&commands, waiters, Some(time)), commands.len(), bytes))
    }
}

/// Tells if a batch has waited since it got its time. Only then must the leader read the clock again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Age {
    New,
    Waited,
}

/// Proposes a batch and waits until this member has applied it. If that fails, sends the error to the clients.
async fn propose(
    leadership: &Leadership,
    forwarded: &ForwardedBatches,
    batch: ProposalBatch,
    deadline: Instant,
    failed: &IntCounter,
) {
    match propose_until(leadership, forwarded, (&batch, Age::New), deadline).await {
        Ok(()) => {}
        Err(error) if may_concern_one_command(&error) => {
            Box::pin(propose_parts(leadership, forwarded, (batch, error), deadline, failed)).await;
        }
        Err(error) => fail(&batch, &error, failed),
    }
}

/// Returns true if the leader has refused a batch for a reason that other commands in it may not share. Such a batch
/// is in no log. An overloaded leader gets no further attempts.
fn may_concern_one_command(error: &ApiError) -> bool {
    matches!(error, ApiError::RequestTooLarge | ApiError::DiskFull(_) | ApiError::Internal(_))
}

/// Proposes the halves of a refused batch, and the halves of each refused half, until the refused commands are alone.
async fn propose_parts(
    leadership: &Leadership,
    forwarded: &ForwardedBatches,
    refused: (ProposalBatch, ApiError),
    deadline: Instant,
    failed: &IntCounter,
) {
    let (mut refused, mut in_flight) = (vec![refused], FuturesUnordered::new());
    let attempt =
        async |part: ProposalBatch| (propose_until(leadership, forwarded, (&part, Age::Waited), deadline).await, part);
    loop {
        while in_flight.len() + 2 <= PARTS_IN_FLIGHT_MAX
            && let Some((batch, error)) = refused.pop()
        {
            match (Instant::now() < deadline).then(|| batch.split()).flatten() {
                Some(halves) => in_flight.extend(halves.map(&attempt)),
                None => fail(&batch, &error, failed),
            }
        }
        match in_flight.next().await {
            None => return,
            Some((Ok(()), _)) => {}
            Some((Err(error), part)) if may_concern_one_command(&error) => refused.push((part, error)),
            Some((Err(error), part)) => fail(&part, &error, failed),
        }
    }
}

/// Sends an error to all clients of a batch.
fn fail(batch: &ProposalBatch, error: &ApiError, failed: &IntCounter) {
    for waiter in batch.take_waiters() {
        if waiter.recipient.sender.send((Err(error.clone()), None)).is_ok() {
            failed.inc();
        }
    }
}

/// Proposes a batch, and waits until this member has applied it or the deadline has passed. Retries only if the
/// previous attempt can never be committed. The steps that a leader rarely takes are boxed, to keep its future small.
async fn propose_until(
    leadership: &Leadership,
    forwarded: &ForwardedBatches,
    (batch, mut age): (&ProposalBatch, Age),
    deadline: Instant,
) -> Result<(), ApiError> {
    loop {
        let leader = *leadership.leader.borrow();
        let attempt = match leader {
            Some(leader) if leader == leadership.status.member_id => {
                timeout_at(deadline, append(leadership, batch, age)).await
            }
            Some(leader) => timeout_at(deadline, Box::pin(forward(leadership, leader, forwarded, batch))).await,
            None if leadership.status.has_stopped() => return Err(ApiError::Stopped),
            None => Ok(Ok(Attempt::Lost)),
        };
        match attempt.map_err(|_| ApiError::Timeout)?? {
            Attempt::Applied => return Ok(()),
            Attempt::Lost => Box::pin(leadership.wait_for_retry(deadline)).await?,
        }
        age = Age::Waited;
    }
}

/// Appends a batch to the log if this member is the leader.
async fn append(leadership: &Leadership, batch: &ProposalBatch, age: Age) -> Result<Attempt, ApiError> {
    let (claim, age) = {
        let mut admission = pin!(leadership.admission.admit(batch, demand::combine(batch.demands())));
        match admission.as_mut().now_or_never() {
            Some(claim) => (claim?, age),
            None => (admission.await?, Age::Waited),
        }
    };
    let (responder, response) = OneshotResponder::<TypeConfig, _>::new_pair();
    // A batch that has waited for an election would look like the work of a clock that is behind.
    let now = (age == Age::Waited).then(|| leadership.now());
    let batch = match batch.time().zip(now) {
        Some((time, now)) if time.is_stale(now) => batch.dated(now),
        _ => batch.clone(),
    };
    batch.set_claim(claim);
    leadership.raft.client_write_ff(batch, Some(responder)).await.map_err(|_| ApiError::Stopped)?;
    match response.await.map_err(|_| ApiError::Stopped)? {
        Ok(_) => Ok(Attempt::Applied),
        // A newly elected leader also refuses proposals, until a quorum has responded to it.
        Err(ClientWriteError::ForwardToLeader(_)) => Ok(Attempt::Lost),
        // The batch was in this member's log, and another leader may still commit it.
        Err(_) => Err(ApiError::LeaderChanged),
    }
}

/// Sends a batch to the leader.
async fn forward(
    leadership: &Leadership,
    leader: u64,
    forwarded: &ForwardedBatches,
    batch: &ProposalBatch,
) -> Result<Attempt, ApiError> {
    let Some(term) = leadership.term_of(leader) else { return Ok(Attempt::Lost) };
    let wait = forwarded.add(batch.clone(), term);
    let request = ForwardRequest { term, batch: batch.encoded().clone(), from: leadership.status.member_id };
    let request = control_request::Request::Forward(request);
    let failed = async {
        match leadership.peers.get(leader).call_within(Duration::MAX, request).await {
            Ok(control_response::Response::Refusal(refusal)) => read_refusal(&refusal),
            Ok(_) => std::future::pending().await,
            Err(PeerError::NotSent(_)) => ApiError::NotLeader,
            Err(PeerError::Unknown(_)) => {
                sleep(FAILOVER_ELECTION_TIMEOUTS * leadership.election_timeout).await;
                ApiError::Timeout
            }
        }
    };
    tokio::select! {
        biased;
        outcome = wait.outcome() => outcome.ok_or(ApiError::Timeout),
        error = failed => if error == ApiError::NotLeader { Ok(Attempt::Lost) } else { Err(error) },
    }
}
