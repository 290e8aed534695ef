//! Imports each revision of etcd from one watch on all keys.

use std::{collections::VecDeque, mem, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream::BoxStream};
use prost::Message as _;
use tokio::time::{Instant, timeout};

use super::{
    Failure, Follower, STEP_BYTES,
    proof::Depth,
    source::{Session, SourceError},
};
use crate::base::{
    memory::IMPORT_BYTES_MAX,
    proto::{
        etcdserverpb::WatchResponse,
        mvccpb::{Event, KeyValue, event::EventType},
        revgatepb::{ImportedChange, ImportedChanges, follow_request::Step},
    },
};

/// Pause between revisions in which a proxy cannot have connected to another etcd.
const UNPROVEN_PAUSE_MAX: Duration = Duration::from_millis(500);
/// Lag up to which a watch catches up within a second, in revisions.
const WATCHED_LAG_MAX: i64 = 10_000;

#[derive(Debug, thiserror::Error)]
#[error("a revision of etcd has more than {} MiB: compact etcd", IMPORT_BYTES_MAX >> 20)]
pub(super) struct RevisionTooLarge;

/// Returns true if a watch would make etcd read more than its whole file. For each 1,000 revisions that etcd sends, it
/// reads all later ones, which have at least 200 bytes in memory.
fn is_snapshot_cheaper(lag: i64, file_bytes: u64) -> bool {
    lag > WATCHED_LAG_MAX && lag.unsigned_abs().saturating_pow(2) / 2_000 * 200 > file_bytes
}

/// The changes of one revision. Never empty.
type Revision = Vec<ImportedChange>;

type Responses = BoxStream<'static, Result<WatchResponse, SourceError>>;

/// A watch that has begun at the revision of etcd.
pub(super) struct EarlyWatch {
    /// The shared connection at that time.
    pub(super) session: Session,
    pub(super) events: Session,
    pub(super) responses: Responses,
}

/// Groups the events of a watch into whole revisions.
struct Revisions {
    responses: Responses,
    complete: VecDeque<Revision>,
    /// The revision that the next fragment may continue, and its size.
    open: Revision,
    open_bytes: usize,
    is_compacted: bool,
}

impl Revisions {
    /// Returns the next revision, or `None` if etcd has compacted it. Cancel safe.
    async fn next(&mut self) -> Result<Option<Revision>, Failure> {
        while self.complete.is_empty() && !self.is_compacted {
            let response = self.responses.next().await.ok_or("etcd has ended the watch")??;
            self.is_compacted = response.compact_revision > 0;
            if response.canceled && !self.is_compacted {
                return Err(format!("etcd has canceled the watch: {}", response.cancel_reason).into());
            }
            response.events.into_iter().for_each(|event| self.add(event));
            if self.open_bytes > IMPORT_BYTES_MAX {
                return Err(RevisionTooLarge.into());
            }
            if !response.fragment && !self.open.is_empty() {
                self.close();
            }
        }
        Ok(self.complete.pop_front())
    }

    fn add(&mut self, event: Event) {
        let is_deletion = event.r#type() == EventType::Delete;
        let kv = event.kv.unwrap_or_default();
        let main = kv.mod_revision;
        if self.open.last().is_some_and(|last| last.main != main) {
            self.close();
        }
        let kv = Some(if is_deletion { KeyValue { key: kv.key, ..KeyValue::default() } } else { kv });
        let change = ImportedChange { main, sub: self.open.len() as u32, kv };
        self.open_bytes += change.encoded_len();
        self.open.push(change);
    }

    fn close(&mut self) {
        self.complete.push_back(mem::take(&mut self.open));
        self.open_bytes = 0;
    }
}

impl Follower<'_> {
    /// Opens the watch for a copy that is about to end, if etcd has no later revision. A compaction right after the copy
    /// then causes no second one.
    pub(super) async fn watch_early(&self, session: &Session, revision: i64) -> Option<EarlyWatch> {
        let open = async {
            let events = self.link.source.connect(session.url()).await.ok()?;
            let is_current = async || events.header().await.ok().filter(|header| header.revision == revision);
            is_current().await?;
            let responses = events.watch(revision + 1).await.ok()?;
            is_current().await?;
            Some(EarlyWatch { session: session.clone(), events, responses })
        };
        timeout(self.link.probe_timeout, open).await.ok()?
    }

    /// Opens the watch, after a long catch-up. Also returns true if it begins in the history of etcd.
    async fn watch(&self, session: &Session, events: &Session) -> Result<(Responses, bool), Failure> {
        let store = self.core.figures();
        let lag = events.header().await?.revision.saturating_sub(store.revision());
        if is_snapshot_cheaper(lag, store.db_size_in_use_bytes())
            && let Err(error) = Box::pin(self.catch_up(session)).await
        {
            tracing::warn!(%error, "failed to catch up from a snapshot of etcd, using a watch");
        }
        Ok((events.watch(store.revision() + 1).await?, lag > 0))
    }

    /// Imports revisions from a connection of their own. Returns when etcd no longer has the next one.
    pub(super) async fn import(
        &self,
        session: &Session,
        events: &Session,
        early: Option<Responses>,
    ) -> Result<(), Failure> {
        let (responses, mut is_behind) = match early {
            Some(responses) => (responses, false),
            None => self.watch(session, events).await?,
        };
        let mut last = self.core.figures().revision();
        let mut revisions =
            Revisions { responses, complete: VecDeque::new(), open: Vec::new(), open_bytes: 0, is_compacted: false };
        loop {
            let (after_revision, mut changes, mut bytes, asked_at) = (last, Vec::new(), 0, Instant::now());
            let mut next = Some(revisions.next().await?);
            if is_behind || asked_at.elapsed() > UNPROVEN_PAUSE_MAX {
                let is_proven = self.prove(session, Depth::Brief).await?;
                // A compaction may have removed deletions from the first revision.
                if mem::take(&mut is_behind) && !is_proven {
                    return Ok(());
                }
            }
            let mut has_gap = false;
            while let Some(revision) = next {
                // Old versions of etcd remove the deletions at the compact revision.
                let Some(revision) = revision.filter(|revision| revision[0].main == last + 1) else {
                    has_gap = true;
                    break;
                };
                last += 1;
                bytes += revision.iter().map(ImportedChange::encoded_len).sum::<usize>();
                changes.extend(revision);
                next = if bytes < STEP_BYTES { revisions.next().now_or_never().transpose()? } else { None };
            }
            if !changes.is_empty() {
                self.propose(Step::Changes(ImportedChanges { after_revision, is_copy: false, changes })).await?;
            }
            if has_gap {
                return Ok(());
            }
        }
    }
}
