//! Sorts stored revisions by key, to build the key index.
//!
//! The keys are scattered over the mapped file, so a comparison of two keys waits for two memory accesses. Sorting
//! therefore compares words that were copied out of the keys. The next word of a key is copied only if the key equals
//! another key so far.

use crate::store::mvcc::index::{COPIED_KEY_BYTES_MAX, KeyState, LARGE_PAIR_BYTES_MIN};

/// Number of key bytes in a word. The last byte of the word contains the length of the key from this word on, at most
/// 8.
const WORD_KEY_BYTES: usize = 7;
/// Keys that are equal in this many words are compared directly.
const WORDS_MAX: usize = 24;
/// A longer list gets at least [`RESERVED_BYTES`].
const SHORT_LIST_ITEMS_MAX: usize = 1 << 16;
/// The allocator returns a block of this size to the system. A smaller one would stay in the heap, below the index.
const RESERVED_BYTES: usize = 33 << 20;

/// A stored revision of a key, without its value. The key is borrowed: single copies would use memory that the
/// allocator hardly returns to the system later.
#[derive(Debug)]
pub(in crate::store::mvcc) struct StoredRevision<'tx> {
    pub(in crate::store::mvcc) key: &'tx [u8],
    pub(in crate::store::mvcc) state: KeyState,
    pub(in crate::store::mvcc) lease: i64,
}

impl StoredRevision<'_> {
    /// Returns true if the key is short, and its value is so large that the next key lies on another page of the file.
    pub(in crate::store::mvcc) fn is_large_pair(&self) -> bool {
        self.key.len() as u64 <= COPIED_KEY_BYTES_MAX && self.state.bytes() >= LARGE_PAIR_BYTES_MIN
    }
}

/// The keys that a scan copies out of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store::mvcc) enum CopiedKeys {
    /// Only the keys of large pairs. The file must stay in the page cache until the sort has ended.
    OfLargePairs,
    /// All keys, so that the sort does not read the file. Each key outside the page cache would otherwise cause a read
    /// of hundreds of kilobytes, which evicts other keys.
    All,
}

impl CopiedKeys {
    fn includes(self, stored: &StoredRevision<'_>) -> bool {
        self == CopiedKeys::All || stored.is_large_pair()
    }
}

/// Revisions in the order of a scan, with copies of keys.
#[derive(Debug)]
pub(in crate::store::mvcc) struct ScannedRevisions<'tx> {
    revisions: Vec<StoredRevision<'tx>>,
    copied: CopiedKeys,
    keys: Vec<u8>,
}

impl<'tx> ScannedRevisions<'tx> {
    pub(in crate::store::mvcc) fn new(copied: CopiedKeys) -> Self {
        ScannedRevisions { revisions: Vec::new(), copied, keys: Vec::new() }
    }

    pub(in crate::store::mvcc) fn push(&mut self, stored: StoredRevision<'tx>) {
        if self.copied.includes(&stored) {
            self.keys.extend_from_slice(stored.key);
        }
        self.revisions.push(stored);
    }

    /// Takes the revisions, which then refer to the copies.
    pub(in crate::store::mvcc) fn take(&mut self) -> Vec<StoredRevision<'_>> {
        let mut revisions: Vec<StoredRevision<'_>> = std::mem::take(&mut self.revisions);
        let (copied, mut keys) = (self.copied, &self.keys[..]);
        for stored in revisions.iter_mut().filter(|stored| copied.includes(stored)) {
            (stored.key, keys) = keys.split_at(stored.key.len());
        }
        revisions
    }
}

struct Item<'r, 'tx> {
    /// The word that is currently compared, copied from the key.
    word: u64,
    stored: &'r StoredRevision<'tx>,
}

/// Returns the revisions in ascending order by key and then by revision.
pub(in crate::store::mvcc) fn sort_by_key<'r, 'tx>(
    stored: impl Iterator<Item = &'r StoredRevision<'tx>> + Clone,
) -> Vec<&'r StoredRevision<'tx>> {
    let (mut items, count) = (Vec::new(), stored.clone().count());
    if count > SHORT_LIST_ITEMS_MAX {
        // If this allocation fails, the list grows step by step.
        let _ = items.try_reserve_exact(count.max(RESERVED_BYTES / size_of::<Item<'_, '_>>()));
    }
    items.extend(stored.map(|stored| Item { word: 0, stored }));
    sort(&mut items, 0);
    items.into_iter().map(|item| item.stored).collect()
}

/// Sorts revisions whose keys have the same first `depth` words.
fn sort(items: &mut [Item<'_, '_>], depth: usize) {
    if depth == WORDS_MAX {
        return items.sort_unstable_by_key(|item| (item.stored.key, item.stored.state.revision()));
    }
    for item in &mut *items {
        item.word = word(&item.stored.key[depth * WORD_KEY_BYTES..]);
    }
    items.sort_unstable_by_key(|item| item.word);
    for equal in items.chunk_by_mut(|a, b| a.word == b.word).filter(|equal| equal.len() > 1) {
        let has_more_words = equal[0].word & 0xff > WORD_KEY_BYTES as u64;
        if has_more_words {
            sort(equal, depth + 1);
        } else {
            equal.sort_unstable_by_key(|item| item.stored.state.revision());
        }
    }
}

/// Returns the first bytes of `rest`, the remaining part of a key, followed by the length of `rest`, capped at 8.
/// Unequal words have the same order as the keys they were copied from.
fn word(rest: &[u8]) -> u64 {
    let mut bytes = [0; WORD_KEY_BYTES + 1];
    let length = rest.len().min(WORD_KEY_BYTES);
    bytes[..length].copy_from_slice(&rest[..length]);
    bytes[WORD_KEY_BYTES] = rest.len().min(WORD_KEY_BYTES + 1) as u8;
    u64::from_be_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::mvcc::Revision;

    /// Generates keys that are prefixes of each other, end in zeros, are equal, or only differ after `WORDS_MAX` words.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let long = WORDS_MAX * WORD_KEY_BYTES;
        let prefix = prop_oneof![Just(0), Just(6), Just(7), Just(8), Just(21), long - 1..long + 9];
        (prefix, prop::collection::vec(prop_oneof![Just(0), Just(1), Just(b'a'), Just(0xff)], 0..12)).prop_map(
            |(prefix, end)| {
                let mut key = vec![b'a'; prefix];
                key.extend(end);
                key
            },
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn sorts_like_a_comparison_of_whole_keys(keys in prop::collection::vec(key(), 0..200)) {
            let revisions = (1..).zip(&keys).map(|(main, key)| {
                let state = KeyState::after_put(Revision { main, sub: 0 }, None, false);
                StoredRevision { key, state, lease: 0 }
            });
            let stored: Vec<_> = revisions.collect();
            let mut expected: Vec<_> = stored.iter().map(|stored| (stored.key, stored.state.revision())).collect();
            expected.sort();
            let sorted = sort_by_key(stored.iter().rev());
            let sorted: Vec<_> = sorted.iter().map(|stored| (stored.key, stored.state.revision())).collect();
            prop_assert_eq!(sorted, expected);
        }
    }
}
