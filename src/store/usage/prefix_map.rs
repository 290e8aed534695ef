//! A map that finds the prefixes of a key.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;

/// Values by prefix.
#[derive(Debug)]
pub(super) struct PrefixMap<T> {
    values: HashMap<Bytes, T>,
    /// Number of prefixes with each length and last byte. A lookup hashes only the parts of a key that have both.
    ends: BTreeMap<(usize, Option<u8>), usize>,
}

impl<T> Default for PrefixMap<T> {
    fn default() -> Self {
        PrefixMap { values: HashMap::new(), ends: BTreeMap::new() }
    }
}

fn end_of(prefix: &[u8]) -> (usize, Option<u8>) {
    (prefix.len(), prefix.last().copied())
}

impl<T> PrefixMap<T> {
    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    pub(super) fn get(&self, prefix: &[u8]) -> Option<&T> {
        self.values.get(prefix)
    }

    /// Returns all values, in no order.
    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.values.values()
    }

    pub(super) fn insert(&mut self, prefix: Bytes, value: T) {
        let count = self.ends.entry(end_of(&prefix)).or_default();
        *count += usize::from(self.values.insert(prefix, value).is_none());
    }

    pub(super) fn remove(&mut self, prefix: &[u8]) {
        if self.values.remove(prefix).is_some()
            && let Some(count @ 2..) = self.ends.remove(&end_of(prefix))
        {
            self.ends.insert(end_of(prefix), count - 1);
        }
    }

    /// Returns the values of all prefixes of a key, the longest first.
    pub(super) fn prefixes_of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a T> {
        let parts = self.ends.keys().rev().filter_map(|end| key.get(..end.0).filter(|part| end_of(part) == *end));
        parts.filter_map(|part| self.values.get(part))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn finds_the_same_prefixes_as_a_comparison_with_all() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut name = || Vec::from_iter((0..random.usize(..5)).map(|_| random.u8(..3)));
        let (mut map, mut model) = (PrefixMap::default(), BTreeSet::new());
        for _ in 0..2_000 {
            let [added, removed, key] = [name(), name(), name()];
            map.insert(added.clone().into(), added.clone());
            map.remove(&removed);
            model.insert(added);
            model.remove(&removed);
            assert!(map.prefixes_of(&key).eq(model.iter().rev().filter(|prefix| key.starts_with(prefix))), "{key:?}");
        }
        model.iter().for_each(|prefix| map.remove(prefix));
        assert_eq!((map.len(), map.ends.len()), (0, 0));
    }
}
