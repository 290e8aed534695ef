//! The bucket of checksums, and the commits that keep it current.
//!
//! The bucket has the sums of each block of bucket `key`, and one record with a total for each bucket. It is valid only
//! in a sealed commit, because etcd and earlier releases change the file without updating it.

use std::{collections::BTreeMap, num::NonZero};

use super::checksum::{self, BlockSums};
use crate::store::{
    bolt,
    mvcc::{KeyValueRef, MvccError, Revision, buckets},
};

/// Name of the record with the totals. It follows the names of all blocks.
pub(in crate::store::mvcc) const TOTALS: &[u8] = b"totals";

/// Sum of the pairs of each bucket in [`buckets::ALL`]. For bucket `key`, it is the sum of the records of its blocks.
pub(in crate::store::mvcc) type Totals = [u64; buckets::ALL.len()];

/// Returns the position of a bucket in [`Totals`].
pub(in crate::store::mvcc) fn total_of(bucket: &[u8]) -> Option<usize> {
    buckets::ALL.iter().position(|name| *name == bucket)
}

/// Returns the seal of a commit with these totals. It shows if the whole tree is that of an earlier commit.
pub(in crate::store::mvcc) fn seal_of(totals: &Totals) -> NonZero<u32> {
    NonZero::new(checksum::of_numbers(*totals) as u32).unwrap_or(NonZero::<u32>::MIN)
}

/// The sums of a file, or the amounts by which a transaction changes them.
#[derive(Clone, Debug, Default)]
pub(in crate::store::mvcc) struct Sums {
    pub(in crate::store::mvcc) blocks: BTreeMap<i64, BlockSums>,
    pub(in crate::store::mvcc) totals: Totals,
}

/// The sums as of the last commit. The copy in memory is the reference, so that a commit cannot adopt damage.
#[derive(Debug, Default)]
pub(in crate::store::mvcc) struct StoredSums {
    sums: Sums,
    /// False while the bucket is missing or outdated.
    is_written: bool,
}

impl StoredSums {
    pub(in crate::store::mvcc) fn new(mut sums: Sums, is_written: bool) -> StoredSums {
        let terms = sums.blocks.iter().map(|(block, sums)| block_term(*block, sums));
        sums.totals[0] = terms.fold(0, u64::wrapping_add);
        StoredSums { sums, is_written }
    }

    pub(in crate::store::mvcc) fn is_written(&self) -> bool {
        self.is_written
    }

    /// Returns true if bucket `key` has a record in one of the blocks of some main revisions.
    pub(in crate::store::mvcc) fn may_have_record(&self, first: i64, last: i64) -> bool {
        let next = self.sums.blocks.range(checksum::block_of(first).0..).next();
        next.is_some_and(|(block, _)| *block <= checksum::block_of(last).0)
    }
}

/// Returns the term that a block adds to its total. A block without records is not stored.
fn block_term(block: i64, sums: &BlockSums) -> u64 {
    if sums.keys == 0 { 0 } else { checksum::of_pair(&block.to_be_bytes(), &sums.encode()) }
}

/// A write transaction that updates the sums.
pub(in crate::store::mvcc) struct SummedTx<'db> {
    /// The commit on which the transaction is based.
    before: bolt::ReadTx,
    tx: bolt::WriteTx<'db>,
    change: Sums,
}

