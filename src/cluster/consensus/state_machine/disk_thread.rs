//! Threads for snapshot I/O, for reading old log entries, and for long applies. None of these may delay heartbeats.

use std::{future::ready, io, sync::mpsc, thread};

use futures_util::{FutureExt as _, future::Either};
use tokio::sync::oneshot;

use crate::base::background;

type Job = Box<dyn FnOnce() + Send>;

/// A handle of the thread, which ends when the last clone is dropped. The default value has no thread, and runs each
/// job on the caller's thread.
#[derive(Clone, Debug, Default)]
pub(in crate::cluster::consensus) struct DiskThread {
    jobs: Option<mpsc::Sender<Job>>,
}

impl DiskThread {
    pub(in crate::cluster::consensus) fn start() -> io::Result<DiskThread> {
        DiskThread::start_named("raft-disk")
    }

    /// Starts a further thread, unless this handle has none.
    pub(in crate::cluster::consensus) fn start_another(&self, name: &str) -> io::Result<DiskThread> {
        if self.jobs.is_some() { DiskThread::start_named(name) } else { Ok(DiskThread::default()) }
    }

    fn start_named(name: &str) -> io::Result<DiskThread> {
        let (jobs, received) = mpsc::channel::<Job>();
        thread::Builder::new().name(name.into()).spawn(|| received.into_iter().for_each(|job| job()))?;
        Ok(DiskThread { jobs: Some(jobs) })
    }

    /// Starts a thread with a low priority.
    pub(in crate::cluster::consensus) fn start_background() -> io::Result<DiskThread> {
        let (jobs, received) = mpsc::channel::<Job>();
        background::spawn("raft-snapshot", || received.into_iter().for_each(|job| job()))?;
        Ok(DiskThread { jobs: Some(jobs) })
    }

    /// Blocks until all earlier jobs have ended.
    pub(in crate::cluster::consensus) fn wait_for_jobs(&self) {
        let (sender, ended) = mpsc::channel::<()>();
        // Dropping the job ends the wait, also if the thread has ended.
        let job: Job = Box::new(move || drop(sender));
        drop(self.jobs.as_ref().map(move |jobs| jobs.send(job)));
        let _ = ended.recv();
    }

    /// Queues a job behind all earlier ones, and returns its result. Dropping the future does not cancel the job.
    pub(in crate::cluster::consensus) fn run<T, F>(
        &self,
        job: F,
    ) -> impl Future<Output = io::Result<T>> + Send + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> io::Result<T> + Send + 'static,
    {
        let Some(jobs) = &self.jobs else { return Either::Left(ready(job())) };
        let (sender, result) = oneshot::channel();
        // If the thread has ended, the job drops its sender.
        drop(jobs.send(Box::new(move || drop(sender.send(job())))));
        Either::Right(result.map(|result| result.map_err(|_| io::Error::other("a disk thread has ended"))?))
    }
}
