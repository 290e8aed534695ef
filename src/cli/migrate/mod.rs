//! `revgate migrate`: checks an etcd before a move, and shows, finishes or aborts the move.

mod check;
mod differences;
mod direct_clients;
mod survey;

use std::{
    io::{self, IsTerminal as _},
    process::ExitCode,
    time::Duration,
};

use clap::{Args, Subcommand};
use serde::Deserialize as _;
use serde_json::Value;

use crate::{
    base::input::format_age,
    cli::{
        client::{self, Client, ClientError, ClientFlags, CommandError},
        keys::confirm,
        output::{self, EXIT_USAGE, terminal::field},
    },
    features::follow::{MigrationState, MigrationStatus},
};

/// Time to wait for `finish`, whose verification grows with the store. Keepalive probes detect a lost member earlier.
const FINISH_WAIT_MAX: Duration = Duration::from_secs(24 * 3_600);

const STOP_ETCD: &str = "revgate has taken over. Stop all members of etcd now: etcd refuses writes, but still answers \
                         reads, and its data is outdated.\nThe way back is a snapshot, for etcd 3.6 with \
                         `etcdutl migrate`: see docs/moving-from-etcd.md#move-back-to-etcd.\n";

/// Commands for a move from etcd.
#[derive(Debug, Subcommand)]
pub(super) enum MigrateCommand<const LAZY: bool = true> {
    /// Report what would prevent a move from an etcd, and what would differ. Only reads. Exits with 1 if something
    /// prevents the move.
    Check(check::CheckFlags),
    /// Show the state of the copy, its lag, and the last revision with an equal hash.
    Status(MemberFlags),
    /// Verify the copy, freeze etcd, and take over. Afterwards, etcd must be stopped.
    Finish(FinishFlags),
    /// Stop or undo a `finish`: etcd accepts writes again, and revgate follows it. Fails after the takeover.
    Abort(MemberFlags),
}

/// Flags of the commands that call revgate.
#[derive(Args, Clone, Debug)]
pub(super) struct MemberFlags<const LAZY: bool = true> {
    /// Print the state as one JSON object.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    client: ClientFlags,
}

/// Flags of `revgate migrate finish`.
#[derive(Args, Clone, Debug)]
pub(super) struct FinishFlags<const LAZY: bool = true> {
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,

    #[command(flatten)]
    member: MemberFlags,
}

impl MigrateCommand {
    /// Runs the command and returns the exit code.
    pub(super) fn run(self) -> ExitCode {
        match self {
            MigrateCommand::Check(flags) => client::block_on(EXIT_USAGE, check::run(&flags)),
            MigrateCommand::Status(flags) => client::run(&flags.client, async |client| {
                print(&client.get_json("/migration").await.map_err(explained)?, flags.json)
            }),
            MigrateCommand::Abort(flags) => client::run(&flags.client, async |client| {
                print(&client.post_json("/migration/abort").await.map_err(explained)?, flags.json)
            }),
            // The clients for other members must not ask for the password again.
            MigrateCommand::Finish(flags) => match flags.member.client.with_password() {
                Ok(connection) => client::run(&connection, async |client| finish(client, &connection, &flags).await),
                Err(error) => output::failed(error, EXIT_USAGE),
            },
        }
    }
}

async fn finish(client: Client, connection: &ClientFlags, flags: &FinishFlags) -> Result<(), CommandError> {
    let before: MigrationStatus = client.get_json("/migration").await.map_err(explained)?;
    if before.state == MigrationState::None {
        return Err(CommandError::Failed("the member does not follow etcd: check --endpoint, and --follow".into()));
    }
    if before.state == MigrationState::Following {
        for warning in direct_clients::warnings(&client, connection, &before.endpoints).await {
            output::write_error(&format!("warning: {}\n", output::terminal::line(&warning)))?;
        }
    }
    if !flags.yes && before.state != MigrationState::Finished {
        ask(&before)?;
    }
    // The cluster cannot abort this command before its request arrives.
    if client.get_json::<MigrationStatus>("/migration").await?.abort_index > before.abort_index {
        return Err(CommandError::Failed("nothing was changed: the takeover was aborted in the meantime".into()));
    }
    let client = client.with_timeout(FINISH_WAIT_MAX);
    let after = client.post_json("/migration/finish").await.map_err(|error| match error {
        error if error.is_transient() => CommandError::Failed(format!(
            "{error}. The takeover may have happened: run `{}`, or repeat this command",
            client.adviser.command("migrate status")
        )),
        error => error.into(),
    })?;
    print(&after, flags.member.json)?;
    Ok(if flags.member.json { output::write_error(STOP_ETCD) } else { output::write(STOP_ETCD.as_bytes()) }?)
}

fn ask(status: &MigrationStatus) -> Result<(), CommandError> {
    if !io::stdin().is_terminal() {
        return Err(CommandError::Failed("nothing was changed: add --yes to finish without a terminal".into()));
    }
    let question = format!(
        "etcd at {} will refuse all writes, and revgate will take over. `abort` cannot undo a takeover.\n\
         Continue? [y/N] ",
        output::terminal::line(&status.endpoints.join(", "))
    );
    if confirm(&question)? { Ok(()) } else { Err(CommandError::No("nothing was changed".into())) }
}

fn explained(error: ClientError) -> CommandError {
    match error {
        ClientError::Refused { status: 404, .. } => CommandError::Failed(format!(
            "{error}. --endpoint must be a client URL of revgate, not of etcd, and of a release that has --follow"
        )),
        error => error.into(),
    }
}

/// Prints a response. JSON keeps the fields of later releases.
fn print(response: &Value, is_json: bool) -> Result<(), CommandError> {
    if is_json {
        output::print_json(response);
    } else {
        output::print(&to_text(&MigrationStatus::deserialize(response).map_err(ClientError::from)?));
    }
    Ok(())
}

fn to_text(status: &MigrationStatus) -> String {
    let mut rows = vec![("state", status.state.name().to_owned())];
    match status.state {
        MigrationState::None => rows[0].1 += " (the member does not follow etcd)",
        MigrationState::Finished => rows.push(("revision", status.revision.to_string())),
        _ => {
            let or_unknown = |number: Option<i64>| number.map_or_else(|| "unknown".into(), |number| number.to_string());
            let reachable = if status.is_reachable { "reachable" } else { "unreachable" };
            let hash = status.equal_hash.as_ref().map(|equal| {
                format!("{} at revision {}, {} ago", equal.hash, equal.revision, format_age(equal.age_seconds))
            });
            rows.extend([
                ("etcd", format!("{} ({reachable})", status.endpoints.join(", "))),
                ("etcd's cluster", status.source_cluster_id.clone().unwrap_or_else(|| "unknown".into())),
                ("writes", if status.is_read_only { "refused" } else { "sent to etcd" }.into()),
                ("revision", format!("{} (etcd: {})", status.revision, or_unknown(status.source_revision))),
                ("lag", or_unknown(status.lag_revisions)),
                ("equal hash", hash.unwrap_or_else(|| "not compared yet".into())),
            ]);
        }
    }
    rows.extend(status.source_alarms.iter().map(|alarm| ("etcd's alarm", alarm.clone())));
    rows.extend(status.problem.clone().map(|problem| ("problem", problem)));
    facts(&rows)
}

/// Formats one line for each name and its value.
fn facts(rows: &[(&str, String)]) -> String {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    rows.iter().map(|(name, value)| format!("{name:<width$}  {}\n", field(value))).collect()
}
