//! Reads the snapshot of a followed etcd, and finds the changes that bring a store to its state.

use std::{collections::HashMap, ops::ControlFlow};

use bytes::Bytes;
use prost::Message as _;

use super::super::{KeyValueRef, MvccError, REVISION_BYTES, Revision, Store, buckets, key_value::stored_key, restore};
use crate::{
    base::proto::{mvccpb::KeyValue, revgatepb::ImportedChange},
    store::{bolt, mvcc::integrity::hash},
};

/// A private copy of another store's data file. Its methods wait for the disk.
#[derive(Clone, Debug)]
pub(crate) struct SourceFile {
    db: bolt::Db,
    pub(crate) revision: i64,
    /// The compact revision; -1 if there was no compaction.
    pub(crate) compact_revision: i64,
}

impl SourceFile {
    pub(crate) fn new(db: bolt::Db) -> Result<SourceFile, MvccError> {
        let tx = db.read()?;
        let marks = [buckets::SCHEDULED_COMPACTION, buckets::FINISHED_COMPACTION];
        let [scheduled, finished] = marks.map(|name| restore::compaction_mark(&tx, name));
        let (revision, compact_revision) = (restore::newest_revision(&tx)?, scheduled?.max(finished?).unwrap_or(-1));
        drop(tx);
        Ok(SourceFile { db, revision, compact_revision })
    }

    /// Returns all pairs of a small bucket.
    pub(crate) fn pairs(&self, bucket: &[u8]) -> Result<Vec<(Bytes, Bytes)>, MvccError> {
        restore::bucket_pairs(&self.db.read()?, bucket)
    }

