//! Revisions, their stored form, and the key ranges of requests.

use std::ops::Bound;

use bytes::Bytes;

/// Length of a stored revision, in bytes.
pub(crate) const REVISION_BYTES: usize = 17;
/// Length of a stored tombstone revision, in bytes.
pub(crate) const TOMBSTONE_BYTES: usize = 18;

/// Highest revision that a write can get. The next one still fits into an `i64`, so requests can refer to it.
pub(super) const REVISION_MAX: i64 = i64::MAX - 1;

const SEPARATOR: u8 = b'_';
const TOMBSTONE_MARK: u8 = b't';

/// A point in the history of the store, ordered by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(crate) struct Revision {
    /// Number of the transaction.
    pub(crate) main: i64,
    /// Number of the change in the transaction, starting at 0.
    pub(crate) sub: u32,
}

impl Revision {
    /// Encodes the revision as in bucket `key` and in the compaction marks (etcd's format): both numbers big-endian,
    /// separated by `_`.
    pub(crate) fn encode(self) -> [u8; REVISION_BYTES] {
        let mut out = [SEPARATOR; REVISION_BYTES];
        out[..8].copy_from_slice(&self.main.to_be_bytes());
        out[9..].copy_from_slice(&u64::from(self.sub).to_be_bytes());
        out
    }

    /// Encodes the revision of a deletion as in bucket `key`: like [`encode`](Self::encode), followed by a `t`.
    pub(crate) fn encode_tombstone(self) -> [u8; TOMBSTONE_BYTES] {
        let mut out = [TOMBSTONE_MARK; TOMBSTONE_BYTES];
        out[..REVISION_BYTES].copy_from_slice(&self.encode());
        out
    }

    /// Calls `f` with the encoded revision, which is the name of the change in bucket `key`.
    pub(super) fn with_name<T>(self, tombstone: bool, f: impl FnOnce(&[u8]) -> T) -> T {
        f(&self.encode_tombstone()[..REVISION_BYTES + usize::from(tombstone)])
    }

    /// Decodes a stored revision. The flag is true for a tombstone. Returns `None` if the input is not a revision.
    pub(crate) fn decode(stored: &[u8]) -> Option<(Revision, bool)> {
        let (plain, mark) = stored.split_at_checked(REVISION_BYTES)?;
        let tombstone = match mark {
            [] => false,
            [TOMBSTONE_MARK] => true,
            _ => return None,
        };
        if plain[8] != SEPARATOR {
            return None;
        }
        let main = i64::from_be_bytes(plain[..8].try_into().ok()?);
        let sub = u64::from_be_bytes(plain[9..].try_into().ok()?).try_into().ok()?;
        (main >= 0).then_some((Revision { main, sub }, tombstone))
    }
}

/// The range of keys of a request, by etcd's rules for `key` and `range_end`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum KeyRange {
    /// A single key.
    Single(Bytes),
    /// The keys from `start` up to, but not including, `end`.
    Bounded {
        /// The first key.
        start: Bytes,
        /// The first key after the range.
        end: Bytes,
    },
    /// All keys from this one on.
    From(Bytes),
}

/// Returns the first possible key after all keys with a prefix, or `None` if there is none.
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end.into())
}

impl KeyRange {
    const EMPTY: KeyRange = KeyRange::Bounded { start: Bytes::new(), end: Bytes::new() };

    /// Creates the range for a request. An empty `range_end` selects only `key`, and `"\0"` selects all keys from `key`
    /// on. Any other `range_end` that is not above `key` gives an empty range.
    pub(crate) fn new(key: Bytes, range_end: Bytes) -> KeyRange {
        match range_end.as_ref() {
            [] => KeyRange::Single(key),
            [0] => KeyRange::From(key),
            _ => KeyRange::Bounded { start: key, end: range_end },
        }
    }

    /// Returns the range of a name on `/kv`, which is a folder if it ends with a slash.
    pub(crate) fn of_name(name: &Bytes) -> KeyRange {
        let end = name.ends_with(b"/").then(|| prefix_end(name)).flatten();
        KeyRange::new(name.clone(), end.unwrap_or_default())
    }

