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
    node::{Body, BranchEntry, Child, LeafEntry, Node, encode_branch, encode_leaf},
    page::{self, ELEMENT_BYTES, ELEMENTS_MAX, HEADER_BYTES, Pages, Run},
};

/// A node smaller than the page size divided by this number is merged with a neighbour.
const MERGE_DIVISOR: usize = 4;
/// A bucket larger than the page size divided by this number is not stored inline.
const INLINE_DIVISOR: usize = 4;
/// Minimum number of elements in a page after a split, so that every branch has at least two children.
const SPLIT_ELEMENTS_MIN: usize = 2;
/// A page with several elements is always split if it is larger than this number of bytes, because element offsets have
/// 32 bits.
const SPLIT_BYTES_MAX: usize = 1 << 30;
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
    pub(super) fn new(pages: Pages<'db>, freelist: &'s mut Freelist, reserved: Reserved) -> Spill<'s, 'db> {
        Spill {
            pages,
            page_bytes: pages.page_bytes as usize,
            freelist,
            high_water: pages.high_water,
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
            let is_sparse = self.is_too_small(&entries[index].child) || self.fits_in_previous(entries, index);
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

    /// Returns true if a leaf that has lost elements fits in one page together with the previous leaf. The two leaves
    /// are then merged, because half-empty pages would never be filled again in a bucket where keys are only appended.
    fn fits_in_previous(&self, entries: &[BranchEntry<'db>], index: usize) -> bool {
        let [.., left, right] = &entries[..=index] else { return false };
        let (Child::Node(left), Child::Node(right)) = (&left.child, &right.child) else { return false };
        let are_leaves = matches!((&left.body, &right.body), (Body::Leaf(_), Body::Leaf(_)));
        are_leaves && right.unbalanced && left.page_bytes() + right.page_bytes() <= self.page_bytes + HEADER_BYTES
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
        // A defragmentation reserves runs for the leaves that it moves, so these must keep their length.
        if !self.reserved.is_empty() || !entries.iter().any(is_large) {
            self.freed.extend(old);
            return self.spill_leaf(entries, 0, fill);
        }
        let (mut parents, mut start) = (Vec::new(), 0);
        for part in Vec::from_iter(entries.chunk_by(|left, right| !is_large(left) && !is_large(right))) {
            let is_unchanged = |run: &mut Run| {
                part.len() == 1 && self.pages.page(run.first).is_ok_and(|page| part[0].is_only_element_of(&page))
            };
            match old.take_if(is_unchanged) {
                Some(run) => parents.push(BranchEntry { key: part[0].key_cow(), child: Child::Page(run.first) }),
                None => parents.extend(self.spill_leaf(part, start, fill)),
            }
            start += part.len();
        }
        self.freed.extend(old);
        parents
    }

    /// `start` is the position of the entries in their node.
    fn spill_leaf(&mut self, entries: &[LeafEntry<'db>], start: usize, fill: f64) -> Vec<BranchEntry<'db>> {
        let sizes: Vec<usize> = entries.iter().map(LeafEntry::page_bytes).collect();
        let mut parents = Vec::new();
        for range in split(&sizes, self.page_bytes, fill) {
            let key = entries.get(range.start).map(LeafEntry::key_cow).unwrap_or_default();
            let (id, bytes) = self.allocate_page(&sizes[range.clone()]);
            let content = Content::Leaf { node: self.entries.len(), range: start + range.start..start + range.end };
            self.dirty.push(DirtyPage { id, bytes, content });
            parents.push(BranchEntry { key, child: Child::Page(id) });
        }
        parents
    }

    fn spill_branch(&mut self, entries: &[BranchEntry<'db>], fill: f64) -> Vec<BranchEntry<'db>> {
        let sizes: Vec<usize> = entries.iter().map(BranchEntry::page_bytes).collect();
        let mut parents = Vec::new();
        for range in split(&sizes, self.page_bytes, fill) {
            let (id, bytes) = self.allocate_page(&sizes[range.clone()]);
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

    /// Allocates a page for elements of these sizes. Returns its number, and its size with the overflow pages.
    fn allocate_page(&mut self, sizes: &[usize]) -> (u64, usize) {
        let pages = (HEADER_BYTES + sizes.iter().sum::<usize>()).div_ceil(self.page_bytes);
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

/// Splits elements of the given sizes into pages. Returns the range of elements in each page. All pages except the last
/// are filled up to `fill`. Each page has at least [`SPLIT_ELEMENTS_MIN`] elements, even if it then exceeds
/// `page_bytes` and overflows.
fn split(sizes: &[usize], page_bytes: usize, fill: f64) -> Vec<Range<usize>> {
    let filled_bytes = (page_bytes as f64 * fill) as usize;
    let mut ranges = Vec::new();
    let mut start = 0;
    let mut rest_bytes = HEADER_BYTES + sizes.iter().sum::<usize>();
    loop {
        let left = sizes.len() - start;
        let is_small = left <= 2 * SPLIT_ELEMENTS_MIN && rest_bytes <= SPLIT_BYTES_MAX;
        if (rest_bytes <= page_bytes && left <= ELEMENTS_MAX) || is_small {
            ranges.push(start..sizes.len());
            return ranges;
        }
        let mut bytes = HEADER_BYTES;
        let mut count = 0;
        for &size in &sizes[start..] {
            let is_full = bytes + size > filled_bytes || left - count == SPLIT_ELEMENTS_MIN;
            let is_too_large = bytes + size > SPLIT_BYTES_MAX || count == ELEMENTS_MAX;
            if (count >= SPLIT_ELEMENTS_MIN && is_full) || (count > 0 && is_too_large) {
                break;
            }
            bytes += size;
            count += 1;
        }
        ranges.push(start..start + count);
        start += count;
        rest_bytes -= bytes - HEADER_BYTES;
        if start == sizes.len() {
            return ranges;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn does_not_split_what_fits_in_a_page() {
        assert_eq!(split(&[100; 40], 4096, 0.5), vec![0..40; 1]);
        assert_eq!(split(&[], 4096, 0.5), vec![0..0; 1]);
    }

    #[test]
    fn fills_pages_up_to_the_given_share() {
        // (4096 * 0.9 - 16) / 100 = 36 and (4096 * 0.5 - 16) / 100 = 20 elements.
        assert_eq!(split(&[100; 100], 4096, 0.9), [0..36, 36..72, 72..100]);
        assert_eq!(split(&[100; 50], 4096, 0.5), [0..20, 20..50]);
    }

    #[test]
    fn keeps_two_elements_in_every_page() {
        assert_eq!(split(&[5000; 7], 4096, 0.5), [0..2, 2..4, 4..7]);
        assert_eq!(split(&[5000; 4], 4096, 0.5), vec![0..4; 1]);
        assert_eq!(split(&[1000, 1000, 1000, 1000, 4000, 10], 4096, 1.0), [0..4, 4..6]);
    }

    #[test]
    fn keeps_pages_below_the_limits_of_offsets_and_count() {
        assert_eq!(split(&[SPLIT_BYTES_MAX; 2], 4096, 0.5), [0..1, 1..2]);
        assert_eq!(split(&[17; 100_000], 1 << 24, 1.0), [0..ELEMENTS_MAX, ELEMENTS_MAX..100_000]);
    }
}
