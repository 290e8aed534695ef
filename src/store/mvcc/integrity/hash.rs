//! Hashes for comparing the data of members: of the whole file, and of the key history up to a revision.
//!
//! Both are CRC-32C and computed as in etcd, so an etcd member with the same history has the same hash.
//!
//! A hash of the key history must not depend on the progress of a compaction. Changes at or below the compact revision
//! therefore count only if a read at the revision of the hash returns them. If such a read returns no key at all, etcd
//! counts what the compaction leaves in the file, and so does this module.

use std::{ops::ControlFlow, sync::Arc};

use bytes::Bytes;

use crate::store::{
    bolt,
    mvcc::{
        KeyRange, MvccError, Revision, buckets, index::Direction, key_value::stored_key, read::values::KeyBucket,
        shared::Shared,
    },
};

/// Maximum number of keys checked in the index under one lock.
const LOCKED_KEYS_MAX: usize = 4_096;
/// Maximum number of attempts. An attempt fails if a compaction starts during it.
const ATTEMPTS_MAX: usize = 16;

/// A hash of the key history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeysHash {
    /// The hash.
    pub(crate) hash: u32,
    /// Compact revision when the hash was calculated; -1 if there was no compaction.
    pub(crate) compact_revision: i64,
    /// Last revision included in the hash.
    pub(crate) revision: i64,
    /// Revision of the store when the hash was calculated.
    pub(crate) store_revision: i64,
}

/// Hashes the history up to revision `requested`. 0 means the current revision, and a negative revision an empty
/// history.
pub(in crate::store::mvcc) fn keys(shared: &Shared, requested: i64) -> Result<KeysHash, MvccError> {
    for _ in 0..ATTEMPTS_MAX {
        if let Some(hash) = try_hash(shared, requested)? {
            return Ok(hash);
        }
    }
    Err(MvccError::Busy)
}

/// Tries once to calculate the hash. Returns `None` if a compaction started in the meantime.
fn try_hash(shared: &Shared, requested: i64) -> Result<Option<KeysHash>, MvccError> {
    let (tx, (mut result, file_revision, recent)) = shared.view(|revisions| {
        let revision = if requested < 0 { requested } else { revisions.readable(requested)? };
        let (compact_revision, store_revision) = (revisions.compacted, revisions.current);
        let file_revision = revisions.recent.removed_through();
        let recent: Vec<_> = revisions.recent.between(file_revision + 1, revision).map(Arc::clone).collect();
        Ok((KeysHash { hash: 0, compact_revision, revision, store_revision }, file_revision, recent))
    })?;
    let KeysHash { compact_revision, revision, .. } = result;
    let rule = Rule { compact_revision, revision, has_keys: has_keys(shared, revision) };
    result.hash = crc32c::crc32c(buckets::KEY);
    let mut cursor = KeyBucket::open(&tx)?.cursor();
    while let Some((name, encoded)) = cursor.next()? {
        let (at, tombstone) = Revision::decode(name).ok_or_else(|| MvccError::misnamed(name))?;
        if at.main > revision.min(file_revision) {
            break;
        }
        let Some(counts) = rule.counts(shared, at, tombstone, stored_key(at, encoded)?) else {
            return Ok(None);
        };
        if counts {
            result.hash = append(result.hash, name, encoded);
        }
    }
    for change in &recent {
        let Some(counts) = rule.counts(shared, change.revision, change.tombstone, &change.kv.key) else {
            return Ok(None);
        };
        if counts {
            let mut encoded = Vec::new();
            change.encode(&mut encoded);
            let hash = result.hash;
            result.hash = change.revision.with_name(change.tombstone, |name| append(hash, name, &encoded));
        }
    }
    Ok(Some(result))
}

/// Returns true if any key existed at a revision.
fn has_keys(shared: &Shared, revision: i64) -> bool {
    let all = KeyRange::From(Bytes::new());
    let mut after = None::<Box<[u8]>>;
    loop {
        let mut is_found = false;
        let index = &shared.revisions.read().index;
        after = index.scan(&all, Direction::Ascending, after.as_deref(), revision, LOCKED_KEYS_MAX, &mut |_, _| {
            is_found = true;
            ControlFlow::Break(())
        });
        if is_found || after.is_none() {
            return is_found;
        }
    }
}

/// Rule that decides which changes the hash includes.
struct Rule {
    compact_revision: i64,
    revision: i64,
    /// True if any key exists at `revision`.
    has_keys: bool,
}

impl Rule {
    /// Returns true if the hash includes a change. Returns `None` if another compaction started in the meantime,
    /// because the index may then lack revisions that this decision needs.
    fn counts(&self, shared: &Shared, at: Revision, tombstone: bool, key: &[u8]) -> Option<bool> {
        if at.main > self.compact_revision {
            return Some(true);
        }
        // Older versions of etcd delete a tombstone at the compact revision, newer ones keep it. Neither hashes it.
        if tombstone {
            return Some(false);
        }
        let revisions = shared.revisions.read();
        if revisions.compacted != self.compact_revision {
            return None;
        }
        let read_at = if self.has_keys { self.revision } else { self.compact_revision };
        let is_read = revisions.index.get(key, read_at).is_some_and(|state| state.revision() == at);
        Some(is_read || (!self.has_keys && at.main == self.compact_revision))
    }
}

/// Hashes the names and pairs of all buckets of the file. Skips the log position, the storage version, the checksums
/// and the stamps with their spans, and the origin, because they can differ between files with the same data.
pub(in crate::store::mvcc) fn file(tx: &bolt::ReadTx) -> Result<u32, MvccError> {
    const SKIPPED: [&[u8]; 6] = [
        buckets::SPANS,
        buckets::ORIGIN,
        buckets::SOURCE_AUTH_REVISION,
        buckets::CONSISTENT_INDEX,
        buckets::TERM,
        buckets::STORAGE_VERSION_KEY,
    ];
    let mut hash = 0;
    let mut names = tx.root().cursor();
    while let Some((bucket_name, _)) = names.next()? {
        if [buckets::CHECKSUMS, buckets::STAMPS].contains(&bucket_name) {
            continue;
        }
        hash = crc32c::crc32c_append(hash, bucket_name);
        let Some(bucket) = tx.bucket(bucket_name)? else { continue };
        let mut cursor = bucket.cursor();
        while let Some((key, value)) = cursor.next()? {
            if bucket_name != buckets::META || !SKIPPED.contains(&key) {
                hash = append(hash, key, value);
            }
        }
    }
    Ok(hash)
}

pub(in crate::store::mvcc) fn append(hash: u32, name: &[u8], value: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(hash, name), value)
}
