//! `revgate history`: lists the versions of a key that are still stored.

use std::{
    ffi::OsString,
    io::{self, IsTerminal as _},
    str,
    time::Duration,
};

use bytes::Bytes;
use clap::Args;
use tokio::time;

use super::{
    changes::{write_change, write_change_json, write_change_without_value, write_decoded_change},
    decode::{DecodeFlags, hint},
    missing::missing,
    stamps::{Stamp, Stamps, kv_path},
    target::{Target, single_key},
    text::changed_lines,
};
use crate::{
    base::proto::etcdserverpb::{RangeRequest, WatchProgressRequest, watch_request::RequestUnion},
    cli::{
        client::{
            Change, Client, ClientError, ClientFlags, CommandError, WatchConnection, WatchError, despite_overload,
            watch_request,
        },
        output::{self, write},
    },
};

/// Time without a message after which the history of a deleted key counts as complete. Needed because etcd does not
/// answer every progress request.
pub(super) const QUIET: Duration = Duration::from_secs(2);

/// Flags of `revgate history`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct HistoryFlags<const LAZY: bool = true> {
    /// Key.
    #[arg(value_name = "KEY")]
    name: OsString,

    /// Begin each version with its time and author. On a terminal, this is the default if the member has times.
    #[arg(short, long, conflicts_with = "json")]
    long: bool,

    /// Print each version as JSON.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    decoding: DecodeFlags,

    #[command(flatten)]
    pub(super) client: ClientFlags,
}

pub(super) async fn run(client: Client, flags: &HistoryFlags) -> Result<(), CommandError> {
    let key = single_key(&flags.name)?;
    let history = history(&client, &key).await?;
    if history.is_empty() {
        return Err(missing(&client, &key).await);
    }
    let mut stamps = vec![Stamp::default(); history.len()];
    if flags.json || flags.long || flags.decoding.decode || io::stdout().is_terminal() {
        let target = Target::of(&key);
        let mut source = Stamps::new(&client, kv_path(&target), client.timeout());
        for (stamp, change) in stamps.iter_mut().zip(&history) {
            *stamp = source.of_version(change.entry.mod_revision).await;
        }
    }
    let is_long = flags.long || stamps.iter().any(|stamp| stamp.time.is_some());
    let cells = Vec::from_iter(stamps.iter().map(|stamp| output::fields(stamp.cells())));
    let layout = [0, 1].map(|column| (output::width(&cells, column), false));
    let mut previous: &[u8] = b"";
    let mut previous_object = None;
    for ((change, stamp), cells) in history.iter().zip(&stamps).zip(&cells) {
        let begin = if is_long { output::aligned(cells, &layout) + "  " } else { String::new() };
        if flags.json {
            write_change_json(change, stamp, flags.decoding.values())?;
            continue;
        }
        let object = flags.decoding.read(&change.entry);
        match &object {
            Some(object) => write_decoded_change(&begin, change, previous_object.as_ref(), object),
            None => write_version(&begin, change, previous),
        }?;
        // The bytes of a decoded version must not appear in the next difference: they may contain a Secret.
        previous = if object.is_some() { &[][..] } else { &change.entry.value[..] };
        previous_object = object;
    }
    if !flags.json {
        hint(previous)?;
    }
    Ok(())
}

/// Writes a version. A value with several lines is shown by its differences from the previous version.
fn write_version(begin: &str, change: &Change, previous: &[u8]) -> io::Result<()> {
    let texts = str::from_utf8(previous).ok().zip(str::from_utf8(&change.entry.value).ok());
    match texts {
        Some((old, new)) if new.lines().count() > 1 => {
            write_change_without_value(begin, change)?;
            write(changed_lines(old, new).as_bytes())
        }
        _ => write_change(begin, change),
    }
}

/// Returns the stored changes of a key, oldest first.
async fn history(client: &Client, key: &Bytes) -> Result<Vec<Change>, CommandError> {
    let at = |revision| RangeRequest { key: key.clone(), revision, ..Default::default() };
    let current = client.range(&at(0)).await?;
    let last_revision = current.kvs.first().map(|entry| entry.mod_revision);
    match changes_since(client, key, 1, last_revision).await {
        Err(WatchError::Compacted(oldest)) => {
            // A compaction keeps the version that was current at its revision.
            let kept = client.range(&at(oldest)).await?;
            let kept = kept.kvs.into_iter().filter(|entry| entry.mod_revision < oldest);
            let mut history: Vec<Change> = kept.map(|entry| Change { is_deletion: false, entry }).collect();
            if history.last().map(|change| change.entry.mod_revision) != last_revision || last_revision.is_none() {
                history.extend(changes_since(client, key, oldest, last_revision).await?);
            }
            Ok(history)
        }
        changes => Ok(changes?),
    }
}

/// Returns the changes of a key from `start_revision` to `last_revision`. If the key does not exist, `last_revision` is
/// `None`, which means the current revision.
async fn changes_since(
    client: &Client,
    key: &Bytes,
    start_revision: i64,
    last_revision: Option<i64>,
) -> Result<Vec<Change>, WatchError> {
    let create = watch_request((key.clone(), Bytes::new()), start_revision);
    let requests = [create, RequestUnion::ProgressRequest(WatchProgressRequest {})];
    let opened = time::timeout(
        client.timeout(),
        despite_overload(client, async || WatchConnection::open(client, &requests).await),
    );
    let mut stream = opened.await.map_err(|_| client.timed_out(client.timeout()))??;
    let mut changes: Vec<Change> = Vec::new();
    let limit = if last_revision.is_some() { client.timeout() } else { QUIET };
    loop {
        let response = match (time::timeout(limit, stream.next()).await, last_revision) {
            (Ok(response), _) => response?,
            // etcd answers a progress request only if the watch has already caught up.
            (Err(_), None) => return Ok(changes),
            (Err(_), Some(_)) => return Err(client.timed_out(limit).into()),
        };
        let Some(response) = response else {
            return Err(
                ClientError::Canceled("the stream ended before the history was complete: try again".into()).into()
            );
        };
        let is_progress = !response.created && response.events.is_empty();
        changes.extend(response.events.into_iter().map(Change::from));
        let is_complete = match last_revision {
            Some(last) => changes.last().is_some_and(|change| change.entry.mod_revision >= last),
            None => is_progress,
        };
        if is_complete {
            return Ok(changes);
        }
    }
}
