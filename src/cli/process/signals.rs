//! Signals that this process receives.

use std::{
    io,
    process::{self, ExitCode},
    sync::{Arc, atomic::AtomicBool},
};

use rustix::process::Signal;
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};

use super::child::EXIT_SIGNALED;
use crate::base::task;

/// Signals that ask this process to end.
pub(super) const ENDING: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];
/// Signals that are forwarded to the program.
const FORWARDED: [Signal; 10] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::TERM,
    Signal::CONT,
    Signal::WINCH,
    Signal::IO,
];

/// Received signals.
#[derive(Debug)]
pub(in crate::cli) struct Signals {
    sender: mpsc::UnboundedSender<Signal>,
    receiver: mpsc::UnboundedReceiver<Signal>,
}

impl Signals {
    /// Registers handlers for signals, so that the signals no longer end this process. A signal that the process
    /// ignores stays ignored, as with `nohup`.
    pub(in crate::cli) fn receive() -> io::Result<Signals> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let signals = Signals { sender, receiver };
        let ignored = ignored_signals();
        let is_ignored = |signal: &Signal| ignored >> (signal.as_raw() - 1) & 1 == 1;
        FORWARDED.into_iter().filter(|signal| !is_ignored(signal)).try_for_each(|signal| signals.add(signal))?;
        signals.add(Signal::CHILD)?;
        Ok(signals)
    }

    /// Registers a handler for another signal.
    pub(in crate::cli) fn add(&self, number: Signal) -> io::Result<()> {
        let mut signals = signal(SignalKind::from_raw(number.as_raw()))?;
        let sender = self.sender.clone();
        task::spawn(async move { while signals.recv().await.is_some() && sender.send(number).is_ok() {} });
        Ok(())
    }

    /// Returns the next signal.
    pub(in crate::cli) async fn next(&mut self) -> Signal {
        match self.receiver.recv().await {
            Some(signal) => signal,
            // `self` holds a sender, so the channel is never closed.
            None => std::future::pending().await,
        }
    }

    /// Returns the next signal that asks this process to end.
    pub(in crate::cli) async fn end(&mut self) -> Signal {
        loop {
            let signal = self.next().await;
            if ENDING.contains(&signal) {
                return signal;
            }
        }
    }
}

/// Makes the first process of a container end like any other. The system gives it only the signals that it handles.
pub(in crate::cli) fn end_as_first_process() -> io::Result<()> {
    for signal in ENDING.map(Signal::as_raw).into_iter().filter(|_| process::id() == 1) {
        let always = Arc::new(AtomicBool::new(true));
        signal_hook::flag::register_conditional_shutdown(signal, EXIT_SIGNALED + signal, always)?;
    }
    Ok(())
}

/// Ends this process as if it had no handler for a signal. The first process of a container cannot, and gets the exit
/// code that a shell would report.
pub(in crate::cli) fn end_by(signal: Signal) -> ExitCode {
    if process::id() != 1 {
        // Returns only for an unknown signal.
        drop(signal_hook::low_level::emulate_default_handler(signal.as_raw()));
    }
    ExitCode::from(u8::try_from(EXIT_SIGNALED + signal.as_raw()).unwrap_or(u8::MAX))
}

/// Returns a bit mask of the signals that this process ignores. Bit 0 stands for signal 1. The mask is 0 if the system
/// does not provide it.
fn ignored_signals() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}
