//! Compares the records of a file with its stored sums.

use std::{collections::BTreeMap, ops::Range};

use super::{
    checksum::{self, BLOCK_REVISIONS, BlockSums},
    stored_sums::{TOTALS, Totals, seal_of},
};
use crate::store::{
    bolt,
    mvcc::{KeyValueRef, MvccError, Revision, buckets, read::values::KeyBucket, time::stamps},
};

/// Maximum number of blocks in which one comparison locates the damaged revisions. Each search takes milliseconds.
const LOCATED_BLOCKS_MAX: usize = 256;

/// The sums of the records that a scan has read.
#[derive(Debug, Default)]
pub(in crate::store::mvcc) struct ScannedBlocks(BTreeMap<i64, ScannedBlock>);

#[derive(Clone, Copy, Debug, Default)]
struct ScannedBlock {
    sums: BlockSums,
    /// One bit for each position that has a record.
    positions: [u64; BLOCK_REVISIONS / 64],
}

impl ScannedBlocks {
    pub(in crate::store::mvcc) fn add(
        &mut self,
        revision: Revision,
        tombstone: bool,
        kv: &KeyValueRef<'_>,
        checksum: u32,
    ) {
        let (number, position) = checksum::block_of(revision.main);
        let block = match self.0.last_entry() {
            Some(last) if *last.key() == number => last.into_mut(),
            _ => self.0.entry(number).or_default(),
        };
        block.sums = block.sums.plus(BlockSums::of_record(revision, tombstone, kv, checksum));
        block.positions[position / 64] |= 1 << (position % 64);
    }

    pub(in crate::store::mvcc) fn merge(&mut self, other: ScannedBlocks) {
        for (number, other) in other.0 {
            let block = self.0.entry(number).or_default();
            block.sums = block.sums.plus(other.sums);
            block.positions.iter_mut().zip(other.positions).for_each(|(own, other)| *own |= other);
        }
    }

    pub(in crate::store::mvcc) fn sums(&self) -> BTreeMap<i64, BlockSums> {
        self.0.iter().map(|(number, block)| (*number, block.sums)).collect()
    }

    /// Returns the main revisions with damaged values, in ascending order. If a block has too many to locate them, all
    /// its revisions count.
    ///
    /// # Errors
    /// Records are missing or have wrong keys, so the affected keys are unknown.
    pub(in crate::store::mvcc) fn compare(&self, stored: &BTreeMap<i64, BlockSums>) -> Result<Vec<i64>, MvccError> {
        let (mut damaged, mut searches) = (Vec::new(), 0..LOCATED_BLOCKS_MAX);
        for number in self.0.keys().chain(stored.keys().filter(|number| !self.0.contains_key(number))) {
            let block = self.0.get(number).copied().unwrap_or_default();
            let (stored, first) = (stored.get(number).copied().unwrap_or_default(), first_revision(*number));
            if block.sums.keys != stored.keys {
                let last = first.saturating_add(BLOCK_REVISIONS as i64 - 1);
                let what = format!("a record of the revisions {first} to {last} is missing, or has a wrong key");
                return Err(MvccError::damaged(Revision { main: first, sub: 0 }, what));
            }
            if block.sums != stored {
                let located = searches.next().and_then(|_| stored.differing_positions(block.sums));
                let positions = located.unwrap_or_else(|| (0..BLOCK_REVISIONS).collect()).into_iter();
                // Damage in a record that a compaction has since deleted does no harm.
                let exists = |position: &usize| block.positions[position / 64] >> (position % 64) & 1 == 1;
                damaged.extend(positions.filter(exists).map(|position| first + position as i64));
            }
        }
        Ok(damaged)
    }
}

pub(in crate::store::mvcc) fn first_revision(block: i64) -> i64 {
    block.saturating_mul(BLOCK_REVISIONS as i64)
}

fn damaged_bucket(bucket: &[u8]) -> MvccError {
    MvccError::damaged(Revision::default(), format!("bucket {} does not match its checksum", bucket.escape_ascii()))
}

