//! Range results that are not in key order.
//!
//! With a limit, a read keeps only about twice as many keys as the limit in memory, however large the range is.

use std::ops::ControlFlow;

use super::read_view::ReadView;
use crate::store::mvcc::{
    MvccError, RangeQuery, SortOrder, SortTarget,
    index::{Direction, KeyState},
};

/// Keys beyond the limit are dropped only after at least this many keys were collected. Small in tests, so that the
/// model tests reach it.
const KEPT_KEYS_MIN: usize = if cfg!(test) { 2 } else { 1_024 };
/// The values may exceed the maximum by `1 / EXCESS_SHARE` before those beyond the limit are dropped. Without this
/// margin, each further value could require another sort of all keys.
const EXCESS_SHARE: usize = 4;

/// Field by which a key is sorted.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Number(i64),
    Value(Box<[u8]>),
}

struct Sorter {
    /// Keys in key order, so that a stable sort keeps this order among equal elements.
    keys: Vec<(SortKey, KeyState)>,
    /// Size of all values in `keys`, in bytes.
    bytes: usize,
    bytes_max: usize,
    limit: usize,
    order: SortOrder,
}

/// Filters and sorts the keys of a range, and applies the limit. Also returns true if the limit cut off further keys.
/// The values that are kept for the sort may have `bytes_max` bytes.
pub(in crate::store::mvcc) fn sorted_keys(
    view: &ReadView,
    query: &RangeQuery,
    bytes_max: usize,
) -> Result<(Vec<KeyState>, bool), MvccError> {
    let limit = query.limit().unwrap_or(usize::MAX);
    // If there is neither a sort order nor a filter, etcd stops reading one key after the limit, and sorts only the
    // keys found so far.
    let is_cut_first = query.order == SortOrder::None && query.filter.is_none();
    let found_max = if is_cut_first { limit.saturating_add(1) } else { usize::MAX };
    let mut sorter = Sorter { keys: Vec::new(), bytes: 0, bytes_max, limit, order: query.order };
    let (mut found, mut after) = (0, None);
    loop {
        let mut states = Vec::new();
        let revisions = view.shared.revisions.read();
        after = view.scan(&revisions, &query.range, Direction::Ascending, after, &mut |key, state| {
            states.extend(query.admits(key, &state).then_some(state));
            ControlFlow::Continue(())
        })?;
        drop(revisions);
        states.truncate(found_max - found);
        found += states.len();
        sorter.add(view, query.target, &states)?;
        if after.is_none() || found == found_max {
            sorter.sort()?;
            return Ok((sorter.keys.into_iter().map(|(_, state)| state).collect(), found > limit));
        }
    }
}

impl Sorter {
    fn add(&mut self, view: &ReadView, target: SortTarget, states: &[KeyState]) -> Result<(), MvccError> {
        let number: fn(&KeyState) -> i64 = match target {
            SortTarget::Key => |_| 0,
            SortTarget::Version => |state| state.version,
            SortTarget::CreateRevision => |state| state.created,
            SortTarget::ModRevision => |state| state.revision().main,
            SortTarget::Value => {
                let (mut rest, mut outcome) = (states.iter(), Ok(()));
                view.visit_values(states, &mut |kv| {
                    let Some(state) = rest.next() else { return ControlFlow::Break(()) };
                    outcome = self.push(SortKey::Value(kv.value.into()), *state);
                    if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                })?;
                return outcome;
            }
        };
        for state in states {
            self.push(SortKey::Number(number(state)), *state)?;
        }
        Ok(())
    }

    /// Adds a key. Returns an error if the values are too large.
    fn push(&mut self, key: SortKey, state: KeyState) -> Result<(), MvccError> {
        self.bytes += key.bytes();
        self.keys.push((key, state));
        let has_many_keys = self.keys.len() >= self.limit.saturating_mul(2).max(KEPT_KEYS_MIN);
        if has_many_keys || self.bytes > self.bytes_max + self.bytes_max / EXCESS_SHARE { self.sort() } else { Ok(()) }
    }

    /// Sorts the keys and applies the limit. Returns an error if the remaining values are too large.
    fn sort(&mut self) -> Result<(), MvccError> {
        if self.order == SortOrder::Descend {
            self.keys.sort_by(|(a, _), (b, _)| b.cmp(a));
        } else {
            self.keys.sort_by(|(a, _), (b, _)| a.cmp(b));
        }
        self.keys.truncate(self.limit);
        self.bytes = self.keys.iter().map(|(key, _)| key.bytes()).sum();
        if self.bytes > self.bytes_max {
            return Err(MvccError::TooLargeToSort { bytes_max: self.bytes_max });
        }
        Ok(())
    }
}

impl SortKey {
    fn bytes(&self) -> usize {
        match self {
            SortKey::Number(_) => 0,
            SortKey::Value(value) => value.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails panics")]

    use super::*;
    use crate::{base::memory::SORTED_BYTES_MAX, store::mvcc::Revision};

    #[test]
    fn sorts_rarely_if_the_values_have_almost_the_maximum_size() {
        let limit = 1_024;
        let mut sorter =
            Sorter { keys: Vec::new(), bytes: 0, bytes_max: SORTED_BYTES_MAX, limit, order: SortOrder::Ascend };
        let mut sorts = 0;
        for main in 1..=4_096 {
            let (state, before) = (KeyState::tombstone(Revision { main, sub: 0 }), sorter.keys.len());
            sorter.push(SortKey::Value(vec![0; SORTED_BYTES_MAX / limit].into()), state).unwrap();
            sorts += usize::from(sorter.keys.len() <= before);
        }
        assert!((1..20).contains(&sorts), "{sorts} sorts");
    }
}
