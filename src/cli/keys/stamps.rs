//! Times and authors of changes.
//!
//! etcd's API has no fields for them, so they come from a second watch on `/kv`, without values. If that watch fails,
//! the changes are still printed, without times.

use std::time::Duration;

use serde::Deserialize;
use tokio::time::{self, Instant};

use super::{target::Target, text::shown};
use crate::{
    base::{input::format_time, proto::backup::RevisionRecord},
    cli::client::{Client, ClientError, Lines, query_value},
};

/// Time after a failure in which no times are requested, so that a failing member does not delay every change.
const PAUSE: Duration = Duration::from_secs(10);

/// Time and author of a revision, if the member knows them.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Stamp {
    #[serde(default)]
    revision: i64,
    /// Time in the format of RFC 3339.
    pub(super) time: Option<String>,
    pub(super) user: Option<String>,
}

impl Stamp {
    pub(super) fn of_record(RevisionRecord { revision, millis, user, .. }: &RevisionRecord) -> Stamp {
        Stamp {
            revision: *revision,
            time: (*millis > 0).then(|| format_time(*millis)),
            user: (!user.is_empty()).then(|| user.clone()),
        }
    }

    /// Returns the time and the user for a table, with a dash for an unknown one.
    pub(super) fn cells(&self) -> [String; 2] {
        [&self.time, &self.user].map(|text| text.as_ref().map_or("-".to_owned(), |text| shown(text.as_bytes())))
    }
}

/// Finds the stamps of the changes of a key or a folder, in ascending order of their revisions.
#[derive(Debug)]
pub(super) struct Stamps<'a> {
    client: &'a Client,
    /// Path and query that name the keys on `/kv`.
    path: String,
    /// Maximum time to wait for one stamp.
    timeout: Duration,
    events: Option<Lines>,
    /// Stamp of the last event that was read.
    last: Stamp,
    paused_until: Instant,
    /// False if the member does not serve `/kv`.
    is_supported: bool,
}

impl<'a> Stamps<'a> {
    pub(super) fn new(client: &'a Client, path: String, timeout: Duration) -> Stamps<'a> {
        let (last, paused_until) = (Stamp::default(), Instant::now());
        Stamps { client, path, timeout, events: None, last, paused_until, is_supported: true }
    }

    /// Returns the stamp of a revision that has changed the target.
    pub(super) async fn of(&mut self, revision: i64) -> Stamp {
        if self.last.revision < revision && self.is_supported && self.paused_until <= Instant::now() {
            let read = time::timeout(self.timeout, self.read_to(revision)).await;
            match read.unwrap_or_else(|_| Err(self.client.timed_out(self.timeout))) {
                Ok(()) => {}
                Err(ClientError::Refused { status: 404, .. }) => self.is_supported = false,
                // The revision is compacted.
                Err(ClientError::Refused { status: 410, .. }) => {}
                Err(error) => self.pause(&error),
            }
        }
        if self.last.revision == revision { self.last.clone() } else { Stamp::default() }
    }

    /// Like [`Stamps::of`], for a single key. Also finds the version from before the compact revision, which no watch reports.
    pub(super) async fn of_version(&mut self, revision: i64) -> Stamp {
        #[derive(Deserialize)]
        struct Page {
            history: Vec<Stamp>,
        }
        let stamp = self.of(revision).await;
        if stamp.revision == revision || !self.is_supported || self.paused_until > Instant::now() {
            return stamp;
        }
        let path = format!("{}&history&values=false&limit=1&continue={}", self.path, revision + 1);
        let read = time::timeout(self.timeout, self.client.get_json(&path)).await;
        match read.unwrap_or_else(|_| Err(self.client.timed_out(self.timeout))) {
            Ok(Page { history }) => history.into_iter().find(|found| found.revision == revision).unwrap_or(stamp),
            // Another compaction has removed the version.
            Err(ClientError::Refused { status: 404 | 410, .. }) => stamp,
            Err(error) => {
                self.pause(&error);
                stamp
            }
        }
    }

    fn pause(&mut self, error: &ClientError) {
        tracing::warn!(%error, "failed to read the times of changes");
        (self.events, self.paused_until) = (None, Instant::now() + PAUSE);
    }

    async fn read_to(&mut self, revision: i64) -> Result<(), ClientError> {
        // The member may have restarted since the last change, so a failure of the old watch is not an error.
        if let Some(events) = self.events.take()
            && self.read_from(events, revision).await.is_ok()
        {
            return Ok(());
        }
        let path = format!("{}&watch&values=false&since={}", self.path, revision - 1);
        let events = Lines::of(self.client.open_get(&path).await?);
        self.read_from(events, revision).await
    }

    async fn read_from(&mut self, mut events: Lines, revision: i64) -> Result<(), ClientError> {
        while self.last.revision < revision {
            let ended = || ClientError::InvalidResponse("the watch ended early".into());
            self.last = serde_json::from_slice(&events.next().await?.ok_or_else(ended)?)?;
        }
        self.events = Some(events);
        Ok(())
    }
}

/// Returns the path and the query that name a target on `/kv`.
pub(super) fn kv_path(target: &Target) -> String {
    format!("/kv?{}={}", if target.is_folder() { "prefix" } else { "key" }, query_value(target.name()))
}
