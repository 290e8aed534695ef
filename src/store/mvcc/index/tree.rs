//! The map behind the index: a B+tree from keys to revisions, with totals for every subtree.
//!
//! With these totals, a count takes time proportional to the height of the tree, and a compaction skips subtrees that
//! it cannot change. Keys are packed (see [`PackedKeys`]), so a key takes only a few bytes more than its own bytes and
//! its revisions.

use super::{
    key_index::{KeyIndex, KeyState},
    packed::{PackedKeys, reserve},
};
use crate::store::{mvcc::restore::census::Counts, usage::Usage};

/// Debug builds recount the totals of a node after every so many changes.
const CHECKED_TOTALS_INTERVAL: u64 = 16;
/// Maximum number of keys in a leaf and of children in a branch.
pub(super) const NODE_ITEMS_MAX: usize = 64;
/// Maximum number of items in a node that is merged from two neighbours.
const MERGED_ITEMS_MAX: usize = NODE_ITEMS_MAX / 2;
/// Capacity added at once, in values or children.
const GROWTH_ITEMS: usize = 8;

/// Totals of a subtree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) keys: u64,
    /// Keys whose newest revision is not a tombstone.
    pub(super) live: u64,
    /// Number of revisions of all keys.
    pub(super) revisions: u64,
    /// Newest main revision.
    pub(super) newest: i64,
    /// Size of all keys, in bytes.
    pub(super) key_bytes: u64,
    /// Size of the names and values of the live keys, and of all other revisions.
    live_bytes: u64,
    history_bytes: u64,
}

impl super::Index {
    /// Returns the results of `start_bytes` and `memory_bytes` for an index with these counts.
    pub(in crate::store::mvcc) fn bytes_for(counts: &Counts) -> (u64, u64) {
        let Counts { keys, live, revisions, key_bytes, pair_bytes, .. } = *counts;
        let totals = Totals { keys, live, revisions, key_bytes, live_bytes: pair_bytes, ..Totals::NOTHING };
        let index = super::Index { root: Node::default(), totals };
        (index.start_bytes(), index.memory_bytes())
    }
}

impl Default for Totals {
    fn default() -> Totals {
        Totals::NOTHING
    }
}

impl Totals {
    const NOTHING: Totals =
        Totals { keys: 0, live: 0, revisions: 0, newest: i64::MIN, key_bytes: 0, live_bytes: 0, history_bytes: 0 };

    /// Returns the totals of a single key, without its size.
    fn of_key(key: &KeyIndex) -> Totals {
        let Usage { keys: live, bytes: live_bytes, history_bytes } = key.usage();
        let (revisions, newest) = (key.states().len() as u64, key.newest().revision().main);
        Totals { keys: 1, live, revisions, newest, key_bytes: 0, live_bytes, history_bytes }
    }

    pub(super) fn usage(&self) -> Usage {
        Usage { keys: self.live, bytes: self.live_bytes, history_bytes: self.history_bytes }
    }

    fn plus(self, other: Totals) -> Totals {
        Totals {
            keys: self.keys + other.keys,
            live: self.live + other.live,
            revisions: self.revisions + other.revisions,
            newest: self.newest.max(other.newest),
            key_bytes: self.key_bytes + other.key_bytes,
            live_bytes: self.live_bytes + other.live_bytes,
            history_bytes: self.history_bytes + other.history_bytes,
        }
    }

    /// Updates the totals of a subtree after the totals of one of its keys have changed from `before` to `after`.
    fn changed(&mut self, before: Totals, after: Totals) {
        self.keys = self.keys + after.keys - before.keys;
        self.live = self.live + after.live - before.live;
        self.revisions = self.revisions + after.revisions - before.revisions;
        self.newest = self.newest.max(after.newest);
        self.key_bytes = self.key_bytes + after.key_bytes - before.key_bytes;
        self.live_bytes = self.live_bytes + after.live_bytes - before.live_bytes;
        self.history_bytes = self.history_bytes + after.history_bytes - before.history_bytes;
        debug_assert!(self.live <= self.keys && self.keys <= self.revisions, "impossible totals: {self:?}");
    }

    /// Returns true if no key can exist at main revision `at`: all keys are deleted, and none has changed since.
    pub(super) fn is_empty_at(&self, at: i64) -> bool {
        self.live == 0 && self.newest <= at
    }

    /// Returns true if every key has a single revision, which is not a tombstone. A compaction cannot remove anything
    /// then.
    fn is_compact(&self) -> bool {
        self.keys == self.live && self.keys == self.revisions
    }
}