impl<'db> SummedTx<'db> {
    pub(in crate::store::mvcc) fn begin(db: &'db bolt::Db) -> Result<SummedTx<'db>, bolt::BoltError> {
        let tx = db.write()?;
        Ok(SummedTx { before: db.read()?, tx, change: Sums::default() })
    }

    /// Fills the new pages of bucket `key`, because the transaction only appends to it.
    pub(in crate::store::mvcc) fn fill_pages(&mut self) -> Result<(), bolt::BoltError> {
        self.tx.set_fill_percent(buckets::KEY, buckets::KEY_FILL)
    }

    /// Creates a bucket if it is missing, and fills its new pages.
    pub(in crate::store::mvcc) fn append_to(&mut self, bucket: &[u8]) -> Result<(), bolt::BoltError> {
        self.tx.create_bucket_if_missing(bucket)?;
        self.tx.set_fill_percent(bucket, buckets::KEY_FILL)
    }

    /// Adds a record to bucket `key`. `encoded` is the stored form of `kv`.
    pub(in crate::store::mvcc) fn add_record(
        &mut self,
        (revision, tombstone): (Revision, bool),
        kv: &KeyValueRef<'_>,
        encoded: &[u8],
    ) -> Result<(), bolt::BoltError> {
        let sums = self.change.blocks.entry(checksum::block_of(revision.main).0).or_default();
        *sums = sums.plus(BlockSums::of_record(revision, tombstone, kv, checksum::of_record(encoded)));
        revision.with_name(tombstone, |name| self.tx.put(buckets::KEY, name, encoded))
    }

    /// Removes a record from bucket `key`. Returns false if it is missing.
    pub(in crate::store::mvcc) fn remove_record(
        &mut self,
        revision: Revision,
        tombstone: bool,
    ) -> Result<bool, MvccError> {
        let Some(bucket) = self.before.bucket(buckets::KEY)? else { return Ok(false) };
        let Some(encoded) = revision.with_name(tombstone, |name| bucket.get(name))? else { return Ok(false) };
        let kv = KeyValueRef::decode_at(revision, encoded)?;
        let sums = self.change.blocks.entry(checksum::block_of(revision.main).0).or_default();
        *sums = sums.minus(BlockSums::of_record(revision, tombstone, &kv, checksum::of_record(encoded)));
        revision.with_name(tombstone, |name| self.tx.delete(buckets::KEY, name))?;
        Ok(true)
    }

    /// Returns the size of the leaves that the commit would write, in bytes.
    pub(in crate::store::mvcc) fn changed_bytes(&self) -> usize {
        self.tx.changed_bytes()
    }

    /// Sets or deletes a pair of any other bucket. Must be called only once for each key.
    pub(in crate::store::mvcc) fn write(
        &mut self,
        bucket: &[u8],
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), bolt::BoltError> {
        if let Some(at) = total_of(bucket) {
            let before = self.before.bucket(bucket)?.map(|bucket| bucket.get(key)).transpose()?.flatten();
            let [before, after] = [before, value].map(|value| value.map_or(0, |value| checksum::of_pair(key, value)));
            self.change.totals[at] = self.change.totals[at].wrapping_add(after).wrapping_sub(before);
        }
        match value {
            Some(value) => self.tx.put(bucket, key, value),
            None => self.tx.delete(bucket, key),
        }
    }

    /// Commits the transaction with its sums. If the file has no sums yet, adds them only if `has_space` is true.
    pub(in crate::store::mvcc) fn commit(
        mut self,
        stored: &mut StoredSums,
        has_space: bool,
    ) -> Result<bolt::CommitStats, bolt::BoltError> {
        let mut after = std::mem::take(&mut self.change);
        for (total, before) in after.totals.iter_mut().zip(stored.sums.totals) {
            *total = total.wrapping_add(before);
        }
        for (block, sums) in &mut after.blocks {
            let before = stored.sums.blocks.get(block).copied().unwrap_or_default();
            *sums = before.plus(*sums);
            let difference = block_term(*block, sums).wrapping_sub(block_term(*block, &before));
            after.totals[0] = after.totals[0].wrapping_add(difference);
        }
        let is_written = stored.is_written || has_space;
        if is_written {
            self.write_sums(stored, &after)?;
        }
        let SummedTx { before, tx, .. } = self;
        drop(before);
        let stats = tx.commit()?;
        for (block, sums) in after.blocks {
            if sums.keys == 0 {
                stored.sums.blocks.remove(&block);
            } else {
                stored.sums.blocks.insert(block, sums);
            }
        }
        (stored.sums.totals, stored.is_written) = (after.totals, is_written);
        Ok(stats)
    }

    fn write_sums(&mut self, stored: &StoredSums, changed: &Sums) -> Result<(), bolt::BoltError> {
        let is_new = !stored.is_written;
        if is_new {
            self.tx.create_bucket_if_missing(buckets::CHECKSUMS)?;
            if let Some(mut outdated) = self.before.bucket(buckets::CHECKSUMS)?.map(|bucket| bucket.cursor()) {
                while let Some((name, _)) = outdated.next()? {
                    self.tx.delete(buckets::CHECKSUMS, name)?;
                }
            }
        }
        self.tx.set_fill_percent(buckets::CHECKSUMS, buckets::KEY_FILL)?;
        for (block, sums) in stored.sums.blocks.iter().take_while(|_| is_new).chain(&changed.blocks) {
            if sums.keys == 0 {
                self.tx.delete(buckets::CHECKSUMS, &block.to_be_bytes())?;
            } else {
                self.tx.put(buckets::CHECKSUMS, &block.to_be_bytes(), &sums.encode())?;
            }
        }
        self.tx.put(buckets::CHECKSUMS, TOTALS, changed.totals.map(u64::to_be_bytes).as_flattened())?;
        self.tx.set_seal(seal_of(&changed.totals));
        Ok(())
    }
}
