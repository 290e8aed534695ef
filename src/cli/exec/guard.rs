//! The process between `revgate exec` and the program.
//!
//! The guard forwards signals to the program. If `revgate exec` is killed, nothing renews the lock any more. The guard
//! then kills the program and its child processes, before the lock expires and another client can get it.

use std::{
    env,
    ffi::OsString,
    io::{self, IsTerminal as _},
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Command, ExitCode},
};

use clap::Args;
use rustix::process::{Pid, getppid};

use crate::cli::{
    output::failed,
    process::{
        child::{Child, EXIT_NOT_STARTED, command, not_started},
        signals::Signals,
    },
};

/// Name of the hidden command that runs the guard.
pub(super) const NAME: &str = "exec-guard";

/// Flags of the hidden command.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct GuardFlags<const LAZY: bool = true> {
    /// Process ID of `revgate exec`.
    parent: i32,
    #[arg(last = true, required = true)]
    program: Vec<OsString>,
}

/// Starts a program with its guard. Returns the guard, which ends with the program's exit code.
pub(super) fn spawn(program: &[OsString], variables: &[(OsString, OsString)]) -> io::Result<Child> {
    let mut command = Command::new(own_program()?);
    command.arg(NAME).arg(std::process::id().to_string()).arg("--").args(program);
    command.envs(variables.iter().map(|(name, value)| (name, value)));
    // On a terminal, a program in its own process group would run in the background and could not read input.
    if !io::stdin().is_terminal() {
        command.process_group(0);
    }
    Child::spawn(&mut command)
}

/// Returns the path of the running executable. On Linux, the path works even if the file was replaced or deleted.
fn own_program() -> io::Result<PathBuf> {
    if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { env::current_exe() }
}

/// Runs the guard.
pub(super) async fn run(flags: &GuardFlags) -> ExitCode {
    let mut signals = match Signals::receive().and_then(|signals| notice_end_of_parent().map(|()| signals)) {
        Ok(signals) => signals,
        Err(error) => return failed(format!("failed to register for signals: {error}"), EXIT_NOT_STARTED),
    };
    let has_parent = || getppid().map(Pid::as_raw_pid) == Some(flags.parent);
    if !has_parent() {
        return failed("revgate exec ended before the program was started", EXIT_NOT_STARTED);
    }
    let mut program = command(&flags.program);
    let child = match Child::spawn(&mut program) {
        Ok(child) => child,
        Err(error) => return not_started(&program, &error),
    };
    loop {
        let signal = signals.next().await;
        if let Some(code) = child.exit_code() {
            child.kill_all();
            return ExitCode::from(code);
        }
        if !has_parent() {
            child.kill_all();
            return failed("revgate exec was killed, so the program was killed too", EXIT_NOT_STARTED);
        }
        if signal != rustix::process::Signal::CHILD {
            child.forward(signal);
        }
    }
}

/// Makes the system send SIGCHLD to this process when its parent ends.
fn notice_end_of_parent() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::CHILD))?;
    Ok(())
}
