//! Moves the file of a snapshot to another revision: removes later revisions, or appends those of a backup.
//!
//! The functions write records, and execute no command. They leave the checksums to the next start of a store.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use xxhash_rust::xxh3::xxh3_128;

use super::super::{KeyRange, KeyValueRef, MvccError, Revision, Spans, Window, buckets, jumps::Jumps, restore};
use crate::{
    base::proto::{backup::RevisionRecord, mvccpb::KeyValue},
    store::{
        bolt,
        mvcc::{
            backup::tables::Tables,
            integrity::checksum,
            time::stamps::{self, RecentStamps, StampRun},
        },
    },
};

/// Maximum number of records that one commit deletes.
const TRUNCATED_RECORDS_MAX: usize = 10_000;

/// Returns the oldest revision that a file can go back to, and the first stored time from there on. The states before a
/// jump belong to the backup of the original.
pub(crate) fn history_start(tx: &bolt::ReadTx) -> Result<(i64, Option<u64>), MvccError> {
    let marks = [buckets::SCHEDULED_COMPACTION, buckets::FINISHED_COMPACTION];
    let [scheduled, finished] = marks.map(|name| restore::compaction_mark(tx, name));
    let jumped = Jumps::of_file(tx)?.last().map(|jump| jump.to);
    let revision = scheduled?.max(finished?).max(jumped).unwrap_or(1).max(1);
    let run = stamps::record_from(tx, revision)?.into_iter().find(|run| run.last >= revision);
    Ok((revision, run.map(|run| run.stamp.millis)))
}

/// Returns the revision that a file had at a time, and the time of the next one in the window, or else 0. Returns `None`
/// if the history does not show the revision.
pub(crate) fn stored_revision_at(
    tx: &bolt::ReadTx,
    millis: u64,
    window: Window,
) -> Result<Option<(i64, u64)>, MvccError> {
    let (oldest, last) = (history_start(tx)?.0, restore::newest_revision(tx)?.min(window.last));
    let mut found = window.after.max(oldest - 1);
    while found < last {
        let mut runs = stamps::record_from(tx, found + 1)?;
        runs.retain(|run| run.last > found && run.first <= last);
        if runs.is_empty() {
            return Ok(None);
        }
        for run in runs {
            if run.stamp.millis > millis {
                return Ok((found >= oldest && run.first <= found + 1).then_some((found, run.stamp.millis)));
            }
            found = run.last;
        }
    }
    Ok((last >= oldest).then_some((last, 0)))
}

/// Removes all revisions above one, which must not be compacted.
pub(crate) fn truncate(db: &bolt::Db, revision: i64) -> Result<(), MvccError> {
    let next = revision + 1;
    let mut kept = stamps::record_from(&db.read()?, next)?;
    kept.retain(|run| run.first <= revision);
    delete_from(db, buckets::KEY, &Revision { main: next, sub: 0 }.encode())?;
    delete_from(db, buckets::STAMPS, &next.to_be_bytes())?;
    let kept = Vec::from_iter(kept.into_iter().map(|run| StampRun { last: run.last.min(revision), ..run }));
    let mut tx = db.write()?;
    for (name, record) in stamps::records(&kept) {
        tx.put(buckets::STAMPS, &name, &record)?;
    }
    Ok(tx.commit().map(drop)?)
}

fn delete_from(db: &bolt::Db, bucket: &[u8], first: &[u8]) -> Result<(), MvccError> {
    loop {
        let before = db.read()?;
        let Some(mut cursor) = before.bucket(bucket)?.map(|bucket| bucket.cursor()) else { return Ok(()) };
        let (mut pair, mut names) = (cursor.seek(first)?, Vec::new());
        while let Some((name, _)) = pair.filter(|_| names.len() < TRUNCATED_RECORDS_MAX) {
            names.push(name.to_vec());
            pair = cursor.next()?;
        }
        drop(before);
        if names.is_empty() {
            return Ok(());
        }
        let mut tx = db.write()?;
        names.iter().try_for_each(|name| tx.delete(bucket, name))?;
        tx.commit()?;
    }
}

/// Appends consecutive revisions in one commit.
pub(crate) fn append(db: &bolt::Db, revisions: &[RevisionRecord]) -> Result<(), MvccError> {
    let (mut tx, mut runs, mut encoded) = (db.write()?, RecentStamps::default(), Vec::new());
    for bucket in [buckets::KEY, buckets::STAMPS] {
        tx.create_bucket_if_missing(bucket)?;
        tx.set_fill_percent(bucket, buckets::KEY_FILL)?;
    }
    for RevisionRecord { revision: main, millis, user, pairs } in revisions {
        for (kv, sub) in pairs.iter().zip(0..) {
            encoded.clear();
            KeyValueRef::from(kv).encode(&mut encoded);
            Revision { main: *main, sub }.with_name(kv.version == 0, |name| tx.put(buckets::KEY, name, &encoded))?;
        }
        if *millis > 0 {
            runs.push_exact(*main, *millis, &user.as_str().into());
        }
    }
    for (name, record) in stamps::records(&runs.through(i64::MAX)) {
        tx.put(buckets::STAMPS, &name, &record)?;
    }
    Ok(tx.commit().map(drop)?)
}

/// Replaces the tables. Also removes the alarms, because a backup does not record their end.
pub(crate) fn write_tables(db: &bolt::Db, tables: &Tables) -> Result<(), MvccError> {
    delete_from(db, buckets::ALARM, &[])?;
    let before = restore::read_tables(&db.read()?)?;
    let mut tx = db.write()?;
    for (bucket, key) in before.keys().filter(|name| !tables.contains_key(name)) {
        tx.delete(bucket, key)?;
    }
    for ((bucket, key), value) in tables.iter().filter(|(name, value)| before.get(name) != Some(value)) {
        tx.put(bucket, key, value)?;
    }
    Ok(tx.commit().map(drop)?)
}

