//! Processes that the commands start.

use std::{
    ffi::{OsStr, OsString},
    io::{self, IsTerminal as _},
    os::unix::process::CommandExt as _,
    process::{Command, ExitCode},
};

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, kill_process_group, wait};

use super::table;
use crate::cli::output::failed;

/// Signals that a terminal sends to the program directly, so this process does not forward them.
const FROM_TERMINAL: [Signal; 3] = [Signal::INT, Signal::QUIT, Signal::WINCH];

/// Exit code if the program could not be started, as in shells.
pub(in crate::cli) const EXIT_NOT_STARTED: u8 = 126;
/// Exit code if the program does not exist, as in shells.
const EXIT_NOT_FOUND: u8 = 127;
/// If a signal ended the program, the exit code is this number plus the number of the signal, as in shells.
pub(super) const EXIT_SIGNALED: i32 = 128;

/// A running child process.
#[derive(Clone, Copy, Debug)]
pub(in crate::cli) struct Child {
    pid: Pid,
    /// True if the terminal sends its signals to this process and to the child.
    shares_terminal: bool,
}

impl Child {
    /// Starts a command. On Linux, this process adopts the orphaned descendants of the child.
    pub(in crate::cli) fn spawn(command: &mut Command) -> io::Result<Child> {
        #[cfg(target_os = "linux")]
        rustix::process::set_child_subreaper(Some(getpid()))?;
        // The handle is not needed, because `exit_code` waits for the child.
        let pid = Pid::from_child(&command.spawn()?);
        Ok(Child { pid, shares_terminal: io::stdin().is_terminal() })
    }

    /// Forwards a signal that this process has received.
    pub(in crate::cli) fn forward(&self, signal: Signal) {
        if !self.gets_directly(signal) {
            self.send(signal);
        }
    }

    /// Like [`Child::forward`], also for the descendants of the child. A shell does not pass signals on.
    pub(super) fn forward_to_family(&self, signal: Signal) {
        for pid in table::family(self.pid).into_iter().filter(|_| !self.gets_directly(signal)) {
            // Fails if the process has ended.
            let _ = kill_process(pid, signal);
        }
    }

    fn gets_directly(&self, signal: Signal) -> bool {
        self.shares_terminal && FROM_TERMINAL.contains(&signal)
    }

    /// Sends a signal to the child.
    pub(in crate::cli) fn send(&self, signal: Signal) {
        if let Err(error) = kill_process(self.pid, signal) {
            tracing::warn!(%error, ?signal, "failed to send a signal to the program");
        }
    }

    /// Sends a signal to the child's process group, which the child must lead.
    pub(in crate::cli) fn send_to_group(&self, signal: Signal) {
        if let Err(error) = kill_process_group(self.pid, signal) {
            tracing::warn!(%error, ?signal, "failed to send a signal to the processes of the program");
        }
    }

    /// Returns the exit code if the child has ended. Call this after SIGCHLD.
    ///
    /// Also reaps other ended processes, which this process may have adopted, for example as the first process of a
    /// container.
    pub(in crate::cli) fn exit_code(&self) -> Option<u8> {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if pid == self.pid {
                let signaled = status.terminating_signal().map(|signal| EXIT_SIGNALED + signal);
                let code = status.exit_status().or(signaled).and_then(|code| u8::try_from(code).ok());
                return Some(code.unwrap_or(u8::MAX));
            }
        }
        None
    }

    /// Kills the child and its process group. Does not wait for their end.
    #[cfg(not(target_os = "linux"))]
    pub(in crate::cli) fn kill_all(&self) {
        // Both calls fail if the processes have already ended.
        let _ = kill_process_group(self.pid, Signal::KILL);
        let _ = kill_process(self.pid, Signal::KILL);
    }

    /// Kills the child and all its descendants, and waits for their end.
    #[cfg(target_os = "linux")]
    pub(in crate::cli) fn kill_all(&self) {
        // The children of a killed process become children of this process, and are killed in the next round.
        loop {
            let children = own_children().unwrap_or_else(|error| {
                tracing::error!(%error, "failed to list the processes of the program, some may still run");
                Vec::new()
            });
            let killed = children.into_iter().filter(|pid| match kill_process(*pid, Signal::KILL) {
                Ok(()) => true,
                Err(error) => {
                    tracing::warn!(%error, process = pid.as_raw_pid(), "failed to kill a process of the program");
                    false
                }
            });
            let killed = killed.count();
            if killed == 0 {
                return;
            }
            for _ in 0..killed {
                // Fails if there is no child left.
                let _ = rustix::io::retry_on_intr(|| wait(WaitOptions::empty()));
            }
        }
    }
}

/// Returns the child processes of this process, including ended ones.
#[cfg(target_os = "linux")]
fn own_children() -> io::Result<Vec<Pid>> {
    let children = table::all()?.into_iter().filter(|process| process.parent == Some(getpid()));
    Ok(children.map(|process| process.pid).collect())
}

/// Reaps the ended processes that this process has adopted. No [`Child`] may be running.
pub(super) fn reap_orphans() {
    while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
}

/// Returns the command for a program with its arguments.
pub(in crate::cli) fn command(program: &[OsString]) -> Command {
    let (name, args) = program.split_first().map_or((OsStr::new(""), &[][..]), |(name, args)| (name, args));
    let mut command = Command::new(name);
    command.args(args);
    command
}

/// Replaces this process by a program. Returns only if that fails.
pub(in crate::cli) fn replace_process(program: &[OsString], variables: &[(OsString, OsString)]) -> ExitCode {
    let variables = variables.iter().map(|(name, value)| (name, value));
    let mut command = command(program);
    let error = command.envs(variables).exec();
    not_started(&command, &error)
}

/// Reports that a program could not be started, and returns the exit code for it.
pub(in crate::cli) fn not_started(command: &Command, error: &io::Error) -> ExitCode {
    let code = if error.kind() == io::ErrorKind::NotFound { EXIT_NOT_FOUND } else { EXIT_NOT_STARTED };
    failed(format!("failed to run {}: {error}", command.get_program().display()), code)
}