pub(in crate::store::mvcc) fn check_bucket_names(tx: &bolt::ReadTx) -> Result<(), MvccError> {
    let Some((page, what)) = misnamed_bucket(tx)? else { return Ok(()) };
    Err(MvccError::damaged(Revision::default(), what).in_page(Some(page)))
}

/// Checks the list of buckets. Returns the page and a description of the damage, if there is any.
///
/// An entry that is not a bucket is damage. If a known bucket is missing, an unknown bucket is damage too: it is
/// probably the missing bucket with a damaged name, and creating the missing bucket anew would hide the damage.
pub(crate) fn misnamed_bucket(tx: &bolt::ReadTx) -> Result<Option<(u64, String)>, MvccError> {
    let (mut found, mut unknown) = (Vec::new(), None);
    let mut cursor = tx.root().cursor();
    let mut name = cursor.first()?;
    while let Some((bucket, _)) = name {
        let page = cursor.page().unwrap_or_default();
        let shown = bucket.escape_ascii();
        if !cursor.is_bucket() {
            return Ok(Some((page, format!("{shown} is in the list of buckets, but is not a bucket"))));
        }
        if buckets::ALL.contains(&bucket) {
            found.push(bucket);
        } else if ![buckets::CHECKSUMS, buckets::STAMPS, buckets::IDEMPOTENCY].contains(&bucket) {
            unknown = Some((page, format!("bucket {shown} is unknown")));
        }
        name = cursor.next()?;
    }
    let missing = buckets::ALL.into_iter().find(|bucket| !found.contains(bucket));
    Ok(missing
        .zip(unknown)
        .map(|(missing, (page, what))| (page, format!("{what}, and bucket {} is missing", missing.escape_ascii()))))
}

/// Returns the stored sums of some blocks of a sealed file.
pub(in crate::store::mvcc) fn stored_blocks(
    tx: &bolt::ReadTx,
    range: Range<i64>,
) -> Result<BTreeMap<i64, BlockSums>, MvccError> {
    let damaged = || damaged_bucket(buckets::CHECKSUMS);
    let (mut cursor, mut blocks) = (tx.bucket(buckets::CHECKSUMS)?.ok_or_else(damaged)?.cursor(), BTreeMap::new());
    let mut pair = cursor.seek(&range.start.to_be_bytes())?;
    while let Some((name, encoded)) = pair.filter(|(name, _)| *name != TOTALS) {
        let number = i64::from_be_bytes(name.try_into().map_err(|_| damaged())?);
        if number >= range.end {
            break;
        }
        blocks.insert(number, BlockSums::decode(encoded).ok_or_else(damaged)?);
        pair = cursor.next()?;
    }
    Ok(blocks)
}

/// Reads all buckets except `key`, and returns their totals. Fails if the file is sealed, and stores other totals.
pub(crate) fn verify_small_buckets(tx: &bolt::ReadTx) -> Result<Totals, MvccError> {
    check_bucket_names(tx)?;
    let (mut totals, mut stored) = (Totals::default(), None);
    // The stored blocks stand for bucket `key`.
    let names = buckets::ALL.map(|name| if name == buckets::KEY { buckets::CHECKSUMS } else { name });
    for (name, total) in names.into_iter().zip(&mut totals) {
        let Some(mut cursor) = tx.bucket(name)?.map(|bucket| bucket.cursor()) else {
            if tx.is_sealed() {
                return Err(damaged_bucket(name));
            }
            continue;
        };
        while let Some((key, value)) = cursor.next()? {
            if (name, key) == (buckets::CHECKSUMS, TOTALS) {
                stored = checksum::decode_sums(value);
            } else {
                *total = total.wrapping_add(checksum::of_pair(key, value));
            }
        }
    }
    if !tx.is_sealed() {
        return Ok(totals);
    }
    let stored: Totals = stored.ok_or_else(|| damaged_bucket(buckets::CHECKSUMS))?;
    match (0..totals.len()).find(|at| totals[*at] != stored[*at]) {
        Some(at) => Err(damaged_bucket(names[at])),
        None if tx.seal() != Some(seal_of(&totals)) => {
            Err(MvccError::damaged(Revision::default(), "the pages are those of an earlier commit: a write was lost"))
        }
        None => Ok(totals),
    }
}

