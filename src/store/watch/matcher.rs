//! Finds the watchers of a key.
//!
//! Watchers with the same range, filters and `prev_kv` form a group. Changes are matched with groups, and the events of
//! a group are listed once for all its watchers. Single keys are found by hash map, ranges by interval index. The
//! matcher identifies watchers by their slot numbers.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use slab::Slab;

use super::{
    intervals::{Interval, Intervals},
    spec::WatchSpec,
};
use crate::store::mvcc::{KeyChange, KeyRange, Selection, selected_ranges};

/// The range and options that all watchers of a group have in common.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Interest {
    range: KeyRange,
    /// Replaces the range. Its ranges do not overlap, so a change finds the group at most once.
    selection: Option<Arc<Selection>>,
    no_put: bool,
    no_delete: bool,
    pub(super) prev_kv: bool,
}

impl Interest {
    pub(super) fn of(spec: &WatchSpec, selection: Option<Arc<Selection>>) -> Interest {
        let WatchSpec { no_put, no_delete, prev_kv, .. } = *spec;
        Interest { range: spec.range.clone(), selection, no_put, no_delete, prev_kv }
    }

    fn ranges(&self) -> &[KeyRange] {
        selected_ranges(&self.range, self.selection.as_ref())
    }

    fn passes(&self, record: &KeyChange) -> bool {
        let is_omitted = if record.tombstone { self.no_delete } else { self.no_put };
        !is_omitted && self.selection.as_ref().is_none_or(|selection| selection.admits(&record.kv.key))
    }
}

/// A group of watchers with the same interest.
pub(super) struct Group {
    pub(super) interest: Interest,
    /// Slots of the watchers, in no particular order.
    pub(super) members: Vec<usize>,
    /// Number of synced members. If it is 0, live changes are not converted to events for this group.
    pub(super) synced: usize,
}

/// All groups, and the indexes to find them by key.
#[derive(Default)]
pub(super) struct Matcher {
    pub(super) groups: Slab<Group>,
    by_interest: HashMap<Interest, usize>,
    single_keys: HashMap<Bytes, Vec<usize>>,
    ranges: Intervals,
}

impl Matcher {
    /// Returns the group of an interest. Creates it if it does not exist.
    pub(super) fn group_for(&mut self, interest: Interest) -> usize {
        if let Some(at) = self.by_interest.get(&interest) {
            return *at;
        }
        let at = self.groups.insert(Group { interest: interest.clone(), members: Vec::new(), synced: 0 });
        for range in interest.ranges() {
            match interval(range) {
                Ok(interval) => self.ranges.insert(interval, at),
                Err(key) => self.single_keys.entry(key.clone()).or_default().push(at),
            }
        }
        self.by_interest.insert(interest, at);
        at
    }

    /// Removes a group if it has no members.
    pub(super) fn remove_if_empty(&mut self, at: usize) {
        if !self.groups.get(at).is_some_and(|group| group.members.is_empty()) {
            return;
        }
        let Group { interest, .. } = self.groups.remove(at);
        self.by_interest.remove(&interest);
        interest.ranges().iter().for_each(|range| self.remove_range(range, at));
    }

    fn remove_range(&mut self, range: &KeyRange, at: usize) {
        match interval(range) {
            Ok(interval) => self.ranges.remove(&interval, at),
            Err(key) => {
                if let Some(groups) = self.single_keys.get_mut(key) {
                    groups.retain(|group| *group != at);
                    if groups.is_empty() {
                        self.single_keys.remove(key);
                    }
                }
            }
        }
    }

    /// Calls `visit` once for each group that is interested in the record.
    pub(super) fn visit(&self, record: &KeyChange, visit: &mut dyn FnMut(usize, &Group)) {
        let mut interested = |at: usize| {
            if let Some(group) = self.groups.get(at)
                && group.interest.passes(record)
            {
                visit(at, group);
            }
        };
        if let Some(groups) = self.single_keys.get(&record.kv.key) {
            groups.iter().for_each(|at| interested(*at));
        }
        self.ranges.find_containing(&record.kv.key, &mut interested);
    }
}

/// Returns the interval of a range, or the key of a single-key range.
fn interval(range: &KeyRange) -> Result<Interval, &Bytes> {
    match range {
        KeyRange::Single(key) => Err(key),
        KeyRange::Bounded { start, end } => Ok(Interval { start: start.clone(), end: Some(end.clone()) }),
        KeyRange::From(start) => Ok(Interval { start: start.clone(), end: None }),
    }
}