/// A compaction step.
pub(super) struct Compaction<'a> {
    pub(super) revision: i64,
    /// Number of keys that may still be checked; at least one.
    pub(super) budget: usize,
    /// States that the step has removed.
    pub(super) removed: &'a mut Vec<KeyState>,
}

#[derive(Debug)]
pub(super) enum Node {
    Leaf(Leaf),
    Branch(Branch),
}

#[derive(Debug, Default)]
pub(super) struct Leaf {
    pub(super) keys: PackedKeys,
    pub(super) values: Vec<KeyIndex>,
}

#[derive(Debug, Default)]
pub(super) struct Branch {
    /// Lower bound of each child except the first. This is the first key that the child had when it was created.
    pub(super) bounds: PackedKeys,
    pub(super) children: Vec<Child>,
}

#[derive(Debug)]
pub(super) struct Child {
    pub(super) totals: Totals,
    pub(super) node: Box<Node>,
}

/// The new right half of a node that was split, with its first key.
type Split = Option<(Box<[u8]>, Child)>;

impl Default for Node {
    fn default() -> Self {
        Node::Leaf(Leaf::default())
    }
}

impl Node {
    pub(super) fn totals(&self) -> Totals {
        match self {
            Node::Leaf(leaf) => {
                let keys = Totals { key_bytes: leaf.keys.bytes() as u64, ..Totals::NOTHING };
                leaf.values.iter().map(Totals::of_key).fold(keys, Totals::plus)
            }
            Node::Branch(branch) => {
                branch.children.iter().map(|child| child.totals).fold(Totals::NOTHING, Totals::plus)
            }
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&KeyIndex> {
        let mut node = self;
        loop {
            match node {
                Node::Leaf(leaf) => return leaf.keys.search(key).ok().map(|at| &leaf.values[at]),
                Node::Branch(branch) => node = &branch.children[branch.child_of(key)].node,
            }
        }
    }

    /// Adds the newest revision of a key. Returns the totals of the key before and after, and the right half if the
    /// node was split.
    fn record(&mut self, key: &[u8], state: KeyState) -> (Totals, Totals, Split) {
        match self {
            Node::Leaf(leaf) => leaf.record(key, state),
            Node::Branch(branch) => branch.record(key, state),
        }
    }

    /// Removes the newest revision of a key.
    fn undo(&mut self, key: &[u8]) {
        match self {
            Node::Leaf(leaf) => {
                let Ok(at) = leaf.keys.search(key) else { return };
                if !leaf.values[at].pop() {
                    leaf.keys.remove(at);
                    leaf.values.remove(at);
                }
            }
            Node::Branch(branch) => {
                let at = branch.child_of(key);
                let child = &mut branch.children[at];
                child.node.undo(key);
                child.totals = child.node.totals();
                if child.totals.keys == 0 {
                    branch.remove(at);
                }
            }
        }
    }

    /// Compacts keys after the key `after` until the budget is used up. Returns the last key checked if there may be
    /// more.
    fn compact(&mut self, after: Option<&[u8]>, compaction: &mut Compaction<'_>) -> Option<Box<[u8]>> {
        match self {
            Node::Leaf(leaf) => leaf.compact(after, compaction),
            Node::Branch(branch) => branch.compact(after, compaction),
        }
    }

    /// Merges the right neighbour, which has the same height, into this node if both are small. Otherwise returns the
    /// neighbour as the error.
    fn merge(&mut self, bound: &[u8], right: Node) -> Result<(), Node> {
        match (self, right) {
            (Node::Leaf(left), Node::Leaf(right)) if left.values.len() + right.values.len() <= MERGED_ITEMS_MAX => {
                left.keys.append(right.keys);
                reserve(&mut left.values, right.values.len(), 0);
                left.values.extend(right.values);
                Ok(())
            }
            (Node::Branch(left), Node::Branch(right))
                if left.children.len() + right.children.len() <= MERGED_ITEMS_MAX =>
            {
                left.bounds.push(bound);
                left.bounds.append(right.bounds);
                reserve(&mut left.children, right.children.len(), 0);
                left.children.extend(right.children);
                Ok(())
            }
            (_, right) => Err(right),
        }
    }
}

impl Leaf {
    fn record(&mut self, key: &[u8], state: KeyState) -> (Totals, Totals, Split) {
        match self.keys.search(key) {
            Ok(at) => {
                let value = &mut self.values[at];
                let before = Totals::of_key(value);
                value.push(state);
                (before, Totals::of_key(value), None)
            }
            Err(at) => {
                let value = KeyIndex::new(state);
                let after = Totals { key_bytes: key.len() as u64, ..Totals::of_key(&value) };
                self.keys.insert(at, key);
                reserve(&mut self.values, 1, GROWTH_ITEMS);
                self.values.insert(at, value);
                (Totals::NOTHING, after, self.split(at))
            }
        }
    }

    /// Splits the leaf if it is too large. `at` is the position of the new key. If it is the last one, only this key
    /// moves to the new leaf, so that ascending inserts leave full leaves behind.
    fn split(&mut self, at: usize) -> Split {
        let items = self.values.len();
        if items <= NODE_ITEMS_MAX {
            return None;
        }
        let at = if at + 1 == items { at } else { items / 2 };
        let right = Leaf { keys: self.keys.split_off(at), values: self.values.split_off(at) };
        self.keys.shrink_to_fit();
        self.values.shrink_to_fit();
        let bound = right.keys.get(0).into();
        Some((bound, Child::new(Node::Leaf(right))))
    }

    fn compact(&mut self, after: Option<&[u8]>, compaction: &mut Compaction<'_>) -> Option<Box<[u8]>> {
        let mut at = after.map_or(0, |after| self.keys.partition_point(|key| key <= after));
        while at < self.values.len() {
            compaction.budget -= 1;
            let resume = (compaction.budget == 0).then(|| self.keys.get(at).into());
            if self.values[at].compact(compaction.revision, compaction.removed) {
                at += 1;
            } else {
                self.keys.remove(at);
                self.values.remove(at);
            }
            if resume.is_some() {
                return resume;
            }
        }
        // The account no longer counts the removed keys.
        if self.values.len() + GROWTH_ITEMS < self.values.capacity() {
            self.keys.shrink_to_fit();
            self.values.shrink_to_fit();
        }
        None
    }
}

impl Branch {
    /// Returns the position of the only child that can contain the key.
    pub(super) fn child_of(&self, key: &[u8]) -> usize {
        self.bounds.partition_point(|bound| bound <= key)
    }

    fn record(&mut self, key: &[u8], state: KeyState) -> (Totals, Totals, Split) {
        let at = self.child_of(key);
        let child = &mut self.children[at];
        let (before, after, split) = child.node.record(key, state);
        let Some((bound, right)) = split else {
            child.totals.changed(before, after);
            debug_assert!(
                !child.totals.revisions.is_multiple_of(CHECKED_TOTALS_INTERVAL) || child.totals == child.node.totals(),
                "totals follow their node"
            );
            return (before, after, None);
        };
        child.totals = child.node.totals();
        self.bounds.insert(at, &bound);
        reserve(&mut self.children, 1, GROWTH_ITEMS);
        self.children.insert(at + 1, right);
        (before, after, self.split(at + 1))
    }

    fn split(&mut self, at: usize) -> Split {
        let items = self.children.len();
        if items <= NODE_ITEMS_MAX {
            return None;
        }
        let at = if at + 1 == items { at } else { items / 2 };
        let mut bounds = self.bounds.split_off(at - 1);
        let bound = bounds.get(0).into();
        bounds.remove(0);
        let right = Branch { bounds, children: self.children.split_off(at) };
        self.bounds.shrink_to_fit();
        self.children.shrink_to_fit();
        Some((bound, Child::new(Node::Branch(right))))
    }

    fn compact(&mut self, mut after: Option<&[u8]>, compaction: &mut Compaction<'_>) -> Option<Box<[u8]>> {
        let mut at = after.map_or(0, |after| self.child_of(after));
        let mut resume = None;
        while at < self.children.len() && resume.is_none() {
            let child = &mut self.children[at];
            let after = after.take();
            if !child.totals.is_compact() {
                resume = child.node.compact(after, compaction);
                child.totals = child.node.totals();
            }
            if child.totals.keys == 0 {
                self.remove(at);
            } else if !(at > 0 && self.merge_with_right(at - 1)) {
                at += 1;
            }
        }
        resume
    }

    fn remove(&mut self, at: usize) {
        self.children.remove(at);
        if self.bounds.len() > 0 {
            self.bounds.remove(at.saturating_sub(1));
        }
    }

    /// Merges a child with its right neighbour if both are small.
    fn merge_with_right(&mut self, at: usize) -> bool {
        let right = std::mem::take(&mut *self.children[at + 1].node);
        match self.children[at].node.merge(self.bounds.get(at), right) {
            Ok(()) => {
                self.children[at].totals = self.children[at].totals.plus(self.children[at + 1].totals);
                self.children.remove(at + 1);
                self.bounds.remove(at);
                true
            }
            Err(right) => {
                *self.children[at + 1].node = right;
                false
            }
        }
    }
}

impl Child {
    fn new(node: Node) -> Child {
        Child { totals: node.totals(), node: Box::new(node) }
    }
}

/// Adds the newest revision of a key to the tree below `root`, and to its totals.
pub(super) fn record(root: &mut Node, totals: &mut Totals, key: &[u8], state: KeyState) {
    let (before, after, split) = root.record(key, state);
    totals.changed(before, after);
    if let Some((bound, right)) = split {
        let left = Child::new(std::mem::take(root));
        let mut bounds = PackedKeys::default();
        bounds.push(&bound);
        *root = Node::Branch(Branch { bounds, children: vec![left, right] });
    }
}

/// Removes the newest revision of a key from the tree below `root`.
pub(super) fn undo(root: &mut Node, key: &[u8]) {
    root.undo(key);
    collapse(root);
}

/// Compacts keys after the key `after` until the budget is used up. Returns the last key checked if there may be more.
pub(super) fn compact(root: &mut Node, after: Option<&[u8]>, mut compaction: Compaction<'_>) -> Option<Box<[u8]>> {
    let last = root.compact(after, &mut compaction);
    collapse(root);
    last
}

/// Removes levels that are no longer needed.
fn collapse(root: &mut Node) {
    while let Node::Branch(branch) = root
        && branch.children.len() <= 1
    {
        *root = branch.children.pop().map_or_else(Node::default, |only| *only.node);
    }
}

/// Builds full leaves. The keys must be sorted and unique.
pub(super) fn leaves<'k>(keys: impl Iterator<Item = (&'k [u8], KeyIndex)>) -> Level {
    let mut leaves = Leaves::default();
    keys.for_each(|(key, value)| leaves.push(key, value));
    leaves.finish()
}

