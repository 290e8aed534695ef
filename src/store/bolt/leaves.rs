//! The leaves of one bucket as parts of a snapshot, so that its receiver can read them while they arrive.
//!
//! Only the branches tell a leaf from a free page with old content, and they may arrive last. The sender therefore names
//! the leaves in each part. The receiver trusts none of this: it compares the leaves with the branches at the end.

use std::path::Path;

use super::{
    cursor::Pair,
    error::BoltError,
    meta::Meta,
    page::{self, DEPTH_LEVELS_MAX, FIRST_DATA_PAGE, HEADER_BYTES, Page, Pages},
    read::Bucket,
    walk::PageSet,
};

/// A function that gets the page number of a leaf, and its first key according to the branch above it.
type VisitLeaf<'v> = dyn FnMut(u64, &[u8]) -> Result<(), BoltError> + 'v;

/// The first pages of the leaves of a bucket.
#[derive(Debug)]
pub(crate) struct LeafPages {
    pages: PageSet,
    page_bytes: u64,
    high_water: u64,
}

impl LeafPages {
    /// Returns the leaves that begin in a part of the file, in ascending order.
    pub(crate) fn within(&self, offset: u64, bytes: u64) -> Vec<u64> {
        let [first, end] = [offset, offset + bytes].map(|at| at.div_ceil(self.page_bytes).min(self.high_water));
        (first..end).filter(|id| self.pages.contains(*id)).collect()
    }
}

impl Bucket<'_> {
    /// Returns the leaves below the branches of the bucket.
    pub(crate) fn leaf_pages(&self) -> Result<LeafPages, BoltError> {
        let Pages { page_bytes, high_water, .. } = self.pages;
        let mut pages = PageSet::new(high_water);
        self.visit_leaves(&mut |id, _| {
            pages.insert(id);
            Ok(())
        })?;
        Ok(LeafPages { pages, page_bytes: page_bytes.into(), high_water })
    }

    /// Visits the leaves below the branches in the order of their keys. Reads only the first leaf.
    pub(crate) fn visit_leaves(&self, visit: &mut VisitLeaf<'_>) -> Result<(), BoltError> {
        let root = self.root.page(&self.pages)?;
        // In a valid tree, all leaves have the same depth.
        let (mut page, mut height) = (root, 0);
        while !page.is_leaf {
            if height == DEPTH_LEVELS_MAX {
                return Err(self.pages.too_deep(page.id));
            }
            (page, height) = (self.pages.child(&page, 0)?, height + 1);
        }
        if height == 0 {
            return Ok(());
        }
        visit_below(&self.pages, &root, height, &mut PageSet::new(self.pages.high_water), visit)
    }
}

fn visit_below(
    pages: &Pages<'_>,
    branch: &Page<'_>,
    height: usize,
    seen: &mut PageSet,
    visit: &mut VisitLeaf<'_>,
) -> Result<(), BoltError> {
    if branch.is_leaf {
        return Err(branch.damaged("is a leaf among branches"));
    }
    let children = (0..branch.count()).map(|index| branch.child_id(index));
    if height > 1 {
        pages.request_all(children.clone());
    }
    for (index, id) in children.enumerate() {
        if !(FIRST_DATA_PAGE..pages.high_water).contains(&id) || !seen.insert(id) {
            return Err(branch.damaged(format!("refers to page {id}, which is not a data page, or is used twice")));
        }
        match height {
            1 => visit(id, branch.branch_key(index)?)?,
            _ => visit_below(pages, &pages.child(branch, index)?, height - 1, seen, visit)?,
        }
    }
    Ok(())
}

/// A complete leaf without nested buckets.
#[derive(Debug)]
pub(crate) struct Leaf<'a> {
    pub(crate) id: u64,
    /// Number of pages of the file that the leaf occupies.
    pub(crate) pages: u64,
    pub(crate) pairs: Vec<Pair<'a>>,
}

/// Finds leaves in the consecutive parts of a file.
#[derive(Debug, Default)]
pub(crate) struct LeafReader {
    /// The page size, once the first part has arrived.
    page_bytes: u64,
    /// Position of the next part in the file.
    offset: u64,
    /// The beginning of a leaf that continues in the next part.
    partial: Vec<u8>,
}

impl LeafReader {
    /// Reads the next part, in which the leaves `ids` begin. Returns `None` if a leaf is invalid, or if `visit` does so.
    pub(crate) fn read(
        &mut self,
        part: &[u8],
        ids: &[u64],
        visit: &mut dyn FnMut(Leaf<'_>) -> Option<()>,
    ) -> Option<()> {
        let start = self.offset;
        self.offset += part.len() as u64;
        if start == 0 && !part.is_empty() {
            self.page_bytes = Meta::decode(part.first_chunk()?).ok()?.page_bytes.into();
        }
        let mut read_bytes = self.complete_partial(part, visit)?;
        for id in ids {
            let at = usize::try_from(id.checked_mul(self.page_bytes)?.checked_sub(start)?).ok()?;
            let rest = part.get(at..).filter(|rest| at >= read_bytes && rest.len() >= HEADER_BYTES)?;
            if page::u64_at(rest, 0) != *id {
                return None;
            }
            let bytes = self.leaf_bytes(rest)?;
            match rest.get(..bytes) {
                Some(whole) => visit(decode(whole)?)?,
                None => self.partial.extend_from_slice(rest),
            }
            read_bytes = at.checked_add(bytes)?;
        }
        Some(())
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.partial.capacity() as u64
    }

    /// Continues the leaf of an earlier part. Returns the number of bytes that belong to it.
    fn complete_partial(&mut self, part: &[u8], visit: &mut dyn FnMut(Leaf<'_>) -> Option<()>) -> Option<usize> {
        if self.partial.is_empty() {
            return Some(0);
        }
        let missing_bytes = self.leaf_bytes(&self.partial)? - self.partial.len();
        self.partial.extend_from_slice(&part[..missing_bytes.min(part.len())]);
        if missing_bytes <= part.len() {
            visit(decode(&std::mem::take(&mut self.partial))?)?;
        }
        Some(missing_bytes)
    }

    fn leaf_bytes(&self, header: &[u8]) -> Option<usize> {
        usize::try_from((1 + u64::from(page::overflow_of(header))) * self.page_bytes).ok()
    }
}

fn decode(bytes: &[u8]) -> Option<Leaf<'_>> {
    let page = Page::decode(Path::new(""), page::u64_at(bytes, 0), bytes).ok().filter(|page| page.is_leaf)?;
    let pair = |index| page.leaf(index).ok().filter(|element| !element.is_bucket()).map(|it| (it.key(), it.value()));
    let pairs = (0..page.count()).map(pair).collect::<Option<_>>()?;
    Some(Leaf { id: page.id, pages: page.run().count, pairs })
}
