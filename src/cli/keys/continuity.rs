//! Detects changes that a watch has missed during a reconnect or a compaction.
//!
//! A restored store uses revisions a second time, and a compaction can pass a watch that has missed nothing. etcd's API
//! reports neither, so the check compares the number of keys and the last change.

use bytes::Bytes;

use super::targets::Targets;
use crate::{
    base::{
        error::ApiError,
        proto::etcdserverpb::{RangeRequest, RangeResponse},
    },
    cli::client::{Change, Client, ClientError, despite_outage},
};

#[derive(Debug)]
pub(super) struct Continuity<'a> {
    client: &'a Client,
    targets: &'a Targets,
    /// Number of keys after the recorded changes, if it is known.
    count: Option<i64>,
    last: Option<Change>,
}

impl<'a> Continuity<'a> {
    pub(super) fn new(client: &'a Client, targets: &'a Targets, count: Option<i64>) -> Continuity<'a> {
        Continuity { client, targets, count, last: None }
    }

    pub(super) fn record(&mut self, change: &Change) {
        let added = if change.is_deletion { -1 } else { i64::from(change.entry.version == 1) };
        self.count = self.count.map(|count| count + added);
        self.last = Some(change.clone());
    }

    /// Returns false if the store has another history up to `seen`, the revision of the recorded changes.
    pub(super) async fn has_same_past(&mut self, seen: i64) -> Result<bool, ClientError> {
        let count = RangeRequest { revision: seen, count_only: true, ..Default::default() };
        match self.matches(count).await {
            // The watch reports the compaction if it matters.
            Err(error) if error.is_compacted() => Ok(true),
            // A user may ask for changes after a revision that does not exist yet.
            Err(error) if error.is(&ApiError::FutureRevision) => Ok(self.count.is_none() && self.last.is_none()),
            matches => matches,
        }
    }

    /// Returns true if the keys have not changed between the revisions `seen` and `compacted`.
    pub(super) async fn is_unchanged(&mut self, seen: i64, compacted: i64) -> Result<bool, ClientError> {
        let later = RangeRequest {
            revision: compacted,
            min_mod_revision: seen + 1,
            limit: 1,
            keys_only: true,
            ..Default::default()
        };
        Ok(self.count.is_some() && !self.targets.has_patterns() && self.matches(later).await?)
    }

    /// Returns true if a request finds no key, but the known count, and if the last change is in effect at its revision.
    async fn matches(&mut self, request: RangeRequest) -> Result<bool, ClientError> {
        let mut count = 0;
        for target in self.targets.outermost() {
            let (key, range_end) = target.range();
            let found = self.read(&RangeRequest { key, range_end, ..request.clone() }).await?;
            if !found.kvs.is_empty() {
                return Ok(false);
            }
            count += found.count;
        }
        // The count of a range includes the keys that patterns skip.
        if !self.targets.has_patterns() && *self.count.get_or_insert(count) != count {
            return Ok(false);
        }
        let Some(last) = &self.last else { return Ok(true) };
        let key = Bytes::clone(&last.entry.key);
        let stored = self.read(&RangeRequest { key, revision: request.revision, ..Default::default() }).await?;
        Ok(stored.kvs.first() == (!last.is_deletion).then_some(&last.entry))
    }

    async fn read(&self, request: &RangeRequest) -> Result<RangeResponse, ClientError> {
        despite_outage(self.client, async || self.client.range(request).await).await
    }
}
