//! The root of a bucket's tree, as stored in the parent bucket.

use super::{
    error::{BoltError, escaped},
    page::{self, DEPTH_LEVELS_MAX, LeafElement, Page, Pages},
};

/// Size in bytes of the header in a bucket's value: root page and sequence number.
pub(super) const BUCKET_HEADER_BYTES: usize = 16;

/// The root of a bucket's tree.
#[derive(Clone, Copy, Debug)]
pub(super) enum BucketRoot<'tx> {
    Page(u64),
    /// An inline bucket: a single leaf page, stored in the bucket's value.
    Inline(Page<'tx>),
}

impl<'tx> BucketRoot<'tx> {
    /// Decodes the value of an element that is a bucket. `page` is the page that contains the element. Returns the root
    /// and the sequence number of the bucket.
    pub(super) fn decode(
        pages: &Pages<'tx>,
        page: u64,
        element: &LeafElement<'tx>,
    ) -> Result<(BucketRoot<'tx>, u64), BoltError> {
        let damaged = |problem: &str| pages.damaged(page, format!("bucket {} {problem}", escaped(element.key())));
        let Some((header, inline)) = element.value().split_at_checked(BUCKET_HEADER_BYTES) else {
            return Err(damaged("has an incomplete header"));
        };
        let root = match page::u64_at(header, 0) {
            0 => {
                let leaf = Page::decode(pages.path, page, inline)?;
                if !leaf.is_leaf || leaf.used_bytes() != inline.len() as u64 {
                    return Err(damaged("is inline, but its value is not a single leaf"));
                }
                BucketRoot::Inline(leaf)
            }
            _ if !inline.is_empty() => return Err(damaged("has both a root page and an inline page")),
            id => BucketRoot::Page(id),
        };
        Ok((root, page::u64_at(header, 8)))
    }

    pub(super) fn page(&self, pages: &Pages<'tx>) -> Result<Page<'tx>, BoltError> {
        match *self {
            BucketRoot::Page(id) => pages.page(id),
            BucketRoot::Inline(page) => Ok(page),
        }
    }

    /// Finds a key. Returns the element and the number of the page that contains it.
    pub(super) fn find(&self, pages: &Pages<'tx>, key: &[u8]) -> Result<Option<(u64, LeafElement<'tx>)>, BoltError> {
        let leaf = self.leaf_for(pages, key)?;
        Ok(leaf.find(key)?.map(|element| (leaf.id, element)))
    }

    /// Returns the only leaf that can contain a key.
    fn leaf_for(&self, pages: &Pages<'tx>, key: &[u8]) -> Result<Page<'tx>, BoltError> {
        let (mut page, is_checked) = (self.page(pages)?, pages.map.cache_misses.begin_lookup());
        for _ in 0..DEPTH_LEVELS_MAX {
            if page.is_leaf {
                return Ok(page);
            }
            let index = page.child_for(key)?;
            if is_checked {
                pages.request(page.child_id(index));
            }
            page = pages.child(&page, index)?;
        }
        Err(pages.too_deep(page.id))
    }

    /// Requests all pages between the root and the keys, one level of the tree at a time.
    pub(super) fn prefetch(&self, pages: &Pages<'tx>, keys: &[impl AsRef<[u8]>]) -> Result<(), BoltError> {
        let root = self.page(pages)?;
        let mut level = vec![root; keys.len()];
        for _ in 0..DEPTH_LEVELS_MAX {
            // In a valid tree, all leaves have the same depth.
            if level.is_empty() || level.iter().any(|page| page.is_leaf) {
                return Ok(());
            }
            let children = level.iter().zip(keys).map(|(page, key)| Ok(page.child_id(page.child_for(key.as_ref())?)));
            let children = children.collect::<Result<Vec<u64>, BoltError>>()?;
            pages.request_all(children.chunk_by(u64::eq).map(|same| same[0]));
            level = children.into_iter().map(|id| pages.page(id)).collect::<Result<_, _>>()?;
        }
        Err(pages.too_deep(root.id))
    }

    /// Returns true if all pages between the root and a key are in the page cache.
    pub(super) fn is_cached(&self, pages: &Pages<'tx>, key: &[u8]) -> Result<bool, BoltError> {
        let mut page = self.page(pages)?;
        for _ in 0..DEPTH_LEVELS_MAX {
            if page.is_leaf {
                return Ok(true);
            }
            let child = page.child_id(page.child_for(key)?);
            if !pages.is_cached(child) {
                return Ok(false);
            }
            page = pages.page(child)?;
        }
        Err(pages.too_deep(page.id))
    }
}
