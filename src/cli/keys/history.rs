//! `revgate history`: lists the versions of a key that are still stored.

use std::{ffi::OsString, io, process::ExitCode, str, time::Duration};

use clap::Args;
use serde_json::json;
use tokio::time;

use super::{
    changes::{write_change, write_change_json, write_change_without_value},
    missing::missing,
    target::single_key,
    text::write,
};
use crate::cli::client::{
    self, Change, ChangeKind, Client, ClientFlags, CommandError, RangeResponse, WatchError, WatchStream, base64,
    despite_overload, watch_request,
};

/// Time without a message after which the history of a deleted key counts as complete. Needed because etcd does not
/// answer every progress request.
const QUIET: Duration = Duration::from_secs(2);

/// Flags of `revgate history`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct HistoryFlags {
    /// Key.
    #[arg(value_name = "KEY")]
    name: OsString,

    /// Print each version as JSON.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    client: ClientFlags,
}

pub(super) fn run(flags: &HistoryFlags) -> ExitCode {
    client::run(&flags.client, async |client| {
        let key = single_key(&flags.name)?;
        let history = history(&client, &key).await?;
        if history.is_empty() {
            return Err(missing(&client, &key).await);
        }
        let mut previous: &[u8] = b"";
        for change in &history {
            if flags.json { write_change_json(change) } else { write_version(change, previous) }?;
            previous = &change.entry.value;
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// Writes a version. A value with several lines is shown by its differences from the previous version.
fn write_version(change: &Change, previous: &[u8]) -> io::Result<()> {
    let texts = str::from_utf8(previous).ok().zip(str::from_utf8(&change.entry.value).ok());
    match texts {
        Some((old, new)) if new.lines().count() > 1 => {
            write_change_without_value(change)?;
            write(changed_lines(old, new).as_bytes())
        }
        _ => write_change("", change),
    }
}

/// Returns the lines between the common beginning and the common end of two texts: first the old ones, then the new
/// ones.
fn changed_lines<'a>(old: &'a str, new: &'a str) -> String {
    // Unlike `str::lines`, this keeps carriage returns.
    let lines = |text: &'a str| text.split_terminator('\n').collect();
    let (mut old, mut new): (Vec<&str>, Vec<&str>) = (lines(old), lines(new));
    while !old.is_empty() && old.last() == new.last() {
        old.pop();
        new.pop();
    }
    let common = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
    let removed = old[common..].iter().map(|line| format!("-{line}\n"));
    removed.chain(new[common..].iter().map(|line| format!("+{line}\n"))).collect()
}

/// Returns the stored changes of a key, oldest first.
async fn history(client: &Client, key: &[u8]) -> Result<Vec<Change>, CommandError> {
    let current: RangeResponse = client.call("/v3/kv/range", &json!({ "key": base64(key) })).await?;
    let last_revision = current.kvs.first().map(|entry| entry.mod_revision);
    match changes_since(client, key, 1, last_revision).await {
        Err(WatchError::Compacted(oldest)) => {
            // A compaction keeps the version that was current at its revision.
            let request = json!({ "key": base64(key), "revision": oldest.to_string() });
            let kept: RangeResponse = client.call("/v3/kv/range", &request).await?;
            let kept = kept.kvs.into_iter().filter(|entry| entry.mod_revision < oldest);
            let mut history: Vec<Change> = kept.map(|entry| Change { kind: ChangeKind::Put, entry }).collect();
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
    key: &[u8],
    start_revision: i64,
    last_revision: Option<i64>,
) -> Result<Vec<Change>, WatchError> {
    let requests = [watch_request(key, b"", start_revision), json!({ "progress_request": {} })];
    let opened =
        time::timeout(client.timeout(), despite_overload(client, async || WatchStream::open(client, &requests).await));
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
            return Err(WatchError::Canceled("the stream ended before the history was complete: try again".into()));
        };
        let is_progress = !response.created && response.events.is_empty();
        changes.extend(response.events);
        let is_complete = match last_revision {
            Some(last) => changes.last().is_some_and(|change| change.entry.mod_revision >= last),
            None => is_progress,
        };
        if is_complete {
            return Ok(changes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::changed_lines;

    #[test]
    fn shows_only_lines_that_differ() {
        assert_eq!(changed_lines("", "a\nb\n"), "+a\n+b\n");
        assert_eq!(changed_lines("a\nb\nc\n", "a\nB\nc\n"), "-b\n+B\n");
        assert_eq!(changed_lines("a\na\n", "a\na\na\n"), "+a\n");
        assert_eq!(changed_lines("a\nb\n", "a\nb\n"), "");
        assert_eq!(changed_lines("a\nb\n", "a\r\nb\n"), "-a\n+a\r\n");
    }
}