/// Returns the leases of existing keys for which `is_wanted` returns true.
pub(crate) fn attached_leases(tx: &bolt::ReadTx, is_wanted: impl Fn(i64) -> bool) -> Result<BTreeSet<i64>, MvccError> {
    let mut leases = HashMap::new();
    scan(tx, |kv, tombstone| {
        match kv.lease {
            lease if !tombstone && lease != 0 && is_wanted(lease) => leases.insert(kv.key, lease),
            _ => leases.remove(kv.key),
        };
    })?;
    Ok(leases.into_values().collect())
}

/// Returns the existing keys of some ranges in order, or `None` if they have more than `bytes_max` bytes.
pub(crate) fn stored_range(
    tx: &bolt::ReadTx,
    ranges: &[KeyRange],
    bytes_max: usize,
) -> Result<Option<Vec<KeyValue>>, MvccError> {
    let mut pairs = BTreeMap::new();
    scan(tx, |kv, tombstone| {
        // The record of a revision bump has no key.
        if ranges.iter().any(|range| range.contains(kv.key)) && !kv.key.is_empty() {
            _ = if tombstone { pairs.remove(kv.key) } else { pairs.insert(kv.key, kv) };
        }
    })?;
    let bytes: usize = pairs.values().map(|kv| kv.encoded_len() + size_of::<KeyValue>()).sum();
    Ok((bytes <= bytes_max).then(|| pairs.values().map(KeyValueRef::to_owned).collect()))
}

/// Stores the spans for a file that ends at a revision.
pub(crate) fn write_spans(db: &bolt::Db, spans: &Spans, revision: i64) -> Result<(), MvccError> {
    let mut tx = db.write()?;
    tx.put(buckets::META, buckets::SPANS, &spans.through(revision).encode())?;
    Ok(tx.commit().map(drop)?)
}

/// Returns the digest of the keys at a revision that is not compacted. `later` continues the file.
pub(crate) fn keys_digest(tx: &bolt::ReadTx, later: &[RevisionRecord], through: i64) -> Result<u64, MvccError> {
    let mut terms = HashMap::new();
    let mut add = |revision: Revision, key: &[u8], record: Option<&[u8]>| {
        _ = match record {
            _ if revision.main > through => None,
            Some(record) => terms.insert(xxh3_128(key), checksum::term(revision, checksum::of_record(record))),
            None => terms.remove(&xxh3_128(key)),
        };
    };
    if let Some(mut cursor) = tx.bucket(buckets::KEY)?.map(|bucket| bucket.cursor()) {
        while let Some((name, encoded)) = cursor.next()? {
            let (revision, tombstone) = Revision::decode(name).ok_or_else(|| MvccError::misnamed(name))?;
            add(revision, KeyValueRef::decode_at(revision, encoded)?.key, (!tombstone).then_some(encoded));
        }
    }
    let mut encoded = Vec::new();
    for record in later {
        for (kv, sub) in record.pairs.iter().zip(0..) {
            encoded.clear();
            KeyValueRef::from(kv).encode(&mut encoded);
            add(Revision { main: record.revision, sub }, &kv.key, (kv.version != 0).then_some(&encoded));
        }
    }
    Ok(terms.into_values().fold(0, u64::wrapping_add))
}

/// Visits the stored changes of some revisions in order, each as a record of its own.
pub(crate) fn stored_revisions<E: From<MvccError> + From<bolt::BoltError>>(
    tx: &bolt::ReadTx,
    (first, last): (i64, i64),
    mut visit: impl FnMut(RevisionRecord) -> Result<(), E>,
) -> Result<(), E> {
    let Some(mut cursor) = tx.bucket(buckets::KEY)?.map(|bucket| bucket.cursor()) else { return Ok(()) };
    let (mut pair, mut runs) = (cursor.seek(&Revision { main: first, sub: 0 }.encode())?, Vec::<StampRun>::new());
    while let Some((name, encoded)) = pair {
        let (revision, _) = Revision::decode(name).ok_or_else(|| MvccError::misnamed(name))?;
        if revision.main > last {
            break;
        }
        if runs.last().is_none_or(|run| run.last < revision.main) {
            runs = stamps::record_from(tx, revision.main)?;
        }
        let run = runs.iter().find(|run| (run.first..=run.last).contains(&revision.main));
        let (millis, user) = run.map(|run| (run.stamp.millis, run.stamp.user.to_string())).unwrap_or_default();
        let pairs = vec![KeyValueRef::to_owned(&KeyValueRef::decode_at(revision, encoded)?)];
        visit(RevisionRecord { revision: revision.main, millis, user, pairs })?;
        pair = cursor.next()?;
    }
    Ok(())
}

/// Visits all changes in order. The flag is true for a deletion.
fn scan<'tx>(tx: &'tx bolt::ReadTx, mut visit: impl FnMut(KeyValueRef<'tx>, bool)) -> Result<(), MvccError> {
    let Some(mut cursor) = tx.bucket(buckets::KEY)?.map(|bucket| bucket.cursor()) else { return Ok(()) };
    while let Some((name, encoded)) = cursor.next()? {
        let (revision, tombstone) = Revision::decode(name).ok_or_else(|| MvccError::misnamed(name))?;
        visit(KeyValueRef::decode_at(revision, encoded)?, tombstone);
    }
    Ok(())
}
