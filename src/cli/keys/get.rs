//! `revgate get`: prints values.

use std::{
    ffi::OsString,
    io::{self, IsTerminal as _},
    os::unix::ffi::OsStrExt as _,
    time::Duration,
};

use clap::Args;
use tokio::time;

use super::{
    decode::{DecodeFlags, Readable, hint},
    missing::missing,
    moment::Moment,
    pages::Pages,
    target::Target,
    text::{shown, write_entry, write_json, write_object},
};
use crate::{
    api::entry_json,
    base::{
        input::parse_duration,
        proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    },
    cli::{
        client::{Changes, Client, ClientFlags, CommandError, Update, despite_outage},
        output::write,
    },
};

/// Time for the read at the end of `--wait`. It lets the client pass two silent members.
const LAST_READ_MAX: Duration = Duration::from_secs(15);

/// Flags of `revgate get`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct GetFlags<const LAZY: bool = true> {
    /// Keys. A name that ends in a slash is a folder: every key below it.
    #[arg(value_name = "KEY", required = true)]
    names: Vec<OsString>,

    /// Print the metadata too: revisions, number of writes, and lease.
    #[arg(short, long)]
    long: bool,

    #[command(flatten)]
    moment: Moment,

    /// Read from one member without a quorum. The result may be out of date.
    #[arg(long)]
    stale: bool,

    /// Print this text if a key does not exist.
    #[arg(long, value_name = "TEXT")]
    or: Option<OsString>,

    /// Wait up to this time for a key to exist.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with_all = ["revision", "at"])]
    wait: Option<Duration>,

    /// Print each entry as JSON, with its metadata. With --decode, print an object of Kubernetes alone.
    #[arg(long, conflicts_with = "long")]
    json: bool,

    #[command(flatten)]
    decoding: DecodeFlags,

    #[command(flatten)]
    pub(super) client: ClientFlags,
}

pub(super) async fn run(client: Client, flags: &GetFlags) -> Result<(), CommandError> {
    let client = client.with_stale_reads(flags.stale);
    let revision = flags.moment.revision(&client).await?;
    let mut problems = Vec::new();
    for name in &flags.names {
        match (get(&client, flags, &Target::new(name), revision, &mut problems).await, &flags.or) {
            (Err(CommandError::No(_)), Some(default)) => print_default(flags, name, default)?,
            (Err(CommandError::No(problem)), None) => problems.push(problem),
            (result, _) => result?,
        }
    }
    if problems.is_empty() { Ok(()) } else { Err(CommandError::No(problems.join("\nerror: "))) }
}

/// Prints a key or all keys of a folder. Adds the values that cannot be decoded to `problems`.
async fn get(
    client: &Client,
    flags: &GetFlags,
    target: &Target,
    revision: i64,
    problems: &mut Vec<String>,
) -> Result<(), CommandError> {
    let is_list = target.is_folder() || flags.names.len() > 1;
    let mut pages = Pages::new(client, target, revision, false);
    let mut found = false;
    while let Some(entries) = pages.next().await? {
        found |= !entries.is_empty();
        entries.iter().try_for_each(|entry| print(flags, entry, is_list, problems))?;
    }
    match flags.wait {
        _ if found => Ok(()),
        Some(limit) => print(flags, &wait_for_key(client, target, pages.revision(), limit).await?, is_list, problems)
            .map_err(Into::into),
        None => Err(missing(client, target.name()).await),
    }
}

/// Waits until a key is written after `revision`.
async fn wait_for_key(
    client: &Client,
    target: &Target,
    revision: i64,
    limit: Duration,
) -> Result<KeyValue, CommandError> {
    let first = RangeRequest { limit: 1, ..target.request() };
    let written = async {
        let mut changes = Changes::new(client, target.range(), revision.saturating_add(1));
        loop {
            let written = match changes.next().await? {
                Update::Changed(changes) => changes.into_iter().find(|it| !it.is_deletion).map(|put| put.entry),
                // A new connection follows.
                Update::Gap { .. } => None,
                // A compaction or a restore can hide the write from the watch.
                Update::Connected => {
                    let current = despite_outage(client, async || client.page(&first).await).await?.response;
                    let revision = current.header.unwrap_or_default().revision;
                    if revision < changes.revision() {
                        changes.skip_to(revision);
                    }
                    current.kvs.into_iter().next()
                }
            };
            if let Some(entry) = written {
                return Ok(entry);
            }
        }
    };
    if let Ok(written) = time::timeout(limit, written).await {
        return written;
    }
    // The watch may never have begun, so only a read shows that the key does not exist.
    let last_read = time::timeout(LAST_READ_MAX, client.page(&first)).await;
    let current = last_read.map_err(|_| client.timed_out(LAST_READ_MAX))??.response;
    let late = || CommandError::No(format!("{} does not exist after {limit:?}", shown(target.name())));
    current.kvs.into_iter().next().ok_or_else(late)
}

fn print(flags: &GetFlags, entry: &KeyValue, is_list: bool, problems: &mut Vec<String>) -> io::Result<()> {
    let decoded = flags.decoding.read(entry);
    if let Some(Readable::Damaged(reason)) = &decoded {
        problems.push(format!("{} cannot be decoded: {reason}", shown(&entry.key)));
    }
    if flags.json {
        return match &decoded {
            Some(Readable::Object { object, .. }) => write_json(object),
            _ => write_object(|object| entry_json::write_fields(object, entry.into(), flags.decoding.values())),
        };
    }
    if flags.decoding.decode && is_list {
        write(format!("--- # {}\n", shown(&entry.key)).as_bytes())?;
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
    match decoded {
        Some(Readable::Damaged(_)) => Ok(()),
        Some(decoded) => write(decoded.text().as_bytes()),
        // The next separator must begin a line.
        None if flags.decoding.decode && is_list && !entry.value.ends_with(b"\n") => {
            write(&[&entry.value[..], b"\n"].concat())
        }
        None if is_list => print_value(&entry.value),
        None => print_value(&entry.value).and_then(|()| hint(&entry.value)),
    }
}

/// Prints the text for a key that does not exist.
fn print_default(flags: &GetFlags, name: &OsString, default: &OsString) -> io::Result<()> {
    // The revision 0 shows that the key does not exist.
    let [key, value] = [name, default].map(|text| text.as_bytes().to_vec().into());
    let entry = KeyValue { key, value, ..KeyValue::default() };
    if flags.json { write_entry(&entry, true) } else { print_value(&entry.value) }
}

/// Prints the bytes of a value. On a terminal, adds a newline if there is none at the end.
fn print_value(value: &[u8]) -> io::Result<()> {
    write(value)?;
    if io::stdout().is_terminal() && !value.ends_with(b"\n") { write(b"\n") } else { Ok(()) }
}
