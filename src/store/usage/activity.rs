//! Counts writes by group of keys and by user, in bounded memory.
//!
//! Each interval begins without rows, so frequent writers get a row before rare ones use up the rows.

use std::collections::HashMap;

use super::scope::Scope;
use crate::base::sort;

/// Maximum number of rows.
const WRITERS_MAX: usize = 1_000;
/// Maximum number of bytes that a row keeps of a name.
const NAME_BYTES_MAX: usize = 256;
/// Stands between the group and the user in the name of a row. No text contains this byte.
const SEPARATOR: u8 = 0xff;

/// Number and size of changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WriteCounts {
    pub(crate) writes: u64,
    pub(crate) bytes: u64,
}

impl WriteCounts {
    pub(crate) fn add(&mut self, other: WriteCounts) {
        self.writes += other.writes;
        self.bytes += other.bytes;
    }
}

/// The writes of one user to one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Writer<'a> {
    pub(crate) group: &'a [u8],
    pub(crate) user: &'a [u8],
    pub(crate) last_key: &'a [u8],
    pub(crate) counts: WriteCounts,
}

#[derive(Clone, Debug, Default)]
struct Row {
    counts: WriteCounts,
    last_key: Vec<u8>,
}

/// The writes of one interval.
#[derive(Clone, Debug, Default)]
pub(crate) struct Activity {
    rows: HashMap<Vec<u8>, Row>,
    /// Writes without a row.
    pub(crate) other: WriteCounts,
    /// Buffer for the name of a row, so that a write needs no allocation.
    name: Vec<u8>,
}

impl Activity {
    /// Counts a change with `bytes` bytes.
    pub(crate) fn record(&mut self, key: &[u8], user: &str, bytes: u64) {
        let counts = WriteCounts { writes: 1, bytes };
        self.add(Writer { group: Scope::top_level(key).group(), user: user.as_bytes(), last_key: key, counts });
    }

    /// Adds the writes of a later interval.
    pub(crate) fn merge(&mut self, later: &Activity) {
        later.writers().into_iter().for_each(|writer| self.add(writer));
        self.other.add(later.other);
    }

    /// Returns the rows, those with the most bytes first.
    pub(crate) fn writers(&self) -> Vec<Writer<'_>> {
        let rows = self.rows.iter().filter_map(|(name, row)| {
            let separator = memchr::memrchr(SEPARATOR, name)?;
            let (group, user) = (&name[..separator], &name[separator + 1..]);
            Some(Writer { group, user, last_key: &row.last_key, counts: row.counts })
        });
        let mut writers = Vec::from_iter(rows);
        sort::by(&mut writers, |a, b| (b.counts.bytes, a.group, a.user).cmp(&(a.counts.bytes, b.group, b.user)));
        writers
    }

    fn add(&mut self, Writer { group, user, last_key, counts }: Writer<'_>) {
        self.name.clear();
        for part in [shorten(group), &[SEPARATOR], shorten(user)] {
            self.name.extend_from_slice(part);
        }
        if let Some(row) = self.rows.get_mut(&self.name) {
            row.counts.add(counts);
            shorten(last_key).clone_into(&mut row.last_key);
        } else if self.rows.len() < WRITERS_MAX {
            self.rows.insert(self.name.clone(), Row { counts, last_key: shorten(last_key).to_vec() });
        } else {
            self.other.add(counts);
        }
    }
}

fn shorten(name: &[u8]) -> &[u8] {
    &name[..name.len().min(NAME_BYTES_MAX)]
}
