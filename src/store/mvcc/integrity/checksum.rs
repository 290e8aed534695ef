//! Checksums of records, and the sums that stand for many records.
//!
//! The index has a checksum for each revision, so a read verifies only what it returns. A stored checksum for each
//! record would enlarge the file by several percent, so the file has sums for blocks of revisions. A sum does not depend
//! on the order of its terms, and a compaction can subtract from it.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::store::mvcc::{KeyValueRef, Revision};

/// Number of main revisions in a block.
pub(in crate::store::mvcc) const BLOCK_REVISIONS: usize = 256;
/// Number of bits in the checksum of a record. The index uses the other two bits of a word.
pub(in crate::store::mvcc) const CHECKSUM_BITS: u32 = 30;
/// Number of sums over the values of a block. They locate damage in one revision fewer than this.
const VALUE_SUMS: usize = 4;

/// Returns the checksum of an encoded record.
pub(in crate::store::mvcc) fn of_record(encoded: &[u8]) -> u32 {
    (xxh3_64(encoded) >> (u64::BITS - CHECKSUM_BITS)) as u32
}

/// Returns a hash of a few numbers.
pub(in crate::store::mvcc) fn of_numbers<const N: usize>(numbers: [u64; N]) -> u64 {
    xxh3_64(numbers.map(u64::to_le_bytes).as_flattened())
}

/// Returns the term that a record adds to a sum.
pub(in crate::store::mvcc) fn term(revision: Revision, checksum: u32) -> u64 {
    of_numbers([revision.main.cast_unsigned(), u64::from(revision.sub) << u32::BITS | u64::from(checksum)])
}

/// Returns the term that a pair of a bucket adds to a sum.
pub(in crate::store::mvcc) fn of_pair(key: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(key))
}

/// Returns the block of a main revision, and its position in the block.
pub(in crate::store::mvcc) fn block_of(main: i64) -> (i64, usize) {
    (main.div_euclid(BLOCK_REVISIONS as i64), main.rem_euclid(BLOCK_REVISIONS as i64) as usize)
}

/// The sums of the records in a block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::store::mvcc) struct BlockSums {
    /// Sum over everything that the index stores. If it is right, the keys of damaged values are known.
    pub(in crate::store::mvcc) keys: u64,
    /// Sums over the whole records. In sum `n`, each term is multiplied by the `n`th power of its position.
    values: [u64; VALUE_SUMS],
}

impl BlockSums {
    /// Returns the sums of a block with one record.
    pub(in crate::store::mvcc) fn of_record(
        revision: Revision,
        tombstone: bool,
        kv: &KeyValueRef<'_>,
        checksum: u32,
    ) -> BlockSums {
        // A deletion stores only its key.
        let kv = if tombstone { KeyValueRef { key: kv.key, ..KeyValueRef::default() } } else { *kv };
        let [main, created, version, lease] =
            [revision.main, kv.create_revision, kv.version, kv.lease].map(i64::cast_unsigned);
        let keys = of_numbers([xxh3_64(kv.key), main, revision.sub.into(), tombstone.into(), created, version, lease]);
        let (term, position) = (term(revision, checksum), block_of(revision.main).1 as u64);
        BlockSums { keys, values: std::array::from_fn(|power| term.wrapping_mul(position.pow(power as u32))) }
    }

    /// Returns the sum that `KeySums::changes` has for the same records.
    pub(in crate::store::mvcc) fn changes(self) -> u32 {
        self.values[0] as u32
    }

    pub(in crate::store::mvcc) fn plus(self, other: BlockSums) -> BlockSums {
        self.combine(other, u64::wrapping_add)
    }

    pub(in crate::store::mvcc) fn minus(self, other: BlockSums) -> BlockSums {
        self.combine(other, u64::wrapping_sub)
    }

    fn combine(self, other: BlockSums, operation: fn(u64, u64) -> u64) -> BlockSums {
        let values = std::array::from_fn(|at| operation(self.values[at], other.values[at]));
        BlockSums { keys: operation(self.keys, other.keys), values }
    }

    /// Returns the positions at which the values of two blocks differ, or `None` if there are too many.
    pub(in crate::store::mvcc) fn differing_positions(self, other: BlockSums) -> Option<Vec<usize>> {
        let difference = self.minus(other).values;
        (0..VALUE_SUMS).find_map(|count| find_positions(difference, VALUE_SUMS, count, 0))
    }

    pub(in crate::store::mvcc) fn encode(&self) -> Vec<u8> {
        [self.keys].iter().chain(&self.values).flat_map(|sum| sum.to_be_bytes()).collect()
    }

    pub(in crate::store::mvcc) fn decode(encoded: &[u8]) -> Option<BlockSums> {
        let [keys, values @ ..] = decode_sums::<{ 1 + VALUE_SUMS }>(encoded)?;
        Some(BlockSums { keys, values })
    }
}

/// Decodes exactly `N` big-endian numbers.
pub(in crate::store::mvcc) fn decode_sums<const N: usize>(encoded: &[u8]) -> Option<[u64; N]> {
    let (words, []) = encoded.as_chunks() else { return None };
    Some(<[[u8; 8]; N]>::try_from(words).ok()?.map(u64::from_be_bytes))
}

/// Finds `count` positions from `first` on whose terms alone explain the first `length` sums.
///
/// `sums[n + 1] - position * sums[n]` lacks the term at `position`, and has the same form as the sums. If nothing is
/// left after `count` such steps, all positions were right.
fn find_positions(sums: [u64; VALUE_SUMS], length: usize, count: usize, first: usize) -> Option<Vec<usize>> {
    if count == 0 {
        return sums[..length].iter().all(|sum| *sum == 0).then(Vec::new);
    }
    (first..BLOCK_REVISIONS).find_map(|position| {
        let mut rest = [0; VALUE_SUMS];
        for at in 1..length {
            rest[at - 1] = sums[at].wrapping_sub(sums[at - 1].wrapping_mul(position as u64));
        }
        let mut positions = find_positions(rest, length - 1, count - 1, position + 1)?;
        positions.insert(0, position);
        Some(positions)
    })
}