/// Builds full leaves from keys that arrive one at a time, sorted and unique.
#[derive(Debug, Default)]
pub(super) struct Leaves {
    level: Level,
    last: Leaf,
}

impl Leaves {
    pub(super) fn push(&mut self, key: &[u8], value: KeyIndex) {
        if self.last.values.len() == NODE_ITEMS_MAX {
            self.level.push(Node::Leaf(std::mem::take(&mut self.last)));
        }
        if self.last.values.is_empty() {
            self.level.bounds.push(key.into());
            self.last.values.reserve_exact(NODE_ITEMS_MAX);
        }
        self.last.keys.push(key);
        self.last.values.push(value);
    }

    pub(super) fn finish(mut self) -> Level {
        if !self.last.values.is_empty() {
            self.level.push(Node::Leaf(self.last));
        }
        self.level
    }
}

/// Builds a tree of full branches over leaves, which must be in key order.
pub(super) fn build(leaves: impl Iterator<Item = Level>) -> Node {
    let mut level = Level::default();
    for mut more in leaves {
        level.bounds.append(&mut more.bounds);
        level.nodes.append(&mut more.nodes);
    }
    while level.nodes.len() > 1 {
        level = level.above();
    }
    level.nodes.pop().map_or_else(Node::default, |child| *child.node)
}

/// Complete nodes of the same height, each with its first key.
#[derive(Debug, Default)]
pub(super) struct Level {
    bounds: Vec<Box<[u8]>>,
    nodes: Vec<Child>,
}

impl Level {
    fn push(&mut self, mut node: Node) {
        match &mut node {
            Node::Leaf(leaf) => {
                leaf.keys.shrink_to_fit();
                leaf.values.shrink_to_fit();
            }
            Node::Branch(branch) => branch.bounds.shrink_to_fit(),
        }
        self.nodes.push(Child::new(node));
    }

    fn above(self) -> Level {
        let mut above = Level::default();
        let mut branch = Branch::default();
        for (bound, child) in self.bounds.into_iter().zip(self.nodes) {
            if branch.children.len() == NODE_ITEMS_MAX {
                above.push(Node::Branch(std::mem::take(&mut branch)));
            }
            if branch.children.is_empty() {
                above.bounds.push(bound);
                branch.children.reserve_exact(NODE_ITEMS_MAX);
            } else {
                branch.bounds.push(&bound);
            }
            branch.children.push(child);
        }
        above.push(Node::Branch(branch));
        above
    }
}
