//! Selects a past state of the store, by its revision or by a time.
//!
//! The member parses times, so a relative time does not depend on the clock of the client.

use std::time::Duration;

use clap::Args;
use serde::Deserialize;
use tokio::time;

use super::{target::Target, text::shown};
use crate::{
    base::{
        clock::{Clock as _, DOUBT_MILLIS_MAX, SystemClock},
        error::ApiError,
        input::{format_time, parse_time},
    },
    cli::{
        client::{Client, ClientError, CommandError, WatchConnection, WatchError, query_value, watch_request},
        output::{terminal, write_error},
    },
    store::mvcc::Doubt,
};

/// Maximum time to find the oldest revision for an error message.
const OLDEST_REVISION_WAIT: Duration = Duration::from_secs(5);

/// Options that select a past state.
#[derive(Args, Clone, Debug)]
pub(super) struct Moment<const LAZY: bool = true> {
    /// Use the state of the store at this revision.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    pub(super) revision: Option<i64>,

    /// Use the state of the store at this time, such as 2026-12-25T09:30:00Z, or -10m for ten minutes ago.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = time_text, conflicts_with = "revision")]
    pub(super) at: Option<String>,
}

impl Moment {
    /// Returns the selected revision, or 0 for the current state.
    pub(super) async fn revision(&self, client: &Client) -> Result<i64, CommandError> {
        Ok(self.revision_and_time(client).await?.0)
    }

    /// Like [`Moment::revision`]. If a time selects the revision, also returns the time at which it was written.
    pub(super) async fn revision_and_time(&self, client: &Client) -> Result<(i64, Option<String>), CommandError> {
        match &self.at {
            Some(time) => state_at(client, time).await,
            None => Ok((self.revision.unwrap_or(0), None)),
        }
    }
}

/// The point after which changes are listed.
#[derive(Clone, Debug)]
pub(super) enum Since {
    Revision(i64),
    Time(String),
}

impl Since {
    /// Parses a revision, a time, or a duration before now. A number without a unit is a revision.
    pub(super) fn parse(text: &str) -> Result<Since, String> {
        let text = time_text(text)?;
        if text.trim_start_matches(['+', '-']).bytes().all(|byte| byte.is_ascii_digit()) {
            let revision = text.parse().ok().filter(|revision| *revision >= 1);
            return revision.map(Since::Revision).ok_or_else(|| "expected a revision of at least 1, or a time".into());
        }
        let ago = format!("-{text}");
        Ok(Since::Time(if parse_time(&ago, Duration::ZERO).is_ok() { ago } else { text }))
    }

    pub(super) async fn revision(&self, client: &Client) -> Result<i64, CommandError> {
        match self {
            Since::Revision(revision) => Ok(*revision),
            Since::Time(time) => revision_at(client, time).await,
        }
    }
}

/// Accepts the text of a time. It may begin with a hyphen, so clap would take the next option for a missing value.
pub(super) fn time_text(text: &str) -> Result<String, String> {
    if text.trim().is_empty() || text.starts_with("--") {
        return Err("expected a time such as 2026-12-25T09:30:00Z or -10m".into());
    }
    Ok(text.trim().to_owned())
}

/// Returns the revision that the store had at a time.
pub(super) async fn revision_at(client: &Client, time: &str) -> Result<i64, CommandError> {
    Ok(state_at(client, time).await?.0)
}

async fn state_at(client: &Client, time: &str) -> Result<(i64, Option<String>), CommandError> {
    let state = || format!("the state at {}", terminal::line(time));
    stored_revision_at(client, time).await?.ok_or_else(|| compacted(&state(), None))
}

