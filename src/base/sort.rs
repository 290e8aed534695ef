//! Sorts with one copy of the algorithm, for code outside the hot paths.
//!
//! The compiler generates about 10 KB of code for each call of a slice's `sort_by`, and for each type of B-tree that is
//! collected from an iterator. These functions need an indirect call for each comparison instead.

use std::{cmp::Ordering, collections::BTreeSet};

/// Sorts like [`slice::sort_by`]. Equal items keep their order.
pub(crate) fn by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    for (a, b) in sorting_swaps(items.len(), &|a, b| compare(&items[a], &items[b])) {
        items.swap(a, b);
    }
}

/// Sorts like [`slice::sort_by_key`]. Equal items keep their order.
pub(crate) fn by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    by(items, |a, b| key(a).cmp(&key(b)));
}

/// Sorts like [`slice::sort`].
pub(crate) fn ascending<T: Ord>(items: &mut [T]) {
    by(items, T::cmp);
}

/// Returns the distinct items in ascending order. It inserts them, where `collect` would sort them first.
pub(crate) fn set<T: Ord>(items: impl IntoIterator<Item = T>) -> BTreeSet<T> {
    let mut set = BTreeSet::new();
    set.extend(items);
    set
}

/// Returns the pairs of indexes whose swaps sort `count` items.
#[inline(never)]
fn sorting_swaps(count: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<(usize, usize)> {
    let mut sources = Vec::from_iter(0..count);
    sources.sort_by(|a, b| compare(*a, *b));
    let mut swaps = Vec::new();
    // Each cycle of the permutation is followed once. An index that has its item becomes its own source.
    for first in 0..count {
        let mut target = first;
        loop {
            let source = std::mem::replace(&mut sources[target], target);
            if source == first {
                break;
            }
            swaps.push((target, source));
            target = source;
        }
    }
    swaps
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prop_assert_eq, proptest};

    proptest! {
        #[test]
        fn sorts_as_the_stable_sort_of_a_slice_does(keys in vec(0..8_u8, 0..100)) {
            let mut items = Vec::from_iter(keys.into_iter().enumerate());
            let mut expected = items.clone();
            expected.sort_by_key(|(_, key)| *key);
            super::by_key(&mut items, |(_, key)| *key);
            prop_assert_eq!(items, expected);
        }
    }
}
