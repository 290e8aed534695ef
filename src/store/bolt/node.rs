//! In-memory nodes for the part of a tree that a write transaction changes.
//!
//! A page is loaded into a node when a change needs it. Elements that do not change stay slices of the memory map. A
//! node owns its loaded children, and refers to all other children by page number. The module `spill` allocates and
//! encodes the new pages.

use std::{borrow::Cow, mem, ptr};

use super::{
    error::BoltError,
    page::{self, BUCKET_FLAG, DEPTH_LEVELS_MAX, ELEMENT_BYTES, HEADER_BYTES, LeafElement, Page, Pages, Run},
};

#[derive(Debug)]
pub(super) struct Node<'db> {
    /// The pages that the node was loaded from. They become free when the node is written to new pages.
    pub(super) old: Option<Run>,
    pub(super) body: Body<'db>,
    /// True if the node has lost elements, so it may have to be merged with a neighbour.
    pub(super) unbalanced: bool,
}

#[derive(Debug)]
pub(super) enum Body<'db> {
    Leaf(Vec<LeafEntry<'db>>),
    Branch(Vec<BranchEntry<'db>>),
}

#[derive(Debug)]
pub(super) struct LeafEntry<'db> {
    flags: u32,
    key_bytes: u32,
    /// The key, directly followed by the value, as in the page.
    pair: Cow<'db, [u8]>,
}

#[derive(Debug)]
pub(super) struct BranchEntry<'db> {
    /// First key of the child when it was last read or written. Greater than all keys of the previous child.
    pub(super) key: Cow<'db, [u8]>,
    pub(super) child: Child<'db>,
}

#[derive(Debug)]
pub(super) enum Child<'db> {
    /// Page number of a child that has not been loaded.
    Page(u64),
    Node(Box<Node<'db>>),
}

impl<'db> LeafEntry<'db> {
    pub(super) fn new(flags: u32, key: &[u8], value: &[u8]) -> LeafEntry<'db> {
        let key_bytes = u32::try_from(key.len()).expect("checked against the limit of keys");
        // Do not use `concat`: it is slower if the compiler does not optimise its loop away.
        let mut pair = Vec::with_capacity(key.len() + value.len());
        pair.extend_from_slice(key);
        pair.extend_from_slice(value);
        LeafEntry { flags, key_bytes, pair: Cow::Owned(pair) }
    }

    fn from_page(element: LeafElement<'db>) -> LeafEntry<'db> {
        let key_bytes = u32::try_from(element.key_bytes).expect("is a u32 in the page");
        LeafEntry { flags: element.flags, key_bytes, pair: Cow::Borrowed(element.pair) }
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.pair[..self.key_bytes as usize]
    }

    /// Returns the key, borrowed from the memory map if possible.
    pub(super) fn key_cow(&self) -> Cow<'db, [u8]> {
        match &self.pair {
            Cow::Borrowed(pair) => Cow::Borrowed(&pair[..self.key_bytes as usize]),
            Cow::Owned(_) => Cow::Owned(self.key().to_vec()),
        }
    }

    /// Returns true if the entry was loaded from this leaf, and the leaf contains nothing else.
    pub(super) fn is_only_element_of(&self, leaf: &Page<'db>) -> bool {
        leaf.is_leaf && leaf.count() == 1 && leaf.leaf(0).is_ok_and(|element| ptr::eq(element.pair, &*self.pair))
    }

    pub(super) fn is_bucket(&self) -> bool {
        self.flags & BUCKET_FLAG != 0
    }

    pub(super) fn page_bytes(&self) -> usize {
        ELEMENT_BYTES + self.pair.len()
    }
}

impl<'db> BranchEntry<'db> {
    /// Returns the child node. Loads it from its page if necessary.
    fn node(&mut self, pages: &Pages<'db>) -> Result<&mut Node<'db>, BoltError> {
        if let Child::Page(id) = self.child {
            pages.page(id)?.check_first_key(&self.key)?;
        }
        self.child.node(pages)
    }

    pub(super) fn page_bytes(&self) -> usize {
        ELEMENT_BYTES + self.key.len()
    }
}

impl<'db> Child<'db> {
    /// Returns the node. Loads it from its page if necessary.
    pub(super) fn node(&mut self, pages: &Pages<'db>) -> Result<&mut Node<'db>, BoltError> {
        if let Child::Page(id) = *self {
            let page = pages.page(id)?;
            *self = Child::Node(Box::new(Node::from_page(&page, Some(page.run()))?));
        }
        match self {
            Child::Node(node) => Ok(node),
            Child::Page(_) => unreachable!("was loaded above"),
        }
    }

    /// See [`Node::loaded_bytes`].
    pub(super) fn loaded_bytes(&self) -> usize {
        match self {
            Child::Node(node) => node.loaded_bytes(),
            Child::Page(_) => 0,
        }
    }
}

impl<'db> Node<'db> {
    pub(super) fn empty_leaf() -> Node<'db> {
        Node { old: None, body: Body::Leaf(Vec::new()), unbalanced: false }
    }

