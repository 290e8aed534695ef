//! The union of several prefixes and keys, narrowed by patterns.

use std::{slice, sync::Arc};

use bytes::Bytes;
use memchr::memmem;

use super::{KeyRange, prefix_end};

/// Comparing this many bytes with patterns costs about as much as visiting a key of the index.
const COMPARED_BYTES_PER_KEY: usize = 1 << 10;

/// The keys of a list or a watch.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Selection {
    prefixes: Vec<Bytes>,
    keys: Vec<Bytes>,
    /// If there are any, the rest of a name after a prefix must match one of them.
    patterns: Vec<Bytes>,
    /// The prefixes and keys that no prefix covers, in ascending order. No two of them overlap.
    ranges: Vec<KeyRange>,
}

impl Selection {
    pub(crate) fn new(prefixes: Vec<Bytes>, keys: Vec<Bytes>, patterns: Vec<Bytes>) -> Selection {
        let [prefixes, keys, patterns] = [prefixes, keys, patterns].map(|mut names| {
            names.sort();
            names.dedup();
            names
        });
        let mut outermost = prefixes.clone();
        outermost.dedup_by(|later, earlier| later.starts_with(earlier));
        let uncovered = keys.iter().filter(|key| !outermost.iter().any(|prefix| key.starts_with(prefix)));
        let mut ranges = Vec::from_iter(outermost.iter().map(range_of).chain(uncovered.cloned().map(KeyRange::Single)));
        ranges.sort_by(|one, other| one.start().cmp(other.start()));
        Selection { prefixes, keys, patterns, ranges }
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
    pub(super) fn ranges_from(&self, start: &Bytes) -> impl Iterator<Item = KeyRange> {
        let cut =
            |range: &KeyRange| if range.start() < start { range.starting_at(start.clone()) } else { range.clone() };
        self.ranges.iter().map(cut).filter(|range| !range.is_empty())
    }

    /// Returns true if a key of the ranges is selected.
    pub(crate) fn admits(&self, key: &[u8]) -> bool {
        let is_match = |rest: &[u8]| self.patterns.iter().any(|pattern| matches(pattern, rest));
        self.patterns.is_empty() || self.keys.iter().any(|named| named == key) || self.rests(key).any(is_match)
    }

    /// Returns the work of visiting and matching a key, as a number of keys. Without patterns, no key is skipped, and
    /// the work is 0.
    pub(super) fn cost(&self, key: &[u8]) -> usize {
        if self.patterns.is_empty() {
            return 0;
        }
        1 + self.rests(key).count() * self.patterns.len() * key.len() / COMPARED_BYTES_PER_KEY
    }

    /// Returns the number of ordinary watches that would do the same work.
    pub(crate) fn watch_count(&self) -> usize {
        self.prefixes.len() * self.patterns.len().max(1) + self.keys.len()
    }

    /// Returns the size of all names and of the ends of their ranges, in bytes.
    pub(crate) fn name_bytes(&self) -> usize {
        let names = self.prefixes.iter().chain(&self.prefixes).chain(&self.keys).chain(&self.patterns);
        names.map(Bytes::len).sum()
    }

    /// Returns the rest of a name after each prefix that it has.
    fn rests<'k>(&self, key: &'k [u8]) -> impl Iterator<Item = &'k [u8]> {
        self.prefixes.iter().filter_map(move |prefix| key.strip_prefix(&prefix[..]))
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

/// Returns true if a name matches a pattern, in which `*` stands for any text without a slash. Takes linear time.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    let is_slash = |byte: &u8| *byte == b'/';
    let mut segments = name.split(is_slash);
    let is_match = |part| segments.next().is_some_and(|segment| matches_segment(part, segment).is_some());
    pattern.split(is_slash).all(is_match) && segments.next().is_none()
}

fn matches_segment(pattern: &[u8], segment: &[u8]) -> Option<()> {
    let mut texts = pattern.split(|byte| *byte == b'*');
    let rest = segment.strip_prefix(texts.next()?)?;
    let Some(last) = texts.next_back() else { return rest.is_empty().then_some(()) };
    // The first occurrence of a text leaves the most room for the later ones.
    let after = |rest: &'_ [u8], text: &[u8]| Some(memmem::find(rest, text)? + text.len());
    texts.try_fold(rest.strip_suffix(last)?, |rest, text| Some(&rest[after(rest, text)?..])).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_text_within_one_segment() {
        for (pattern, name, is_match) in [
            ("*/status", "web/status", true),
            ("*/status", "/status", true),
            ("*/status", "web/1/status", false),
            ("*/status", "web/status/1", false),
            ("*/status", "web/status2", false),
            ("*", "", true),
            ("**", "a/b", false),
            ("a*a", "a", false),
            ("*ab*ab", "abab", true),
            ("*ab*ab", "aab", false),
            ("?[a]", "?[a]", true),
            ("?", "a", false),
        ] {
            assert_eq!(matches(pattern.as_bytes(), name.as_bytes()), is_match, "{pattern} {name}");
        }
    }
}
