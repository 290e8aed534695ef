//! Index of key intervals. Finds all intervals that contain a key.
//!
//! The index is a treap, ordered by start and end, in which each node stores the farthest end in its subtree. With n
//! intervals, insert and remove take O(log n) time. Finding k intervals takes O((k + 1) log n) time.

use std::cmp::Ordering;

use bytes::Bytes;
use slab::Slab;

const NIL: usize = usize::MAX;

/// The interval `[start, end)`. It has no upper bound if `end` is `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Interval {
    pub(super) start: Bytes,
    pub(super) end: Option<Bytes>,
}

impl Interval {
    fn ends_after(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_none_or(|end| end > key)
    }

    fn cmp_ends(&self, other: &Interval) -> Ordering {
        match (&self.end, &other.end) {
            (Some(one), Some(two)) => one.cmp(two),
            (one, two) => one.is_none().cmp(&two.is_none()),
        }
    }
}

struct Node {
    interval: Interval,
    value: usize,
    priority: u64,
    left: usize,
    right: usize,
    /// Index of the node in this subtree whose interval ends last.
    farthest: usize,
}

impl Node {
    fn cmp(&self, interval: &Interval, value: usize) -> Ordering {
        let by_start = self.interval.start.cmp(&interval.start);
        by_start.then_with(|| self.interval.cmp_ends(interval)).then_with(|| self.value.cmp(&value))
    }
}

/// A set of pairs of an interval and a value.
pub(super) struct Intervals {
    nodes: Slab<Node>,
    root: usize,
    /// Source of priorities, with a random seed. With known priorities, clients could choose intervals that turn the
    /// tree into a list.
    random: fastrand::Rng,
}

impl Default for Intervals {
    fn default() -> Intervals {
        Intervals { nodes: Slab::new(), root: NIL, random: fastrand::Rng::new() }
    }
}

impl Intervals {
    /// Adds a pair, which must not exist yet.
    pub(super) fn insert(&mut self, interval: Interval, value: usize) {
        let (left, right) = self.split(self.root, &interval, value);
        let node = self.nodes.vacant_key();
        let priority = self.random.u64(..);
        self.nodes.insert(Node { interval, value, priority, left: NIL, right: NIL, farthest: node });
        let left = self.merge(left, node);
        self.root = self.merge(left, right);
    }

    pub(super) fn remove(&mut self, interval: &Interval, value: usize) {
        self.root = self.remove_from(self.root, interval, value);
    }

    /// Calls `visit` with every value whose interval contains the key.
    pub(super) fn find_containing(&self, key: &[u8], visit: &mut dyn FnMut(usize)) {
        self.visit_containing(self.root, key, visit);
    }

    fn visit_containing(&self, at: usize, key: &[u8], visit: &mut dyn FnMut(usize)) {
        if at == NIL {
            return;
        }
        let node = &self.nodes[at];
        if !self.nodes[node.farthest].interval.ends_after(key) {
            return;
        }
        self.visit_containing(node.left, key, visit);
        if node.interval.start <= key {
            if node.interval.ends_after(key) {
                visit(node.value);
            }
            self.visit_containing(node.right, key, visit);
        }
    }

    /// Updates a node's `farthest` after its children have changed.
    fn update_farthest(&mut self, at: usize) {
        let mut farthest = at;
        for child in [self.nodes[at].left, self.nodes[at].right] {
            if child != NIL {
                let candidate = self.nodes[child].farthest;
                if self.nodes[candidate].interval.cmp_ends(&self.nodes[farthest].interval).is_gt() {
                    farthest = candidate;
                }
            }
        }
        self.nodes[at].farthest = farthest;
    }

    /// Splits a subtree into the nodes before a pair and the nodes after it.
    fn split(&mut self, at: usize, interval: &Interval, value: usize) -> (usize, usize) {
        if at == NIL {
            return (NIL, NIL);
        }
        if self.nodes[at].cmp(interval, value).is_lt() {
            let (left, right) = self.split(self.nodes[at].right, interval, value);
            self.nodes[at].right = left;
            self.update_farthest(at);
            (at, right)
        } else {
            let (left, right) = self.split(self.nodes[at].left, interval, value);
            self.nodes[at].left = right;
            self.update_farthest(at);
            (left, at)
        }
    }

    /// Merges two subtrees. All nodes of `left` must be before those of `right`.
    fn merge(&mut self, left: usize, right: usize) -> usize {
        if left == NIL {
            return right;
        }
        if right == NIL {
            return left;
        }
        if self.nodes[left].priority > self.nodes[right].priority {
            self.nodes[left].right = self.merge(self.nodes[left].right, right);
            self.update_farthest(left);
            left
        } else {
            self.nodes[right].left = self.merge(left, self.nodes[right].left);
            self.update_farthest(right);
            right
        }
    }

    /// Removes a pair from a subtree. Returns the new root of the subtree.
    fn remove_from(&mut self, at: usize, interval: &Interval, value: usize) -> usize {
        if at == NIL {
            return NIL;
        }
        let Node { left, right, .. } = self.nodes[at];
        match self.nodes[at].cmp(interval, value) {
            Ordering::Greater => self.nodes[at].left = self.remove_from(left, interval, value),
            Ordering::Less => self.nodes[at].right = self.remove_from(right, interval, value),
            Ordering::Equal => {
                self.nodes.remove(at);
                return self.merge(left, right);
            }
        }
        self.update_farthest(at);
        at
    }
}
