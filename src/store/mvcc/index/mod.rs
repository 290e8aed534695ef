//! The key index: a sorted map from keys to their revisions, without values.
//!
//! Callers read ranges in steps. A step checks a limited number of keys and returns the key after which the next step
//! continues, so that a lock around the index is never held for long.

mod key_index;
mod packed;
#[cfg(test)]
mod tests;
mod tree;
mod walk;

use std::ops::{Bound, ControlFlow};

use key_index::KeyIndex;
use tree::{Compaction, Level, Node, Totals};
use walk::{Bounds, Count};

use super::{KeyRange, Revision};
use crate::store::usage::Usage;

pub(super) use key_index::KeyState;
pub(super) use walk::Direction;

/// Copying or searching this many bytes of a name costs about as much as checking a key.
const NAME_BYTES_PER_KEY: usize = 256;
/// Memory of a key in the index in addition to its own bytes, including the overhead of the allocator.
const KEY_START_BYTES: u64 = 64;
/// Memory of a key with one revision in the finished index, in addition to its own bytes.
const KEY_BYTES: u64 = 60;
/// Memory of each further revision, with the spare capacity of its list.
const REVISION_BYTES: u64 = 56;
/// Memory of a list of revisions, which a key with a single one does not need.
const LIST_BYTES: u64 = 48;
/// Memory of a revision while the store sorts all revisions by key on startup.
pub(super) const REVISION_START_BYTES: u64 = 112;
/// The start copies the key of a pair with at least this size, in bytes, unless the key is longer than the maximum.
pub(super) const LARGE_PAIR_BYTES_MIN: u64 = 1_024;
pub(super) const COPIED_KEY_BYTES_MAX: u64 = 256;
/// Space of a record in the file beside its name and value, in bytes.
pub(super) const RECORD_OVERHEAD_BYTES: u64 = 56;
/// Number of revisions after which a step of [`Index::visit_history`] ends.
const HISTORY_STEP_REVISIONS: usize = 8_192;

/// Returns the most deleted keys that a scan of the newest revision checks, in a range with these numbers of keys. It
/// enters only the leaves that have a live key, and those at the two ends of the range.
pub(crate) fn skipped_keys_max(known: u64, live: u64) -> u64 {
    (known - live).min((live + 2) * tree::NODE_ITEMS_MAX as u64)
}

/// Key after which a scan continues; `None` at its end.
pub(super) type ResumeKey = Option<Box<[u8]>>;

#[derive(Debug, Default)]
pub(super) struct Index {
    root: Node,
    /// Totals of the root. Every write reads them.
    totals: Totals,
}

/// The index of one range of keys. Several threads can build parts at the same time. [`Index::from_parts`] joins them.
pub(super) struct Part(Level);

impl Part {
    /// Builds a part from keys in ascending order, each with all its states, oldest first.
    pub(super) fn from_sorted<'k, S: Iterator<Item = KeyState>>(keys: impl Iterator<Item = (&'k [u8], S)>) -> Part {
        let histories = keys.filter_map(|(key, states)| Some((key, KeyIndex::from_states(states)?)));
        Part(tree::leaves(histories))
    }
}

/// Builds an index from keys that arrive one at a time, in ascending order.
#[derive(Debug, Default)]
pub(super) struct IndexBuilder(tree::Leaves);

impl IndexBuilder {
    /// Adds a key with all its states, oldest first.
    pub(super) fn push(&mut self, key: &[u8], states: &[KeyState]) {
        if let Some(history) = KeyIndex::from_states(states.iter().copied()) {
            self.0.push(key, history);
        }
    }

    pub(super) fn finish(self) -> Index {
        Index::from_parts(std::iter::once(Part(self.0.finish())))
    }
}

fn start_bytes(totals: &Totals) -> u64 {
    let Usage { bytes, history_bytes, .. } = totals.usage();
    let large_pairs = totals.revisions.min((bytes + history_bytes) / LARGE_PAIR_BYTES_MIN);
    let copied_bytes = large_pairs * (totals.key_bytes / totals.keys.max(1)).min(COPIED_KEY_BYTES_MAX);
    copied_bytes
        + totals.keys * KEY_START_BYTES
        + (totals.revisions + totals.live) * REVISION_START_BYTES
        + totals.key_bytes
}

impl Index {
    /// Joins parts into an index. The parts must be in key order and have no common keys.
    pub(super) fn from_parts(parts: impl Iterator<Item = Part>) -> Index {
        let root = tree::build(parts.map(|part| part.0));
        Index { totals: root.totals(), root }
    }

    /// Returns the number of keys in the index, including deleted keys that still have history.
    pub(super) fn len(&self) -> usize {
        self.totals.keys as usize
    }

    /// Returns the number of keys that exist at the newest revision.
    #[cfg(test)]
    pub(super) fn live_len(&self) -> usize {
        self.totals.live as usize
    }

