//! Lookups in a file that is only partly in the page cache.
//!
//! A page fault reads hundreds of kilobytes around its page. That suits a scan, so the map has no access advice. A
//! lookup instead requests only its own pages before it touches them. Finding out that they are missing takes a system
//! call, so most lookups skip this while the samples find all their pages.

use super::page::{Pages, overflow_of};

impl Pages<'_> {
    /// Returns true if reading a page and its overflow pages would not wait for the disk.
    pub(super) fn is_cached(&self, id: u64) -> bool {
        !self.is_missing(id, 1) && !self.is_missing(id.saturating_add(1), self.overflow(id))
    }

    /// Starts to read the missing parts of a page. Waits only for its header.
    pub(super) fn request(&self, id: u64) {
        self.request_start(id);
        let (rest, count) = (id.saturating_add(1), self.overflow(id));
        if self.is_missing(rest, count) {
            self.map.will_need(self.bytes_of(rest), self.bytes_of(count));
        }
        if self.page(id).is_ok_and(|page| page.is_leaf) {
            self.map.leaf_length.record(count as usize + 1);
        }
    }

    /// Like [`request`](Self::request), for pages that the disk should read in parallel.
    pub(super) fn request_all(&self, ids: impl Iterator<Item = u64> + Clone) {
        ids.clone().for_each(|id| self.request_start(id));
        ids.for_each(|id| self.request(id));
    }

    /// Starts to read a page if its header is missing.
    fn request_start(&self, id: u64) {
        if self.is_missing(id, 1) {
            self.map.will_need(self.bytes_of(id), self.bytes_of(self.map.leaf_length.guessed_pages() as u64));
        }
    }

    /// Returns 0 for a damaged page, which the lookup reports.
    fn overflow(&self, id: u64) -> u64 {
        self.raw(id).map_or(0, |page| overflow_of(page).into())
    }

    fn is_missing(&self, first: u64, count: u64) -> bool {
        let is_missing = count > 0 && !self.map.is_resident(self.bytes_of(first), self.bytes_of(count));
        if is_missing {
            self.map.cache_misses.record();
        }
        is_missing
    }

    fn bytes_of(&self, pages: u64) -> u64 {
        pages.saturating_mul(self.page_bytes.into())
    }
}
