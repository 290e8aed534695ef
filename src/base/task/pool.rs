//! Threads for work that takes long or waits for the disk.
//!
//! Tokio panics if it has no thread for blocking tasks and the system refuses to start one. The panic would end the
//! member. This pool always keeps at least one thread, so tasks wait for a free thread instead.

use std::{io, sync::LazyLock, thread, time::Duration};

use tokio::{
    runtime::{Builder, Runtime},
    task::JoinHandle,
};

use crate::base::{error::ApiError, task::Blocking};

/// Maximum number of threads. Most of them wait for the disk. CPU-intensive work has separate, lower limits.
const THREADS_MAX: usize = 64;
/// Time until an idle thread ends. It is practically infinite, because the pool must never be without a thread.
const IDLE_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

static POOL: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    check_thread()?;
    let pool = Builder::new_current_thread()
        .max_blocking_threads(THREADS_MAX)
        .thread_keep_alive(IDLE_MAX)
        .thread_name("revgate-blocking")
        .build()?;
    drop(pool.spawn_blocking(|| ()));
    Ok(pool)
});

/// Starts the first thread of the pool.
///
/// # Errors
/// Fails if the system refuses to start a thread.
pub(crate) fn start_blocking_threads() -> io::Result<()> {
    POOL.as_ref().map(drop).map_err(|error| io::Error::new(error.kind(), error.to_string()))
}

/// Runs work on the pool. Dropping the result does not cancel the work.
pub(crate) fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    Blocking::start(spawn_on_pool, work)
}

/// Runs work on the pool. Dropping the handle does not cancel the work.
pub(crate) fn spawn_on_pool<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    #[cfg(test)]
    if crate::cluster::consensus::sim::IS_SIMULATED.get() {
        return tokio::spawn(async { work() });
    }
    match &*POOL {
        Ok(pool) => pool.spawn_blocking(work),
        // The pool could not be started. A member refuses to start in this case, so only other programs get here.
        Err(_) => tokio::task::spawn_blocking(work),
    }
}

/// Runs work on the pool and waits for its result. Dropping the future does not cancel the work. `permit` is released
/// when the work is done, even if the client has disconnected.
pub(crate) async fn run_blocking<T: Send + 'static>(
    permit: impl Send + 'static,
    work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    let work = move || {
        let _permit = permit;
        work()
    };
    spawn_blocking(work).await.unwrap_or_else(|error| Err(ApiError::Internal(error.to_string())))
}

/// Checks that the system can start a thread. If it cannot, Tokio panics when it starts a runtime.
///
/// # Errors
/// Fails if the system refuses to start a thread.
pub(crate) fn check_thread() -> io::Result<()> {
    // The thread has no work that could panic.
    thread::Builder::new().name("revgate-check".into()).spawn(|| ()).map(|thread| drop(thread.join()))
}
