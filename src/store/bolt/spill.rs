//! Turns changed nodes into pages: merges small nodes, splits large ones, and allocates pages.
//!
//! A changed node is never written to its old pages. They are collected in `freed`, and the freelist keeps them until
//! no read transaction needs them. This module does not write to the file, and all its changes can be undone.
//!
//! Leaves are encoded only when they are written, because a small change can copy many large values from other pages.

use std::{mem, ops::Range};

use super::{
    error::BoltError,
    freelist::{Freelist, Reserved},
    leaf_length::PACKED_PAGES_MAX,
    node::{Body, BranchEntry, Child, LeafEntry, Node, encode_branch, encode_leaf, leaf_bytes},
    page::{self, ELEMENT_BYTES, ELEMENTS_MAX, HEADER_BYTES, Pages, Run},
    split::{self, pages_of, split},
};

/// A node smaller than the page size divided by this number is merged with a neighbour.
const MERGE_DIVISOR: usize = 4;
/// A bucket larger than the page size divided by this number is not stored inline.
const INLINE_DIVISOR: usize = 4;
/// An element of more than this number of pages has a leaf of its own, which changes of other elements never copy. A
/// delete on a full disk therefore needs no long run of free pages.
const LARGE_ELEMENT_PAGES: usize = 16;

/// A page to be written.
#[derive(Debug)]
pub(super) struct DirtyPage {
    pub(super) id: u64,
    pub(super) bytes: usize,
    pub(super) content: Content,
}

#[derive(Debug)]
pub(super) enum Content {
    /// A range of [`Spill::entries`].
    Leaf {
        node: usize,
        range: Range<usize>,
    },
    Encoded(Vec<u8>),
}

#[derive(Debug)]
pub(super) struct Spill<'s, 'db> {
    pages: Pages<'db>,
    page_bytes: usize,
    freelist: &'s mut Freelist,
    /// First page number after the used part of the file, including the pages that this commit appends.
    pub(super) high_water: u64,
    /// Length of the file before this commit, in pages.
    file_pages: u64,
    /// Pages of the previous commit that this commit no longer uses.
    pub(super) freed: Vec<Run>,
    /// Runs that this commit has allocated from the freelist.
    allocated: Vec<Run>,
    /// Runs that were allocated from the freelist in advance and are not used yet.
    reserved: Reserved,
    /// The entries of each changed leaf node.
    entries: Vec<Vec<LeafEntry<'db>>>,
    pub(super) dirty: Vec<DirtyPage>,
}

impl<'s, 'db> Spill<'s, 'db> {
    /// Creates a `Spill`. The runs in `reserved` must already be removed from the freelist. They are used first, for
    /// pages of the same length.
    pub(super) fn new(
        pages: Pages<'db>,
        file_bytes: u64,
        freelist: &'s mut Freelist,
        reserved: Reserved,
    ) -> Spill<'s, 'db> {
        Spill {
            pages,
            page_bytes: pages.page_bytes as usize,
            freelist,
            high_water: pages.high_water,
            file_pages: file_bytes / u64::from(pages.page_bytes),
            freed: Vec::new(),
            allocated: Vec::new(),
            reserved,
            entries: Vec::new(),
            dirty: Vec::new(),
        }
    }

    /// Returns all allocated pages to the freelist.
    pub(super) fn undo(mut self) {
        self.release_reserved();
        for run in self.allocated {
            self.freelist.free(run).expect("was allocated from the list by this commit");
        }
    }

    /// Returns unused reserved runs to the freelist.
    fn release_reserved(&mut self) {
        self.freelist.free_reserved(mem::take(&mut self.reserved));
    }

    /// Lowers the high-water mark to the end of the last page that is in use or that a read transaction may still need.
    pub(super) fn trim(&mut self) {
        self.release_reserved();
        if let Some(tail) = self.freelist.take_tail(self.high_water) {
            self.high_water = tail.first;
            self.allocated.push(tail);
        }
    }

    /// Merges nodes that have lost elements with their neighbours. Then replaces a root that has only one child by that
    /// child.
    pub(super) fn rebalance_root(&mut self, root: &mut Child<'db>) -> Result<(), BoltError> {
        let Child::Node(node) = root else { return Ok(()) };
        self.rebalance(node)?;
        while let Child::Node(node) = root {
            let Body::Branch(entries) = &mut node.body else { break };
            match entries.len() {
                0 => node.body = Body::Leaf(Vec::new()),
                1 => {
                    self.freed.extend(node.old);
                    let only = entries.remove(0).child;
                    *root = only;
                }
                _ => break,
            }
        }
        Ok(())
    }

