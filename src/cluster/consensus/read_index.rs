//! Read index requests, which make reads linearizable. One request is in flight at a time. All reads that arrive
//! meanwhile share the next one.

use std::{sync::atomic::Ordering, time::Duration};

use openraft::{ReadPolicy, async_runtime::watch::WatchReceiver as _, errors::RaftError, metrics::WaitError};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout_at},
};

use super::{
    leadership::Leadership,
    proposer::RESPONSE_GRACE,
    read_quorum,
    state_machine::RaftHandle,
    types::{LogId, position_of},
};
use crate::{
    base::{error::ApiError, metrics::Metrics, proto::peerpb::control_response::Response},
    store::mvcc::LogPosition,
};

/// Maximum number of reads that wait for a read index.
const QUEUE_READERS_MAX: usize = 65_536;

/// A read index request that takes longer than this counts as slow.
const SLOW_READ_INDEX_MIN: Duration = Duration::from_secs(1);

pub(super) type Reader = oneshot::Sender<Result<(), ApiError>>;

/// Queue of reads that wait for a read index. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct ReadIndexQueue {
    sender: mpsc::Sender<Reader>,
    request_timeout: Duration,
}

impl ReadIndexQueue {
    /// Creates a queue. The receiver is for [`serve`].
    pub(super) fn new(request_timeout: Duration) -> (ReadIndexQueue, mpsc::Receiver<Reader>) {
        let (sender, readers) = mpsc::channel(QUEUE_READERS_MAX);
        (ReadIndexQueue { sender, request_timeout }, readers)
    }

    /// Waits for the result of a read index request that starts after this call.
    pub(super) async fn wait(&self) -> Result<(), ApiError> {
        let (reader, result) = oneshot::channel();
        self.sender.try_send(reader).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ApiError::TooManyRequests,
            mpsc::error::TrySendError::Closed(_) => ApiError::Stopped,
        })?;
        // The request in flight must end first, and may also take the whole timeout.
        let deadline = Instant::now() + self.request_timeout * 2 + RESPONSE_GRACE;
        let result = timeout_at(deadline, result).await;
        result.map_or(Err(ApiError::Timeout), |result| result.unwrap_or(Err(ApiError::Stopped)))
    }
}

/// Serves waiting reads until every [`ReadIndexQueue`] or the task is dropped.
pub(super) async fn serve(
    mut queue: mpsc::Receiver<Reader>,
    leadership: &Leadership,
    request_timeout: Duration,
    metrics: &Metrics,
) {
    let (mut readers, mut follower) = (Vec::new(), 0);
    while queue.recv_many(&mut readers, QUEUE_READERS_MAX).await > 0 {
        let started = Instant::now();
        let result = read_index(leadership, &mut follower, started + request_timeout).await;
        if started.elapsed() > SLOW_READ_INDEX_MIN {
            metrics.slow_read_indexes.inc();
        }
        if result.is_err() {
            metrics.read_indexes_failed.inc();
        }
        for reader in readers.drain(..) {
            // Fails if the client has disconnected.
            let _ = reader.send(result.clone());
        }
    }
}

/// Requests the commit index from a confirmed leader, and waits until this member has applied it.
async fn read_index(leadership: &Leadership, follower: &mut u64, deadline: Instant) -> Result<(), ApiError> {
    loop {
        let attempt = async {
            if let Some(index) = read_quorum::ask_follower(leadership, follower).await {
                return Ok(index);
            }
            let term = read_quorum::own_term(&leadership.status);
            match leadership.call_leader(|leader| async move { leader.read_index(term).await }).await {
                Some(Response::ReadIndex(index)) => Ok(index),
                _ => confirm(leadership).await,
            }
        };
        match timeout_at(deadline, attempt).await.map_err(|_| leadership.timeout_error())? {
            Ok(index) if index <= leadership.status.applied() => return Ok(()),
            Ok(index) => {
                // The entry at an announced index can be lost with its term.
                let term = leadership.status.term();
                let is_over = move |applied: LogPosition| applied.index >= index || applied.term > term;
                wait_for_apply(&leadership.raft, is_over, deadline).await?;
                if index <= leadership.status.applied() {
                    return Ok(());
                }
            }
            Err(ApiError::NotLeader) => leadership.wait_for_retry(deadline).await?,
            Err(error) => return Err(error),
        }
    }
}

/// Returns a read index after a quorum has confirmed that this member is the leader.
pub(super) async fn confirm(leadership: &Leadership) -> Result<u64, ApiError> {
    if leadership.status.elected_term().is_none() && !leadership.status.has_stopped() {
        return Err(ApiError::NotLeader);
    }
    // From now on, the responses to earlier heartbeats do not count.
    leadership.status.confirmations.fetch_add(1, Ordering::SeqCst);
    let released = leadership.status.released();
    // The library would wait for its lease if the other voters are removed before they respond.
    let change = membership_change(&leadership.raft);
    let confirmation = tokio::select! {
        biased;
        confirmation = leadership.raft.get_read_linearizer(ReadPolicy::ReadIndex) => confirmation,
        () = change => return Err(ApiError::NotLeader),
    };
    match confirmation {
        Ok(linearizer) => Ok(position_of(linearizer.read_log_id().log_id()).max(released).index),
        Err(RaftError::Fatal(_)) => Err(ApiError::Stopped),
        Err(RaftError::APIError(_)) => Err(ApiError::NotLeader),
    }
}

/// Returns a future that ends when the membership differs from that at this call.
fn membership_change(raft: &RaftHandle) -> impl Future<Output = ()> + use<> {
    let mut reports = raft.server_metrics();
    let known = *reports.borrow_and_update().membership_config.log_id();
    async move {
        while reports.changed().await.is_ok() {
            if *reports.borrow_and_update().membership_config.log_id() != known {
                return;
            }
        }
        // The library has stopped, and the read reports that.
        std::future::pending().await
    }
}

/// Waits until the position of the last applied entry meets a condition.
pub(super) async fn wait_for_apply(
    raft: &RaftHandle,
    is_met: impl Fn(LogPosition) -> bool + Send,
    deadline: Instant,
) -> Result<(), ApiError> {
    let wait = raft.wait(Some(deadline.saturating_duration_since(Instant::now())));
    let applied = |last: Option<LogId>| last.as_ref().map(position_of).unwrap_or_default();
    match wait.metrics(move |metrics| is_met(applied(metrics.last_applied)), "entry of the read index").await {
        Ok(_) => Ok(()),
        Err(WaitError::Timeout(..)) => Err(ApiError::TimeoutWaitApplied),
        Err(WaitError::ShuttingDown) => Err(ApiError::Stopped),
    }
}
