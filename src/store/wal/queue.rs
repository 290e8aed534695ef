//! Queue of append requests for the log's thread.
//!
//! The queue is bounded in bytes. The thread takes all requests at once, in order. The queue also stores the first
//! failure of the log, after which every request fails.

use std::time::{Duration, Instant};

use super::{error::WalError, record::LogRecord};
use crate::base::sync::{Condvar, Mutex};

/// Times at which records were written, by the clock of `Metrics::time`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WriteTimes {
    /// Start of the write.
    pub(crate) started: Duration,
    /// End of the write and start of the sync.
    pub(crate) written: Duration,
    /// End of the sync: the records are durable.
    pub(crate) synced: Duration,
}

/// Callback of a request. Called exactly once, when its records are durable or have failed, usually on the thread that
/// wrote them. It must be quick, must not wait for the log, and must not panic.
pub(crate) type OnDurable = Box<dyn FnOnce(Result<WriteTimes, WalError>) + Send>;

/// The records of one `append` call, and their callback.
pub(super) struct AppendRequest {
    pub(super) records: Vec<LogRecord>,
    pub(super) on_durable: OnDurable,
}

/// Estimated memory of a record or a request besides its payload, in bytes. Counts toward the queue's limit.
const OVERHEAD_BYTES: usize = 64;

impl AppendRequest {
    /// Returns an upper bound for the size of the written records, in bytes.
    pub(super) fn written_bytes_max(&self) -> u64 {
        (self.queued_bytes() + self.records.len() * OVERHEAD_BYTES) as u64
    }

    fn queued_bytes(&self) -> usize {
        OVERHEAD_BYTES + self.records.iter().map(|record| OVERHEAD_BYTES + record.data_bytes()).sum::<usize>()
    }
}

pub(super) struct AppendQueue {
    bytes_max: usize,
    state: Mutex<QueueState>,
    /// Signals that a request was queued or the queue was closed.
    filled: Condvar,
    /// Signals that the queue was emptied or the log's thread has ended.
    emptied: Condvar,
}

#[derive(Default)]
struct QueueState {
    requests: Vec<AppendRequest>,
    bytes: usize,
    closed: bool,
    abandoned: bool,
    failure: Option<WalError>,
}

impl AppendQueue {
    pub(super) fn new(bytes_max: usize) -> Self {
        AppendQueue { bytes_max, state: Mutex::default(), filled: Condvar::new(), emptied: Condvar::new() }
    }

    /// Adds a request. Waits while the queue is full. An empty queue accepts a request of any size.
    pub(super) fn push(&self, request: AppendRequest) {
        let bytes = request.queued_bytes();
        let mut state = self.state.lock();
        while state.bytes > 0 && state.bytes.saturating_add(bytes) > self.bytes_max && !state.abandoned {
            self.emptied.wait(&mut state);
        }
        if state.abandoned {
            drop(state);
            return (request.on_durable)(Err(self.stopped()));
        }
        state.bytes += bytes;
        state.requests.push(request);
        let was_empty = state.requests.len() == 1;
        drop(state);
        if was_empty {
            self.filled.notify_one();
        }
    }

    /// Waits until a request is queued. Returns `false` if the queue is closed and empty.
    pub(super) fn wait_filled(&self) -> bool {
        let mut state = self.state.lock();
        while state.requests.is_empty() && !state.closed {
            self.filled.wait(&mut state);
        }
        !state.requests.is_empty()
    }

    /// Returns `true` if the queue is empty and still accepts requests.
    pub(super) fn is_idle(&self) -> bool {
        let state = self.state.lock();
        state.requests.is_empty() && !state.closed && !state.abandoned
    }

    /// Moves all requests into the empty `requests`, swapping buffers.
    pub(super) fn take(&self, requests: &mut Vec<AppendRequest>) {
        let mut state = self.state.lock();
        std::mem::swap(&mut state.requests, requests);
        state.bytes = 0;
        drop(state);
        self.emptied.notify_all();
    }

    /// Waits until the queue is closed, but no longer than `limit`. Returns `true` if it is closed.
    pub(super) fn wait_closed(&self, limit: Duration) -> bool {
        let deadline = Instant::now() + limit;
        let mut state = self.state.lock();
        while !state.closed && !self.filled.wait_until(&mut state, deadline).timed_out() {}
        state.closed
    }

    /// Closes the queue. The log's thread ends after it has taken all requests.
    pub(super) fn close(&self) {
        self.state.lock().closed = true;
        self.filled.notify_one();
    }

    /// Stores a failure of the log, unless there is an earlier one.
    pub(super) fn fail(&self, failure: WalError) {
        self.state.lock().failure.get_or_insert(failure);
    }

    /// Returns an error if the log has failed.
    pub(super) fn check(&self) -> Result<(), WalError> {
        match &self.state.lock().failure {
            None => Ok(()),
            Some(stopped @ WalError::Stopped(_)) => Err(stopped.clone()),
            Some(failure) => Err(WalError::Stopped(failure.to_string())),
        }
    }

    /// Fails all queued and later requests. Called when the log's thread ends, even by a panic.
    pub(super) fn abandon(&self) {
        let mut state = self.state.lock();
        state.abandoned = true;
        state.bytes = 0;
        let left = std::mem::take(&mut state.requests);
        drop(state);
        self.emptied.notify_all();
        for request in left {
            (request.on_durable)(Err(self.stopped()));
        }
    }

    fn stopped(&self) -> WalError {
        self.check().err().unwrap_or_else(|| WalError::Stopped("the log's thread has ended".into()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::sync::{Arc, mpsc};

    use bytes::Bytes;

    use super::*;

    fn request(bytes: usize) -> AppendRequest {
        AppendRequest { records: vec![LogRecord::HardState(Bytes::from(vec![0; bytes]))], on_durable: Box::new(|_| {}) }
    }

    #[test]
    fn a_full_queue_blocks_the_caller_until_it_is_emptied() {
        let queue = Arc::new(AppendQueue::new(1000));
        queue.push(request(5000));
        let (sender, pushed) = mpsc::channel();
        let pusher = std::thread::spawn({
            let queue = queue.clone();
            move || {
                queue.push(request(1));
                sender.send(()).unwrap();
            }
        });
        assert_eq!(pushed.try_recv(), Err(mpsc::TryRecvError::Empty));
        let mut taken = Vec::new();
        assert!(queue.wait_filled());
        queue.take(&mut taken);
        assert_eq!(taken.len(), 1);
        pushed.recv().unwrap();
        pusher.join().unwrap();
        taken.clear();
        queue.close();
        assert!(queue.wait_filled());
        queue.take(&mut taken);
        assert_eq!(taken.len(), 1);
        assert!(!queue.wait_filled());
    }

    #[test]
    fn an_abandoned_queue_fails_all_requests() {
        let queue = AppendQueue::new(1000);
        let (sender, answers) = mpsc::channel();
        let answering = |sender: mpsc::Sender<_>| AppendRequest {
            records: vec![],
            on_durable: Box::new(move |outcome| sender.send(outcome.is_err()).unwrap()),
        };
        queue.push(answering(sender.clone()));
        queue.abandon();
        queue.push(answering(sender));
        assert_eq!(answers.iter().collect::<Vec<_>>(), [true, true]);
    }
}
