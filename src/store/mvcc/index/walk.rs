//! Scans, counts and sizes of a range of the tree.

use std::ops::{Bound, ControlFlow, Range};

use super::{
    key_index::KeyIndex,
    tree::{Branch, Leaf, Node},
};
use crate::store::usage::Usage;

/// Lower and upper bound of a range of keys.
pub(super) type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Direction of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store::mvcc) enum Direction {
    Ascending,
    Descending,
}

/// A function that visits a key, and breaks to end the scan.
pub(super) type Visit<'v> = dyn FnMut(&[u8], &KeyIndex) -> ControlFlow<()> + 'v;

/// Visits the keys of a range in order. Skips subtrees whose totals show that no key in them exists at main revision
/// `at`.
pub(super) fn scan(
    node: &Node,
    bounds: Bounds<'_>,
    direction: Direction,
    at: i64,
    visit: &mut Visit<'_>,
) -> ControlFlow<()> {
    match node {
        Node::Leaf(leaf) => {
            for place in in_direction(leaf.places(bounds), direction) {
                visit(leaf.keys.get(place), &leaf.values[place])?;
            }
        }
        Node::Branch(branch) => {
            for (child, bounds) in in_direction(branch.parts(bounds), direction) {
                let child = &branch.children[child];
                if !child.totals.is_empty_at(at) {
                    scan(&child.node, bounds, direction, at, visit)?;
                }
            }
        }
    }
    ControlFlow::Continue(())
}

/// Visits the keys of a range that were put or deleted after main revision `since`, in ascending order.
pub(super) fn scan_changed(node: &Node, bounds: Bounds<'_>, since: i64, visit: &mut Visit<'_>) -> ControlFlow<()> {
    match node {
        Node::Leaf(leaf) => {
            let mut changed = leaf.places(bounds).filter(|place| leaf.values[*place].newest().revision().main > since);
            changed.try_for_each(|place| visit(leaf.keys.get(place), &leaf.values[place]))
        }
        Node::Branch(branch) => {
            let mut changed = branch.parts(bounds).filter(|(child, _)| branch.children[*child].totals.newest > since);
            changed.try_for_each(|(child, bounds)| scan_changed(&branch.children[child].node, bounds, since, visit))
        }
    }
}

fn in_direction<T>(mut items: impl DoubleEndedIterator<Item = T>, direction: Direction) -> impl Iterator<Item = T> {
    std::iter::from_fn(move || if direction == Direction::Ascending { items.next() } else { items.next_back() })
}

/// Adds the usage of a range to `sum`. Descends only along the bounds.
pub(super) fn add_usage(node: &Node, bounds: Bounds<'_>, sum: &mut Usage) {
    match node {
        Node::Leaf(leaf) => leaf.values[leaf.places(bounds)].iter().for_each(|key| *sum += key.usage()),
        Node::Branch(branch) => {
            for (child, bounds) in branch.parts(bounds) {
                match (&branch.children[child], bounds) {
                    (child, (Bound::Unbounded, Bound::Unbounded)) => *sum += child.totals.usage(),
                    (child, bounds) => add_usage(&child.node, bounds, sum),
                }
            }
        }
    }
}

/// Returns an upper bound for the total length of the live keys of a range.
pub(super) fn live_name_bytes_max(node: &Node, bounds: Bounds<'_>) -> u64 {
    match node {
        Node::Leaf(leaf) => {
            let live = leaf.places(bounds).filter(|place| !leaf.values[*place].newest().is_tombstone());
            live.map(|place| leaf.keys.get(place).len() as u64).sum()
        }
        Node::Branch(branch) => {
            let of_part = |(child, bounds): (usize, Bounds<'_>)| match (&branch.children[child], bounds) {
                // The first total includes the deleted keys, and the second the values.
                (child, (Bound::Unbounded, Bound::Unbounded)) => child.totals.key_bytes.min(child.totals.usage().bytes),
                (child, bounds) => live_name_bytes_max(&child.node, bounds),
            };
            branch.parts(bounds).map(of_part).sum()
        }
    }
}

/// A count of keys. It uses the totals of subtrees where possible.
pub(super) struct Count {
    /// Main revision at which the keys must exist; `None` to count deleted keys as well.
    pub(super) at: Option<i64>,
    /// Number of keys that may still be checked one by one.
    pub(super) budget: usize,
    /// Count so far.
    pub(super) total: u64,
}

impl Count {
    /// Counts the keys of a range. Returns the last key checked if the budget was used up.
    pub(super) fn add(&mut self, node: &Node, bounds: Bounds<'_>) -> Option<Box<[u8]>> {
        match node {
            Node::Leaf(leaf) => leaf.places(bounds).find_map(|place| {
                self.total += u64::from(self.at.is_none_or(|at| leaf.values[place].at(at).is_some()));
                self.budget = self.budget.saturating_sub(1);
                (self.budget == 0).then(|| leaf.keys.get(place).into())
            }),
            Node::Branch(branch) => branch.parts(bounds).find_map(|(child, bounds)| {
                let child = &branch.children[child];
                let is_whole = bounds == (Bound::Unbounded, Bound::Unbounded);
                match self.at {
                    None if is_whole => self.total += child.totals.keys,
                    Some(at) if is_whole && child.totals.newest <= at => self.total += child.totals.live,
                    _ => return self.add(&child.node, bounds),
                }
                None
            }),
        }
    }
}

impl Leaf {
    /// Returns the positions of the keys in a range.
    fn places(&self, (low, high): Bounds<'_>) -> Range<usize> {
        let from = match low {
            Bound::Unbounded => 0,
            Bound::Included(low) => self.keys.partition_point(|key| key < low),
            Bound::Excluded(low) => self.keys.partition_point(|key| key <= low),
        };
        let to = match high {
            Bound::Unbounded => self.values.len(),
            Bound::Included(high) => self.keys.partition_point(|key| key <= high),
            Bound::Excluded(high) => self.keys.partition_point(|key| key < high),
        };
        from..to.max(from)
    }
}

impl Branch {
    /// Returns the children that overlap a range, each with its part of the range. A bound of the range that lies
    /// outside the child is replaced by [`Bound::Unbounded`].
    fn parts<'b>(&self, (low, high): Bounds<'b>) -> impl DoubleEndedIterator<Item = (usize, Bounds<'b>)> + use<'b> {
        let first = match low {
            Bound::Unbounded => 0,
            Bound::Included(low) | Bound::Excluded(low) => self.child_of(low),
        };
        let last = match high {
            Bound::Unbounded => self.children.len().saturating_sub(1),
            Bound::Included(high) | Bound::Excluded(high) => self.child_of(high),
        };
        (first..self.children.len().min(last + 1)).map(move |child| {
            let low = if child == first { low } else { Bound::Unbounded };
            let high = if child == last { high } else { Bound::Unbounded };
            (child, (low, high))
        })
    }
}
