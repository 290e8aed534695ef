//! Imports each revision of etcd from one watch on all keys.

use std::{collections::VecDeque, mem};

use futures_util::{FutureExt as _, StreamExt as _, stream::BoxStream};
use prost::Message as _;

use super::{
    Failure, Follower, STEP_BYTES,
    source::{Session, SourceError},
};
use crate::{
    member::{read_error, run_blocking},
    memory::IMPORT_BYTES_MAX,
    proto::{
        etcdserverpb::WatchResponse,
        mvccpb::{Event, KeyValue, event::EventType},
        revgatepb::{ImportedChange, ImportedChanges, follow_request::Step},
    },
};

/// The changes of one revision. Never empty.
type Revision = Vec<ImportedChange>;

/// Groups the events of a watch into whole revisions.
struct Revisions {
    responses: BoxStream<'static, Result<WatchResponse, SourceError>>,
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
            // A response without events, such as a notification of progress, does not end a revision.
            let is_whole = !response.fragment && !response.events.is_empty();
            response.events.into_iter().for_each(|event| self.add(event));
            if self.open_bytes > IMPORT_BYTES_MAX {
                return Err(
                    format!("a revision of etcd has more than {} MiB: compact etcd", IMPORT_BYTES_MAX >> 20).into()
                );
            }
            if is_whole {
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
    /// Imports revisions. Returns when etcd no longer has the next one.
    pub(super) async fn import(&self, session: &Session) -> Result<(), Failure> {
        // The watch repeats the last revision of the copy, which shows whether both have the same past.
        let mut last = self.core.figures().revision();
        let responses = session.watch(last).await?;
        let mut revisions =
            Revisions { responses, complete: VecDeque::new(), open: Vec::new(), open_bytes: 0, is_compacted: false };
        let Some(first) = revisions.next().await? else { return Ok(()) };
        let is_repeated = first[0].main == last;
        if !self.has_puts(last, if is_repeated { &first } else { &[] }).await? {
            return Err(self.stop(&format!("revision {last} of etcd differs from that of the copy")).await);
        }
        if !is_repeated {
            revisions.complete.push_front(first);
        }
        loop {
            let (after_revision, mut changes, mut bytes) = (last, Vec::new(), 0);
            let mut next = Some(revisions.next().await?);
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

    /// Returns true if a revision of the copy has the same puts as `changes`.
    async fn has_puts(&self, revision: i64, changes: &[ImportedChange]) -> Result<bool, Failure> {
        let store = self.state()?.store.clone();
        let own = run_blocking((), move || store.changes_since(revision, 1, 0).map_err(read_error)).await?;
        let own = own.iter().filter(|set| set.revision == revision).flat_map(|set| set.changes.iter());
        let is_put = |kv: &&KeyValue| kv.version > 0;
        Ok(own.map(|change| &change.kv).filter(is_put).eq(changes.iter().flat_map(|change| &change.kv).filter(is_put)))
    }
}
