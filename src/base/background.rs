//! Low-priority threads for background work, such as replaying watch history.
//!
//! These threads have a higher nice value, so the scheduler prefers the threads that serve clients. If the priority
//! cannot be lowered, the work runs at normal priority.
//!
//! Hold locks only for a moment on such a thread: a client request that needs the lock would wait for a thread that
//! gets little CPU time.

use std::{
    io,
    panic::{self, AssertUnwindSafe},
    sync::{Once, mpsc},
    thread::{self, JoinHandle},
};

/// Added to the nice value of a background thread. The scheduler then gives it about a tenth of the weight of the other
/// threads.
const NICENESS_STEPS: i32 = 10;

/// Starts a low-priority thread.
///
/// # Errors
/// The system cannot start another thread.
pub(crate) fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name(name.into()).spawn(move || {
        lower_priority();
        work();
    })
}

/// A low-priority thread that runs single tasks for a thread of normal priority.
///
/// A thread cannot lower its own priority for one task, because the system does not let it raise the priority again.
#[derive(Debug)]
pub(crate) struct BackgroundThread {
    /// `None` when the thread should end. The channel has no capacity, because the sender waits for the task anyway.
    work: Option<mpsc::SyncSender<Work>>,
    thread: Option<JoinHandle<()>>,
}

type Work = Box<dyn FnOnce() + Send>;

impl BackgroundThread {
    /// Starts the thread. It ends when the [`BackgroundThread`] is dropped.
    ///
    /// # Errors
    /// The system cannot start another thread.
    pub(crate) fn start(name: &str) -> io::Result<BackgroundThread> {
        let (work, received) = mpsc::sync_channel::<Work>(0);
        let thread = spawn(name, move || received.into_iter().for_each(|work| work()))?;
        Ok(BackgroundThread { work: Some(work), thread: Some(thread) })
    }

    /// Runs `work` on the thread and waits for the result. If `work` panics, the panic continues in the caller.
    pub(crate) fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        const IS_RUNNING: &str = "the thread runs until this handle is dropped, even if work panics";
        let (sender, done) = mpsc::sync_channel(1);
        let work = move || {
            // The receiver waits for this message, so sending cannot fail.
            let _ = sender.send(panic::catch_unwind(AssertUnwindSafe(work)));
        };
        self.work.as_ref().expect(IS_RUNNING).send(Box::new(work)).expect(IS_RUNNING);
        match done.recv().expect(IS_RUNNING) {
            Ok(result) => result,
            Err(panic) => panic::resume_unwind(panic),
        }
    }
}

impl Drop for BackgroundThread {
    fn drop(&mut self) {
        self.work.take();
        if let Some(thread) = self.thread.take() {
            // The thread cannot have panicked: panics of its tasks are caught.
            let _ = thread.join();
        }
    }
}

/// Returns the number of background threads that may run at once: half the number of processors, at least one.
pub(crate) fn threads_max() -> usize {
    (thread::available_parallelism().map_or(1, usize::from) / 2).max(1)
}

/// Lowers the priority of the calling thread permanently.
pub(crate) fn lower_priority() {
    static REPORTED: Once = Once::new();
    if let Err(error) = lower() {
        REPORTED.call_once(|| tracing::debug!(%error, "failed to lower the priority of background threads"));
    }
}

/// Lowers the priority of the calling thread. On Linux, `None` selects only this thread, not the whole process.
#[cfg(target_os = "linux")]
fn lower() -> io::Result<()> {
    let priority = rustix::process::getpriority_process(None)?;
    Ok(rustix::process::setpriority_process(None, priority.saturating_add(NICENESS_STEPS))?)
}

/// Always fails, because other systems can only change the priority of the whole process.
#[cfg(not(target_os = "linux"))]
fn lower() -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "thread priorities are not supported on this system"))
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::sync::mpsc;

    use super::*;

    #[test]
    fn only_the_new_thread_has_a_lower_priority() {
        let own = || rustix::process::getpriority_process(None).unwrap();
        let before = own();
        let (sender, niceness) = mpsc::channel();
        spawn("test", move || sender.send(own()).unwrap()).unwrap().join().unwrap();
        // 19 is the highest nice value.
        assert_eq!(niceness.recv().unwrap(), (before + NICENESS_STEPS).min(19));
        assert_eq!(own(), before);
    }

    #[test]
    fn runs_tasks_at_lower_priority_and_forwards_their_panics() {
        let own = || (rustix::process::getpriority_process(None).unwrap(), thread::current().name().map(str::to_owned));
        let (before, _) = own();
        let thread = BackgroundThread::start("tasks").unwrap();
        let nicer = ((before + NICENESS_STEPS).min(19), Some("tasks".to_owned()));
        assert_eq!(thread.run(own), nicer);
        let panicked = panic::catch_unwind(AssertUnwindSafe(|| thread.run(|| panic::panic_any(7))));
        assert_eq!(panicked.unwrap_err().downcast_ref(), Some(&7));
        assert_eq!(thread.run(own), nicer, "the thread continues after a panic");
        assert_eq!(own().0, before);
    }
}
