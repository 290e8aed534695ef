//! Statistics about the pages of a file: the use by each bucket, and the free pages.

use super::{
    error::BoltError,
    meta::NO_FREELIST,
    open::read_freelist,
    page::{FIRST_DATA_PAGE, Page},
    read::ReadTx,
    walk::{Visit, walk},
};

/// Maximum number of buckets that are listed individually, including nested ones. The pages of all other buckets are
/// only included in the totals.
const BUCKETS_MAX: usize = 1_000;

/// Statistics about the pages of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PageUse {
    /// Page size in bytes.
    pub(crate) page_bytes: u64,
    /// Length of the file in bytes.
    pub(crate) file_bytes: u64,
    /// Pages in the used part of the file, including free pages and the two meta pages.
    pub(crate) pages: u64,
    /// Meta pages.
    pub(crate) meta_pages: u64,
    /// Branch pages, not counting their overflow pages.
    pub(crate) branch_pages: u64,
    /// Leaf pages, not counting their overflow pages.
    pub(crate) leaf_pages: u64,
    /// Overflow pages of branches and leaves.
    pub(crate) overflow_pages: u64,
    /// Pages of the freelist, if it is stored in the file.
    pub(crate) freelist_pages: u64,
    /// Free pages.
    pub(crate) free_pages: u64,
    /// Free pages after the last page in use. Truncating the file removes them without moving other pages.
    pub(crate) free_tail_pages: u64,
    /// Number of runs of adjacent free pages.
    pub(crate) free_runs: u64,
    /// Length of the longest run of free pages.
    pub(crate) longest_free_run_pages: u64,
    /// Statistics of the individual buckets.
    pub(crate) buckets: Vec<BucketUse>,
}

/// Statistics about the pages of a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BucketUse {
    /// Name of the bucket.
    pub(crate) name: Vec<u8>,
    /// Number of keys.
    pub(crate) keys: u64,
    /// Bytes of the keys.
    pub(crate) key_bytes: u64,
    /// Bytes of the values.
    pub(crate) value_bytes: u64,
    /// Branch pages.
    pub(crate) branch_pages: u64,
    /// Leaf pages; 0 for an inline bucket.
    pub(crate) leaf_pages: u64,
    /// Overflow pages of branches and leaves.
    pub(crate) overflow_pages: u64,
    /// Levels from the root to the leaves; 0 for an inline bucket.
    pub(crate) depth_levels: u64,
    /// Used bytes in the pages of the bucket.
    pub(crate) used_bytes: u64,
}

impl BucketUse {
    /// Returns the number of all pages of the bucket.
    pub(crate) fn pages(&self) -> u64 {
        self.branch_pages + self.leaf_pages + self.overflow_pages
    }

    fn add(&mut self, page: &Page<'_>, visit: &Visit<'_>) -> Result<(), BoltError> {
        if !visit.is_inline() {
            if page.is_leaf {
                self.leaf_pages += 1;
            } else {
                self.branch_pages += 1;
            }
            self.overflow_pages += page.run().count - 1;
            self.depth_levels = self.depth_levels.max(visit.depth as u64 + 1);
            self.used_bytes += page.used_bytes();
        }
        for index in (0..page.count()).filter(|_| page.is_leaf) {
            let element = page.leaf(index)?;
            self.keys += 1;
            self.key_bytes += element.key().len() as u64;
            self.value_bytes += element.value().len() as u64;
        }
        Ok(())
    }
}

impl ReadTx {
    /// Returns statistics about the pages of the file. Returns an error at the first damaged page.
    pub(crate) fn page_use(&self) -> Result<PageUse, BoltError> {
        let (meta, pages) = (self.meta(), self.pages());
        let mut found = PageUse {
            page_bytes: u64::from(meta.page_bytes),
            file_bytes: self.file().len().map_err(BoltError::io(self.path(), "reading the length"))?,
            pages: meta.high_water,
            meta_pages: FIRST_DATA_PAGE,
            ..PageUse::default()
        };
        let mut rest = BucketUse::default();
        let mut on_page = |page: &Page<'_>, visit: &Visit<'_>| {
            let buckets = &mut found.buckets;
            // The walk visits the pages of a bucket one after the other, except for pages of nested buckets in between.
            // So search from the end of the list.
            let at = buckets.iter().rposition(|bucket| bucket.name == visit.bucket);
            match at {
                Some(at) => buckets[at].add(page, visit),
                None if buckets.len() < BUCKETS_MAX && !visit.bucket.is_empty() => {
                    buckets.push(BucketUse { name: visit.bucket.to_vec(), ..BucketUse::default() });
                    let last = buckets.len() - 1;
                    buckets[last].add(page, visit)
                }
                None => rest.add(page, visit),
            }
        };
        let mut used = walk(&pages, meta.root, &mut on_page, &mut |error, _| Err(error))?;
        for bucket in found.buckets.iter().chain([&rest]) {
            found.branch_pages += bucket.branch_pages;
            found.leaf_pages += bucket.leaf_pages;
            found.overflow_pages += bucket.overflow_pages;
        }
        if meta.freelist != NO_FREELIST {
            let (_, run) = read_freelist(&pages, meta.freelist)?;
            found.freelist_pages = run.count;
            for id in run.first..run.end() {
                used.insert(id);
            }
        }
        for gap in used.gaps(FIRST_DATA_PAGE, meta.high_water) {
            found.free_runs += 1;
            found.free_pages += gap.count;
            found.longest_free_run_pages = found.longest_free_run_pages.max(gap.count);
            found.free_tail_pages = if gap.end() == meta.high_water { gap.count } else { 0 };
        }
        Ok(found)
    }
}
