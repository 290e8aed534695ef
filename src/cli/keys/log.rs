//! `revgate log`: lists the stored changes of a key or a folder, with their times and authors.

use std::{
    ffi::OsString,
    io::{self, IsTerminal as _},
    time::Duration,
};

use clap::Args;
use tokio::time;

use super::{
    changes::write_change_json,
    decode::DecodeFlags,
    history::QUIET,
    moment::{Since, stored_revision_at},
    pages::Pages,
    stamps::{Stamp, Stamps, kv_path},
    target::Target,
    targets::{MatchFlag, Targets, no_match},
    text::shown,
};
use crate::{
    base::{
        input::format_time,
        proto::{
            etcdserverpb::{RangeRequest, WatchProgressRequest, watch_request::RequestUnion},
            mvccpb::KeyValue,
        },
        task,
    },
    cli::{
        backup::source::{self, SourceFlags},
        client::{Change, Client, ClientError, ClientFlags, CommandError, WatchConnection, WatchError, watch_request},
        output::{self, write, write_error},
    },
    features::backup::{self, BackupError, Logged},
};

/// Flags of `revgate log`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct LogFlags<const LAZY: bool = true> {
    /// Folder, which ends in a slash, or a key. Without it, the changes of all keys are listed.
    #[arg(value_name = "FOLDER/")]
    name: Option<OsString>,

    /// List only the changes of this duration (1h), after this time (2026-12-25T09:30:00Z), or after this revision.
    #[arg(long, value_name = "WHEN", allow_hyphen_values = true, value_parser = Since::parse)]
    since: Option<Since>,

    #[command(flatten)]
    matching: MatchFlag,

    /// Read the changes from the continuous backup at this URL, instead of the history.
    #[arg(long, value_name = "URL")]
    from: Option<String>,

    #[command(flatten)]
    source: SourceFlags,

    /// Print each change as JSON, with its value.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    decoding: DecodeFlags,

    #[command(flatten)]
    pub(super) client: ClientFlags,
}

pub(super) async fn run(client: Client, flags: &LogFlags) -> Result<(), CommandError> {
    let target = Target::new(flags.name.as_deref().unwrap_or_default());
    let selection = flags.matching.selection(&[flags.name.clone().unwrap_or_default()])?;
    if let Some(url) = flags.from.clone() {
        let flags = flags.clone();
        let listed = task::spawn_blocking(move || list_backup(&url, &target, selection.as_ref(), &flags)).await;
        return listed.unwrap_or_else(|error| Err(CommandError::Failed(error.to_string())));
    }
    flags.source.check_unused().map_err(CommandError::Failed)?;
    let since = match &flags.since {
        Some(Since::Revision(revision)) => Some(*revision),
        Some(Since::Time(time)) => stored_revision_at(&client, time).await?.map(|(revision, _)| revision),
        None => None,
    };
    let current = client.range(&RangeRequest { count_only: true, ..target.request() }).await?;
    let end = current.header.unwrap_or_default().revision;
    if let Some(since) = since.filter(|since| *since > end) {
        return Err(CommandError::Failed(format!("revision {since} does not exist yet: the store is at {end}")));
    }
    if current.count == 0 && !target.is_folder() {
        warn_about_folder(&client, target.name()).await?;
    }
    let mut log = Log {
        client: &client,
        target: &target,
        selection: selection.as_ref(),
        has_changes: false,
        has_matches: false,
        stamps: Stamps::new(&client, kv_path(&target), client.timeout()),
        table: (!flags.json).then(|| Table::new(end)),
        decoding: flags.decoding,
        listed: since.unwrap_or(0),
        end,
    };
    match log.list().await {
        // Only a revision asks for an exact start. Otherwise, the stored part of the history is still useful.
        Err(CommandError::Watch(WatchError::Compacted(oldest))) if log.listed == 0 => {
            if flags.since.is_some() {
                write_error(&format!("warning: the changes before revision {oldest} are compacted\n"))?;
            }
            log.listed = oldest - 1;
            log.list().await
        }
        // The state before a jump is also the state at its end.
        Err(CommandError::Watch(WatchError::Skipped { from, to })) if from == log.listed => {
            log.listed = to;
            log.list().await
        }
        listed => listed,
    }?;
    if current.count == 0 && !log.has_changes && target.name().ends_with(b"/") {
        let name = shown(target.name());
        return Err(CommandError::No(format!("{name} has no keys, and no changes in this part of the history")));
    }
    match &selection {
        Some(selection) if !log.has_matches => check_match(&client, &target, selection).await,
        _ => Ok(()),
    }
}

