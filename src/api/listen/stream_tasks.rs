//! Runs the streams of an HTTP/2 connection in the task of the connection.
//!
//! With a task per stream, the runtime switches to the connection as soon as one stream has a response. That took 12 to
//! 20 % more CPU time per range over gRPC, and 8 % more per put.
//!
//! Streams run in rounds. A round polls each ready stream once, and the connection is polled only between rounds. It
//! therefore sends all responses of a round together, and cannot accept new streams faster than reset ones are dropped.
//! `FuturesUnordered` cannot replace this module: it stops as soon as two futures have woken themselves, which streams
//! do whenever they send data.

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker, ready},
};

use futures_util::future::BoxFuture;
use slab::Slab;
use tokio::task::{coop::unconstrained, yield_now};

use super::control::ConnectionControl;
use crate::base::sync::Mutex;

/// Maximum number of streams that are polled before the thread serves its other connections.
const POLLS_PER_YIELD_MAX: usize = 64;

/// Work for the next round.
#[derive(Default)]
struct ReadyQueue {
    /// Streams that have never been polled.
    added: Vec<BoxFuture<'static, ()>>,
    /// Keys of the streams that were woken.
    woken: Vec<usize>,
    /// Waker of the connection's task. `None` if the task is running or scheduled.
    task: Option<Waker>,
}

/// Executor for hyper that adds futures to [`StreamTasks`].
#[derive(Clone, Default)]
pub(crate) struct StreamExecutor(Arc<Mutex<ReadyQueue>>);

impl StreamExecutor {
    /// Adds work to the queue, and wakes the connection's task.
    fn schedule(&self, add: impl FnOnce(&mut ReadyQueue)) {
        let mut queue = self.0.lock();
        add(&mut queue);
        let task = queue.task.take();
        drop(queue);
        if let Some(task) = task {
            task.wake();
        }
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        let stream = Box::pin(stream);
        self.schedule(|queue| queue.added.push(stream));
    }
}

/// Waker of one stream. If it outlives its stream, it can cause one needless poll of the next stream with this key.
struct StreamWaker {
    key: usize,
    is_scheduled: AtomicBool,
    executor: StreamExecutor,
}

impl Wake for StreamWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_scheduled.swap(true, Ordering::AcqRel) {
            self.executor.schedule(|queue| queue.woken.push(self.key));
        }
    }
}

/// The futures that serve the streams of one connection. Dropping this cancels them.
#[derive(Default)]
pub(crate) struct StreamTasks {
    executor: StreamExecutor,
    streams: Slab<(BoxFuture<'static, ()>, Arc<StreamWaker>)>,
    /// Keys of the streams that the current round has not polled yet.
    round: VecDeque<usize>,
    connection: ConnectionControl,
}

impl StreamTasks {
    pub(crate) fn new(connection: ConnectionControl) -> StreamTasks {
        StreamTasks { executor: StreamExecutor::default(), streams: Slab::new(), round: VecDeque::new(), connection }
    }

    pub(crate) fn executor(&self) -> StreamExecutor {
        self.executor.clone()
    }

    /// Runs a connection and its streams until the connection ends. Cancel safe.
    pub(crate) fn drive<C: Future>(&mut self, mut connection: Pin<&mut C>) -> impl Future<Output = C::Output> {
        poll_fn(move |context| {
            ready!(self.poll_round(context));
            if let Poll::Ready(ended) = connection.as_mut().poll(context) {
                return Poll::Ready(ended);
            }
            // Starts the requests that the connection has just received.
            ready!(self.poll_round(context));
            let mut queue = self.executor.0.lock();
            if queue.added.is_empty() && queue.woken.is_empty() {
                queue.task = Some(context.waker().clone());
            } else {
                context.waker().wake_by_ref();
            }
            Poll::Pending
        })
    }

    /// Continues the current round, or runs a new one.
    fn poll_round(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.round.is_empty() {
            self.begin_round();
        }
        for _ in 0..POLLS_PER_YIELD_MAX {
            let Some(key) = self.round.pop_front() else { break };
            self.poll_stream(key);
        }
        // Unlike a plain wake-up, `yield_now` lets the runtime check sockets and timers first.
        if self.round.is_empty() { Poll::Ready(()) } else { pin!(yield_now()).poll(context) }
    }

    fn begin_round(&mut self) {
        let mut queue = self.executor.0.lock();
        queue.task = None;
        // A connection of HTTP/1 has no streams.
        if queue.woken.is_empty() && queue.added.is_empty() {
            return;
        }
        self.round.extend(queue.woken.drain(..));
        for stream in queue.added.drain(..) {
            let key = self.streams.vacant_key();
            let waker = StreamWaker { key, is_scheduled: AtomicBool::new(true), executor: self.executor.clone() };
            self.round.push_back(self.streams.insert((stream, Arc::new(waker))));
            self.connection.memory().inspect(|memory| memory.note_open_streams(self.streams.len() as u64));
        }
    }