    pub(super) fn from_page(page: &Page<'db>, old: Option<Run>) -> Result<Node<'db>, BoltError> {
        let body = if page.is_leaf {
            let entry = |index| page.leaf(index).map(LeafEntry::from_page);
            Body::Leaf((0..page.count()).map(entry).collect::<Result<_, _>>()?)
        } else {
            let entry = |index| {
                let (key, child) = (Cow::Borrowed(page.branch_key(index)?), Child::Page(page.child_id(index)));
                Ok(BranchEntry { key, child })
            };
            Body::Branch((0..page.count()).map(entry).collect::<Result<_, BoltError>>()?)
        };
        Ok(Node { old, body, unbalanced: false })
    }

    pub(super) fn len(&self) -> usize {
        match &self.body {
            Body::Leaf(entries) => entries.len(),
            Body::Branch(entries) => entries.len(),
        }
    }

    /// Returns the size of the node in bytes, if it is written as one page.
    pub(super) fn page_bytes(&self) -> usize {
        match &self.body {
            Body::Leaf(entries) => leaf_bytes(entries),
            Body::Branch(entries) => HEADER_BYTES + entries.iter().map(BranchEntry::page_bytes).sum::<usize>(),
        }
    }

    /// Returns the size of the leaves that are loaded below the node, in bytes. A commit writes all of them.
    pub(super) fn loaded_bytes(&self) -> usize {
        match &self.body {
            Body::Leaf(entries) => leaf_bytes(entries),
            Body::Branch(entries) => entries.iter().map(|entry| entry.child.loaded_bytes()).sum(),
        }
    }

    /// Inserts or replaces an entry. Loads the nodes on the path to it.
    pub(super) fn put(&mut self, pages: &Pages<'db>, entry: LeafEntry<'db>) -> Result<(), BoltError> {
        let (entries, _) = self.leaf_for(pages, entry.key())?;
        match search_leaf(entries, entry.key()) {
            Ok(index) if entries[index].is_bucket() != entry.is_bucket() => {
                return Err(BoltError::incompatible_value(entry.key()));
            }
            Ok(index) => entries[index] = entry,
            Err(index) => entries.insert(index, entry),
        }
        Ok(())
    }

    /// Removes a key that is not a bucket. Loads the nodes on the path to it. Returns false if the key does not exist.
    pub(super) fn remove(&mut self, pages: &Pages<'db>, key: &[u8]) -> Result<bool, BoltError> {
        let (entries, unbalanced) = self.leaf_for(pages, key)?;
        let Ok(index) = search_leaf(entries, key) else { return Ok(false) };
        if entries[index].is_bucket() {
            return Err(BoltError::incompatible_value(key));
        }
        entries.remove(index);
        *unbalanced = true;
        Ok(true)
    }

    /// Returns the entries of the leaf that a key belongs to, and the flag [`unbalanced`](Node::unbalanced) of that
    /// leaf.
    fn leaf_for(&mut self, pages: &Pages<'db>, key: &[u8]) -> Result<(&mut Vec<LeafEntry<'db>>, &mut bool), BoltError> {
        let root = self.old.map_or(0, |run| run.first);
        let mut node = self;
        for _ in 0..DEPTH_LEVELS_MAX {
            match &mut node.body {
                Body::Leaf(entries) => return Ok((entries, &mut node.unbalanced)),
                Body::Branch(entries) => {
                    let index = search_branch(entries, key);
                    node = entries[index].node(pages)?;
                }
            }
        }
        Err(pages.too_deep(root))
    }

    /// Returns the node `levels` below this one whose range contains `key`, or the leaf if there are fewer levels.
    /// Loads the nodes on the path to it.
    pub(super) fn descend(
        &mut self,
        pages: &Pages<'db>,
        key: &[u8],
        levels: usize,
    ) -> Result<&mut Node<'db>, BoltError> {
        if levels == 0 || matches!(self.body, Body::Leaf(_)) {
            return Ok(self);
        }
        let Body::Branch(entries) = &mut self.body else { unreachable!("is no leaf") };
        let index = search_branch(entries, key);
        entries[index].child.node(pages)?.descend(pages, key, levels - 1)
    }