/// Fails if no current key matches, because an empty list would read as "no changes".
async fn check_match(client: &Client, folder: &Target, selection: &Targets) -> Result<(), CommandError> {
    let mut pages = Pages::new(client, folder, 0, true);
    while let Some(page) = pages.next().await? {
        if page.iter().any(|entry| selection.admits(&entry.key)) {
            return Ok(());
        }
    }
    Err(no_match(folder))
}

fn list_backup(url: &str, target: &Target, matching: Option<&Targets>, flags: &LogFlags) -> Result<(), CommandError> {
    const PRINT: &str = "print";
    let failed = |error| match error {
        BackupError::Io { action: PRINT, source, .. } => source.into(),
        error => CommandError::Failed(error.to_string()),
    };
    let reader = flags.source.open(url).map_err(CommandError::Failed)?;
    let since = match &flags.since {
        Some(Since::Time(time)) => source::target(&reader, None, Some(time)).map_err(CommandError::Failed)?,
        Some(Since::Revision(revision)) => backup::Target::Revision(*revision),
        None => backup::Target::Revision(1),
    };
    let selection = reader.select(flags.source.timeline, backup::Target::Newest).map_err(failed)?;
    let (catalog, mut has_begun) = (&selection.catalog, flags.since.is_some());
    let mut table = Table::new(catalog.end.revision);
    // The record of a revision bump has no key.
    let is_listed = |key: &[u8]| !key.is_empty() && target.contains(key) && matching.is_none_or(|it| it.admits(key));
    let mut print = |item: Logged| match (item, std::mem::replace(&mut has_begun, true)) {
        (Logged::Missing(..), false) => Ok(()),
        (Logged::Missing(first, last), true) => {
            write_error(&format!("warning: the timeline lacks revisions {first} to {last}\n"))
        }
        (Logged::Changes(record), _) => {
            let stamp = Stamp::of_record(&record);
            record.pairs.into_iter().filter(|kv| is_listed(&kv.key)).try_for_each(|kv| {
                let change =
                    Change { is_deletion: kv.version == 0, entry: KeyValue { mod_revision: record.revision, ..kv } };
                match flags.json {
                    true => write_change_json(&change, &stamp, flags.decoding.values()),
                    false => table.print(&[(&change, stamp.clone())], flags.decoding),
                }
            })
        }
    };
    let mut visit = |item| print(item).map_err(|source| BackupError::Io { action: PRINT, path: "-".into(), source });
    reader.log(&selection, since, &mut visit).map_err(failed)?;
    let whole = catalog.whole_until(reader.now()).map(|millis| format!(", and is whole until {}", format_time(millis)));
    Ok(write_error(&format!(
        "timeline {} ends at revision {}{}\n",
        catalog.timeline,
        catalog.end.revision,
        whole.unwrap_or_default()
    ))?)
}

/// Warns if a missing key has the name of a folder, because an empty list would read as "no changes".
async fn warn_about_folder(client: &Client, key: &[u8]) -> io::Result<()> {
    let request = RangeRequest { count_only: true, ..Target::folder(key).request() };
    if client.range(&request).await.is_ok_and(|folder| folder.count > 0) {
        let advice = client.adviser.advice("run: ", "log", &[Target::folder(key).name()]);
        let advice = advice.unwrap_or_else(|| "add a slash".into());
        write_error(&format!("warning: {} names a key. For the folder, {advice}\n", shown(key)))?;
    }
    Ok(())
}

struct Log<'a> {
    client: &'a Client,
    target: &'a Target,
    selection: Option<&'a Targets>,
    /// True if the target has changed, whatever the patterns select.
    has_changes: bool,
    /// True if a change was listed.
    has_matches: bool,
    stamps: Stamps<'a>,
    /// `None` if the output is JSON.
    table: Option<Table>,
    decoding: DecodeFlags,
    /// Revision up to which the changes are printed or omitted.
    listed: i64,
    /// Revision of the store when the command began.
    end: i64,
}

