//! `revgate snapshot`: saves, restores and inspects snapshots.

mod compression;
pub(super) mod member;
mod restore;
mod save;
mod status;

use std::process::ExitCode;

use clap::Subcommand;

/// Subcommands of `revgate snapshot`.
#[derive(Debug, Subcommand)]
pub(super) enum SnapshotCommand<const LAZY: bool = true> {
    /// Save a snapshot of a running revgate, or of an etcd with its HTTP gateway, to a file.
    Save(save::SaveFlags),
    /// Show the status of a snapshot or data file, with the same values as `etcdutl snapshot status`.
    Status(status::StatusFlags),
    /// Create a data dir from a snapshot or data file (`member/snap/db`) of revgate or etcd. Keys, their history,
    /// leases, users and roles are kept. Start the member with `revgate serve --data-dir DIR`.
    Restore(restore::RestoreFlags),
}

impl SnapshotCommand {
    /// Runs the subcommand and returns the exit code.
    pub(super) fn run(self) -> ExitCode {
        match self {
            SnapshotCommand::Save(flags) => save::run(&flags),
            SnapshotCommand::Status(flags) => status::run(&flags),
            SnapshotCommand::Restore(flags) => restore::run(&flags),
        }
    }
}
