//! Command line of `revgate`. The default command, `revgate serve`, runs a member. The other commands are tools that
//! work on files or call members.
//!
//! Each tool has its own submodule. `server::offline` does the work on files, and `server::process` runs a member.
//!
//! Types that derive clap's traits have the parameter `LAZY`, only to be generic. The compiler then generates no code
//! for the methods that update flags, which are half of the derived code and are never called.

mod admin;
mod as_etcd;
mod backup;
mod client;
mod config_print;
mod diagnostics;
mod exec;
mod help;
mod keys;
mod migrate;
mod output;
mod process;
mod snapshot;
mod sync;
mod upgrade;
mod usage;

use std::{ffi::OsString, process::ExitCode};

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use self::{
    client::leading_options,
    config_print::ConfigCommand,
    diagnostics::{check, doctor, inspect, status},
    help::manual,
    output::{EXIT_USAGE, failed},
};
use crate::{
    base::config::Settings,
    server::{
        self,
        flags::{
            serve::{LogFormat, LogLevel, ServeFlags},
            sources::{self, MergedFlags, SourcesError},
        },
        logging,
    },
};

/// A durable, watchable key-value store with etcd v3's API: gRPC, and JSON over HTTP and WebSocket.
#[derive(Debug, Parser)]
#[command(
    name = "revgate",
    version = crate::base::version::TEXT,
    about,
    after_help = "Without a command, `revgate` means `revgate serve`.",
    // As in etcd, the last one wins if a flag is repeated.
    args_override_self = true
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command<const LAZY: bool = true> {
    /// Run a member.
    Serve(Box<ServeFlags>),
    /// Show the configuration.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Save, restore and inspect snapshots. Snapshots are compatible with etcd in both directions.
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// List, verify and restore the continuous backup of `revgate serve --backup-url`.
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Move from a live etcd, which members follow with `revgate serve --follow`.
    #[command(subcommand)]
    Migrate(migrate::MigrateCommand),
    /// End the time after an upgrade in which the previous release can still open the store.
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Check a data file or snapshot, and list damaged pages and keys. Exits with 0 if it is intact, 1 if it is
    /// damaged, 2 if it cannot be read.
    Check(check::CheckFlags),
    /// Show all members of the cluster and their state. Exits with 0 if there are no problems, 1 if there are problems,
    /// 2 if no member can be asked.
    Status(status::StatusFlags),
    /// Report problems of running members, with evidence and advice. Exits with 0 if there are none, 1 if there are
    /// problems, 2 if a member cannot be reached.
    Doctor(doctor::DoctorFlags),
    /// Show what uses the space in a data file or snapshot.
    Inspect(inspect::InspectFlags),
    #[command(flatten)]
    Keys(keys::KeyCommand),
    #[command(flatten)]
    Usage(usage::UsageCommand),
    #[command(flatten)]
    Exec(exec::ExecCommand),
    /// Keep a directory equal to a folder, with one file for each key, and reload a program after changes.
    Sync(sync::SyncFlags),
    #[command(flatten)]
    Admin(admin::AdminCommand),
    /// Print a script that completes commands and options in a shell.
    Completions(manual::CompletionsFlags),
    /// Write a manual page for every command.
    Man(manual::ManFlags),
}

