//! Finds the keys and key prefixes that use the most space in a file, with bounded memory.
//!
//! If there are too many keys or prefixes, the smallest ones so far are dropped. Reported sizes are then lower bounds,
//! and a missing key or prefix may be as large as the largest one that was dropped.

use std::{cmp::Reverse, collections::HashMap};

use super::super::{KeyValueRef, MvccError, Revision};
use crate::base::sort;

/// Number of keys or prefixes kept in memory for each one that is reported.
const KEPT_PER_REPORTED: usize = 64;
/// Minimum number of keys or prefixes kept in memory.
const KEPT_MIN: usize = 100_000;
/// Maximum length of a reported key, in bytes.
const SHOWN_NAME_BYTES_MAX: usize = 1_024;

/// The space used by a key, or by all keys with a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyUsage {
    /// The key, truncated to 1,024 bytes, or the prefix. A prefix ends with `/`; it is empty for keys without a path.
    pub(crate) name: Vec<u8>,
    /// Size of all revisions in the file, in bytes, with keys and values as stored.
    pub(crate) bytes: u64,
    /// Number of revisions in the file.
    pub(crate) revisions: u64,
    /// Size of the newest value of the key, in bytes; 0 for a deleted key or a prefix.
    pub(crate) newest_value_bytes: u64,
}

/// A collector that sums up the space used by keys and prefixes.
#[derive(Debug)]
pub(crate) struct SpaceUsage {
    reported_max: usize,
    prefix_depth: usize,
    keys: Largest,
    prefixes: Largest,
}

#[derive(Debug, Default)]
struct Largest {
    by_name: HashMap<Vec<u8>, KeyUsage>,
    /// Size of the largest element that was dropped, in bytes.
    dropped_bytes: u64,
}

impl SpaceUsage {
    /// Creates a collector that reports up to `reported_max` keys and prefixes. A prefix ends with the `prefix_depth`th
    /// `/`, not counting one at the start of the key.
    pub(crate) fn new(reported_max: usize, prefix_depth: usize) -> SpaceUsage {
        SpaceUsage { reported_max, prefix_depth, keys: Largest::default(), prefixes: Largest::default() }
    }

    /// Adds a pair of bucket `key`.
    pub(crate) fn add(&mut self, name: &[u8], encoded: &[u8]) -> Result<(), MvccError> {
        let (revision, tombstone) = Revision::decode(name).ok_or_else(|| MvccError::misnamed(name))?;
        let kv = KeyValueRef::decode_at(revision, encoded)?;
        let bytes = (name.len() + encoded.len()) as u64;
        let key = &kv.key[..kv.key.len().min(SHOWN_NAME_BYTES_MAX)];
        let kept_max = (self.reported_max * KEPT_PER_REPORTED).max(KEPT_MIN);
        let usage = self.keys.add(key, bytes, kept_max);
        usage.newest_value_bytes = if tombstone { 0 } else { kv.value.len() as u64 };
        self.prefixes.add(prefix_of(key, self.prefix_depth), bytes, kept_max);
        Ok(())
    }

    /// Returns the largest keys, by the size of all their revisions.
    pub(crate) fn keys(&self) -> Vec<KeyUsage> {
        self.keys.sorted(self.reported_max, |usage| usage.bytes)
    }

    /// Returns the keys with the largest newest values.
    pub(crate) fn newest_values(&self) -> Vec<KeyUsage> {
        self.keys.sorted(self.reported_max, |usage| usage.newest_value_bytes)
    }

    /// Returns the largest prefixes.
    pub(crate) fn prefixes(&self) -> Vec<KeyUsage> {
        self.prefixes.sorted(self.reported_max, |usage| usage.bytes)
    }

    /// Returns the size of the largest key or prefix that was dropped, in bytes; 0 if none was dropped.
    pub(crate) fn dropped_bytes(&self) -> u64 {
        self.keys.dropped_bytes.max(self.prefixes.dropped_bytes)
    }
}

impl Largest {
    fn add(&mut self, name: &[u8], bytes: u64, kept_max: usize) -> &mut KeyUsage {
        if self.by_name.len() >= kept_max && !self.by_name.contains_key(name) {
            self.drop_smaller_half();
        }
        let usage = self.by_name.entry(name.to_vec()).or_default();
        usage.bytes += bytes;
        usage.revisions += 1;
        usage
    }

    fn drop_smaller_half(&mut self) {
        let mut sizes: Vec<u64> = self.by_name.values().map(|usage| usage.bytes).collect();
        let mut dropped = sizes.len() / 2;
        let limit = *sizes.select_nth_unstable(dropped).1;
        self.by_name.retain(|_, usage| {
            let is_dropped = dropped > 0 && usage.bytes <= limit;
            dropped -= usize::from(is_dropped);
            !is_dropped
        });
        self.dropped_bytes = self.dropped_bytes.max(limit);
    }

    /// Returns up to `max` elements with the largest `size`. Leaves out elements of size 0.
    fn sorted(&self, max: usize, size: impl Fn(&KeyUsage) -> u64) -> Vec<KeyUsage> {
        let mut sorted: Vec<_> = self.by_name.iter().filter(|(_, usage)| size(usage) > 0).collect();
        sort::by_key(&mut sorted, |(name, usage)| Reverse((size(usage), *name)));
        sorted.into_iter().take(max).map(|(name, usage)| KeyUsage { name: name.clone(), ..usage.clone() }).collect()
    }
}

/// Returns the key up to the `depth`th `/`, not counting one at the start. Keys without a path are counted together.
fn prefix_of(key: &[u8], depth: usize) -> &[u8] {
    let start = usize::from(key.first() == Some(&b'/'));
    let slashes = key.iter().enumerate().skip(start).filter(|(_, byte)| **byte == b'/');
    let end = slashes.take(depth).last().map_or(start, |(at, _)| at + 1);
    &key[..end]
}
