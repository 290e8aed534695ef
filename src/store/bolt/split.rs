//! Decides where a node is cut into pages.
//!
//! Branches, and leaves of small elements, get single pages. Values of a few kilobytes would leave up to half of such a
//! page empty, so their leaves are *packed*: they take further pages until the last one is nearly full.

use std::{iter, ops::Range};

use super::{
    leaf_length::PACKED_PAGES_MAX,
    page::{ELEMENTS_MAX, HEADER_BYTES},
};

/// Minimum number of elements in a page that is not packed, so that every branch has at least two children.
const SPLIT_ELEMENTS_MIN: usize = 2;
/// A page with several elements is always split if it is larger than this number of bytes, because element offsets have
/// 32 bits.
const SPLIT_BYTES_MAX: usize = 1 << 30;
/// An element is small up to the page size divided by this number.
const SMALL_DIVISOR: usize = 8;
/// A packed leaf is full if at most this part of it is unused.
const UNUSED_DIVISOR: usize = 12;
/// Up to this many elements may exceed [`PACKED_PAGES_MAX`].
const LONG_LEAF_ELEMENTS_MAX: usize = 4;

/// Returns the number of pages that hold elements of these sizes as one node.
pub(super) fn pages_of(sizes: &[usize], page_bytes: usize) -> usize {
    (HEADER_BYTES + sizes.iter().sum::<usize>()).div_ceil(page_bytes)
}

/// Returns true if a leaf with elements of these sizes is packed.
pub(super) fn is_packed(sizes: impl IntoIterator<Item = usize>, page_bytes: usize) -> bool {
    sizes.into_iter().any(|size| size > page_bytes / SMALL_DIVISOR)
}

/// Returns true if further pages would not make a packed leaf of `bytes` much denser.
pub(super) fn is_full(bytes: usize, page_bytes: usize) -> bool {
    let whole_bytes = bytes.next_multiple_of(page_bytes);
    whole_bytes - bytes <= (whole_bytes / UNUSED_DIVISOR).max(page_bytes / SMALL_DIVISOR)
}

/// Returns the number of elements in the first packed leaf: the shortest full one, or else the densest. It exceeds
/// `pages_max` only if its first element does.
pub(super) fn pack(sizes: &[usize], page_bytes: usize, pages_max: usize) -> usize {
    let (mut bytes, mut densest) = (HEADER_BYTES, (usize::MAX, 1));
    for (count, size) in (1..=ELEMENTS_MAX).zip(sizes) {
        bytes += size;
        let pages = bytes.div_ceil(page_bytes);
        if pages > pages_max || (pages > PACKED_PAGES_MAX && count > LONG_LEAF_ELEMENTS_MAX) {
            break;
        }
        // The last leaf stays open for later appends.
        let Some(&next_bytes) = sizes.get(count) else { return count };
        let unused_bytes = pages * page_bytes - bytes;
        if next_bytes > unused_bytes && is_full(bytes, page_bytes) {
            return count;
        }
        densest = densest.min((unused_bytes / pages, count));
    }
    densest.1
}

/// Returns the number of pages that the leaves for these elements take, if the file has free runs of all lengths.
pub(super) fn leaf_pages(sizes: &[usize], page_bytes: usize, fill: f64) -> usize {
    if !is_packed(sizes.iter().copied(), page_bytes) {
        return split(sizes, page_bytes, fill).len();
    }
    let mut rest = sizes;
    let leaves = iter::from_fn(|| rest.split_off(..pack(rest, page_bytes, usize::MAX)));
    leaves.map(|leaf| pages_of(leaf, page_bytes)).sum()
}

/// Splits elements of the given sizes into pages. Returns the range of elements in each page. All pages except the last
/// are filled up to `fill`. Each page has at least [`SPLIT_ELEMENTS_MIN`] elements, even if it then exceeds
/// `page_bytes` and overflows.
pub(super) fn split(sizes: &[usize], page_bytes: usize, fill: f64) -> Vec<Range<usize>> {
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
    fn packs_the_shortest_full_leaf() {
        let leaf = |size| {
            let count = pack(&vec![size; 100], 4096, usize::MAX);
            (count, pages_of(&vec![size; count], 4096))
        };
        assert_eq!([1_000, 1_400, 2_170, 4_000, 15_100].map(leaf), [(4, 1), (11, 4), (7, 4), (1, 1), (1, 4)]);
        assert_eq!([4_166, 8_270].map(leaf), [(7, 8), (4, 9)], "no full leaf is within the limits");
    }

    #[test]
    fn packs_the_densest_leaf_that_fits_in_a_run() {
        assert_eq!([0, 1, 2, 3, 4, 5].map(|pages_max| pack(&[2_170; 100], 4096, pages_max)), [1, 1, 3, 5, 7, 7]);
    }

    #[test]
    fn small_elements_fill_the_last_page_of_a_packed_leaf_and_add_none() {
        assert_eq!(pack(&[&[5_000][..], &[100; 200]].concat(), 4096, usize::MAX), 32);
        assert_eq!(pack(&[17; 100_000], 1 << 24, usize::MAX), ELEMENTS_MAX);
    }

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
