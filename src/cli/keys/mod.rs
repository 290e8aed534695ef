//! Commands that read, write, delete, list and watch keys, and that show and revert their changes.

mod changes;
mod compact;
mod continuity;
mod decode;
mod del;
mod fields;
mod get;
mod history;
mod log;
mod ls;
mod missing;
mod moment;
mod pages;
mod put;
mod reported;
mod stamps;
mod target;
mod targets;
mod text;
mod txn;
mod undo;
mod watch;

use std::process::ExitCode;

use clap::Subcommand;

use self::undo::{copy, diff, export, import, revert};
pub(super) use self::{
    del::confirm,
    missing::hint_at_folder,
    pages::Pages,
    target::Target,
    targets::{MatchFlag, Targets, no_match},
    text::{columns, shown, write_json, write_name, write_object},
};
use super::client::{run, run_handling_signals};

/// Commands for keys.
#[derive(Debug, Subcommand)]
pub(super) enum KeyCommand<const LAZY: bool = true> {
    /// Print values. Exits with 1 if a key does not exist.
    Get(get::GetFlags),
    /// Write a value. Exits with 1 if the condition does not hold.
    Put(put::PutFlags),
    /// Delete keys, and print their number.
    Del(del::DelFlags),
    /// Copy a folder or a key in one revision. Shows the changes and asks first. Exits with 1, and writes nothing, if
    /// either side was changed meanwhile.
    Cp(copy::CopyFlags),
    /// Rename a folder or a key in one revision. Shows the changes and asks first. Exits with 1, and writes nothing, if
    /// either side was changed meanwhile.
    Mv(copy::MoveFlags),
    /// List the names in a folder.
    Ls(ls::LsFlags),
    /// Print changes until interrupted. After a lost connection, the watch continues where it stopped.
    Watch(watch::WatchFlags),
    /// List all versions of a key that are still stored, with their differences.
    History(history::HistoryFlags),
    /// List the changes in a folder, with their times and authors.
    Log(log::LogFlags),
    /// Show how a folder has changed since a revision or a time, or how two folders differ.
    Diff(diff::DiffFlags),
    /// Take a folder back to a revision or a time. Shows the changes and asks first. Exits with 1, and writes
    /// nothing, if the folder was changed meanwhile.
    Revert(revert::RevertFlags),
    /// Print a folder as JSON lines. All lines show the same revision of the store.
    Export(export::ExportFlags),
    /// Write the keys of an export, or of a JSON, YAML or .env file. Shows the changes and asks first. Exits with 1,
    /// and writes nothing, if the folder was changed meanwhile.
    Import(import::ImportFlags),
    /// Run a transaction, in the JSON format of `POST /kv`: {"if":[…],"do":[…]}.
    Txn(txn::TxnFlags),
    /// Remove the history before a revision. The current values stay.
    #[command(alias = "compaction")]
    Compact(compact::CompactFlags),
}

impl KeyCommand {
    /// Runs the command and returns the exit code.
    pub(super) fn run(self) -> ExitCode {
        match self {
            KeyCommand::Get(flags) => run(&flags.client, async |client| get::run(client, &flags).await),
            KeyCommand::Put(flags) => run(&flags.client, async |client| put::run(client, &flags).await),
            KeyCommand::Del(flags) => run(&flags.client, async |client| del::run(client, &flags).await),
            KeyCommand::Cp(flags) => run(&flags.common.client, async |client| copy::copy(client, &flags).await),
            KeyCommand::Mv(flags) => run(&flags.client, async |client| copy::rename(client, &flags).await),
            KeyCommand::Ls(flags) => run(&flags.client, async |client| ls::run(client, &flags).await),
            KeyCommand::Watch(flags) => {
                run_handling_signals(&flags.client, async |client| watch::run(client, &flags).await)
            }
            KeyCommand::History(flags) => {
                run(&flags.client, async |client| history::run(client.with_brief_watches(), &flags).await)
            }
            KeyCommand::Log(flags) => {
                run(&flags.client, async |client| log::run(client.with_brief_watches(), &flags).await)
            }
            KeyCommand::Diff(flags) => run(&flags.client, async |client| diff::run(client, &flags).await),
            KeyCommand::Revert(flags) => run(&flags.client, async |client| revert::run(client, &flags).await),
            KeyCommand::Export(flags) => run(&flags.client, async |client| export::run(client, &flags).await),
            KeyCommand::Import(flags) => run(&flags.client, async |client| import::run(client, &flags).await),
            KeyCommand::Txn(flags) => run(&flags.client, async |client| txn::run(client, &flags).await),
            KeyCommand::Compact(flags) => run(&flags.client, async |client| compact::run(client, &flags).await),
        }
    }
}