impl Log<'_> {
    async fn list(&mut self) -> Result<(), CommandError> {
        let create = watch_request(self.target.range(), self.listed + 1);
        let requests = [create, RequestUnion::ProgressRequest(WatchProgressRequest {})];
        let mut stream = WatchConnection::open(self.client, &requests).await?;
        let mut waited = Duration::ZERO;
        while self.listed < self.end {
            let Ok(response) = time::timeout(QUIET, stream.next()).await else {
                waited += QUIET;
                if self.is_complete_without_progress().await? {
                    break;
                } else if waited >= self.client.timeout() {
                    return Err(self.client.timed_out(self.client.timeout()).into());
                }
                continue;
            };
            waited = Duration::ZERO;
            let ended = || ClientError::Canceled("the stream ended before the log was complete: try again".into());
            let response = response?.ok_or_else(ended)?;
            if !response.created {
                let changes = Vec::from_iter(response.events.into_iter().map(Change::from));
                let progress = response.header.unwrap_or_default().revision;
                self.listed = changes.last().map_or(progress, |last| last.entry.mod_revision);
                self.print(&changes).await?;
            }
        }
        Ok(())
    }

    /// Returns true if the member is etcd, which does not report the end of old changes, and the listed changes lead
    /// to the final keys.
    async fn is_complete_without_progress(&self) -> Result<bool, ClientError> {
        let (status, _) = self.client.get(&format!("{}&values=false", kv_path(self.target))).await?;
        if status != 404 {
            return Ok(false);
        }
        let keys = |revision| RangeRequest { revision, keys_only: true, limit: 1, ..self.target.request() };
        let later = self.client.range(&RangeRequest { min_mod_revision: self.listed + 1, ..keys(self.end) }).await?;
        match self.client.range(&keys(self.listed.max(1))).await {
            Ok(listed) => Ok(later.kvs.is_empty() && later.count == listed.count),
            // The list begins at the oldest revision, and has no changes so far.
            Err(error) if error.is_compacted() => Ok(later.kvs.is_empty()),
            Err(error) => Err(error),
        }
    }

    async fn print(&mut self, changes: &[Change]) -> io::Result<()> {
        let mut stamped = Vec::new();
        for change in changes.iter().filter(|change| change.entry.mod_revision <= self.end) {
            self.has_changes = true;
            if self.selection.is_none_or(|selection| selection.admits(&change.entry.key)) {
                self.has_matches = true;
                stamped.push((change, self.stamps.of(change.entry.mod_revision).await));
            }
        }
        let decoding = self.decoding;
        match &mut self.table {
            Some(table) => table.print(&stamped, decoding),
            None => stamped.iter().try_for_each(|(change, stamp)| write_change_json(change, stamp, decoding.values())),
        }
    }
}

/// A table that is printed in parts. A later part can widen a column.
struct Table {
    /// Width of each column, and true for a right-aligned one.
    layout: [(usize, bool); 5],
    needs_heading: bool,
}

impl Table {
    fn new(last_revision: i64) -> Table {
        let mut layout = [(0, false); 5];
        layout[0] = (last_revision.to_string().len(), true);
        Table { layout, needs_heading: io::stdout().is_terminal() }
    }

    fn print(&mut self, changes: &[(&Change, Stamp)], decoding: DecodeFlags) -> io::Result<()> {
        let mut rows = Vec::new();
        if !changes.is_empty() && std::mem::take(&mut self.needs_heading) {
            rows.push(["REVISION", "TIME", "USER", "CHANGE", "KEY"].map(str::to_owned));
        }
        rows.extend(changes.iter().map(|(change, stamp)| {
            let [time, user] = stamp.cells();
            let revision = change.entry.mod_revision.to_string();
            output::fields([revision, time, user, change.command().to_owned(), shown(&change.entry.key)])
        }));
        // The last column is not padded.
        for (column, (width, _)) in self.layout[..4].iter_mut().enumerate() {
            *width = output::width(&rows, column).max(*width);
        }
        let mut text = String::new();
        let headings = rows.len() - changes.len();
        for (position, row) in rows.iter().enumerate() {
            text += &output::aligned(row, &self.layout);
            let object = position.checked_sub(headings).and_then(|position| decoding.read(&changes[position].0.entry));
            text +=
                &object.map_or("\n".to_owned(), |object| format!("{}\n{}", object.author(None), object.since(None)));
        }
        write(text.as_bytes())
    }
}