/// Verifies a whole file. Returns an error for each of the first `count_max` records whose values may be damaged.
pub(crate) fn damaged_values(tx: &bolt::ReadTx, count_max: usize) -> Result<Vec<MvccError>, MvccError> {
    let mut errors = Vec::new();
    for main in Verifier::default().find_damage(tx, u64::MAX)?.1 {
        let mut cursor = KeyBucket::open(tx)?.cursor();
        let mut pair = cursor.seek(&Revision { main, sub: 0 }.encode())?;
        while let Some((name, encoded)) = pair.filter(|_| errors.len() < count_max)
            && let Some((revision, _)) = Revision::decode(name).filter(|(revision, _)| revision.main == main)
        {
            errors.push(MvccError::damaged_value(revision).with_key(KeyValueRef::decode_at(revision, encoded)?.key));
            pair = cursor.next()?;
        }
    }
    errors.extend(stamps::verify(tx).err().filter(|_| errors.len() < count_max));
    Ok(errors)
}

/// A verification of a whole file in steps. Each step may read another commit.
#[derive(Debug, Default)]
pub(in crate::store::mvcc) struct Verifier {
    next_block: i64,
}

impl Verifier {
    pub(in crate::store::mvcc) fn is_done(&self) -> bool {
        self.next_block == i64::MAX
    }

    /// Verifies the next blocks, until they have `bytes_min` bytes. Returns their size. The first step also verifies the
    /// other buckets. A file without a seal passes.
    pub(in crate::store::mvcc) fn step(&mut self, tx: &bolt::ReadTx, bytes_min: u64) -> Result<u64, MvccError> {
        let first = self.next_block;
        if first == 0 {
            stamps::verify(tx)?;
        }
        let (bytes, damaged) = self.find_damage(tx, bytes_min)?;
        let Some(main) = damaged.first() else { return Ok(bytes) };
        // A repeated step must fail again.
        self.next_block = first;
        Err(MvccError::damaged_value(Revision { main: *main, sub: 0 }))
    }

    /// Like [`step`](Self::step), but returns the main revisions with damaged values instead of an error.
    pub(in crate::store::mvcc) fn find_damage(
        &mut self,
        tx: &bolt::ReadTx,
        bytes_min: u64,
    ) -> Result<(u64, Vec<i64>), MvccError> {
        if self.is_done() || !tx.is_sealed() {
            self.next_block = i64::MAX;
            return Ok((0, Vec::new()));
        }
        if self.next_block == 0 {
            verify_small_buckets(tx)?;
        }
        let (mut scanned, mut bytes, mut last, mut end) = (ScannedBlocks::default(), 0, None, i64::MAX);
        let mut cursor = KeyBucket::open(tx)?.cursor();
        let mut pair = cursor.seek(&Revision { main: first_revision(self.next_block), sub: 0 }.encode())?;
        while let Some((name, encoded)) = pair {
            let (revision, tombstone) =
                Revision::decode(name).ok_or_else(|| MvccError::misnamed(name).in_page(cursor.page()))?;
            let block = checksum::block_of(revision.main).0;
            if last.replace(block).is_some_and(|last| last != block) && bytes >= bytes_min {
                end = block;
                break;
            }
            let kv = KeyValueRef::decode_at(revision, encoded).map_err(|error| error.in_page(cursor.page()))?;
            scanned.add(revision, tombstone, &kv, checksum::of_record(encoded));
            bytes += (name.len() + encoded.len()) as u64;
            pair = cursor.next()?;
        }
        let damaged = scanned.compare(&stored_blocks(tx, self.next_block..end)?)?;
        self.next_block = end;
        Ok((bytes, damaged))
    }
}