    fn rebalance(&mut self, node: &mut Node<'db>) -> Result<(), BoltError> {
        let Body::Branch(entries) = &mut node.body else { return Ok(()) };
        for entry in entries {
            if let Child::Node(child) = &mut entry.child {
                self.rebalance(child)?;
            }
        }
        self.rebalance_children(node)
    }

    /// Removes the empty children of a branch, and merges small children with their neighbours.
    fn rebalance_children(&mut self, node: &mut Node<'db>) -> Result<(), BoltError> {
        let Body::Branch(entries) = &mut node.body else { return Ok(()) };
        let before = entries.len();
        entries.retain(|entry| match &entry.child {
            Child::Node(child) if child.len() == 0 => {
                self.freed.extend(child.old);
                false
            }
            _ => true,
        });
        let mut index = 0;
        while index < entries.len() && entries.len() > 1 {
            let neighbour = &entries[index.checked_sub(1).unwrap_or(1)].child;
            let is_sparse = self.is_too_small(&entries[index].child) || self.joins_previous(entries, index);
            if is_sparse && !self.has_large_element(neighbour)? {
                // Merge the child into its left neighbour. The first child has none, so merge its right neighbour into
                // it. Then check the merged child again.
                index = index.saturating_sub(1);
                let mut right = entries.remove(index + 1).child;
                let right = mem::replace(right.node(&self.pages)?, Node::empty_leaf());
                self.freed.extend(right.old);
                let left = entries[index].child.node(&self.pages)?;
                left.append(&self.pages, right)?;
                // If `right` had only one child, that child could not be merged before. Now it has neighbours.
                self.rebalance_children(left)?;
            } else {
                index += 1;
            }
        }
        node.unbalanced |= entries.len() < before;
        Ok(())
    }

    fn is_large(&self, element_bytes: usize) -> bool {
        element_bytes > LARGE_ELEMENT_PAGES * self.page_bytes
    }

    /// Returns true if the child is a leaf that begins with a large element.
    fn has_large_element(&self, child: &Child<'db>) -> Result<bool, BoltError> {
        Ok(match child {
            Child::Node(node) => match &node.body {
                Body::Leaf(entries) => entries.first().is_some_and(|entry| self.is_large(entry.page_bytes())),
                Body::Branch(_) => false,
            },
            Child::Page(id) => {
                let page = self.pages.page(*id)?;
                page.is_leaf && page.count() > 0 && self.is_large(ELEMENT_BYTES + page.leaf(0)?.pair.len())
            }
        })
    }

    fn is_too_small(&self, child: &Child<'db>) -> bool {
        let Child::Node(node) = child else { return false };
        let elements_min = if matches!(node.body, Body::Leaf(_)) { 1 } else { 2 };
        node.unbalanced && (node.len() < elements_min || node.page_bytes() < self.page_bytes / MERGE_DIVISOR)
    }

