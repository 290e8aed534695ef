//! `revgate backup`: lists, verifies and restores a continuous backup. The commands need no running member.

mod list;
mod restore;
pub(super) mod source;
mod verify;

use std::process::ExitCode;

use clap::Subcommand;

/// Subcommands of `revgate backup`.
#[derive(Debug, Subcommand)]
pub(super) enum BackupCommand<const LAZY: bool = true> {
    /// Show the timelines of a backup, and the revisions and times that can be restored.
    #[command(visible_alias = "ls")]
    List(list::ListFlags),
    /// Read every object of a backup. Exits with 0 if it is intact, 1 if objects are damaged or missing, 2 if it cannot
    /// be read.
    Verify(verify::VerifyFlags),
    /// Create a data dir with the state of a revision or a time; by default the newest one. Start the member with
    /// `revgate serve --data-dir DIR`.
    Restore(Box<restore::RestoreFlags>),
}

impl BackupCommand {
    /// Runs the subcommand and returns the exit code.
    pub(super) fn run(self) -> ExitCode {
        match self {
            BackupCommand::List(flags) => list::run(&flags),
            BackupCommand::Verify(flags) => verify::run(&flags),
            BackupCommand::Restore(flags) => restore::run(&flags),
        }
    }
}
