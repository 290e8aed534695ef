//! `revgate du`: shows the size of each child of a folder.

use std::{cmp::Reverse, collections::BTreeMap, ffi::OsString, os::unix::ffi::OsStringExt as _};

use clap::{Args, value_parser};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    member::{NamedSize, StoredSize, explained},
    text::{folder_of, name_cell, table, visible},
};
use crate::{
    base::{input::format_bytes, proto::etcdserverpb::RangeRequest},
    cli::{
        client::{Client, ClientFlags, CommandError, query_value},
        keys::{MatchFlag, Pages, Target, Targets, no_match, write_json},
        output::{percent, write},
    },
};

/// Width of the bar of the largest row, in characters.
const BAR_COLUMNS: usize = 20;
/// Lowest number of children to ask for. A child beyond `--limit` moves up if a larger one is split into parts.
const READ_CHILDREN_MIN: u16 = 1_000;

/// Flags of `revgate du`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct DuFlags<const LAZY: bool = true> {
    /// Folder, with or without its last slash. The default is the whole store.
    prefix: Option<OsString>,

    /// Number of rows. Smaller ones are added up in one more row.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 20)]
    #[arg(value_parser = value_parser!(u16).range(1..=10_000))]
    limit: u16,

    #[command(flatten)]
    matching: MatchFlag,

    /// Read from one member without a quorum. The result may be out of date.
    #[arg(long)]
    stale: bool,

    /// Print one JSON object with the total and the rows.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    pub(super) client: ClientFlags,
}

/// Response to `GET /kv/FOLDER/?usage`.
#[derive(Debug, Deserialize, Serialize)]
struct FolderUsage {
    revision: i64,
    #[serde(flatten)]
    total: StoredSize,
    children: Vec<NamedSize>,
    other: StoredSize,
    complete: bool,
}

pub(super) async fn run(client: Client, flags: &DuFlags) -> Result<(), CommandError> {
    let (client, folder) = (client.with_stale_reads(flags.stale), folder_of(flags.prefix.as_deref()));
    let selection = flags.matching.selection(&[OsString::from_vec(folder.clone())])?;
    let mut usage = match &selection {
        Some(selection) => add_up_matches(&client, &Target::of(&folder), selection).await?,
        None => read_resources(&client, flags, &folder).await?,
    };
    if usage.children.is_empty() && usage.total.stored_bytes() == 0 && !folder.is_empty() {
        return Err(empty_folder(&client, &folder).await);
    }
    usage.children.sort_by_cached_key(|child| (Reverse(child.size.stored_bytes()), child.name()));
    for child in usage.children.split_off(usage.children.len().min(flags.limit.into())) {
        usage.other.include(child.size);
    }
    Ok(if flags.json { write_json(&json!(usage)) } else { write(to_text(&usage).as_bytes()) }?)
}

/// Reads a folder, and adds up its matching keys. A member reports the size of the history only for whole children.
async fn add_up_matches(client: &Client, folder: &Target, selection: &Targets) -> Result<FolderUsage, CommandError> {
    let (mut pages, mut sizes) = (Pages::new(client, folder, 0, false), BTreeMap::<Vec<u8>, StoredSize>::new());
    let nothing = StoredSize::default();
    let mut total = nothing;
    while let Some(entries) = pages.next().await? {
        for entry in entries.iter().filter(|entry| selection.admits(&entry.key)) {
            let key = &entry.key[..];
            let mut parents = (folder.name().len()..key.len()).filter(|at| key[*at] == b'/').map(|at| &key[..=at]);
            let child = parents.find(|parent| !is_container(parent)).unwrap_or(key);
            let size = StoredSize { keys: 1, bytes: (key.len() + entry.value.len()) as u64, history_bytes: None };
            sizes.entry(child.to_vec()).or_default().include(size);
            total.include(size);
        }
    }
    if sizes.is_empty() {
        return Err(no_match(folder));
    }
    let children = sizes.into_iter().map(|(name, size)| NamedSize::new(name, size)).collect();
    Ok(FolderUsage { revision: pages.revision(), total, children, other: nothing, complete: true })
}

