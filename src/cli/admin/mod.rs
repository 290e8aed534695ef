//! Commands for administrators: leases, users, roles, members and alarms.
//!
//! All commands use the same names for their subcommands, such as `ls` and `del`. The output contains only the
//! requested data.

mod auth;
mod bindings;
mod cluster;
mod lease;

use std::process::ExitCode;

use clap::{Args, Subcommand};

use crate::cli::client::{self, ClientFlags, CommandError};

/// Commands for administrators.
#[derive(Debug, Subcommand)]
pub(super) enum AdminCommand<const LAZY: bool = true> {
    /// Manage leases. Keys are deleted when their lease ends.
    Lease(AdminFlags<lease::LeaseAction>),
    /// Manage users.
    User(AdminFlags<auth::UserAction>),
    /// Manage roles, which contain the permissions of users.
    Role(AdminFlags<auth::RoleAction>),
    /// Turn authentication on or off.
    Auth(AdminFlags<auth::AuthAction>),
    /// Manage the members of the cluster.
    Member(AdminFlags<cluster::MemberAction>),
    /// Show and end alarms, for example after the disk was full.
    Alarm(AdminFlags<cluster::AlarmAction>),
}

/// Names of the commands in [`AdminCommand`]. Their subcommands accept the same options.
pub(super) const COMMAND_NAMES: [&str; 6] = ["lease", "user", "role", "auth", "member", "alarm"];

/// Flags of a command with subcommands.
#[derive(Args, Clone, Debug)]
pub(super) struct AdminFlags<A: Subcommand> {
    #[command(subcommand)]
    action: A,

    /// Print lists as JSON, one object per line.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    client: ClientFlags,
}

impl AdminCommand {
    /// Runs the command and returns the exit code.
    pub(super) fn run(self) -> ExitCode {
        match self {
            AdminCommand::Lease(flags) => run(flags, lease::run),
            AdminCommand::User(flags) => run(flags, auth::run_user),
            AdminCommand::Role(flags) => run(flags, auth::run_role),
            AdminCommand::Auth(flags) => run(flags, auth::run_auth),
            AdminCommand::Member(flags) => run(flags, cluster::run_member),
            AdminCommand::Alarm(flags) => run(flags, cluster::run_alarm),
        }
    }
}

fn run<A: Subcommand, F>(flags: AdminFlags<A>, action: F) -> ExitCode
where
    F: AsyncFnOnce(&client::Client, A, bool) -> Result<(), CommandError>,
{
    client::run(&flags.client, async |client| action(&client, flags.action, flags.json).await)
}
