//! Pauses all Raft tasks of a simulated member, as SIGSTOP pauses a process. Their timers expire during the pause.
//! Also gives an apply a duration in simulated time.

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Poll, Waker},
    time::Duration,
};

use futures_util::FutureExt as _;
use tokio::time::sleep;

use crate::base::sync::Mutex;

tokio::task_local!(static CURRENT: Pause);

/// The pause switch of one member.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pause {
    /// The runnable tasks while the member is paused.
    tasks: Arc<Mutex<Option<Vec<Waker>>>>,
    pub(crate) apply_times: Arc<Mutex<ApplyTimes>>,
}

/// Duration of an apply.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ApplyTimes {
    /// Wait before each entry, as for a slow backend file.
    pub(crate) per_entry: Duration,
    /// Time for which each key occupies the thread.
    pub(crate) per_key: Duration,
}

/// Lets the time of an apply pass. An apply on the Raft thread pauses the other tasks of the member.
pub(super) async fn spend_apply_time(keys: u64, is_on_raft_thread: bool) {
    let Ok(pause) = CURRENT.try_get() else { return };
    let ApplyTimes { per_entry, per_key } = *pause.apply_times.lock();
    let busy = per_key * keys as u32;
    if !per_entry.is_zero() {
        sleep(per_entry).await;
    }
    if !busy.is_zero() {
        if is_on_raft_thread {
            pause.begin();
            tokio::spawn(sleep(busy).map(move |()| pause.end()));
        }
        sleep(busy).await;
    }
}

impl Pause {
    pub(crate) fn begin(&self) {
        self.tasks.lock().get_or_insert_default();
    }

    /// Resumes the tasks in random order.
    pub(crate) fn end(&self) {
        let mut tasks = self.tasks.lock().take().unwrap_or_default();
        fastrand::shuffle(&mut tasks);
        tasks.into_iter().for_each(Waker::wake);
    }

    /// Makes a future pausable, together with the tasks that the Raft library spawns from it.
    pub(crate) fn control<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        let (pause, mut future) = (self.clone(), Box::pin(CURRENT.scope(self.clone(), future)));
        poll_fn(move |context| {
            if let Some(tasks) = pause.tasks.lock().as_mut() {
                tasks.push(context.waker().clone());
                return Poll::Pending;
            }
            future.as_mut().poll(context)
        })
    }
}

pub(super) use runtime::PausableRuntime;

mod runtime {
    use std::time::Duration;

    use openraft::{AsyncRuntime, OptionalSend, TokioRuntime as Tokio};

    /// A Tokio runtime whose tasks inherit the pause switch of their parent.
    #[derive(Debug)]
    pub(crate) struct PausableRuntime(Tokio);

    impl AsyncRuntime for PausableRuntime {
        type JoinError = <Tokio as AsyncRuntime>::JoinError;
        type Sleep = <Tokio as AsyncRuntime>::Sleep;
        type Instant = <Tokio as AsyncRuntime>::Instant;
        type TimeoutError = <Tokio as AsyncRuntime>::TimeoutError;
        type ThreadLocalRng = rand::rngs::SmallRng;
        type Mpsc = <Tokio as AsyncRuntime>::Mpsc;
        type Watch = <Tokio as AsyncRuntime>::Watch;
        type Oneshot = <Tokio as AsyncRuntime>::Oneshot;
        type JoinHandle<T: OptionalSend + 'static> = <Tokio as AsyncRuntime>::JoinHandle<T>;
        type Mutex<T: OptionalSend + 'static> = <Tokio as AsyncRuntime>::Mutex<T>;
        type Timeout<R, T: Future<Output = R> + OptionalSend> = <Tokio as AsyncRuntime>::Timeout<R, T>;

        fn spawn<T: Future<Output: OptionalSend + 'static> + OptionalSend + 'static>(
            future: T,
        ) -> Self::JoinHandle<T::Output> {
            Tokio::spawn(super::CURRENT.try_get().unwrap_or_default().control(future))
        }

        fn sleep(duration: Duration) -> Self::Sleep {
            Tokio::sleep(duration)
        }

        fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
            Tokio::sleep_until(deadline)
        }

        fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
            Tokio::timeout(duration, future)
        }

        fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
            deadline: Self::Instant,
            future: F,
        ) -> Self::Timeout<R, F> {
            Tokio::timeout_at(deadline, future)
        }

        fn is_panic(error: &Self::JoinError) -> bool {
            Tokio::is_panic(error)
        }

        fn thread_rng() -> Self::ThreadLocalRng {
            // The simulation seeds the generator of its thread.
            rand::SeedableRng::seed_from_u64(fastrand::u64(..))
        }

        fn new(threads: usize) -> Self {
            PausableRuntime(Tokio::new(threads))
        }

        fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
            self.0.block_on(future)
        }
    }
}
