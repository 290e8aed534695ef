//! Commands that hold locks: `exec` runs a program while it holds a lock, and `lock` only holds a lock.

mod child;
mod environment;
mod guard;
mod lease;
mod lock;
mod locks;
mod protected;
mod run;
mod signals;

use std::process::ExitCode;

use clap::Subcommand;

/// Commands for programs that use the store.
#[derive(Debug, Subcommand)]
pub(super) enum ExecCommand {
    /// Run a program while holding a lock, or with variables from the store. Exits with the program's exit code.
    Exec(run::ExecFlags),
    /// Hold a lock until interrupted. Prints the key of the lock when it is acquired.
    Lock(run::LockFlags),
    /// List locks, with their holders and the number of waiting clients.
    Locks(locks::LocksFlags),
    #[command(name = guard::NAME, hide = true)]
    Guard(guard::GuardFlags),
}

impl ExecCommand {
    /// Runs the command and returns the exit code.
    pub(super) fn run(self) -> ExitCode {
        match self {
            ExecCommand::Exec(flags) => run::exec(&flags),
            ExecCommand::Lock(flags) => run::lock(&flags),
            ExecCommand::Locks(flags) => locks::run(&flags),
            ExecCommand::Guard(flags) => guard::run(&flags),
        }
    }
}