    /// Returns true if the key is in the range.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        match self {
            KeyRange::Single(only) => key == only,
            KeyRange::Bounded { start, end } => start <= key && key < end.as_ref(),
            KeyRange::From(start) => start <= key,
        }
    }

    /// Returns true if no key can be in the range.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, KeyRange::Bounded { start, end } if end <= start)
    }

    /// Returns the lowest key that the range can contain.
    pub(super) fn start(&self) -> &Bytes {
        let (KeyRange::Single(start) | KeyRange::Bounded { start, .. } | KeyRange::From(start)) = self;
        start
    }

    /// Returns the part of the range after a key.
    pub(super) fn after(&self, key: &[u8]) -> KeyRange {
        self.starting_at([key, b"\0"].concat().into())
    }

    /// Returns the part of the range after all keys with a prefix.
    pub(super) fn after_prefix(&self, prefix: &[u8]) -> KeyRange {
        prefix_end(prefix).map_or(KeyRange::EMPTY, |end| self.starting_at(end))
    }

    /// Returns the part of the range from a key on.
    pub(super) fn starting_at(&self, start: Bytes) -> KeyRange {
        match self {
            KeyRange::Bounded { end, .. } => KeyRange::Bounded { start, end: end.clone() },
            KeyRange::From(_) => KeyRange::From(start),
            KeyRange::Single(_) => KeyRange::EMPTY,
        }
    }

    /// Returns the lower and the upper bound.
    pub(super) fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        match self {
            KeyRange::Single(only) => (Bound::Included(only), Bound::Included(only)),
            KeyRange::Bounded { start, end } => (Bound::Included(start), Bound::Excluded(end)),
            KeyRange::From(start) => (Bound::Included(start), Bound::Unbounded),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_revisions_like_etcd() {
        let revision = Revision { main: 0x0102, sub: 3 };
        assert_eq!(&revision.encode(), b"\0\0\0\0\0\0\x01\x02_\0\0\0\0\0\0\0\x03");
        assert_eq!(&revision.encode_tombstone(), b"\0\0\0\0\0\0\x01\x02_\0\0\0\0\0\0\0\x03t");
        assert_eq!(Revision::decode(&revision.encode()), Some((revision, false)));
        assert_eq!(Revision::decode(&revision.encode_tombstone()), Some((revision, true)));
    }

    #[test]
    fn refuses_invalid_revisions() {
        let good = Revision { main: 7, sub: 0 }.encode();
        for length in 0..good.len() {
            assert_eq!(Revision::decode(&good[..length]), None);
        }
        let mut separator = good;
        separator[8] = b'-';
        assert_eq!(Revision::decode(&separator), None);
        let mut negative = good;
        negative[0] = 0x80;
        assert_eq!(Revision::decode(&negative), None);
        assert_eq!(Revision::decode(&[good.as_slice(), b"x"].concat()), None);
        assert_eq!(Revision::decode(&[good.as_slice(), b"tt"].concat()), None);
    }

    #[test]
    fn selects_the_same_keys_as_etcd() {
        let range =
            |key: &'static [u8], end: &'static [u8]| KeyRange::new(Bytes::from_static(key), Bytes::from_static(end));
        type Keys = &'static [&'static [u8]];
        let cases: [(KeyRange, Keys, Keys); 5] = [
            (range(b"b", b""), &[b"b"], &[b"a", b"ba", b"c"]),
            (range(b"b", b"d"), &[b"b", b"ba", b"c", b"czz"], &[b"a", b"d", b"da"]),
            (range(b"b", b"\0"), &[b"b", b"c", b"\xff"], &[b"a"]),
            (range(b"\0", b"\0"), &[b"\0", b"a", b"\xff\xff"], &[]),
            (range(b"b", b"b"), &[], &[b"a", b"b", b"c"]),
        ];
        for (range, inside, outside) in cases {
            for key in inside {
                assert!(range.contains(key), "{range:?} {key:?}");
            }
            for key in outside {
                assert!(!range.contains(key), "{range:?} {key:?}");
            }
            assert_eq!(range.is_empty(), inside.is_empty());
        }
    }
}
