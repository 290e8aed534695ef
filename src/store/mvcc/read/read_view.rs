//! Keys and values as of one revision.

use std::{ops::ControlFlow, sync::Arc};

use super::{open_reads::ReadKind, values::Location};
use crate::{
    base::proto::mvccpb,
    store::mvcc::{
        KeyRange, KeyValueRef, MvccError,
        index::{Direction, KeyState, ResumeKey},
        shared::{Revisions, Shared},
    },
};

/// Maximum number of keys that a scan checks while it holds the lock. Small in tests, so that the model tests reach it.
pub(super) const LOCKED_SCAN_KEYS_MAX: usize = if cfg!(test) { 3 } else { 4_096 };
/// Maximum number of values read from one view of the file. Small in tests, so that the model tests reach it.
pub(in crate::store::mvcc) const VIEW_VALUES_MAX: usize = if cfg!(test) { 4 } else { 1_000 };

/// The store as of one revision. The revision stays readable, because it is registered as a read in progress, or
/// because the reader is the apply loop, which cannot request a compaction in the meantime.
#[derive(Clone, Debug)]
pub(in crate::store::mvcc) struct ReadView {
    pub(in crate::store::mvcc) shared: Arc<Shared>,
    pub(in crate::store::mvcc) revision: i64,
}

/// The stored versions of a key.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct KeyHistory {
    /// Revision of the store when the history was read.
    pub(crate) revision: i64,
    /// Revision of the last compaction, or -1 if there was none. It may have deleted older versions.
    pub(crate) compact_revision: i64,
    /// Versions, newest first: the revision, and the pair or `None` after a deletion.
    pub(crate) versions: Vec<(i64, Option<mvccpb::KeyValue>)>,
    /// True if there are older versions that were not read.
    pub(crate) more: bool,
}

/// Reads up to `versions_max` versions of a key that are older than the revision `before`, newest first. Each version
/// contains a copy of the key. Stops when the values, or the copies of the key, have `bytes_max` bytes.
pub(in crate::store::mvcc) fn history(
    shared: &Arc<Shared>,
    key: &[u8],
    before: i64,
    versions_max: usize,
    bytes_max: usize,
) -> Result<KeyHistory, MvccError> {
    let versions_max = versions_max.min(1 + bytes_max / key.len().max(1));
    let revisions = shared.revisions.read();
    let (revision, compact_revision) = (revisions.current, revisions.compacted);
    // The index may still contain compacted versions. Of the versions up to the compact revision, only the newest is
    // readable.
    let all = revisions.index.states(key);
    let (older, newer) = all.split_at(all.partition_point(|state| state.revision().main < before));
    let mut is_readable = newer.first().is_none_or(|state| state.revision().main > compact_revision);
    let newest_first = older.iter().rev();
    let readable =
        newest_first.take_while(|state| std::mem::replace(&mut is_readable, state.revision().main > compact_revision));
    let mut states: Vec<KeyState> = readable.take(versions_max.saturating_add(1)).copied().collect();
    let is_cut = states.len() > versions_max;
    states.truncate(versions_max);
    // A compaction deletes no version that a read at this revision or above can see.
    let oldest = states.last().map_or(revision, |state| state.revision().main).max(compact_revision);
    let _guard = shared.reads.register(ReadKind::Range, oldest);
    drop(revisions);
    let view = ReadView { shared: Arc::clone(shared), revision: oldest };
    let puts: Vec<KeyState> = states.iter().filter(|state| !state.is_tombstone()).copied().collect();
    let (mut pairs, mut bytes) = (Vec::new(), 0);
    view.visit_values(&puts, &mut |kv| {
        bytes += kv.value.len();
        pairs.push(kv.to_owned());
        if bytes < bytes_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    let mut pairs = pairs.into_iter();
    let versions = states.iter().map_while(|state| {
        let pair = if state.is_tombstone() { None } else { Some(pairs.next()?) };
        Some((state.revision().main, pair))
    });
    let versions: Vec<_> = versions.collect();
    Ok(KeyHistory { revision, compact_revision, more: is_cut || versions.len() < states.len(), versions })
}

impl ReadView {
    /// Visits the keys of a range after the key `after`, until `visit` breaks or the maximum number of keys was
    /// checked. Returns the key after which the next scan continues, or `None` at the end.
    pub(in crate::store::mvcc) fn scan(
        &self,
        revisions: &Revisions,
        range: &KeyRange,
        direction: Direction,
        after: ResumeKey,
        visit: &mut dyn FnMut(&[u8], KeyState) -> ControlFlow<()>,
    ) -> Result<ResumeKey, MvccError> {
        let revision = revisions.still_readable(self.revision)?;
        Ok(revisions.index.scan(range, direction, after.as_deref(), revision, LOCKED_SCAN_KEYS_MAX, visit))
    }

    /// Like [`ReadView::scan`], for ascending ranges that share the maximum number of keys.
    pub(in crate::store::mvcc) fn scan_ranges(
        &self,
        revisions: &Revisions,
        mut ranges: impl Iterator<Item = KeyRange>,
        visit: &mut dyn FnMut(&[u8], KeyState) -> ControlFlow<()>,
    ) -> Result<ResumeKey, MvccError> {
        let (revision, mut budget) = (revisions.still_readable(self.revision)?, LOCKED_SCAN_KEYS_MAX);
        let index = &revisions.index;
        Ok(ranges.find_map(|range| index.scan_within(&range, Direction::Ascending, None, revision, &mut budget, visit)))
    }

    /// Returns the number of keys in a range. Parts of the index without changes since the revision are counted by
    /// their totals.
    pub(in crate::store::mvcc) fn count(&self, range: &KeyRange) -> Result<i64, MvccError> {
        let (mut total, mut after) = (0, None::<Box<[u8]>>);
        loop {
            let revisions = self.shared.revisions.read();
            let revision = revisions.still_readable(self.revision)?;
            let (counted, next) = revisions.index.count(range, after.as_deref(), revision, LOCKED_SCAN_KEYS_MAX);
            total += counted;
            if next.is_none() {
                return Ok(total);
            }
            after = next;
        }
    }

    /// Visits the pairs of keys in the order given, until `visit` breaks. Returns the number of pairs visited.
    pub(in crate::store::mvcc) fn visit_values(
        &self,
        states: &[KeyState],
        visit: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<usize, MvccError> {
        let mut visited = 0;
        for part in states.chunks(VIEW_VALUES_MAX) {
            let (tx, locations) = self.shared.view(|revisions| {
                revisions.still_readable(self.revision)?;
                Ok(part.iter().map(|state| revisions.locate(*state)).collect::<Vec<Location>>())
            })?;
            let mut flow = ControlFlow::Continue(());
            visited += self.shared.visit(&tx, &locations, &mut |kv| {
                flow = visit(kv);
                flow
            })?;
            if flow.is_break() {
                break;
            }
        }
        Ok(visited)
    }
}
