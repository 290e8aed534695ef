//! A runtime for the background work of connections, such as sending watch history.
//!
//! It has a few threads of lower priority, so sending history does not delay live watchers. A connection hands over one
//! piece of work at a time and waits until it is done, so the queue holds at most one piece per connection. Waiting for
//! a client to read does not occupy a thread.

use std::{future::Future, io};

use tokio::runtime::{Builder, Runtime};
use tokio_util::task::AbortOnDropHandle;

use crate::{background, service::check_thread};

/// The runtime and its threads.
#[derive(Debug)]
pub(crate) struct BackgroundRuntime {
    /// `None` only while this is being dropped.
    runtime: Option<Runtime>,
}

impl BackgroundRuntime {
    /// Starts the threads.
    ///
    /// # Errors
    /// Returns an error if the system cannot start a thread.
    pub(crate) fn start() -> io::Result<BackgroundRuntime> {
        check_thread()?;
        // The write timeout of connections needs timers.
        let runtime = Builder::new_multi_thread()
            .enable_time()
            .worker_threads(background::threads_max())
            .thread_name("revgate-background")
            .on_thread_start(background::lower_priority)
            .build()?;
        Ok(BackgroundRuntime { runtime: Some(runtime) })
    }

    /// Runs a future and returns its output, or `None` if the runtime is shutting down. Dropping the returned future
    /// aborts the work.
    pub(crate) fn run<W>(&self, work: W) -> impl Future<Output = Option<W::Output>> + Send + use<W>
    where
        W: Future<Output: Send> + Send + 'static,
    {
        let work = self.runtime.as_ref().map(|runtime| AbortOnDropHandle::new(runtime.spawn(work)));
        async move { work?.await.ok() }
    }
}

impl Drop for BackgroundRuntime {
    /// Does not wait for the threads, because blocking inside an async task would panic. No client needs the remaining
    /// work.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tokio::sync::oneshot;

    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn threads_have_a_lower_priority() {
        crate::clock::watchdog::arm();
        let own = || rustix::process::getpriority_process(None).unwrap();
        let background = BackgroundRuntime::start().unwrap();
        assert!(background.run(async move { own() }).await.unwrap() > own());
    }

    #[tokio::test]
    async fn dropping_the_future_aborts_the_work() {
        crate::clock::watchdog::arm();
        let background = BackgroundRuntime::start().unwrap();
        let (held, let_go) = oneshot::channel::<()>();
        let (begun, has_begun) = oneshot::channel();
        let work = background.run(async move {
            begun.send(()).unwrap();
            std::future::pending::<()>().await;
            drop(held);
        });
        has_begun.await.unwrap();
        drop(work);
        assert!(let_go.await.is_err(), "what the work held is let go");
    }

    #[tokio::test]
    async fn running_work_returns_none_at_shutdown() {
        crate::clock::watchdog::arm();
        let background = BackgroundRuntime::start().unwrap();
        let work = background.run(std::future::pending::<()>());
        drop(background);
        assert_eq!(work.await, None);
    }
}
