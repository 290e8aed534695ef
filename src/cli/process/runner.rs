//! Runs a program after changes, one run at a time, and passes signals on to it.

use std::{cell::Cell, io, ops::ControlFlow, pin::pin, process::Command, time::Duration};

use bytes::Bytes;
use rustix::process::Signal;
use tokio::{
    io::AsyncWriteExt as _,
    net::unix::pipe,
    signal::unix::{SignalKind, signal},
    time::{self, Instant},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    child::{self, Child},
    signals::{ENDING, Signals},
};
use crate::{base::task, cli::output::WARNING_INTERVAL};

/// A program that runs longer causes a warning.
const LONG_RUN: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(in crate::cli) struct Runner {
    running: Cell<Option<Child>>,
}

impl Runner {
    /// Runs a program with this standard input, and returns its exit code. Must be called in [`Runner::supervise`].
    pub(in crate::cli) async fn run(&self, mut command: Command, input: Bytes) -> io::Result<u8> {
        let (mut ends, (reader, writer)) = (signal(SignalKind::child())?, io::pipe()?);
        let mut writer = pipe::Sender::from_owned_fd(writer.into())?;
        let child = Child::spawn(command.stdin(reader))?;
        self.running.set(Some(child));
        let (program, began) = (command.get_program().display().to_string(), Instant::now());
        let mut warn_at = began + LONG_RUN;
        // The command holds the other end of the pipe.
        drop(command);
        // A write fails only if the program has closed its input, which it may do.
        let _write = AbortOnDropHandle::new(task::spawn(async move { drop(writer.write_all(&input).await) }));
        loop {
            if time::timeout_at(warn_at, ends.recv()).await.is_err() {
                let seconds = began.elapsed().as_secs();
                tracing::warn!(program, seconds, "program is still running, changes wait until it has ended");
                warn_at = Instant::now() + WARNING_INTERVAL;
            }
            if let Some(code) = child.exit_code() {
                self.running.set(None);
                return Ok(code);
            }
        }
    }

    /// Runs `work`, and forwards signals to its program. Breaks with a signal that asks this process to end, once the
    /// program has ended too.
    pub(in crate::cli) async fn supervise<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> io::Result<ControlFlow<Signal, T>> {
        let (mut signals, mut work) = (Signals::receive()?, pin!(work));
        let ending = loop {
            tokio::select! {
                biased;
                signal = signals.next() => match (signal, self.running.get()) {
                    _ if ENDING.contains(&signal) => break signal,
                    (Signal::CHILD, None) => child::reap_orphans(),
                    (Signal::CHILD, _) | (_, None) => {}
                    (_, Some(child)) => child.forward(signal),
                },
                result = &mut work => return Ok(ControlFlow::Continue(result)),
            }
        };
        // `work` is not dropped yet, so that the program gets its whole input.
        let mut signal = ending;
        while let Some(child) = self.running.get().filter(|child| child.exit_code().is_none()) {
            if signal != Signal::CHILD {
                child.forward_to_family(signal);
            }
            signal = signals.next().await;
        }
        Ok(ControlFlow::Break(ending))
    }
}