async fn read(client: &Client, flags: &DuFlags, folder: &[u8]) -> Result<FolderUsage, CommandError> {
    let stale = if flags.stale { "&stale" } else { "" };
    let path = format!("/kv?prefix={}&usage&limit={}{stale}", query_value(folder), flags.limit.max(READ_CHILDREN_MIN));
    client.get_json(&path).await.map_err(|error| explained("du", error))
}

/// Reads the usage of a folder, and replaces each child that is only a container with its own children.
async fn read_resources(client: &Client, flags: &DuFlags, folder: &[u8]) -> Result<FolderUsage, CommandError> {
    let mut usage = read(client, flags, folder).await?;
    let mut pending = vec![(folder.to_vec(), std::mem::take(&mut usage.children))];
    while let Some((parent, children)) = pending.pop() {
        for child in children {
            let name = child.name();
            // A key may have the name of its folder.
            if name.len() > parent.len() && is_container(&name) {
                let below = read(client, flags, &name).await?;
                usage.other.include(below.other);
                usage.complete &= below.complete;
                pending.push((name, below.children));
            } else {
                usage.children.push(child);
            }
        }
    }
    Ok(usage)
}

/// Returns true for a leading slash, and for the folders above the resources of Kubernetes, such as API groups.
fn is_container(name: &[u8]) -> bool {
    match name.strip_prefix(b"/registry/") {
        Some([]) => true,
        Some([group @ .., b'/']) => group == b"services" || (group.contains(&b'.') && !group.contains(&b'/')),
        _ => name == b"/",
    }
}

/// Returns the error for a folder that has neither keys nor history.
async fn empty_folder(client: &Client, folder: &[u8]) -> CommandError {
    let key = folder.strip_suffix(b"/").unwrap_or(folder);
    let request = RangeRequest { keys_only: true, ..Target::of(key).request() };
    let is_key = !Target::of(key).is_folder() && client.range(&request).await.is_ok_and(|found| !found.kvs.is_empty());
    CommandError::No(match is_key {
        true => {
            let advice = client.adviser.advice(". To see its size, run: ", "ls -l", &[key]).unwrap_or_default();
            format!("{} is a key, not a folder{advice}", visible(key))
        }
        false => {
            let all = client.adviser.command("du");
            format!("{} has no keys and no history. To see all folders, run: {all}", visible(folder))
        }
    })
}

fn to_text(usage: &FolderUsage) -> String {
    let row = |name: String, size: StoredSize, bar: String| {
        let share = percent(size.stored_bytes(), usage.total.stored_bytes());
        let history = size.history_bytes.map_or_else(|| "-".to_owned(), format_bytes);
        [name, size.keys.to_string(), format_bytes(size.bytes), history, share, bar]
    };
    let mut sizes = Vec::from_iter(usage.children.iter().map(|child| (name_cell(&child.name()), child.size)));
    if usage.other.stored_bytes() > 0 {
        sizes.push(("(other)".to_owned(), usage.other));
    }
    let largest = sizes.iter().map(|(_, size)| size.stored_bytes()).max().unwrap_or(0);
    let mut rows = Vec::from_iter(sizes.into_iter().map(|(name, size)| row(name, size, bar(size, largest))));
    rows.push(row("total".to_owned(), usage.total, String::new()));
    let mut text = table(["NAME", "KEYS", "BYTES", "HISTORY", "SHARE", "█ bytes ░ history"], 1..5, rows);
    if !usage.complete {
        text += "\nThe folder has too many children to compare them all: (other) may hide larger ones.\n";
    }
    text
}

fn bar(size: StoredSize, largest_bytes: u64) -> String {
    let columns = |count: u64| (BAR_COLUMNS as f64 * count as f64 / largest_bytes.max(1) as f64).round() as usize;
    let live = columns(size.bytes);
    "█".repeat(live) + &"░".repeat(columns(size.stored_bytes()) - live)
}
