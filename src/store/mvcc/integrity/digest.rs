//! Digests of the whole state after each log entry, with which members compare their data.
//!
//! A digest consists of sums that each change updates, so it takes constant time. It covers the current value of every
//! key, all changes from the compact revision on, and the other buckets. It does not depend on the progress of commits
//! and compactions.

use std::collections::{BTreeMap, HashMap, VecDeque};

use super::checksum::{self, BLOCK_REVISIONS};
use crate::store::{
    bolt,
    mvcc::{LogPosition, MvccError, buckets, table_of},
};

/// Number of log entries whose digests are kept.
const KEPT_ENTRIES: usize = 16_384;

/// Sums over the keys.
#[derive(Debug, Default)]
pub(in crate::store::mvcc) struct KeySums {
    /// Sum over the current value of each key.
    pub(in crate::store::mvcc) live: u64,
    /// Sum over the changes of each main revision, by block.
    revisions: BTreeMap<i64, Box<[u32; BLOCK_REVISIONS]>>,
    /// Sum of `revisions`.
    history: u32,
}

impl KeySums {
    /// Adds terms of changes. `terms` contains main revisions of one block, each with a term.
    pub(in crate::store::mvcc) fn add_changes(&mut self, block: i64, terms: impl IntoIterator<Item = (i64, u64)>) {
        let sums = self.revisions.entry(block).or_insert_with(|| Box::new([0; BLOCK_REVISIONS]));
        for (main, term) in terms {
            let sum = &mut sums[checksum::block_of(main).1];
            *sum = sum.wrapping_add(term as u32);
            self.history = self.history.wrapping_add(term as u32);
        }
    }

    /// Returns the sum over the changes of the main revisions from `first` to `last`.
    pub(in crate::store::mvcc) fn changes(&self, first: i64, last: i64) -> u32 {
        if first > last {
            return 0;
        }
        let (first, last) = (checksum::block_of(first), checksum::block_of(last));
        let sums = self.revisions.range(first.0..=last.0).flat_map(|(block, sums)| {
            let start = if *block == first.0 { first.1 } else { 0 };
            &sums[start..if *block == last.0 { last.1 + 1 } else { BLOCK_REVISIONS }]
        });
        sums.copied().fold(0, u32::wrapping_add)
    }

    /// Removes the changes below a main revision.
    pub(in crate::store::mvcc) fn compact(&mut self, revision: i64) {
        self.history = self.history.wrapping_sub(self.changes(0, revision - 1));
        let (block, position) = checksum::block_of(revision);
        self.revisions = self.revisions.split_off(&block);
        if let Some(sums) = self.revisions.get_mut(&block) {
            sums[..position].fill(0);
        }
    }
}

/// The sum over the other buckets, and the digests of the last log entries.
#[derive(Debug, Default)]
pub(in crate::store::mvcc) struct Digests {
    /// Term of each pair, by the hash of its bucket and key.
    terms: HashMap<u64, u64>,
    sum: u64,
    /// The part of the sum that a backup restores.
    pub(in crate::store::mvcc) tables_sum: u64,
    /// Index and digest, oldest first.
    entries: VecDeque<(u64, u64)>,
}

impl Digests {
    pub(in crate::store::mvcc) fn read(tx: &bolt::ReadTx) -> Result<Digests, MvccError> {
        let mut digests = Digests::default();
        for name in buckets::ALL.into_iter().filter(|name| *name != buckets::KEY) {
            let Some(mut cursor) = tx.bucket(name)?.map(|bucket| bucket.cursor()) else { continue };
            while let Some((key, value)) = cursor.next()? {
                digests.write(name, key, Some(value));
            }
        }
        Ok(digests)
    }

    /// Records a write to a bucket other than `key`.
    pub(in crate::store::mvcc) fn write(&mut self, bucket: &[u8], key: &[u8], value: Option<&[u8]>) {
        let value = match bucket {
            // It contains the progress of this member.
            buckets::META => return,
            // Members of 1.2 skip this bucket in a restored file.
            buckets::IDEMPOTENCY => return,
            // Each initial member copies the records from its own flags, which may list URLs in another order.
            buckets::MEMBERS => value.map(|_| &[][..]),
            _ => value,
        };
        let name = checksum::of_pair(bucket, key);
        let term = value.map(|value| checksum::of_pair(&name.to_be_bytes(), value));
        let before = match term {
            Some(term) => self.terms.insert(name, term),
            None => self.terms.remove(&name),
        };
        let change = term.unwrap_or(0).wrapping_sub(before.unwrap_or(0));
        self.sum = self.sum.wrapping_add(change);
        if table_of(bucket, key).is_some() {
            self.tables_sum = self.tables_sum.wrapping_add(change);
        }
    }

    /// Records the digest of the state after a log entry. `revisions` are the current and the compact revision.
    pub(in crate::store::mvcc) fn end_entry(&mut self, position: LogPosition, revisions: [i64; 2], keys: &KeySums) {
        let [current, compacted] = revisions.map(i64::cast_unsigned);
        let digest =
            checksum::of_numbers([position.term, current, compacted, keys.live, keys.history.into(), self.sum]);
        if self.entries.len() == KEPT_ENTRIES {
            self.entries.pop_front();
        }
        self.entries.push_back((position.index, digest));
    }

    /// Returns the index of the last log entry, and its digest.
    pub(in crate::store::mvcc) fn newest(&self) -> (u64, u64) {
        self.entries.back().copied().unwrap_or_default()
    }

    pub(in crate::store::mvcc) fn at(&self, index: u64) -> Option<u64> {
        Some(self.entries[self.entries.binary_search_by_key(&index, |(index, _)| *index).ok()?].1)
    }
}
