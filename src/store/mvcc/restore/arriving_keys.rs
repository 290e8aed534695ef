//! Verifies and collects the records of a snapshot while it arrives, so that its file is not read again.
//!
//! This only saves work. If a leaf is missing or invalid, or the memory is short, the file is read as after a crash,
//! and that read reports any damage.

use std::{num::NonZero, ops::Range, sync::Arc, thread};

use super::{
    Ranges, index_scanned,
    key_scan::{Keys, KeysWanted, RESTORE_THREADS_MAX, Verified, read_record},
    key_sort::StoredRevision,
};
use crate::{
    base::memory::{Charge, MemoryAccount, Use, costs::found_attachment_bytes},
    store::{
        bolt,
        mvcc::{
            Revision,
            index::{KeyState, REVISION_START_BYTES},
            integrity::verify::ScannedBlocks,
            read::values::KeyBucket,
        },
    },
};

/// Number of keys from which the ranges of the threads are derived.
const SAMPLED_KEYS: usize = 128;
/// Minimum number of records for each thread that sorts.
const RECORDS_PER_THREAD_MIN: usize = if cfg!(test) { 50 } else { 10_000 };

/// The records of the parts of a snapshot that have arrived.
pub(crate) struct ArrivingKeys {
    reader: bolt::LeafReader,
    collected: Collected,
    memory: Charge,
    /// Memory for the records and their sort when the transfer began, in bytes.
    bytes_max: u64,
}

#[derive(Default)]
struct Collected {
    /// In the order of the file.
    leaves: Vec<ArrivedLeaf>,
    records: Vec<Record>,
    /// The keys of all records, one after the other.
    keys: Vec<u8>,
    blocks: ScannedBlocks,
    /// Further memory that the sort needs, in bytes.
    sort_bytes: u64,
}

struct ArrivedLeaf {
    id: u64,
    pages: u64,
    records: Range<usize>,
}

struct Record {
    state: KeyState,
    lease: i64,
    /// End of the key in [`Collected::keys`].
    key_end: usize,
}

impl ArrivingKeys {
    pub(crate) fn new(memory: &Arc<MemoryAccount>) -> ArrivingKeys {
        let (reader, collected) = Default::default();
        ArrivingKeys {
            reader,
            collected,
            memory: memory.charge(Use::Apply, 0),
            bytes_max: memory.available_to_snapshot(),
        }
    }

    /// Reads the next part of the file, in which the `leaves` of bucket `key` begin. Returns `None` if it gives up.
    pub(crate) fn read(mut self, part: &[u8], leaves: &[u64]) -> Option<ArrivingKeys> {
        self.reader.read(part, leaves, &mut |leaf| self.collected.add(leaf))?;
        let bytes_max = self.bytes_max.min(self.memory.account().available_to_snapshot() + self.memory.bytes());
        self.memory.resize(self.collected.memory_bytes() + self.reader.memory_bytes());
        (self.memory.bytes() + self.collected.sort_bytes <= bytes_max).then_some(self)
    }

    /// Returns the number of pages of a leaf that has arrived.
    pub(in crate::store::mvcc) fn leaf_pages(&self, id: u64) -> Option<u64> {
        self.collected.leaf(id).map(|leaf| leaf.pages)
    }

    /// Ends the count of the memory, so that the account offers it for the index.
    pub(in crate::store::mvcc) fn release_memory(&self) {
        self.memory.resize(0);
    }

    /// Builds the index, if the records are exactly those of the complete file, and match its sums.
    pub(in crate::store::mvcc) fn into_keys(self, wanted: &KeysWanted<'_>) -> Option<(Keys, Verified)> {
        let collected = self.collected;
        let verified = Verified::new(wanted.tx, &collected.blocks).ok().filter(|it| it.damaged.is_empty())?;
        if collected.memory_bytes() + collected.sort_bytes > wanted.sort_bytes {
            return None;
        }
        let ranges = collected.in_order_of_tree(&KeyBucket::open(wanted.tx).ok()?)?;
        Some((index_scanned(&[ranges], wanted.summed_from), verified))
    }
}

impl Collected {
    fn add(&mut self, leaf: bolt::Leaf<'_>) -> Option<()> {
        let first = self.records.len();
        for (name, encoded) in leaf.pairs {
            let StoredRevision { key, state, lease } =
                read_record(Revision::decode(name)?, encoded, &mut self.blocks).ok()?;
            self.keys.extend_from_slice(key);
            self.records.push(Record { state, lease, key_end: self.keys.len() });
            self.sort_bytes += REVISION_START_BYTES + if lease == 0 { 0 } else { found_attachment_bytes(key.len()) };
        }
        self.leaves.push(ArrivedLeaf { id: leaf.id, pages: leaf.pages, records: first..self.records.len() });
        Some(())
    }

    fn memory_bytes(&self) -> u64 {
        (size_of_val(&self.leaves[..]) + size_of_val(&self.records[..]) + self.keys.len()) as u64
    }

    fn leaf(&self, id: u64) -> Option<&ArrivedLeaf> {
        self.leaves.get(self.leaves.binary_search_by_key(&id, |leaf| leaf.id).ok()?)
    }

    fn record(&self, at: usize) -> StoredRevision<'_> {
        let Record { state, lease, key_end } = self.records[at];
        let key_start = at.checked_sub(1).map_or(0, |before| self.records[before].key_end);
        StoredRevision { key: &self.keys[key_start..key_end], state, lease }
    }

    /// Returns the records for each range of keys. Returns `None` unless they form the tree of the bucket.
    fn in_order_of_tree(&self, bucket: &KeyBucket<'_>) -> Option<Ranges<'_>> {
        let bounds = self.range_bounds();
        let mut ranges: Ranges<'_> = (0..=bounds.len()).map(|_| Vec::new()).collect();
        let (mut leaves, mut previous, mut is_valid) = (0, None, true);
        let mut add_leaf = |id, first_name: &[u8]| {
            let records = self.leaf(id).map_or(0..0, |leaf| leaf.records.clone());
            let first = records.clone().next().map(|at| self.records[at].state);
            is_valid &=
                first.is_some() && first.map(|it| (it.revision(), it.is_tombstone())) == Revision::decode(first_name);
            for stored in records.map(|at| self.record(at)) {
                let revision = Some(stored.state.revision());
                is_valid &= std::mem::replace(&mut previous, revision) < revision;
                ranges[bounds.partition_point(|bound| *bound <= stored.key)].push(stored);
            }
            leaves += 1;
            Ok(())
        };
        bucket.tree().visit_leaves(&mut add_leaf).ok()?;
        // A bucket that is a single leaf has no branch, and is read from the file.
        (is_valid && leaves > 0 && leaves == self.leaves.len()).then_some(ranges)
    }

    /// Returns keys that divide all keys into one range for each thread.
    fn range_bounds(&self) -> Vec<&[u8]> {
        let (count, processors) = (self.records.len(), thread::available_parallelism().map_or(1, NonZero::get));
        let threads = processors.min(RESTORE_THREADS_MAX).min(count / RECORDS_PER_THREAD_MIN);
        let mut keys = Vec::from_iter((0..count).step_by(count / SAMPLED_KEYS + 1).map(|at| self.record(at).key));
        keys.sort_unstable();
        (1..threads).map(|range| keys[keys.len() * range / threads]).collect()
    }
}
