//! Commands that read, write, delete, list and watch keys.

mod changes;
mod compact;
mod del;
mod get;
mod history;
mod ls;
mod missing;
mod pages;
mod put;
mod target;
mod text;
mod txn;
mod watch;

use std::process::ExitCode;

use clap::Subcommand;

pub(super) use self::{
    pages::Pages,
    target::Target,
    text::{NameJson, columns, shown, write, write_json},
};

/// Commands for keys.
#[derive(Debug, Subcommand)]
pub(super) enum KeyCommand {
    /// Print values. Exits with 1 if a key does not exist.
    Get(get::GetFlags),
    /// Write a value. Exits with 1 if the condition does not hold.
    Put(put::PutFlags),
    /// Delete keys, and print their number.
    Del(del::DelFlags),
    /// List the names in a folder.
    Ls(ls::LsFlags),
    /// Print changes until interrupted. After a lost connection, the watch continues where it stopped.
    Watch(watch::WatchFlags),
    /// List all versions of a key that are still stored, with their differences.
    History(history::HistoryFlags),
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
            KeyCommand::Get(flags) => get::run(&flags),
            KeyCommand::Put(flags) => put::run(&flags),
            KeyCommand::Del(flags) => del::run(&flags),
            KeyCommand::Ls(flags) => ls::run(&flags),
            KeyCommand::Watch(flags) => watch::run(&flags),
            KeyCommand::History(flags) => history::run(&flags),
            KeyCommand::Txn(flags) => txn::run(&flags),
            KeyCommand::Compact(flags) => compact::run(&flags),
        }
    }
}