    /// Merges `count` adjacent children into one, starting with the child whose range contains `key`. Returns the old
    /// pages of the children that were merged into the first one.
    pub(super) fn merge_children(
        &mut self,
        pages: &Pages<'db>,
        key: &[u8],
        count: usize,
    ) -> Result<Vec<Run>, BoltError> {
        let Body::Branch(entries) = &mut self.body else { return Ok(Vec::new()) };
        let first = search_branch(entries, key);
        let end = (first + count).min(entries.len());
        let others: Vec<BranchEntry<'db>> = entries.drain((first + 1).min(end)..end).collect();
        let left = entries[first].child.node(pages)?;
        let mut freed = Vec::with_capacity(others.len());
        for mut other in others {
            let right = mem::replace(other.child.node(pages)?, Node::empty_leaf());
            freed.extend(right.old);
            left.append(pages, right)?;
        }
        self.unbalanced = true;
        Ok(freed)
    }

    /// Appends the node to `out`, as the page of an inline bucket.
    pub(super) fn encode_inline(&self, out: &mut Vec<u8>) {
        if let Body::Leaf(entries) = &self.body {
            let start = out.len();
            out.resize(start + self.page_bytes(), 0);
            encode_leaf(&mut out[start..], 0, 0, entries);
        }
    }

    /// Appends the elements of `right`, which is the next node on the same level.
    pub(super) fn append(&mut self, pages: &Pages<'db>, right: Node<'db>) -> Result<(), BoltError> {
        self.unbalanced = true;
        match (&mut self.body, right.body) {
            (Body::Leaf(left), Body::Leaf(right)) => left.extend(right),
            (Body::Branch(left), Body::Branch(right)) => left.extend(right),
            _ => {
                let page = self.old.or(right.old).map_or(0, |run| run.first);
                return Err(pages.damaged(page, "is a leaf next to a branch, or a branch next to a leaf"));
            }
        }
        Ok(())
    }
}

/// Returns the size of a leaf with these entries, in bytes.
pub(super) fn leaf_bytes(entries: &[LeafEntry<'_>]) -> usize {
    HEADER_BYTES + entries.iter().map(LeafEntry::page_bytes).sum::<usize>()
}

fn search_leaf(entries: &[LeafEntry<'_>], key: &[u8]) -> Result<usize, usize> {
    // Ascending keys, such as revisions, are always appended, so check the end first.
    match entries.last() {
        Some(last) if last.key() < key => Err(entries.len()),
        _ => entries.binary_search_by(|entry| entry.key().cmp(key)),
    }
}

/// Returns the index of the child whose range contains `key`.
fn search_branch(entries: &[BranchEntry<'_>], key: &[u8]) -> usize {
    match entries.last() {
        Some(last) if &*last.key <= key => entries.len() - 1,
        _ => entries.partition_point(|entry| &*entry.key <= key).saturating_sub(1),
    }
}

/// Encodes a leaf page into `out`, which must be zeroed and as long as the page.
pub(super) fn encode_leaf(out: &mut [u8], id: u64, overflow: u32, entries: &[LeafEntry<'_>]) {
    page::put_header(out, id, page::LEAF, count_of(entries.len()), overflow);
    let mut data = HEADER_BYTES + entries.len() * ELEMENT_BYTES;
    for (index, entry) in entries.iter().enumerate() {
        let at = HEADER_BYTES + index * ELEMENT_BYTES;
        page::put_u32(out, at, entry.flags);
        page::put_u32(out, at + 4, offset_of(data - at));
        page::put_u32(out, at + 8, entry.key_bytes);
        page::put_u32(out, at + 12, offset_of(entry.pair.len() - entry.key_bytes as usize));
        out[data..data + entry.pair.len()].copy_from_slice(&entry.pair);
        data += entry.pair.len();
    }
}

/// Encodes a branch page into `out`, which must be zeroed and as long as the page. All children must be page numbers.
pub(super) fn encode_branch(out: &mut [u8], id: u64, overflow: u32, entries: &[BranchEntry<'_>]) {
    page::put_header(out, id, page::BRANCH, count_of(entries.len()), overflow);
    let mut data = HEADER_BYTES + entries.len() * ELEMENT_BYTES;
    for (index, entry) in entries.iter().enumerate() {
        let Child::Page(child) = entry.child else { unreachable!("children are written before their parent") };
        let at = HEADER_BYTES + index * ELEMENT_BYTES;
        page::put_u32(out, at, offset_of(data - at));
        page::put_u32(out, at + 4, offset_of(entry.key.len()));
        page::put_u64(out, at + 8, child);
        out[data..data + entry.key.len()].copy_from_slice(&entry.key);
        data += entry.key.len();
    }
}

fn count_of(elements: usize) -> u16 {
    u16::try_from(elements).expect("splitting keeps pages below the limit of elements")
}

fn offset_of(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("splitting keeps pages below four gigabytes")
}