/// Runs the command of the process's command line. Returns the exit code.
///
/// Tools print results to standard output, and errors to standard error.
pub fn run() -> ExitCode {
    server::panic_hook::install();
    #[cfg(target_env = "gnu")]
    crate::base::memory::allocator::limit_arenas();
    let root = definition();
    let mut args: Vec<OsString> = std::env::args_os().collect();
    if let Some(code) = as_etcd::run_without_member(&mut args) {
        return code;
    }
    let args = with_default_command(leading_options::moved_behind_command(&root, args));
    #[cfg(target_env = "gnu")]
    if args.get(1).is_some_and(|command| command == "serve") {
        crate::base::memory::allocator::limit_kept_blocks();
    }
    let root = if args.iter().any(|arg| arg == "-h") { help::with_common_options(root) } else { root };
    let merged = match sources::read(&root, args, std::env::vars_os()) {
        Ok(merged) => merged,
        Err(SourcesError::CommandLine(error)) => return print_clap_message(&error),
        Err(SourcesError::Value(error)) => return failed(error, EXIT_USAGE),
    };
    let command = match Cli::from_arg_matches(&merged.matches) {
        Ok(cli) => cli.command,
        Err(error) => return print_clap_message(&error),
    };
    if !matches!(command, Command::Serve(_))
        && let Err(error) = logging::init(LogLevel::Warn, Some(LogFormat::Text), "stderr")
    {
        return failed(error, EXIT_USAGE);
    }
    match command {
        Command::Serve(flags) => match member_config(&flags, &merged) {
            Ok(config) => server::process::run(config),
            Err(error) => failed(error, EXIT_USAGE),
        },
        Command::Config(ConfigCommand::Print(flags)) => config_print::run(&flags, &merged),
        Command::Snapshot(command) => command.run(),
        Command::Backup(command) => command.run(),
        Command::Migrate(command) => command.run(),
        Command::Upgrade(command) => command.run(),
        Command::Check(flags) => check::run(&flags),
        Command::Status(flags) => client::block_on(doctor::EXIT_UNREACHABLE, status::run(&flags)),
        Command::Doctor(flags) => client::block_on(doctor::EXIT_UNREACHABLE, doctor::run(&flags)),
        Command::Inspect(flags) => inspect::run(&flags),
        Command::Keys(command) => command.run(),
        Command::Usage(command) => command.run(),
        Command::Exec(command) => command.run(),
        Command::Sync(flags) => sync::run(&flags),
        Command::Admin(command) => command.run(),
        Command::Completions(flags) => manual::completions(&flags, definition()),
        Command::Man(flags) => manual::man(&flags, definition()),
    }
}

/// Returns all commands with their flags and help texts.
pub(crate) fn definition() -> clap::Command {
    help::arranged(Cli::command())
}

/// Sets up logging, and validates the settings of a member.
fn member_config(flags: &ServeFlags, merged: &MergedFlags) -> Result<Settings, String> {
    logging::init(flags.log_level, flags.log_format, &flags.log_outputs).map_err(|error| merged.error_text(&error))?;
    merged.to_start_settings(flags)
}

/// Prints clap's message, which is an error or the requested help, and returns the exit code.
fn print_clap_message(error: &clap::Error) -> ExitCode {
    match error.print() {
        Ok(()) => ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(EXIT_USAGE)),
        // The output is closed.
        Err(_) => ExitCode::from(EXIT_USAGE),
    }
}

/// Inserts `serve` if the command line has no command, unless its first flag belongs to `revgate` itself.
fn with_default_command(mut args: Vec<OsString>) -> Vec<OsString> {
    const GLOBAL_FLAGS: [&str; 4] = ["-h", "--help", "-V", "--version"];
    let first = args.get(1).map(|arg| arg.to_string_lossy());
    // The help of `etcd` lists the flags of a member.
    let is_global = |first: &str| GLOBAL_FLAGS.contains(&first) && (first == "-V" || !sources::is_named_etcd(&args));
    if first.is_none_or(|first| first.starts_with('-') && !is_global(&first)) {
        args.insert(args.len().min(1), "serve".into());
    }
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serve_is_the_default_command() {
        let with_default = |args: &[&str]| {
            let args = with_default_command(args.iter().map(OsString::from).collect());
            args.into_iter().map(|arg| arg.into_string().expect("text")).collect::<Vec<_>>()
        };
        assert_eq!(with_default(&["revgate"]), ["revgate", "serve"]);
        assert_eq!(with_default(&["revgate", "--name", "a"]), ["revgate", "serve", "--name", "a"]);
        assert_eq!(with_default(&["revgate", "serve", "--name", "a"]), ["revgate", "serve", "--name", "a"]);
        assert_eq!(with_default(&["revgate", "--version"]), ["revgate", "--version"]);
        assert_eq!(with_default(&["revgate", "--help"]), ["revgate", "--help"]);
        assert_eq!(with_default(&["revgate", "other"]), ["revgate", "other"]);
    }

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
        assert!(Cli::try_parse_from(["revgate", "serve", "--no-such-flag"]).is_err());
        let error = Cli::try_parse_from(["revgate", "serve", "--drain-timeout", "soon"]).expect_err("no duration");
        assert!(error.to_string().contains("--drain-timeout") && error.to_string().contains("30s"), "{error}");
    }
}
