//! Finds the stamp of a revision, and the revision at a time.

use super::stamps::{self, Stamp, StampRun};
use crate::{
    base::clock::SourcedTime,
    store::mvcc::{BucketWrite, MvccError, Spans, Store, Window, buckets},
};

/// The state of the store at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RevisionAt {
    /// The newest revision whose time is not later.
    Known(i64),
    /// The state is older than the history.
    Compacted,
    /// A revision without a time may be older or newer. Contains the time of the next revision that has one.
    Unknown(Option<u64>),
    /// A clock was wrong. Contains the first and the last possible revision.
    Uncertain(i64, i64),
}

/// A reader of stamps. It keeps the last record of the file, because revisions are usually read in order.
pub(crate) struct StampReader<'s> {
    store: &'s Store,
    record: Vec<StampRun>,
}

impl Store {
    /// Sets the stamp of the revisions that are written from now on.
    pub(crate) fn set_stamp(&self, stamp: Option<Stamp>) {
        *self.shared().next_stamp.lock() = stamp;
    }

    /// Records the source of the time of the log entry that begins. Only the apply loop may call this method.
    pub(crate) fn record_time_source(&self, time: SourcedTime) {
        if self.shared().revisions.read().stamps.spans.contains(time.source) {
            return;
        }
        let mut revisions = self.shared().revisions.write();
        let (current, newest) = (revisions.current, revisions.stamps.newest);
        revisions.stamps.spans.record(time, current, newest);
        let value = Some(revisions.stamps.spans.encode().into());
        drop(revisions);
        self.stage(vec![BucketWrite { bucket: buckets::META, key: buckets::SPANS.into(), value }]);
    }

    /// Returns true if a log entry with this time would change which times are trusted.
    pub(crate) fn has_outdated_spans(&self, time: SourcedTime) -> bool {
        let revisions = self.shared().revisions.read();
        let (spans, current, newest) = (revisions.stamps.spans.clone(), revisions.current, revisions.stamps.newest);
        drop(revisions);
        !spans.contains(time.source) && spans.is_outdated(time, current, newest)
    }

    pub(crate) fn spans(&self) -> Spans {
        self.shared().revisions.read().stamps.spans.clone()
    }

    pub(crate) fn stamps(&self) -> StampReader<'_> {
        StampReader { store: self, record: Vec::new() }
    }
}

impl StampReader<'_> {
    /// Returns the stamp of a revision in the history. A damaged stamp is reported as a fault, and counts as missing.
    pub(crate) fn of(&mut self, revision: i64) -> Option<Stamp> {
        let run = self.run_from(revision).ok()?.filter(|run| run.first <= revision)?;
        // A run below the compact revision also covers revisions that were not its own.
        (revision >= self.store.compact_revision()).then_some(run.stamp)
    }

    /// Returns the stamp of a stored version of a key, even if that version is older than the compact revision.
    pub(crate) fn of_version(&mut self, key: &[u8], revision: i64) -> Option<Stamp> {
        let run = self.run_from(revision).ok()?.filter(|run| run.first <= revision)?;
        // A compaction may have removed the version since the caller has read it. The index loses it before the file.
        let revisions = self.store.shared().revisions.read();
        let found = revisions.index.states(key).binary_search_by_key(&revision, |state| state.revision().main);
        found.is_ok().then_some(run.stamp)
    }

    /// Returns the first known time in the history, in milliseconds since the Unix epoch.
    pub(crate) fn oldest_millis(&mut self) -> Option<u64> {
        Some(self.run_from(self.store.compact_revision().max(0)).ok()??.stamp.millis)
    }

    /// Returns the state at a time, in milliseconds since the Unix epoch.
    pub(crate) fn revision_at(&mut self, millis: u64) -> Result<RevisionAt, MvccError> {
        // Revision 1 is the empty store, which has no time.
        let (oldest, current) = (self.store.compact_revision().max(2), self.store.revision());
        let spans = self.store.spans();
        let narrow = |Window { after, last, .. }| match self.first_later(millis, oldest.max(after + 1), last) {
            Ok(next) if next > oldest => (next - 1, next - 1),
            Ok(next) => (after, last.min(next - 1)),
            Err(_) => (after, last),
        };
        let Window { after, last, millis_max } = match spans.locate(millis, current, narrow) {
            Ok(Window { last, .. }) | Err((_, last)) if last < self.store.compact_revision() => {
                return Ok(RevisionAt::Compacted);
            }
            Ok(window) => window,
            Err((first, last)) => return Ok(RevisionAt::Uncertain(first, last)),
        };
        let current = current.min(last);
        let next = self.first_later(millis, oldest.max(after + 1), current)?;
        let (later, compacted) = (self.run_from(next)?, self.store.compact_revision());
        let changed = self.store.next_change(next - 1);
        let is_next_later = changed > current || later.as_ref().is_some_and(|run| run.first <= changed);
        // A restore that skips revisions compacts at a revision without a time.
        let is_before_history = next == compacted && later.as_ref().is_some_and(|run| run.first == next + 1);
        Ok(match next - 1 {
            revision if revision < compacted && (is_next_later || is_before_history || next > oldest) => {
                RevisionAt::Compacted
            }
            revision
                if next <= current
                    && later.as_ref().is_some_and(|run| run.first <= current && run.stamp.millis > millis_max) =>
            {
                RevisionAt::Uncertain(revision, current)
            }
            revision if is_next_later => RevisionAt::Known(revision),
            _ => RevisionAt::Unknown(later.map(|run| run.stamp.millis)),
        })
    }

    /// Returns the first revision from `next` on after which no known time up to `last` is early enough.
    fn first_later(&mut self, millis: u64, mut next: i64, last: i64) -> Result<i64, MvccError> {
        let mut end = last + 1;
        while next < end {
            let middle = next + (end - next) / 2;
            match self.run_from(middle)? {
                Some(run) if run.first <= last && run.stamp.millis <= millis => next = run.last.min(last) + 1,
                _ => end = middle,
            }
        }
        Ok(next)
    }

    /// Returns the first run that ends at `revision` or later.
    fn run_from(&mut self, revision: i64) -> Result<Option<StampRun>, MvccError> {
        let find = |runs: &[StampRun]| runs.get(runs.partition_point(|run| run.last < revision)).cloned();
        if let Some(run) = find(&self.record).filter(|run| run.first <= revision) {
            return Ok(Some(run));
        }
        // The memory comes first: a run leaves it only after it is in the file.
        let shared = self.store.shared();
        let recent = shared.revisions.read().stamps.from(revision).cloned();
        if recent.as_ref().is_some_and(|run| run.first <= revision) {
            return Ok(recent);
        }
        self.record = stamps::record_from(&shared.read_file()?, revision).map_err(|error| shared.faults.note(error))?;
        Ok(find(&self.record).into_iter().chain(recent).min_by_key(|run| run.first))
    }
}
