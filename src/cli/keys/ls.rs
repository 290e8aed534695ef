//! `revgate ls`: lists the names in a folder.

use std::{
    ffi::OsString,
    io::{self, IsTerminal as _},
};

use clap::Args;
use serde_json::json;

use super::{
    missing::missing,
    moment::Moment,
    pages::Pages,
    target::Target,
    targets::{MatchFlag, Targets, no_match},
    text::{columns, shown, write_entry, write_json, write_name},
};
use crate::{
    base::proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    cli::{
        client::{Client, ClientFlags, CommandError},
        output::write,
    },
};

/// Indentation of each level of a tree.
const INDENTATION: &str = "  ";

/// Flags of `revgate ls`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct LsFlags<const LAZY: bool = true> {
    /// Folder, which ends in a slash. Without it, the first level of all keys is listed.
    #[arg(value_name = "FOLDER/")]
    folder: Option<OsString>,

    /// List all levels.
    #[arg(short = 'R', long)]
    recursive: bool,

    /// Add the revision, the number of writes, the size in bytes and the lease.
    #[arg(short, long)]
    long: bool,

    /// Print all levels as a tree.
    #[arg(long, conflicts_with_all = ["long", "json", "count"])]
    tree: bool,

    /// Print only the number of keys on all levels.
    #[arg(long, conflicts_with = "long")]
    count: bool,

    #[command(flatten)]
    matching: MatchFlag,

    #[command(flatten)]
    moment: Moment,

    /// Read from one member without a quorum. The result may be out of date.
    #[arg(long)]
    stale: bool,

    /// Print each name as JSON, with its metadata.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    pub(super) client: ClientFlags,
}

/// A line of the list.
enum Item {
    Key(KeyValue),
    /// Name of a folder on the next level.
    Folder(Vec<u8>),
}

pub(super) async fn run(client: Client, flags: &LsFlags) -> Result<(), CommandError> {
    let client = client.with_stale_reads(flags.stale);
    let target = Target::new(flags.folder.as_deref().unwrap_or_default());
    let selection = flags.matching.selection(&[flags.folder.clone().unwrap_or_default()])?;
    let revision = flags.moment.revision(&client).await?;
    if flags.count {
        return count(&client, flags, &target, selection.as_ref(), revision).await;
    }
    let mut pages = Pages::new(&client, &target, revision, !flags.long);
    let mut list = List { flags, folder: target.name(), last: Vec::new(), rows: Vec::new() };
    let (mut is_empty, mut has_match) = (true, false);
    while let Some(mut entries) = pages.next().await? {
        is_empty &= entries.is_empty();
        entries.retain(|entry| selection.as_ref().is_none_or(|selection| selection.admits(&entry.key)));
        has_match |= !entries.is_empty();
        // A pattern selects its levels itself.
        let items = if flags.recursive || flags.tree || selection.is_some() {
            entries.into_iter().map(Item::Key).collect()
        } else {
            if let Some(folder) = entries.last().and_then(|last| list.subfolder(&last.key)) {
                pages.skip_folder(folder, &entries);
            }
            list.one_level(entries)
        };
        list.print(&items)?;
    }
    if is_empty && !target.name().is_empty() {
        return Err(missing(&client, target.name()).await);
    }
    if selection.is_some() && !has_match {
        return Err(no_match(&target));
    }
    if flags.long && !flags.json {
        write(columns(["REVISION", "VERSION", "SIZE", "LEASE", "KEY"], list.rows).as_bytes())?;
    }
    Ok(())
}

async fn count(
    client: &Client,
    flags: &LsFlags,
    target: &Target,
    selection: Option<&Targets>,
    revision: i64,
) -> Result<(), CommandError> {
    let mut count = 0;
    if let Some(selection) = selection {
        let mut pages = Pages::new(client, target, revision, true);
        while let Some(entries) = pages.next().await? {
            count += entries.iter().filter(|entry| selection.admits(&entry.key)).count() as i64;
        }
    } else {
        count = client.range(&RangeRequest { count_only: true, revision, ..target.request() }).await?.count;
    }
    if flags.json {
        write_json(&json!({ "count": count }))?;
    } else {
        write(format!("{count}\n").as_bytes())?;
    }
    Ok(())
}

struct List<'a> {
    flags: &'a LsFlags,
    folder: &'a [u8],
    /// Key that was printed last in the tree.
    last: Vec<u8>,
    /// Rows of a long list. They are printed at the end, because the widths of the columns depend on all of them.
    rows: Vec<[String; 5]>,
}

impl List<'_> {
    /// Returns the folder on the next level that contains a key.
    fn subfolder<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let slash = key.get(self.folder.len()..)?.iter().position(|byte| *byte == b'/')?;
        Some(&key[..=self.folder.len() + slash])
    }

    /// Replaces the keys of each folder on the next level by the name of the folder.
    fn one_level(&self, entries: Vec<KeyValue>) -> Vec<Item> {
        let mut items: Vec<Item> = Vec::new();
        for entry in entries {
            match self.subfolder(&entry.key) {
                None => items.push(Item::Key(entry)),
                Some(folder) => {
                    let is_known = matches!(items.last(), Some(Item::Folder(last)) if last == folder);
                    if !is_known {
                        items.push(Item::Folder(folder.to_owned()));
                    }
                }
            }
        }
        items
    }

    fn print(&mut self, items: &[Item]) -> io::Result<()> {
        let name = |item: &Item| match item {
            Item::Key(entry) => entry.key.to_vec(),
            Item::Folder(folder) => folder.clone(),
        };
        if self.flags.json {
            items.iter().try_for_each(|item| match item {
                Item::Key(entry) => write_entry(entry, self.flags.long),
                Item::Folder(folder) => write_name(folder),
            })?;
        } else if self.flags.long {
            self.rows.extend(items.iter().map(row));
        } else if self.flags.tree {
            items.iter().try_for_each(|item| self.print_branch(&name(item)))?;
        } else {
            let is_terminal = io::stdout().is_terminal();
            let lines = items.iter().map(|item| match is_terminal {
                true => shown(&name(item)).into_bytes(),
                false => name(item),
            });
            write(&lines.flat_map(|line| [&line[..], b"\n"].concat()).collect::<Vec<u8>>())?;
        }
        Ok(())
    }

    /// Prints a key below its folders. Folders that contain the previous key are already printed.
    fn print_branch(&mut self, key: &[u8]) -> io::Result<()> {
        let common = key.iter().zip(&self.last).take_while(|(a, b)| a == b).count();
        let known_end =
            key[..common].iter().rposition(|byte| *byte == b'/').map_or(self.folder.len(), |slash| slash + 1);
        let mut lines = String::new();
        let mut begin = self.folder.len();
        while begin < key.len() {
            let end = key[begin..].iter().position(|byte| *byte == b'/').map_or(key.len(), |slash| begin + slash + 1);
            if end > known_end {
                let depth = key[self.folder.len()..begin].iter().filter(|byte| **byte == b'/').count();
                lines += &format!("{}{}\n", INDENTATION.repeat(depth), shown(&key[begin..end]));
            }
            begin = end;
        }
        self.last = key.to_owned();
        write(lines.as_bytes())
    }
}

fn row(item: &Item) -> [String; 5] {
    match item {
        Item::Key(entry) => [
            entry.mod_revision.to_string(),
            entry.version.to_string(),
            entry.value.len().to_string(),
            if entry.lease == 0 { "-".to_owned() } else { entry.lease.to_string() },
            shown(&entry.key),
        ],
        Item::Folder(folder) => ["-".into(), "-".into(), "-".into(), "-".into(), shown(folder)],
    }
}
