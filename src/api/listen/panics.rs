//! Marks the work that serves one connection, so that a panic in it ends only that connection.
//!
//! The runtime catches the panic of a task. Unwinding closes the socket, and returns the memory and the limits that the
//! task holds. `server/panic_hook.rs` ends the process at every panic outside this mark.

use prometheus::IntCounter;

use crate::base::{
    error::ApiError,
    task::{Blocking, pool},
};

tokio::task_local! {
    /// The counter of panics. It is set while a front end runs.
    static FRONT_END: IntCounter;
}

/// Marks the future of a task as the work of a front end.
pub(crate) fn contain<F: Future>(panics: &IntCounter, work: F) -> impl Future<Output = F::Output> + use<F> {
    FRONT_END.scope(panics.clone(), work)
}

/// Runs a part of the current request on the blocking thread pool. A panic in it fails only the request.
pub(crate) fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    let panics = front_end_panics();
    pool::spawn_blocking(move || match panics {
        Some(panics) => FRONT_END.sync_scope(panics, work),
        None => work(),
    })
}

/// Like [`spawn_blocking`], and waits for the result.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    spawn_blocking(work).await.unwrap_or_else(|error| Err(ApiError::Internal(error.to_string())))
}

/// Returns the counter of panics if the current thread does the work of a front end.
pub(crate) fn front_end_panics() -> Option<IntCounter> {
    FRONT_END.try_with(IntCounter::clone).ok()
}

/// An executor for hyper that gives each stream its own marked task.
#[derive(Clone, Debug)]
pub(crate) struct ContainingExecutor(pub(crate) IntCounter);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for ContainingExecutor {
    fn execute(&self, stream: F) {
        tokio::spawn(contain(&self.0, stream));
    }
}
