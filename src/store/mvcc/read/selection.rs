//! The union of several prefixes and keys, narrowed by patterns.

use std::{slice, sync::Arc};

use bytes::Bytes;

use super::patterns::{PatternLimitError, Patterns};
use crate::store::mvcc::{KeyRange, prefix_end};

/// This many steps of a match cost about as much as visiting a key of the index.
const STEPS_PER_KEY: usize = 256;
/// Comparing this many bytes of two names costs about as much as a step of a match.
const COMPARED_BYTES_PER_STEP: usize = 32;

/// The keys of a list or a watch.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Selection {
    prefixes: Vec<Bytes>,
    keys: Vec<Bytes>,
    /// If there are any, the rest of a name after a prefix must match one of them.
    patterns: Vec<Bytes>,
    compiled: Option<Box<Patterns>>,
    /// The prefixes and keys that no prefix covers, in ascending order. No two of them overlap.
    ranges: Vec<KeyRange>,
}

impl Selection {
    pub(crate) fn new(
        prefixes: Vec<Bytes>,
        keys: Vec<Bytes>,
        patterns: Vec<Bytes>,
    ) -> Result<Selection, PatternLimitError> {
        let [prefixes, keys, patterns] = [prefixes, keys, patterns].map(|mut names| {
            names.sort();
            names.dedup();
            names
        });
        let compiled = Patterns::compile(&patterns)?.map(Box::new);
        let mut outermost = prefixes.clone();
        outermost.dedup_by(|later, earlier| later.starts_with(earlier));
        let uncovered = keys.iter().filter(|key| !outermost.iter().any(|prefix| key.starts_with(prefix)));
        let mut ranges = Vec::from_iter(outermost.iter().map(range_of).chain(uncovered.cloned().map(KeyRange::Single)));
        ranges.sort_by(|one, other| one.start().cmp(other.start()));
        Ok(Selection { prefixes, keys, patterns, compiled, ranges })
    }

    pub(crate) fn prefixes(&self) -> &[Bytes] {
        &self.prefixes
    }

    pub(crate) fn keys(&self) -> &[Bytes] {
        &self.keys
    }

    pub(crate) fn patterns(&self) -> &[Bytes] {
        &self.patterns
    }

    /// Returns ranges in ascending order that contain each selected key once.
    pub(crate) fn ranges(&self) -> &[KeyRange] {
        &self.ranges
    }

    /// Returns the fields `key` and `range_end` of a range from the first selected key to the last.
    pub(crate) fn bounds(&self) -> (Bytes, Bytes) {
        let end = match self.ranges.last() {
            Some(KeyRange::Single(key)) => [key, &b"\0"[..]].concat().into(),
            Some(KeyRange::Bounded { end, .. }) => end.clone(),
            Some(KeyRange::From(_)) | None => Bytes::from_static(b"\0"),
        };
        (self.ranges.first().map(KeyRange::start).cloned().unwrap_or_default(), end)
    }

    /// Returns the parts of the ranges from a key on.
    pub(in crate::store::mvcc) fn ranges_from(&self, start: &Bytes) -> impl Iterator<Item = KeyRange> {
        let cut =
            |range: &KeyRange| if range.start() < start { range.starting_at(start.clone()) } else { range.clone() };
        self.ranges.iter().map(cut).filter(|range| !range.is_empty())
    }

    /// Returns true if a key of the ranges is selected.
    pub(crate) fn admits(&self, key: &[u8]) -> bool {
        let Some(patterns) = &self.compiled else { return true };
        // The prefixes are sorted, so those of one key ascend in length.
        let starts = self.prefixes.iter().filter(|prefix| key.starts_with(prefix)).map(Bytes::len);
        self.keys.binary_search_by(|named| named[..].cmp(key)).is_ok() || patterns.match_from(key, starts)
    }

    /// Returns the work of visiting and matching a key, as a number of keys. Without patterns, no key is skipped, and
    /// the work is 0.
    pub(in crate::store::mvcc) fn cost(&self, key: &[u8]) -> usize {
        let Some(patterns) = &self.compiled else { return 0 };
        let compared_bytes: usize = self.prefixes.iter().map(|prefix| prefix.len().min(key.len())).sum();
        let matching_steps = (key.len() + self.prefixes.len()) * patterns.steps_per_byte();
        1 + (matching_steps + compared_bytes / COMPARED_BYTES_PER_STEP) / STEPS_PER_KEY
    }

    /// Returns the number of ordinary watches that would do the same work.
    pub(crate) fn watch_count(&self) -> usize {
        self.prefixes.len() * self.patterns.len().max(1) + self.keys.len()
    }

    /// Returns the size of all names, of the ends of their ranges, and of the compiled patterns, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let names = self.prefixes.iter().chain(&self.prefixes).chain(&self.keys).chain(&self.patterns);
        names.map(Bytes::len).sum::<usize>() + self.compiled.as_deref().map_or(0, Patterns::memory_bytes)
    }
}

/// Returns the ranges of a selection, or else the one range of an ordinary request.
pub(crate) fn selected_ranges<'a>(range: &'a KeyRange, selection: Option<&'a Arc<Selection>>) -> &'a [KeyRange] {
    selection.map_or(slice::from_ref(range), |selection| selection.ranges())
}

fn range_of(prefix: &Bytes) -> KeyRange {
    match prefix_end(prefix) {
        Some(end) => KeyRange::Bounded { start: prefix.clone(), end },
        // Permissions on all keys begin at the zero byte, because no key is empty.
        None if prefix.is_empty() => KeyRange::From(Bytes::from_static(b"\0")),
        None => KeyRange::From(prefix.clone()),
    }
}