    /// Returns the number of keys that exist at the newest revision, and [`Index::start_bytes`].
    pub(super) fn live_len_and_start_bytes(&self) -> (u64, u64) {
        let totals = self.totals;
        (totals.live, start_bytes(&totals))
    }

    /// Returns the approximate memory of the index, in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        let Totals { keys, revisions, key_bytes, .. } = self.totals;
        let older = revisions - keys;
        // The buffers of names grow in steps, and leave gaps in the heap.
        keys * KEY_BYTES + key_bytes + key_bytes / 8 + older * REVISION_BYTES + older.min(keys) * LIST_BYTES
    }

    /// Returns the approximate memory that the next start needs to build the index, in bytes. Building the index takes
    /// more memory than the finished index. Counts a tombstone for each live key, because deletes are accepted even
    /// when all other writes are refused.
    pub(super) fn start_bytes(&self) -> u64 {
        start_bytes(&self.totals)
    }

    /// Returns an upper bound for the total length of the keys that exist in a range. Takes time proportional to the
    /// height of the tree.
    pub(super) fn live_name_bytes_max(&self, range: &KeyRange) -> u64 {
        if range.is_empty() { 0 } else { walk::live_name_bytes_max(&self.root, range.bounds()) }
    }

    /// Returns the size of all records, as if they filled their pages.
    pub(super) fn record_bytes(&self) -> u64 {
        let totals = self.totals;
        totals.usage().stored_bytes() + totals.revisions * RECORD_OVERHEAD_BYTES
    }

    /// Returns the share of the history in the stored records, and its part of [`Index::start_bytes`].
    pub(super) fn history_size(&self) -> (f64, u64) {
        let totals = self.totals;
        let (usage, records) = (totals.usage(), totals.revisions - totals.live);
        let key_bytes = KEY_START_BYTES + totals.key_bytes / totals.keys.max(1);
        (
            (usage.history_bytes + records * RECORD_OVERHEAD_BYTES) as f64 / self.record_bytes().max(1) as f64,
            records * REVISION_START_BYTES + (totals.keys - totals.live) * key_bytes,
        )
    }

    /// Visits the history of some keys after `after`: the first compaction that removes a record, and its size.
    pub(super) fn visit_history(&self, after: Option<&[u8]>, visit: &mut dyn FnMut(i64, u64)) -> ResumeKey {
        let bounds = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let (mut checked, mut resume) = (0, None);
        let _ = walk::scan(&self.root, bounds, Direction::Ascending, i64::MIN, &mut |key, index| {
            for (position, state) in index.states().iter().enumerate() {
                if state.is_tombstone() {
                    visit(state.revision().main.saturating_add(1), key.len() as u64);
                } else if let Some(next) = index.states().get(position + 1) {
                    visit(next.revision().main, state.bytes());
                }
            }
            checked += index.states().len();
            resume = (checked >= HISTORY_STEP_REVISIONS).then(|| key.into());
            if resume.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        resume
    }

    /// Returns the number of keys of a range in the index, and how many of them are not deleted. Takes time
    /// proportional to the height of the tree.
    pub(super) fn known_and_live(&self, range: &KeyRange) -> (u64, u64) {
        let count = |at| {
            let mut count = Count { at, budget: usize::MAX, total: 0 };
            count.add(&self.root, range.bounds());
            count.total
        };
        if range.is_empty() { (0, 0) } else { (count(None), count(Some(i64::MAX))) }
    }

    /// Returns the newest main revision in the index.
    pub(super) fn newest(&self) -> i64 {
        self.totals.newest
    }

    /// Returns the usage of a range, with the newest revision of each key. Takes time proportional to the height of the
    /// tree.
    pub(super) fn usage(&self, bounds: Bounds<'_>) -> Usage {
        let mut sum = Usage::default();
        walk::add_usage(&self.root, bounds, &mut sum);
        sum
    }

    /// Visits the keys of a range in order until `visit` breaks, deleted keys included.
    pub(super) fn visit_usage(&self, bounds: Bounds<'_>, visit: &mut dyn FnMut(&[u8], Usage) -> ControlFlow<()>) {
        let _ =
            walk::scan(&self.root, bounds, Direction::Ascending, i64::MIN, &mut |key, index| visit(key, index.usage()));
    }

    /// Visits all keys in order until `visit` breaks, each with its states, oldest first.
    pub(super) fn visit_states(&self, mut visit: impl FnMut(&[u8], &[KeyState]) -> ControlFlow<()>) {
        let all = (Bound::Unbounded, Bound::Unbounded);
        let _ =
            walk::scan(&self.root, all, Direction::Ascending, i64::MIN, &mut |key, index| visit(key, index.states()));
    }

    /// Visits the keys of a range after the key `after` that have a state after main revision `since`, each with all its
    /// states. Returns the key at which `visit` has broken.
    pub(super) fn visit_changed(
        &self,
        range: &KeyRange,
        after: Option<&[u8]>,
        since: i64,
        mut visit: impl FnMut(&[u8], &[KeyState]) -> ControlFlow<()>,
    ) -> ResumeKey {
        if range.is_empty() {
            return None;
        }
        let ((low, high), mut resume) = (range.bounds(), None);
        let _ = walk::scan_changed(&self.root, (after.map_or(low, Bound::Excluded), high), since, &mut |key, index| {
            let flow = visit(key, index.states());
            resume = flow.is_break().then(|| key.into());
            flow
        });
        resume
    }

    /// Adds the newest revision of a key.
    pub(super) fn record(&mut self, key: &[u8], state: KeyState) {
        tree::record(&mut self.root, &mut self.totals, key, state);
    }

    /// Removes the newest revision of a key.
    pub(super) fn undo(&mut self, key: &[u8]) {
        tree::undo(&mut self.root, key);
        self.totals = self.root.totals();
    }

    /// Returns the state of a key at main revision `at`, or `None` if it did not exist then.
    pub(super) fn get(&self, key: &[u8], at: i64) -> Option<KeyState> {
        self.root.get(key)?.at(at)
    }

    /// Returns all states of a key that the index contains, oldest first.
    pub(super) fn states(&self, key: &[u8]) -> &[KeyState] {
        self.root.get(key).map_or(&[], |index| index.states())
    }

    /// Returns true if the index still contains exactly this revision of the key.
    pub(super) fn contains(&self, key: &[u8], revision: Revision) -> bool {
        self.root.get(key).is_some_and(|index| index.contains(revision))
    }

    /// Visits the keys of a range that exist at main revision `at`, in `direction` and starting after the key `after`.
    /// Stops when `visit` breaks or `keys_max` keys have been checked. A long name counts as several keys.
    pub(super) fn scan(
        &self,
        range: &KeyRange,
        direction: Direction,
        after: Option<&[u8]>,
        at: i64,
        mut keys_max: usize,
        visit: &mut dyn FnMut(&[u8], KeyState) -> ControlFlow<()>,
    ) -> ResumeKey {
        self.scan_within(range, direction, after, at, &mut keys_max, visit)
    }

    /// Like [`Index::scan`], but subtracts the checked keys from a budget that several scans can share.
    pub(super) fn scan_within(
        &self,
        range: &KeyRange,
        direction: Direction,
        after: Option<&[u8]>,
        at: i64,
        budget: &mut usize,
        visit: &mut dyn FnMut(&[u8], KeyState) -> ControlFlow<()>,
    ) -> ResumeKey {
        if range.is_empty() {
            return None;
        }
        let (low, high) = range.bounds();
        let bounds = match (direction, after) {
            (_, None) => (low, high),
            (Direction::Ascending, Some(after)) => (Bound::Excluded(after), high),
            (Direction::Descending, Some(after)) => (low, Bound::Excluded(after)),
        };
        let mut resume = None;
        let _ = walk::scan(&self.root, bounds, direction, at, &mut |key, index| {
            *budget = budget.saturating_sub(key_cost(key));
            let flow = index.at(at).map_or(ControlFlow::Continue(()), |state| visit(key, state));
            if flow.is_break() || *budget == 0 {
                resume = Some(key.into());
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        resume
    }

    /// Counts the keys of a range after the key `after` that exist at main revision `at`. Uses totals for parts of the
    /// tree without later changes, and checks at most `keys_max` keys in all other parts.
    pub(super) fn count(&self, range: &KeyRange, after: Option<&[u8]>, at: i64, keys_max: usize) -> (i64, ResumeKey) {
        if range.is_empty() {
            return (0, None);
        }
        let (low, high) = range.bounds();
        let mut count = Count { at: Some(at), budget: keys_max, total: 0 };
        let resume = count.add(&self.root, (after.map_or(low, Bound::Excluded), high));
        (i64::try_from(count.total).unwrap_or(i64::MAX), resume)
    }

    /// Compacts up to `keys_max` keys after the key `after`, and adds the states that it removes to `removed`. Skips
    /// parts of the tree that a compaction cannot change.
    pub(super) fn compact_step(
        &mut self,
        after: Option<&[u8]>,
        revision: i64,
        keys_max: usize,
        removed: &mut Vec<KeyState>,
    ) -> ResumeKey {
        let resume = tree::compact(&mut self.root, after, Compaction { revision, budget: keys_max.max(1), removed });
        self.totals = self.root.totals();
        resume
    }
}

/// Returns the work of visiting a key, as a number of keys with short names.
pub(super) fn key_cost(key: &[u8]) -> usize {
    1 + key.len() / NAME_BYTES_PER_KEY
}
