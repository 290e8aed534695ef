//! A short list of keys in one buffer, used by the nodes of the index tree.

use std::iter::repeat_n;

/// Maximum length of a key in the buffer, in bytes. A longer key has its own allocation. The number of keys in a node
/// then does not depend on their length, and the branches repeat only a small part of the keys.
const PACKED_BYTES_MAX: usize = 256;
/// Capacity added at once, in bytes. Doubling the capacity would leave nodes half empty.
const GROWTH_BYTES: usize = 256;
/// Capacity added at once, in keys.
const GROWTH_KEYS: usize = 8;

/// A list of keys.
#[derive(Debug, Default)]
pub(super) struct PackedKeys {
    bytes: Vec<u8>,
    /// End of each key in `bytes`.
    ends: Vec<u32>,
    /// The long keys at their positions. The list may end after the last of them.
    long: Vec<Option<Box<[u8]>>>,
}

impl PackedKeys {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the total length of the keys.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len() + self.long.iter().flatten().map(|key| key.len()).sum::<usize>()
    }

    #[inline]
    pub(super) fn get(&self, at: usize) -> &[u8] {
        match self.long.get(at) {
            Some(Some(key)) => key,
            _ => self.get_packed(at),
        }
    }

    #[inline]
    fn get_packed(&self, at: usize) -> &[u8] {
        &self.bytes[self.start(at)..self.ends[at] as usize]
    }

    /// Returns the number of keys at the start of the list that satisfy `is_before`.
    pub(super) fn partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        // Most lists have no long key, so their search need not look for one in each step.
        if self.long.is_empty() {
            bisect(self.len(), |at| is_before(self.get_packed(at)))
        } else {
            bisect(self.len(), |at| is_before(self.get(at)))
        }
    }

    /// Returns the position of a key, or as an error the position at which to insert it. The keys must be sorted.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let at = self.partition_point(|other| other < key);
        if at < self.len() && self.get(at) == key { Ok(at) } else { Err(at) }
    }

    pub(super) fn push(&mut self, key: &[u8]) {
        self.insert(self.len(), key);
    }

    pub(super) fn insert(&mut self, at: usize, key: &[u8]) {
        let is_long = key.len() > PACKED_BYTES_MAX;
        if is_long || at < self.long.len() {
            self.extend_long(at, 1);
            self.long.insert(at, is_long.then(|| key.into()));
        }
        self.insert_packed(at, if is_long { &[] } else { key });
    }

    /// Lets `long` cover at least `len` positions, with capacity for `more`.
    fn extend_long(&mut self, len: usize, more: usize) {
        let missing = len.saturating_sub(self.long.len());
        reserve(&mut self.long, missing + more, GROWTH_KEYS);
        self.long.extend(repeat_n(None, missing));
    }

    fn insert_packed(&mut self, at: usize, key: &[u8]) {
        let (start, old_len) = (self.start(at), self.bytes.len());
        reserve(&mut self.bytes, key.len(), GROWTH_BYTES);
        self.bytes.extend_from_slice(key);
        if start < old_len {
            self.bytes[start..].rotate_right(key.len());
        }
        reserve(&mut self.ends, 1, GROWTH_KEYS);
        self.ends.insert(at, offset(start));
        for end in &mut self.ends[at..] {
            *end += offset(key.len());
        }
    }

    pub(super) fn remove(&mut self, at: usize) {
        if at < self.long.len() {
            self.long.remove(at);
        }
        let (start, end) = (self.start(at), self.ends.remove(at) as usize);
        self.bytes.drain(start..end);
        for later in &mut self.ends[at..] {
            *later -= offset(end - start);
        }
    }

    /// Removes and returns the keys from `at` on.
    pub(super) fn split_off(&mut self, at: usize) -> PackedKeys {
        let start = self.start(at);
        let bytes = self.bytes.split_off(start);
        let ends = self.ends.split_off(at).into_iter().map(|end| end - offset(start)).collect();
        let long = self.long.split_off(at.min(self.long.len()));
        PackedKeys { bytes, ends, long }
    }

    pub(super) fn append(&mut self, mut others: PackedKeys) {
        if !others.long.is_empty() {
            self.extend_long(self.len(), others.long.len());
            self.long.append(&mut others.long);
        }
        let start = offset(self.bytes.len());
        reserve(&mut self.bytes, others.bytes.len(), 0);
        self.bytes.extend_from_slice(&others.bytes);
        reserve(&mut self.ends, others.ends.len(), 0);
        self.ends.extend(others.ends.iter().map(|end| end + start));
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.bytes.shrink_to_fit();
        self.ends.shrink_to_fit();
        self.long.shrink_to_fit();
    }

    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |before| self.ends[before] as usize)
    }
}

/// Reserves capacity for `more` items. If there is too little, adds capacity for `spare` further items as well.
pub(super) fn reserve<T>(items: &mut Vec<T>, more: usize, spare: usize) {
    if items.capacity() - items.len() < more {
        items.reserve_exact(more + spare);
    }
}

/// Returns the first position below `len` that does not satisfy `is_before`, or else `len`.
fn bisect(len: usize, is_before: impl Fn(usize) -> bool) -> usize {
    let (mut low, mut high) = (0, len);
    while low < high {
        let middle = low + (high - low) / 2;
        if is_before(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

fn offset(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a node has few keys, and the long ones are not in its buffer")
}
