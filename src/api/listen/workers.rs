//! Worker threads that serve connections, one for each processor.
//!
//! A new connection is assigned to the thread with the fewest connections and stays there. Each thread has its own
//! runtime, which polls its own sockets and runs its own tasks. With one shared runtime, threads would wake each other
//! for every request.
//!
//! Long-running work must run elsewhere, because it would delay the other connections of
//! its thread.

use std::{
    io,
    num::NonZero,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use tokio::runtime::{Builder, Handle, Runtime};

use super::{descriptors, responsiveness::Responsiveness};
use crate::base::task::pool::check_thread;

/// Period of a timer that each thread keeps running. It is shorter than the usual timeout of a request.
const TICK: Duration = Duration::from_secs(1);

/// The worker threads. Dropping this aborts the tasks that still run on them.
#[derive(Debug)]
pub(crate) struct Workers {
    runtimes: Vec<Runtime>,
    pool: WorkerPool,
}

/// The worker threads that connections are assigned to. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct WorkerPool {
    workers: Arc<[Worker]>,
}

/// A worker thread.
#[derive(Debug)]
pub(crate) struct Worker {
    /// Position among the worker threads, from 0.
    pub(crate) index: usize,
    /// The thread's runtime.
    pub(crate) handle: Handle,
    connections: Arc<AtomicUsize>,
    responsiveness: Arc<Responsiveness>,
}

/// Counts a connection on its worker thread until the guard is dropped.
#[derive(Debug)]
pub(crate) struct Assignment {
    connections: Arc<AtomicUsize>,
    pub(crate) responsiveness: Arc<Responsiveness>,
}

impl Drop for Assignment {
    fn drop(&mut self) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Workers {
    /// Starts one thread for each available processor, or fewer if the limit on open files is low.
    ///
    /// # Errors
    /// Returns an error if no thread can be started, or if a runtime cannot be created.
    pub(crate) fn start() -> io::Result<Workers> {
        let processors = thread::available_parallelism().map_or(1, NonZero::get);
        Workers::with_threads(processors.min(descriptors::workers_max()))
    }

    fn with_threads(threads: usize) -> io::Result<Workers> {
        // If a runtime cannot be created, dropping `workers` shuts down the existing ones.
        let mut workers = Workers { runtimes: Vec::with_capacity(threads), pool: WorkerPool { workers: Arc::new([]) } };
        for _ in 0..threads {
            if let Err(error) = check_thread() {
                if workers.runtimes.is_empty() {
                    return Err(error);
                }
                tracing::warn!(%error, started = workers.runtimes.len(), wanted = threads, "started fewer worker threads");
                break;
            }
            // A runtime with a single worker thread never has to wake another thread to run a task. The runtime for the
            // current thread would make a system call for each task that another thread wakes, as in a fan-out.
            let runtime =
                Builder::new_multi_thread().enable_all().worker_threads(1).thread_name("revgate-worker").build()?;
            runtime.spawn(tick());
            workers.runtimes.push(runtime);
        }
        let worker = |(index, runtime): (usize, &Runtime)| Worker {
            index,
            handle: runtime.handle().clone(),
            connections: Arc::new(AtomicUsize::new(0)),
            responsiveness: Responsiveness::new(runtime.handle().clone()),
        };
        workers.pool = WorkerPool { workers: workers.runtimes.iter().enumerate().map(worker).collect() };
        Ok(workers)
    }

    pub(crate) fn pool(&self) -> WorkerPool {
        self.pool.clone()
    }
}

/// Keeps a short timer running. Tokio makes two system calls when a new timer expires before all others. Without this
/// timer, the timeout of nearly every write would cause those calls.
async fn tick() {
    loop {
        tokio::time::sleep(TICK).await;
    }
}

impl Drop for Workers {
    /// Does not wait for the threads, because blocking inside an async task would panic. No client needs the remaining
    /// tasks.
    fn drop(&mut self) {
        for runtime in self.runtimes.drain(..) {
            runtime.shutdown_background();
        }
    }
}

impl WorkerPool {
    /// Calls `create` once for each thread, and returns the values.
    pub(crate) fn for_each_thread<T>(&self, create: impl Fn() -> T) -> Arc<[T]> {
        self.workers.iter().map(|_| create()).collect()
    }

    /// Assigns a connection to the thread with the fewest connections. The connection counts until the returned guard
    /// is dropped.
    pub(crate) fn assign(&self) -> (Assignment, &Worker) {
        let least_busy = self.workers.iter().min_by_key(|worker| worker.connections.load(Ordering::Relaxed));
        let worker = least_busy.unwrap_or(&self.workers[0]);
        worker.connections.fetch_add(1, Ordering::Relaxed);
        let (connections, responsiveness) = (Arc::clone(&worker.connections), Arc::clone(&worker.responsiveness));
        (Assignment { connections, responsiveness }, worker)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tokio::sync::oneshot;

    use super::*;

    async fn thread_of(worker: &Worker) -> thread::ThreadId {
        worker.handle.spawn(async { thread::current().id() }).await.unwrap()
    }

    #[tokio::test]
    async fn assigns_connections_to_the_thread_with_the_fewest() {
        crate::base::clock::watchdog::arm();
        let workers = Workers::with_threads(2).unwrap();
        let pool = workers.pool();
        let (first, at) = pool.assign();
        let first_thread = thread_of(at).await;
        assert_eq!(thread_of(at).await, first_thread);
        let (second, at) = pool.assign();
        let second_thread = thread_of(at).await;
        assert_ne!(second_thread, first_thread);
        let (_third, at) = pool.assign();
        assert_eq!(thread_of(at).await, first_thread, "the first thread wins a tie");
        drop(first);
        // Each thread has one connection again.
        let (fourth, at) = pool.assign();
        assert_eq!(thread_of(at).await, first_thread);
        drop(second);
        drop(fourth);
        let (_fifth, at) = pool.assign();
        assert_eq!(thread_of(at).await, second_thread, "the second thread has no connection");
    }

    #[tokio::test]
    async fn aborts_tasks_when_dropped() {
        crate::base::clock::watchdog::arm();
        let workers = Workers::with_threads(1).unwrap();
        let (held, dropped) = oneshot::channel::<()>();
        let (begun, has_begun) = oneshot::channel();
        let (_assignment, at) = workers.pool.assign();
        drop(at.handle.spawn(async move {
            begun.send(()).unwrap();
            std::future::pending::<()>().await;
            drop(held);
        }));
        has_begun.await.unwrap();
        drop(workers);
        assert!(dropped.await.is_err());
    }
}