    /// Returns true if a leaf that has lost elements is merged with the previous leaf, which is written anyway: if both
    /// fit in one page, or are packed. Half-empty pages would never be filled again where keys are only appended.
    fn joins_previous(&self, entries: &[BranchEntry<'db>], index: usize) -> bool {
        let [.., left, right] = &entries[..=index] else { return false };
        let (Child::Node(left), Child::Node(right)) = (&left.child, &right.child) else { return false };
        let (Body::Leaf(left_entries), Body::Leaf(right_entries)) = (&left.body, &right.body) else { return false };
        let are_packed = || self.is_packed(right_entries) && self.is_packed(left_entries);
        right.unbalanced && (are_packed() || left.page_bytes() + right.page_bytes() <= self.page_bytes + HEADER_BYTES)
    }

    fn is_packed(&self, entries: &[LeafEntry<'db>]) -> bool {
        split::is_packed(entries.iter().map(LeafEntry::page_bytes), self.page_bytes)
    }

    /// Returns an error if this commit frees a page that is already free, or that was free before this commit allocated
    /// it. This happens if the tree refers to a page twice. Without this check, two nodes could later be written to
    /// that page.
    pub(super) fn check_freed(&mut self) -> Result<(), BoltError> {
        self.release_reserved();
        let mut runs = [&self.freed[..], &self.allocated].concat();
        runs.sort_unstable();
        let overlap = runs.windows(2).find(|pair| pair[0].end() > pair[1].first).map(|pair| pair[1]);
        match overlap.or_else(|| self.freed.iter().copied().find(|&run| self.freelist.is_free(run))) {
            Some(run) => Err(self.pages.damaged(run.first, "is used twice, or is free and in use")),
            None => Ok(()),
        }
    }

    /// Returns true if a bucket with this root can be stored inline: it must be small and contain no nested buckets.
    pub(super) fn fits_inline(&self, root: &Node<'db>) -> bool {
        let Body::Leaf(entries) = &root.body else { return false };
        entries.len() <= ELEMENTS_MAX
            && root.page_bytes() <= self.page_bytes / INLINE_DIVISOR
            && !entries.iter().any(LeafEntry::is_bucket)
    }

    /// Turns the changed nodes of a tree into pages. Returns the root page.
    pub(super) fn spill_root(&mut self, root: Child<'db>, fill: f64) -> u64 {
        let mut level = match root {
            Child::Page(id) => return id,
            Child::Node(node) => self.spill(*node, fill),
        };
        loop {
            match &level[..] {
                [BranchEntry { child: Child::Page(id), .. }] => return *id,
                _ => level = self.spill_branch(&level, fill),
            }
        }
    }

    /// Spills a node and the nodes below it. Returns the entries for the parent, one for each page that the node was
    /// split into.
    fn spill(&mut self, node: Node<'db>, fill: f64) -> Vec<BranchEntry<'db>> {
        match node.body {
            Body::Leaf(entries) => {
                let parents = self.spill_leaves(&entries, node.old, fill);
                self.entries.push(entries);
                parents
            }
            Body::Branch(entries) => {
                self.freed.extend(node.old);
                let mut children = Vec::with_capacity(entries.len());
                for entry in entries {
                    match entry.child {
                        Child::Page(_) => children.push(entry),
                        Child::Node(child) => children.extend(self.spill(*child, fill)),
                    }
                }
                self.spill_branch(&children, fill)
            }
        }
    }

    /// Allocates pages for the entries of a leaf that was loaded from the pages `old`. Gives each large element a leaf of
    /// its own. The caller must then add the entries to [`Spill::entries`].
    fn spill_leaves(&mut self, entries: &[LeafEntry<'db>], mut old: Option<Run>, fill: f64) -> Vec<BranchEntry<'db>> {
        let is_large = |entry: &LeafEntry<'_>| self.is_large(entry.page_bytes());
        if self.stays_whole(entries, old) {
            self.freed.extend(old);
            return vec![self.spill_leaf(entries, 0)];
        }
        if !entries.iter().any(is_large) {
            self.freed.extend(old);
            return self.split_leaf(entries, 0, fill);
        }
        let (mut parents, mut start) = (Vec::new(), 0);
        for part in Vec::from_iter(entries.chunk_by(|left, right| !is_large(left) && !is_large(right))) {
            let is_unchanged = |run: &mut Run| {
                part.len() == 1 && self.pages.page(run.first).is_ok_and(|page| part[0].is_only_element_of(&page))
            };
            match old.take_if(is_unchanged) {
                Some(run) => parents.push(BranchEntry { key: part[0].key_cow(), child: Child::Page(run.first) }),
                None => parents.extend(self.split_leaf(part, start, fill)),
            }
            start += part.len();
        }
        self.freed.extend(old);
        parents
    }

    /// Returns true if a leaf that was loaded from the pages `old` is not split.
    fn stays_whole(&self, entries: &[LeafEntry<'db>], old: Option<Run>) -> bool {
        // A defragmentation reserves runs for the leaves that it moves, so these must keep their length.
        if !self.reserved.is_empty() {
            return true;
        }
        // The parts of a leaf that has not grown could take more pages than it frees.
        let old_pages = old.map_or(0, |run| run.count as usize);
        (2..=PACKED_PAGES_MAX).contains(&old_pages)
            && self.is_packed(entries)
            && leaf_bytes(entries).div_ceil(self.page_bytes) <= old_pages.min(self.longest_run())
    }

    /// `start` is the position of the entries in their node.
    fn split_leaf(&mut self, entries: &[LeafEntry<'db>], start: usize, fill: f64) -> Vec<BranchEntry<'db>> {
        let sizes: Vec<usize> = entries.iter().map(LeafEntry::page_bytes).collect();
        if !self.is_packed(entries) {
            let ranges = split(&sizes, self.page_bytes, fill).into_iter();
            return ranges.map(|range| self.spill_leaf(&entries[range.clone()], start + range.start)).collect();
        }
        let (mut parents, mut first) = (Vec::new(), 0);
        while first < entries.len() {
            let end = first + split::pack(&sizes[first..], self.page_bytes, self.packed_pages_max(sizes[first]));
            parents.push(self.spill_leaf(&entries[first..end], start + first));
            first = end;
        }
        parents
    }

    /// Returns the number of pages that a packed leaf may take. The file does not grow while the first element fits in
    /// it, because the disk may be full, and the claims of space do not count on runs for packed leaves.
    fn packed_pages_max(&self, first_bytes: usize) -> usize {
        let longest_run = self.longest_run();
        if pages_of(&[first_bytes], self.page_bytes) <= longest_run { longest_run } else { usize::MAX }
    }

    /// Returns the largest number of adjacent pages that can be allocated without growing the file.
    fn longest_run(&self) -> usize {
        let end_pages = self.file_pages.saturating_sub(self.high_water);
        usize::try_from(self.freelist.longest_run().max(end_pages)).unwrap_or(usize::MAX)
    }

    /// Allocates one leaf for the entries, which begin at the position `start` of their node.
    fn spill_leaf(&mut self, entries: &[LeafEntry<'db>], start: usize) -> BranchEntry<'db> {
        let (id, bytes) = self.allocate_page(leaf_bytes(entries).div_ceil(self.page_bytes));
        let content = Content::Leaf { node: self.entries.len(), range: start..start + entries.len() };
        self.dirty.push(DirtyPage { id, bytes, content });
        BranchEntry { key: entries.first().map(LeafEntry::key_cow).unwrap_or_default(), child: Child::Page(id) }
    }

    fn spill_branch(&mut self, entries: &[BranchEntry<'db>], fill: f64) -> Vec<BranchEntry<'db>> {
        let sizes: Vec<usize> = entries.iter().map(BranchEntry::page_bytes).collect();
        let mut parents = Vec::new();
        for range in split(&sizes, self.page_bytes, fill) {
            let (id, bytes) = self.allocate_page(pages_of(&sizes[range.clone()], self.page_bytes));
            let (entries, mut out) = (&entries[range], vec![0; bytes]);
            encode_branch(&mut out, id, self.overflow(bytes), entries);
            self.dirty.push(DirtyPage { id, bytes, content: Content::Encoded(out) });
            parents.push(BranchEntry { key: entries[0].key.clone(), child: Child::Page(id) });
        }
        parents
    }

    /// Encodes the list of all free pages, including those that this commit frees. Returns the pages of the list. No
    /// other pages can be allocated after this.
    pub(super) fn spill_freelist(&mut self) -> (Run, u32) {
        let count = |runs: &[Run]| runs.iter().map(|run| run.count).sum::<u64>();
        // Allocating pages for the list can only make the list shorter, so this size is sufficient.
        let ids_max = count(&self.freelist.runs()) + count(&self.freed);
        let bytes = HEADER_BYTES + 8 * (1 + usize::try_from(ids_max).expect("page numbers of one file fit in memory"));
        let pages = bytes.div_ceil(self.page_bytes) as u64;
        let first = self.allocate(pages);
        self.trim();
        let mut runs = self.freelist.runs();
        runs.extend(&self.freed);
        runs.sort_unstable();
        let ids = count(&runs);
        let mut encoded = vec![0; pages as usize * self.page_bytes];
        let out = &mut encoded[..];
        let overflow = u32::try_from(pages - 1).expect("a list of four billion pages exceeds any file");
        let (short_count, mut at) = match u16::try_from(ids) {
            Ok(count) if count < u16::MAX => (count, HEADER_BYTES),
            _ => {
                page::put_u64(out, HEADER_BYTES, ids);
                (u16::MAX, HEADER_BYTES + 8)
            }
        };
        page::put_header(out, first, page::FREELIST, short_count, overflow);
        for id in runs.into_iter().flat_map(|run| run.first..run.end()) {
            page::put_u64(out, at, id);
            at += 8;
        }
        let crc = crc32c::crc32c(out);
        self.dirty.push(DirtyPage { id: first, bytes: encoded.len(), content: Content::Encoded(encoded) });
        (Run { first, count: pages }, crc)
    }

    /// Appends the bytes of a page to `out`.
    pub(super) fn encode(&self, page: &DirtyPage, out: &mut Vec<u8>) {
        match &page.content {
            Content::Leaf { node, range } => {
                let start = out.len();
                out.resize(start + page.bytes, 0);
                encode_leaf(&mut out[start..], page.id, self.overflow(page.bytes), &self.entries[*node][range.clone()]);
            }
            Content::Encoded(bytes) => out.extend_from_slice(bytes),
        }
    }

    /// Allocates a page with its overflow pages. Returns its number and its size.
    fn allocate_page(&mut self, pages: usize) -> (u64, usize) {
        (self.allocate(pages as u64), pages * self.page_bytes)
    }

    fn overflow(&self, bytes: usize) -> u32 {
        u32::try_from(bytes / self.page_bytes - 1).expect("splitting keeps pages below four gigabytes")
    }

    fn allocate(&mut self, count: u64) -> u64 {
        let reserved = self.reserved.get_mut(&count).and_then(Vec::pop);
        if let Some(first) = reserved.or_else(|| self.freelist.allocate(count)) {
            self.allocated.push(Run { first, count });
            return first;
        }
        let first = self.high_water;
        self.high_water += count;
        first
    }
}
