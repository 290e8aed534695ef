//! `revgate get`: prints values.

use std::{
    ffi::OsString,
    io::{self, IsTerminal as _},
    os::unix::ffi::OsStrExt as _,
    process::ExitCode,
    time::Duration,
};

use clap::Args;
use tokio::time;

use super::{
    missing::missing,
    pages::Pages,
    target::Target,
    text::{EntryJson, shown, write, write_json},
};
use crate::cli::client::{self, ChangeKind, Changes, Client, ClientFlags, CommandError, Entry};
use crate::input::parse_duration;

/// Flags of `revgate get`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct GetFlags {
    /// Keys. A name that ends in a slash is a folder: every key below it.
    #[arg(value_name = "KEY", required = true)]
    names: Vec<OsString>,

    /// Print the metadata too: revisions, number of writes, and lease.
    #[arg(short, long)]
    long: bool,

    /// Read the store as of this revision.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,

    /// Read from one member without a quorum. The result may be out of date.
    #[arg(long)]
    stale: bool,

    /// Print this text if a key does not exist.
    #[arg(long, value_name = "TEXT")]
    or: Option<OsString>,

    /// Wait up to this time for a key to exist.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with = "revision")]
    wait: Option<Duration>,

    /// Print each entry as JSON, with its metadata.
    #[arg(long, conflicts_with = "long")]
    json: bool,

    #[command(flatten)]
    client: ClientFlags,
}

pub(super) fn run(flags: &GetFlags) -> ExitCode {
    client::run(&flags.client, async |client| {
        let client = client.with_stale_reads(flags.stale);
        let mut problems = Vec::new();
        for name in &flags.names {
            match (get(&client, flags, &Target::new(name)).await, &flags.or) {
                (Err(CommandError::No(_)), Some(default)) => print_default(flags, name, default)?,
                (Err(CommandError::No(problem)), None) => problems.push(problem),
                (result, _) => result?,
            }
        }
        if problems.is_empty() { Ok(ExitCode::SUCCESS) } else { Err(CommandError::No(problems.join("\nerror: "))) }
    })
}

/// Prints a key or all keys of a folder.
async fn get(client: &Client, flags: &GetFlags, target: &Target) -> Result<(), CommandError> {
    let mut pages = Pages::new(client, target, flags.revision.unwrap_or(0), false);
    let mut found = false;
    while let Some(entries) = pages.next().await? {
        found |= !entries.is_empty();
        entries.iter().try_for_each(|entry| print(flags, entry))?;
    }
    match flags.wait {
        _ if found => Ok(()),
        Some(limit) => print(flags, &wait_for_key(client, target, pages.revision(), limit).await?).map_err(Into::into),
        None => Err(missing(client, target.name()).await),
    }
}

/// Waits until a key is written after `revision`.
async fn wait_for_key(client: &Client, target: &Target, revision: i64, limit: Duration) -> Result<Entry, CommandError> {
    let written = async {
        let (key, end) = target.range();
        let mut changes = Changes::open(client, (&key, &end), revision.saturating_add(1)).await?;
        loop {
            let put = changes.next().await?.into_iter().find(|change| change.kind == ChangeKind::Put);
            if let Some(change) = put {
                return Ok(change.entry);
            }
        }
    };
    let late = || CommandError::No(format!("{} does not exist after {limit:?}", shown(target.name())));
    time::timeout(limit, written).await.unwrap_or_else(|_| Err(late()))
}

fn print(flags: &GetFlags, entry: &Entry) -> io::Result<()> {
    if flags.json {
        return write_json(&EntryJson::new(entry));
    }
    if flags.long {
        let lease = if entry.lease == 0 { "-".to_owned() } else { entry.lease.to_string() };
        let text = format!(
            "key: {}\nrevision: {}\ncreated: {}\nversion: {}\nlease: {lease}\n\n",
            shown(&entry.key),
            entry.mod_revision,
            entry.create_revision,
            entry.version
        );
        write(text.as_bytes())?;
    }
    print_value(&entry.value)
}

/// Prints the text for a key that does not exist.
fn print_default(flags: &GetFlags, name: &OsString, default: &OsString) -> io::Result<()> {
    // The revision 0 shows that the key does not exist.
    let entry = Entry { key: name.as_bytes().to_owned(), value: default.as_bytes().to_owned(), ..Entry::default() };
    if flags.json { write_json(&EntryJson::new(&entry)) } else { print_value(&entry.value) }
}

/// Prints the bytes of a value. On a terminal, adds a newline if there is none at the end.
fn print_value(value: &[u8]) -> io::Result<()> {
    write(value)?;
    if io::stdout().is_terminal() && !value.ends_with(b"\n") { write(b"\n") } else { Ok(()) }
}
