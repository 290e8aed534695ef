//! Commands that show which prefixes fill the store, and that limit them.

mod du;
mod member;
mod quota;
mod text;
mod top;
mod writers;

use std::process::ExitCode;

use clap::Subcommand;

use super::client::run;

/// Commands for the usage of the store.
#[derive(Debug, Subcommand)]
pub(super) enum UsageCommand<const LAZY: bool = true> {
    /// Show the keys, bytes and history in a folder, largest first. Exits with 1 if the folder is empty.
    Du(du::DuFlags),
    /// Show who writes where, and how fast the store grows. Refreshes on a terminal, until interrupted.
    Top(top::TopFlags),
    /// Limit the keys, bytes and write rate of a prefix.
    Quota(quota::QuotaFlags),
}

impl UsageCommand {
    /// Runs the command and returns the exit code.
    pub(super) fn run(self) -> ExitCode {
        match self {
            UsageCommand::Du(flags) => run(&flags.client, async |client| du::run(client, &flags).await),
            UsageCommand::Top(flags) => {
                run(&flags.client, async |client| top::run(client.with_brief_watches(), &flags).await)
            }
            UsageCommand::Quota(flags) => run(&flags.client, async |client| quota::run(&client, &flags).await),
        }
    }
}
