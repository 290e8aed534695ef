//! Decides which lookups check that their pages are in the page cache.

use std::sync::atomic::{AtomicU64, Ordering};

/// Number of lookups after a missing page that all check their pages.
const CHECKED_LOOKUPS: u64 = 20_000;
/// One in so many other lookups checks its pages. A prime, because lookups of buckets and of keys alternate.
const SAMPLE_INTERVAL: u64 = 61;

/// The number of lookups since one found a page missing.
#[derive(Debug)]
pub(super) struct CacheMisses(AtomicU64);

impl CacheMisses {
    pub(super) fn new() -> CacheMisses {
        CacheMisses(AtomicU64::new(CHECKED_LOOKUPS))
    }

    pub(super) fn record(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    /// Returns true if a recent lookup had to wait for the disk.
    pub(super) fn is_cold(&self) -> bool {
        self.0.load(Ordering::Relaxed) < CHECKED_LOOKUPS
    }

    /// Counts a lookup. Returns true if it should check its pages.
    pub(super) fn begin_lookup(&self) -> bool {
        let lookups = self.0.fetch_add(1, Ordering::Relaxed);
        lookups < CHECKED_LOOKUPS || lookups.is_multiple_of(SAMPLE_INTERVAL)
    }
}