    /// Returns the hash that a store with these records has after a compaction, by the rule of the module `hash`.
    ///
    /// Uses one sorted list instead of a key index, because the allocator would keep the memory of an index.
    pub(crate) fn hash(&self, compact_revision: i64) -> Result<u32, MvccError> {
        let (tx, mut records) = (self.db.read()?, Vec::new());
        scan(&tx, 0, |revision, name, encoded| {
            let is_put = name.len() == REVISION_BYTES;
            records.push((stored_key(revision, encoded)?, records.len(), revision.main, is_put));
            Ok(ControlFlow::Continue(()))
        })?;
        records.sort_unstable();
        let histories = || records.chunk_by(|a, b| a.0 == b.0);
        let has_keys = histories().any(|history| history[history.len() - 1].3);
        let read_at = if has_keys { self.revision } else { compact_revision };
        let mut counts = vec![false; records.len()];
        for history in histories() {
            let readable = history.partition_point(|(_, _, main, _)| *main <= read_at);
            for (place, &(_, position, main, is_put)) in history.iter().enumerate() {
                let is_kept = place + 1 == readable || (!has_keys && main == compact_revision);
                counts[position] = main > compact_revision || (is_put && is_kept);
            }
        }
        let (mut sum, mut counts) = (crc32c::crc32c(buckets::KEY), counts.into_iter());
        scan(&tx, 0, |_, name, encoded| {
            if counts.next() == Some(true) {
                sum = hash::append(sum, name, encoded);
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(sum)
    }

    /// Returns whole revisions above `after`, until they have `bytes_max` bytes.
    pub(crate) fn changes_after(&self, after: i64, bytes_max: usize) -> Result<Vec<ImportedChange>, MvccError> {
        let (mut changes, mut bytes) = (Vec::<ImportedChange>::new(), 0);
        scan(&self.db.read()?, after + 1, |revision, _, encoded| {
            if bytes >= bytes_max && changes.last().is_some_and(|last| last.main != revision.main) {
                return Ok(ControlFlow::Break(()));
            }
            let kv = Some(KeyValueRef::decode_at(revision, encoded)?.to_owned());
            let change = ImportedChange { main: revision.main, sub: revision.sub, kv };
            bytes += change.encoded_len();
            changes.push(change);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(changes)
    }

    /// Returns the number of keys that this file and an unchanging store have in common, or `None` if a record
    /// contradicts the store. Even after a compaction, a record shows when its key was created, and how often it was put.
    pub(crate) fn common_keys(&self, store: &Store) -> Result<Option<usize>, MvccError> {
        let (tx, current, mut newest) = (self.db.read()?, store.revision(), HashMap::new());
        scan(&tx, 0, |revision, _, encoded| {
            if revision.main > current.max(self.compact_revision) {
                return Ok(ControlFlow::Break(()));
            }
            newest.insert(stored_key(revision, encoded)?, (revision, encoded));
            Ok(ControlFlow::Continue(()))
        })?;
        let mut common = 0;
        for (revision, encoded) in newest.into_values() {
            let kv = KeyValueRef::decode_at(revision, encoded)?;
            if kv.version == 0 || kv.create_revision > current {
                continue;
            }
            let is_continued = |own: &KeyValue| match revision.main <= current {
                true => KeyValueRef::from(own) == kv,
                false => {
                    own.create_revision == kv.create_revision
                        && (1..=revision.main - current).contains(&kv.version.saturating_sub(own.version))
                }
            };
            match store.get(kv.key, 0)? {
                // An incomplete copy lacks the compacted puts of this key.
                own if store.has_gaps() && revision.main > current => {
                    common += usize::from(own.is_some_and(|own| own.create_revision == kv.create_revision))
                }
                Some(own) if is_continued(&own) => common += 1,
                _ => return Ok(None),
            }
        }
        Ok(Some(common))
    }

    /// Returns the changes that follow the revision of a store first: the deletions that the compaction has removed
    /// from this file, together with the records of the same revision. Returns `None` if the store is no earlier state
    /// of this file. `may_bump` is true if the store may still lack the record of a restore.
    pub(crate) fn first_changes(
        &self,
        store: &Store,
        may_bump: bool,
    ) -> Result<Option<Vec<ImportedChange>>, MvccError> {
        let current = store.revision();
        if current > self.revision {
            return Ok(None);
        }
        if current == 1 && may_bump {
            return Ok(Some(Vec::new()));
        }
        let (tx, mut newest) = (self.db.read()?, HashMap::new());
        scan(&tx, 0, |revision, _, encoded| {
            if revision.main > current.max(self.compact_revision) {
                return Ok(ControlFlow::Break(()));
            }
            newest.insert(stored_key(revision, encoded)?, revision.main);
            Ok(ControlFlow::Continue(()))
        })?;
        let mut differs = !may_bump && newest.get(&[][..]).is_some_and(|bump| *bump > current);
        let mut deleted = Vec::new();
        store.visit_keys(current, |key, written| match newest.get(key) {
            Some(&main) => differs |= main <= current && main != written.main,
            None => deleted.push(KeyValue { key: Bytes::copy_from_slice(key), ..KeyValue::default() }),
        });
        if differs || (!deleted.is_empty() && current >= self.compact_revision) {
            return Ok(None);
        }
        let (main, mut changes) = (current + 1, self.changes_after(current, 0)?);
        changes.retain(|change| change.main == main);
        let subs = changes.last().map_or(0, |last| last.sub.saturating_add(1))..=u32::MAX;
        changes.extend(deleted.into_iter().zip(subs).map(|(kv, sub)| ImportedChange { main, sub, kv: Some(kv) }));
        Ok(Some(changes))
    }
}

/// Visits the records from a main revision on, each with its revision, its name and its encoded pair.
fn scan<'tx>(
    tx: &'tx bolt::ReadTx,
    main: i64,
    mut visit: impl FnMut(Revision, &'tx [u8], &'tx [u8]) -> Result<ControlFlow<()>, MvccError>,
) -> Result<(), MvccError> {
    let Some(mut cursor) = tx.bucket(buckets::KEY)?.map(|bucket| bucket.cursor()) else { return Ok(()) };
    let mut pair = cursor.seek(&Revision { main, sub: 0 }.encode())?;
    while let Some((name, encoded)) = pair {
        let (revision, _) = Revision::decode(name).ok_or_else(|| MvccError::misnamed(name))?;
        if visit(revision, name, encoded)?.is_break() {
            break;
        }
        pair = cursor.next()?;
    }
    Ok(())
}