/// Returns the revision at a time and its own time, or `None` if the history of that time is compacted.
pub(super) async fn stored_revision_at(
    client: &Client,
    time: &str,
) -> Result<Option<(i64, Option<String>)>, CommandError> {
    #[derive(Deserialize)]
    struct Found {
        revision: i64,
        time: Option<String>,
        #[serde(default)]
        precision_seconds: u64,
        clock_jump: Option<[String; 2]>,
    }
    let failed = |reason: &str| {
        CommandError::Failed(terminal::line(&format!("failed to find the revision at {time}: {reason}")))
    };
    let stale = if client.has_stale_reads() { "&stale" } else { "" };
    match client.get_json(&format!("/revision?at={}{stale}", query_value(time.as_bytes()))).await {
        Ok(Found { revision, time: written, precision_seconds: secs, clock_jump }) => {
            let millis = |text: &str| parse_time(text, Duration::ZERO).map_or(0, |time| time.as_millis() as u64);
            let jump = clock_jump.map(|times| times.map(|text| millis(&text)));
            let now = SystemClock::new().unix_time().as_millis() as u64;
            // To the member, a jump to a wrong time looks like a suspend. A relative time counts from its own clock.
            if let Some([_, to]) =
                jump.filter(|[_, to]| *to > now + DOUBT_MILLIS_MAX && (1..=now).contains(&millis(time)))
            {
                let [to, now] = [to, now].map(format_time);
                return Err(failed(&format!(
                    "the clock of the member has jumped to {to}, but this machine shows {now}: use a revision from \
                     {revision} on"
                )));
            }
            // As `Output`, a closed pipe would end a revert with success.
            Doubt { secs, jump }.warnings().for_each(|warning| drop(write_error(&format!("warning: {warning}\n"))));
            // In a request, revision 0 would select the current state.
            Ok(Some((revision.max(1), written)))
        }
        Err(ClientError::Refused { status: 410, .. }) => Ok(None),
        Err(ClientError::Refused { status: 404, .. }) => Err(failed(
            "the member does not provide times, because it is etcd, an older revgate, or runs with \
             --plain-http=false. Use a revision instead: revgate log lists them",
        )),
        Err(ClientError::Refused { status: 400, message }) => Err(failed(&message)),
        Err(error) => Err(error.into()),
    }
}

/// Explains why a read at a revision has failed. Revision 0 is the current one.
pub(super) async fn read_error(client: &Client, target: &Target, revision: i64, error: ClientError) -> CommandError {
    if error.is(&ApiError::FutureRevision) {
        let log = client.adviser.command("log");
        CommandError::Failed(format!("revision {revision} does not exist yet. To list the revisions, use {log}"))
    } else if let ClientError::Refused { status, message } = &error
        && error.is(&ApiError::PermissionDenied)
    {
        let name = if target.name().is_empty() { "all keys".to_owned() } else { shown(target.name()) };
        let message = format!("{message}. The command needs the permission to read {name}");
        ClientError::Refused { status: *status, message }.into()
    } else if !error.is_compacted() {
        error.into()
    } else if revision == 0 {
        CommandError::Failed("the history was compacted while the keys were read: run the command again".into())
    } else {
        let state = format!("revision {revision}");
        match time::timeout(OLDEST_REVISION_WAIT, watch_refusal(client, target, revision)).await {
            Ok(Some(skipped @ WatchError::Skipped { .. })) => {
                CommandError::Failed(format!("{state} does not exist: {skipped}"))
            }
            Ok(Some(WatchError::Compacted(oldest))) => compacted(&state, Some(oldest)),
            _ => compacted(&state, None),
        }
    }
}

fn compacted(state: &str, oldest: Option<i64>) -> CommandError {
    let later = oldest.map_or("a later one".to_owned(), |oldest| format!("revision {oldest} or a later one"));
    CommandError::Failed(format!(
        "{state} is no longer stored, because the history was compacted. Use {later}. revgate diff, export and \
         revert can also read a continuous backup, with --from URL. Without one, restore a snapshot into a separate \
         store and copy the keys with revgate export and revgate import"
    ))
}

/// Returns the reason why a watch cannot begin at a revision. In etcd's API, a refused read names none.
async fn watch_refusal(client: &Client, target: &Target, revision: i64) -> Option<WatchError> {
    let mut stream = WatchConnection::open(client, &[watch_request(target.range(), revision)]).await.ok()?;
    loop {
        match stream.next().await {
            Ok(Some(response)) if response.created => {}
            other => return other.err(),
        }
    }
}
