//! Commands that hold locks: `exec` runs a program while it holds a lock, and `lock` only holds a lock.

mod environment;
mod guard;
mod lease;
mod lock;
mod locks;
mod protected;
mod run;

use std::process::ExitCode;

use clap::Subcommand;

use super::{client, process::child};

/// Commands for programs that use the store.
#[derive(Debug, Subcommand)]
pub(super) enum ExecCommand<const LAZY: bool = true> {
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
            ExecCommand::Exec(flags) => {
                client::run_handling_signals(&flags.client, async |client| run::exec(client, &flags).await)
            }
            ExecCommand::Lock(flags) => {
                client::run_handling_signals(&flags.client, async |client| run::lock(client, &flags).await)
            }
            ExecCommand::Locks(flags) => client::run(&flags.client, async |client| locks::run(client, &flags).await),
            ExecCommand::Guard(flags) => client::block_on(child::EXIT_NOT_STARTED, guard::run(&flags)),
        }
    }
}