    fn poll_stream(&mut self, key: usize) {
        let Some((stream, waker)) = self.streams.get_mut(key) else { return };
        // Synchronizes with every wake-up that found the flag set, so that this poll sees its cause.
        waker.is_scheduled.swap(false, Ordering::AcqRel);
        let waker = Waker::from(Arc::clone(waker));
        // Streams must not use up the task's cooperative budget, because the socket needs it.
        if pin!(unconstrained(stream)).poll(&mut Context::from_waker(&waker)).is_ready() {
            drop(self.streams.remove(key));
        }
    }
}

impl Drop for StreamTasks {
    fn drop(&mut self) {
        // The futures in `added` hold the executor, which holds `added`. Moving them out breaks this cycle.
        self.begin_round();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::{future::pending, sync::atomic::AtomicUsize};

    use futures_util::FutureExt as _;
    use hyper::rt::Executor as _;
    use tokio::sync::{mpsc, oneshot};

    use super::*;

    const STREAMS: usize = 2_000;

    #[tokio::test]
    async fn runs_futures_that_a_stream_adds() {
        crate::base::clock::watchdog::arm();
        let mut streams = StreamTasks::default();
        let (executor, (sender, received)) = (streams.executor(), oneshot::channel());
        let connection = pin!(async {
            let upgrades = executor.clone();
            executor.execute(async move { upgrades.execute(async { sender.send(7).unwrap() }) });
            received.await.unwrap()
        });
        assert_eq!(streams.drive(connection).await, 7);
    }

    /// Adds streams that are always ready. Returns the counter of their polls.
    fn add_busy_streams(executor: &StreamExecutor) -> Arc<AtomicUsize> {
        let polls = Arc::new(AtomicUsize::new(0));
        for polls in std::iter::repeat_n(Arc::clone(&polls), STREAMS) {
            executor.execute(poll_fn(move |context| {
                polls.fetch_add(1, Ordering::Relaxed);
                context.waker().wake_by_ref();
                context.waker().wake_by_ref();
                Poll::Pending
            }));
        }
        polls
    }

    #[tokio::test]
    async fn polls_each_ready_stream_once_between_two_polls_of_the_connection() {
        crate::base::clock::watchdog::arm();
        let mut streams = StreamTasks::default();
        let (polls, mut seen) = (add_busy_streams(&streams.executor()), Vec::new());
        let connection = poll_fn(|_| {
            seen.push(polls.load(Ordering::Relaxed));
            if seen.len() < 3 { Poll::Pending } else { Poll::Ready(()) }
        });
        streams.drive(pin!(connection)).await;
        assert_eq!(seen, [STREAMS, 2 * STREAMS, 3 * STREAMS]);
    }

    #[tokio::test]
    async fn other_tasks_run_during_a_long_round() {
        crate::base::clock::watchdog::arm();
        let mut streams = StreamTasks::default();
        let polls = add_busy_streams(&streams.executor());
        let other = tokio::spawn(async move { polls.load(Ordering::Relaxed) });
        assert_eq!(streams.drive(pin!(other)).await.unwrap(), POLLS_PER_YIELD_MAX);
    }

    #[tokio::test]
    async fn another_thread_can_wake_a_stream() {
        crate::base::clock::watchdog::arm();
        let mut streams = StreamTasks::default();
        let ((requests, mut received), (responses, answered)) = (mpsc::unbounded_channel(), std::sync::mpsc::channel());
        let (done, connection) = oneshot::channel();
        streams.executor().execute(async move {
            while received.recv().await.is_some() {
                responses.send(()).unwrap();
            }
            done.send(()).unwrap();
        });
        std::thread::spawn(move || {
            for _ in 0..1_000 {
                requests.send(()).unwrap();
                answered.recv().unwrap();
            }
        });
        streams.drive(pin!(connection)).await.unwrap();
    }

    #[tokio::test]
    async fn cancels_running_and_added_streams_when_dropped() {
        crate::base::clock::watchdog::arm();
        let (mut streams, alive) = (StreamTasks::default(), Arc::new(()));
        let executor = streams.executor();
        let add_stream = || {
            let held = (executor.clone(), Arc::clone(&alive));
            executor.execute(pending().map(move |()| drop(held)));
        };
        add_stream();
        assert!(streams.drive(pin!(pending::<()>())).now_or_never().is_none());
        add_stream();
        drop(streams);
        assert_eq!(Arc::strong_count(&alive), 1);
    }
}
