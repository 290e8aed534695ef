//! Reads and verifies the records of bucket `key` in parts, for both methods that build the key index.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;

use super::key_sort::StoredRevision;
use crate::{
    base::memory::Shares,
    store::{
        bolt,
        mvcc::{
            KeyValueRef, MvccError, Revision,
            index::{Index, KeyState},
            integrity::{
                checksum::{self, BlockSums},
                digest::KeySums,
                verify::{self, ScannedBlocks},
            },
            read::values::KeyBucket,
        },
    },
};

/// Maximum number of threads that scan a file.
pub(in crate::store::mvcc) const RESTORE_THREADS_MAX: usize = 8;
/// Minimum number of parts for each thread. With fewer parts, starting another thread costs more than it saves.
pub(in crate::store::mvcc) const PARTS_PER_THREAD_MIN: usize = 16;
/// Minimum number of parts of a large file: enough for all threads.
const PARTS_MIN: usize = RESTORE_THREADS_MAX * PARTS_PER_THREAD_MIN;
/// Interval of progress messages in the log.
pub(in crate::store::mvcc) const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(3);

/// The memory for building the key index.
#[derive(Clone, Copy, Debug)]
pub(in crate::store::mvcc) enum IndexMemory {
    /// The share of the keys, at a start. A larger index is built too, with a warning.
    Start(Shares),
    /// At most this many bytes. If the index needs more, the file is only verified.
    Within(u64),
    /// As little as possible.
    InOrder,
}

/// The facts about a file that a source of its keys needs.
#[derive(Clone, Copy)]
pub(in crate::store::mvcc) struct KeysWanted<'tx> {
    pub(in crate::store::mvcc) tx: &'tx bolt::ReadTx,
    /// First main revision whose changes belong into the sums.
    pub(in crate::store::mvcc) summed_from: i64,
    /// Memory for a sort of all revisions, in bytes.
    pub(in crate::store::mvcc) sort_bytes: u64,
    pub(in crate::store::mvcc) leases: u64,
    /// The memory of a start that has not yet warned of a small limit.
    pub(in crate::store::mvcc) unwarned: Option<Shares>,
}

/// The result of reading bucket `key`.
#[derive(Default)]
pub(in crate::store::mvcc) struct Keys {
    pub(in crate::store::mvcc) index: Index,
    pub(in crate::store::mvcc) lease_attachments: Vec<(i64, Bytes)>,
    pub(in crate::store::mvcc) sums: KeySums,
    pub(in crate::store::mvcc) last_put: i64,
    /// Estimated memory of the other fields if they are empty because they did not fit, in bytes.
    pub(in crate::store::mvcc) omitted_bytes: Option<u64>,
}

/// The sums that the file stores for its blocks of revisions, and the main revisions whose values contradict them.
pub(in crate::store::mvcc) struct Verified {
    pub(in crate::store::mvcc) blocks: BTreeMap<i64, BlockSums>,
    pub(in crate::store::mvcc) damaged: Vec<i64>,
}

impl Verified {
    pub(in crate::store::mvcc) fn new(tx: &bolt::ReadTx, scanned: &ScannedBlocks) -> Result<Verified, MvccError> {
        let blocks = if tx.is_sealed() { verify::stored_blocks(tx, 0..i64::MAX)? } else { scanned.sums() };
        Ok(Verified { damaged: scanned.compare(&blocks)?, blocks })
    }
}

/// Returns the state with a wrong checksum if its revision is among the `damaged` ones, so that reads of it fail.
pub(in crate::store::mvcc) fn marked(state: KeyState, damaged: &[i64]) -> KeyState {
    let is_damaged = damaged.binary_search(&state.revision().main).is_ok();
    if is_damaged { state.with_checksum(!state.checksum()) } else { state }
}

/// Returns the first name of each part of bucket `key`. That of the first part is empty.
pub(in crate::store::mvcc) fn part_starts<'tx>(bucket: &KeyBucket<'tx>) -> Result<Vec<&'tx [u8]>, MvccError> {
    let mut starts = bucket.split_keys(PARTS_MIN)?;
    match starts.first_mut() {
        Some(first) => *first = &[],
        None => starts.push(&[]),
    }
    Ok(starts)
}

/// Reads one part, from `start` up to `end`. Both bounds are names from branch pages, and every leaf must start with
/// its name in the branch page. A leaf with names on both sides of `end` is therefore damaged.
pub(in crate::store::mvcc) fn scan_part<'tx>(
    bucket: &KeyBucket<'tx>,
    start: &[u8],
    end: Option<&[u8]>,
    blocks: &mut ScannedBlocks,
    add: &mut dyn FnMut(StoredRevision<'tx>),
) -> Result<(), MvccError> {
    let mut cursor = bucket.cursor();
    let mut pair = cursor.seek_leaf(start)?;
    let mut last_page = None;
    while let Some((name, encoded)) = pair {
        if end.is_some_and(|end| name >= end) {
            if last_page == cursor.page() {
                let what = format!("{name:02x?} in bucket key is not below the names of the next page");
                return Err(MvccError::damaged(Revision::default(), what).in_page(last_page));
            }
            break;
        }
        let decoded = Revision::decode(name);
        let (revision, tombstone) = decoded.ok_or_else(|| MvccError::misnamed(name).in_page(cursor.page()))?;
        if cursor.is_bucket() {
            return Err(MvccError::damaged(revision, "is a bucket").in_page(cursor.page()));
        }
        add(read_record((revision, tombstone), encoded, blocks).map_err(|error| error.in_page(cursor.page()))?);
        last_page = cursor.page();
        pair = cursor.next()?;
    }
    Ok(())
}

/// Decodes a record, and adds it to the sums of its block.
pub(in crate::store::mvcc) fn read_record<'r>(
    (revision, tombstone): (Revision, bool),
    encoded: &'r [u8],
    blocks: &mut ScannedBlocks,
) -> Result<StoredRevision<'r>, MvccError> {
    let kv = KeyValueRef::decode_at(revision, encoded)?;
    let state = state_of(revision, tombstone, &kv, encoded)?;
    let (checksum, lease) = (checksum::of_record(encoded), if tombstone { 0 } else { kv.lease });
    blocks.add(revision, tombstone, &kv, checksum);
    let state = state.with_checksum(checksum).with_bytes(kv.key.len() + kv.value.len());
    Ok(StoredRevision { key: kv.key, state, lease })
}

fn state_of(revision: Revision, tombstone: bool, kv: &KeyValueRef<'_>, encoded: &[u8]) -> Result<KeyState, MvccError> {
    if tombstone {
        return Ok(KeyState::tombstone(revision));
    }
    if encoded.is_empty() {
        // A revision without a change, written by a restore with a revision bump. Keep and hash it like a change of a
        // key with an empty name, which no request can address.
        return Ok(KeyState::after_put(revision, None, false));
    }
    if kv.mod_revision != revision.main || kv.version < 1 || kv.create_revision < 1 {
        return Err(MvccError::damaged(revision, "invalid revisions or version"));
    }
    Ok(KeyState::new(revision, kv.create_revision, kv.version, kv.lease != 0))
}
