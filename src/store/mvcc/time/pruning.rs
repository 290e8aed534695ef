//! Removes the stamps of compacted revisions, except those of the values that remain.
//!
//! A run stays while bucket `key` has a record of one of its revisions. The format has no gaps, so a run that stays
//! takes over the removed revisions before it. Below the compact revision, a stamp is therefore right only for a version
//! that is still stored. The newest run always stays, because later times must not be lower after a restart.

use super::stamps::{self, RECORD_RUNS_MAX, StampRun};
use crate::store::{
    bolt,
    mvcc::{MvccError, Revision, buckets, integrity::stored_sums::SummedTx, read::values::KeyBucket, shared::Shared},
};

/// Maximum numbers of records and of runs that one step of [`merge`] reads.
const MERGED_RECORDS_MAX: usize = 1_000;
const MERGED_RUNS_MAX: usize = 8_192;

/// The name and the content of a record.
type Record<'tx> = (&'tx [u8], &'tx [u8]);

/// Removes the runs that lose their last record of bucket `key` in `tx`. `deleted` lists the records that `tx` deletes,
/// in ascending order. Reads only their neighbours, so the cost does not depend on the number of keys.
pub(in crate::store::mvcc) fn prune(
    before: &bolt::ReadTx,
    tx: &mut SummedTx<'_>,
    deleted: &[Revision],
    compacted: i64,
) -> Result<(), MvccError> {
    let Some(mut cursor) = before.bucket(buckets::STAMPS)?.map(|bucket| bucket.cursor()) else { return Ok(()) };
    let (mut keys, mut rest) = (KeyBucket::open(before)?.cursor(), deleted);
    while let Some(oldest) = rest.first() {
        let Some(record @ (name, stored)) = cursor.seek(&oldest.main.to_be_bytes())? else { break };
        let own;
        (own, rest) = rest.split_at(rest.partition_point(|revision| revision.main.to_be_bytes()[..] <= *name).max(1));
        // Damage must not stop a compaction. `merge` deletes such a record.
        let Ok(runs) = stamps::decode(name, stored) else { continue };
        let newest = if cursor.next()?.is_none() { runs.last().map(|run| run.last) } else { None };
        let mut kept = Vec::with_capacity(runs.len());
        for run in runs {
            let from = &own[own.partition_point(|revision| revision.main < run.first)..];
            let is_affected = from.first().is_some_and(|revision| revision.main <= run.last);
            let is_needed = run.last >= compacted || Some(run.last) == newest;
            if !is_affected || is_needed || has_record(&mut keys, (run.first, run.last), from)? {
                kept.push(run);
            }
        }
        replace(tx, &[record], kept)?;
    }
    Ok(())
}

/// The result of one step of [`merge`].
#[derive(Clone, Copy, Debug)]
pub(in crate::store::mvcc) struct Merged {
    /// Revision at which the next step begins, or the next compaction.
    pub(in crate::store::mvcc) next: i64,
    pub(in crate::store::mvcc) is_complete: bool,
    pub(in crate::store::mvcc) has_written: bool,
}

/// Merges some small records that end in `from..compacted`. Also removes damaged records, and most runs whose values
/// were deleted without [`prune`], as by etcd.
pub(in crate::store::mvcc) fn merge(
    shared: &Shared,
    before: &bolt::ReadTx,
    tx: &mut SummedTx<'_>,
    (from, compacted): (i64, i64),
) -> Result<Merged, MvccError> {
    let mut merged = Merged { next: from, is_complete: true, has_written: false };
    let Some(mut cursor) = before.bucket(buckets::STAMPS)?.map(|bucket| bucket.cursor()) else { return Ok(merged) };
    let mut keys = KeyBucket::open(before)?.cursor();
    let (mut records, mut group) = (Vec::new(), Vec::<StampRun>::new());
    let (mut pair, mut read_records, mut read_runs) = (cursor.seek(&from.to_be_bytes())?, 0, 0);
    while let Some(record @ (name, stored)) = pair.filter(|(name, _)| **name < compacted.to_be_bytes()[..]) {
        pair = cursor.next()?;
        merged.is_complete = read_records < MERGED_RECORDS_MAX && read_runs < MERGED_RUNS_MAX;
        if pair.is_none() || !merged.is_complete {
            break;
        }
        let mut runs = stamps::decode(name, stored).unwrap_or_else(|error| {
            tracing::warn!(%error, "dropped the times and authors of some compacted revisions");
            Vec::new()
        });
        (read_records, read_runs) = (read_records + 1, read_runs + runs.len());
        // An exact answer would read all old pages of bucket `key`.
        let sums = shared.stored_sums.lock();
        runs.retain(|run| sums.may_have_record(run.first, run.last));
        drop(sums);
        // A value in a gap has no stamp, and must not get that of a later revision.
        if let Some((last, first)) = group.last().zip(runs.first())
            && (group.len() + runs.len() > RECORD_RUNS_MAX
                || last.stamp.millis > first.stamp.millis
                || has_record(&mut keys, (last.last + 1, first.first - 1), &[])?)
        {
            merged.has_written |= replace(tx, &records, std::mem::take(&mut group))?;
            records.clear();
        }
        records.push(record);
        group.append(&mut runs);
    }
    // The last group may have space for later records.
    merged.next = group.last().map_or(from, |run| run.last);
    merged.has_written |= replace(tx, &records, group)?;
    Ok(merged)
}

/// Returns true if bucket `key` has a record from `first` to `last` that is not in the sorted list `deleted`.
fn has_record(keys: &mut bolt::Cursor<'_>, (first, last): (i64, i64), deleted: &[Revision]) -> Result<bool, MvccError> {
    if first > last {
        return Ok(false);
    }
    let mut pair = keys.seek(&Revision { main: first, sub: 0 }.encode())?;
    while let Some((name, _)) = pair {
        let (revision, _) = Revision::decode(name).ok_or_else(|| MvccError::misnamed(name))?;
        if deleted.binary_search(&revision).is_err() || revision.main > last {
            return Ok(revision.main <= last);
        }
        pair = keys.next()?;
    }
    Ok(false)
}

/// Replaces consecutive records by some of their runs, between which no value remains. Returns true if they differ.
fn replace(tx: &mut SummedTx<'_>, old: &[Record<'_>], mut runs: Vec<StampRun>) -> Result<bool, bolt::BoltError> {
    let mut previous: Option<i64> = None;
    for run in &mut runs {
        // A record counts the revisions of a run in 32 bits, which a jump exceeds.
        let previous = previous.replace(run.last).filter(|previous| u32::try_from(run.last - previous).is_ok());
        run.first = previous.map_or(run.first, |previous| previous + 1);
    }
    let new = Vec::from_iter(stamps::records(&runs));
    if new.iter().map(|(name, record)| (&name[..], &record[..])).eq(old.iter().copied()) {
        return Ok(false);
    }
    old.iter().try_for_each(|(name, _)| tx.write(buckets::STAMPS, name, None))?;
    new.iter().try_for_each(|(name, record)| tx.write(buckets::STAMPS, name, Some(record)))?;
    Ok(true)
}
