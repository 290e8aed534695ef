//! Lookups of several keys at a time.
//!
//! A single lookup mostly waits for memory, because each step of its binary search depends on the previous one. Here,
//! all searches take each step together, so the processor loads their cache lines in parallel.
//!
//! For speed, a batch validates only the elements that it finds. If any key is not found, the caller falls back to
//! normal lookups, which report damaged pages.

use std::hint::{black_box, select_unpredictable};

use super::page::{DEPTH_LEVELS_MAX, Page, Pages};

/// Number of keys that one batch should have. The pages of a larger batch do not stay in the processor's cache.
pub(crate) const BATCH_KEYS: usize = 32;
const CACHE_LINE_BYTES: usize = 64;
/// Maximum number of bytes to prefetch from the start of each value.
const PREFETCH_BYTES_MAX: usize = 512;
/// Pages whose numbers differ by at most this are neighbours.
const NEIGHBOUR_PAGES_MAX: u64 = 16;
/// So many neighbours in a batch indicate that the next batch continues behind them.
const SEQUENCE_PAGES_MIN: usize = 3;

/// A binary search in one page. The result is one of the `remaining` elements from `index` on.
struct Search<'tx> {
    key: (u128, u64),
    page: Page<'tx>,
    index: usize,
    remaining: usize,
}

/// Returns the values in the order of `keys`, or `None` if any key is not found.
pub(super) fn find_all<'tx, const N: usize>(
    pages: &Pages<'tx>,
    root: Page<'tx>,
    keys: &[[u8; N]],
) -> Option<Vec<&'tx [u8]>> {
    let start = |key| Search { key: as_numbers(key), page: root, index: 0, remaining: root.count() };
    let mut searches: Vec<_> = keys.iter().map(start).collect();
    let is_checked = pages.map.cache_misses.begin_lookup();
    for _ in 0..DEPTH_LEVELS_MAX {
        search_pages::<N>(&mut searches)?;
        if searches.iter().any(|search| search.page.is_leaf) {
            return values(&searches, keys);
        }
        if is_checked {
            request_children(pages, &searches);
        }
        searches.iter().for_each(|search| pages.prefetch(search.page.child_id(search.index)));
        for search in &mut searches {
            let page = pages.page(search.page.child_id(search.index)).ok()?;
            *search = Search { key: search.key, page, index: 0, remaining: page.count() };
        }
    }
    None
}

/// Lets the disk read scattered pages in parallel. Neighbours are left to a page fault, which also reads ahead.
fn request_children(pages: &Pages<'_>, searches: &[Search<'_>]) {
    let mut ids: Vec<u64> = searches.iter().map(|search| search.page.child_id(search.index)).collect();
    ids.sort_unstable();
    ids.dedup();
    let mut scattered = Vec::<u64>::new();
    for run in ids.chunk_by(|left, right| right - left <= NEIGHBOUR_PAGES_MAX) {
        if run.len() < SEQUENCE_PAGES_MIN {
            scattered.extend(run);
        } else {
            // The check notes a missing page.
            pages.is_cached(run[run.len() - 1]);
        }
    }
    pages.request_all(scattered.iter().copied());
}

/// Moves each search to the last element of its page whose key is not above the wanted key.
fn search_pages<const N: usize>(searches: &mut [Search<'_>]) -> Option<()> {
    let elements_max = searches.iter().map(|search| search.remaining).max()?;
    for _ in 0..elements_max.next_power_of_two().ilog2() {
        for search in &mut *searches {
            let half = search.remaining / 2;
            let middle = search.index + half;
            let (high, low) = as_numbers(search.page.key_prefix::<N>(middle)?);
            // A mispredicted branch would cancel the loads of the following searches.
            let is_above = (high > search.key.0) | ((high == search.key.0) & (low > search.key.1));
            search.index = select_unpredictable(is_above, search.index, middle);
            search.remaining -= half;
        }
    }
    Some(())
}

fn values<'tx, const N: usize>(searches: &[Search<'tx>], keys: &[[u8; N]]) -> Option<Vec<&'tx [u8]>> {
    let mut values = Vec::with_capacity(keys.len());
    for (Search { page, index, .. }, key) in searches.iter().zip(keys) {
        let element = (page.is_leaf && *index < page.count()).then(|| page.leaf(*index))?.ok()?;
        if element.key() != key || element.is_bucket() {
            return None;
        }
        values.push(element.value());
    }
    for value in &values {
        let start = &value[..value.len().min(PREFETCH_BYTES_MAX)];
        black_box(start.iter().rev().step_by(CACHE_LINE_BYTES).fold(0, |sum, byte| sum ^ byte));
    }
    Some(values)
}

/// Converts a key to two numbers that have the same order as the keys.
fn as_numbers<const N: usize>(key: &[u8; N]) -> (u128, u64) {
    const { assert!(16 <= N && N <= 24) };
    let (first, last) = key.first_chunk().zip(key.last_chunk()).expect("a key has at least 16 bytes");
    (u128::from_be_bytes(*first), u64::from_be_bytes(*last))
}
