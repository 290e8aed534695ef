//! The keys of one lease, in key order. A single key needs no set around it.

use std::{collections::BTreeSet, ops::Bound};

#[derive(Debug)]
pub(super) enum Keys {
    One(Box<[u8]>),
    /// At least two keys, or `None` for no key.
    #[allow(clippy::box_collection, reason = "the box keeps every lease small")]
    Set(Option<Box<BTreeSet<Box<[u8]>>>>),
}

impl Default for Keys {
    fn default() -> Keys {
        Keys::Set(None)
    }
}

impl Keys {
    pub(super) fn len(&self) -> usize {
        match self {
            Keys::One(_) => 1,
            Keys::Set(set) => set.as_ref().map_or(0, |set| set.len()),
        }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.iter_from(key).next() == Some(key)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.iter_from(&[])
    }

    /// Returns the keys that are equal to or greater than `from`.
    pub(super) fn iter_from<'k>(&'k self, from: &[u8]) -> impl Iterator<Item = &'k [u8]> + use<'k> {
        let (one, set) = match self {
            Keys::One(key) => (Some(key).filter(|key| ***key >= *from), None),
            Keys::Set(set) => (None, set.as_ref()),
        };
        let range = set.map(|set| set.range::<[u8], _>((Bound::Included(from), Bound::Unbounded)));
        one.into_iter().chain(range.into_iter().flatten()).map(|key| &**key)
    }

    /// Adds a key that is not among the keys.
    pub(super) fn insert(&mut self, key: &[u8]) {
        *self = match std::mem::take(self) {
            Keys::Set(None) => Keys::One(key.into()),
            Keys::One(first) => Keys::Set(Some(Box::new([first, key.into()].into()))),
            Keys::Set(Some(mut set)) => {
                set.insert(key.into());
                Keys::Set(Some(set))
            }
        };
    }

    /// Removes one of the keys.
    pub(super) fn remove(&mut self, key: &[u8]) {
        debug_assert!(self.contains(key), "the index names the lease of each key");
        if let Keys::Set(Some(mut set)) = std::mem::take(self) {
            set.remove(key);
            *self =
                if set.len() > 1 { Keys::Set(Some(set)) } else { set.pop_first().map(Keys::One).unwrap_or_default() };
        }
    }
}
