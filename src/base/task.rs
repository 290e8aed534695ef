//! Starts tasks as trait objects.
//!
//! The compiler generates Tokio's code for a task again for each type of future or closure. Tasks that start rarely
//! share one copy, for the price of an allocation and an indirect call. For `JoinSet` and `TaskTracker`, pass a
//! `BoxFuture`.

pub(crate) mod pool;

use std::{
    any::Any,
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::FutureExt as _;
use tokio::{
    runtime::Runtime,
    task::{JoinError, JoinHandle},
};

type AnyOutput = Box<dyn Any + Send>;
type Job = Box<dyn FnOnce() -> AnyOutput + Send>;

/// Starts a task on the current runtime.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(task.boxed())
}

/// Runs a future on the calling thread until it completes.
pub(crate) fn block_on<T>(runtime: &Runtime, future: impl Future<Output = T>) -> T {
    let mut output = None;
    runtime.block_on(future.map(|value| output = Some(value)).boxed_local());
    output.expect("the future has completed")
}

/// Runs work on a blocking thread of the current runtime.
pub(crate) fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    Blocking::start(tokio::task::spawn_blocking, work)
}

/// The result of work on a blocking thread. Dropping it does not cancel the work.
#[derive(Debug)]
pub(crate) struct Blocking<T> {
    task: JoinHandle<AnyOutput>,
    output: PhantomData<fn() -> T>,
}

impl<T: Send + 'static> Blocking<T> {
    /// Passes `work` to `spawn`, which selects the thread.
    pub(crate) fn start(spawn: fn(Job) -> JoinHandle<AnyOutput>, work: impl FnOnce() -> T + Send + 'static) -> Self {
        Blocking { task: spawn(Box::new(|| Box::new(work()))), output: PhantomData }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.task.is_finished()
    }
}

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.task.poll_unpin(context).map_ok(|output| *output.downcast().expect("the work returns a `T`"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_value_or_its_panic() {
        assert_eq!(spawn_blocking(|| "value").await.ok(), Some("value"));
        let boxed = spawn_blocking(|| Box::new(7) as AnyOutput).await.ok();
        assert_eq!(boxed.and_then(|boxed| boxed.downcast().ok()), Some(Box::new(7)));
        assert!(spawn_blocking::<()>(|| panic!("on purpose")).await.is_err_and(|error| error.is_panic()));
    }
}
