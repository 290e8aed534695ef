//! The time and the author of each revision.
//!
//! Consecutive revisions with one stamp form a run. Runs stay in memory until their revisions are in the file, where a
//! record of bucket [`buckets::STAMPS`] holds several of them under the last revision. Each record has its own checksum,
//! so it stays valid while etcd changes the file. Revisions that etcd or an earlier release wrote have no stamp.

use std::{collections::VecDeque, sync::Arc};

use prost::Message as _;

use crate::{
    base::proto::revgatepb::StampRecord,
    store::{
        bolt,
        mvcc::{
            MvccError, Revision, Spans, buckets,
            integrity::{checksum, stored_sums::SummedTx},
        },
    },
};

/// Maximum number of runs in a record.
pub(super) const RECORD_RUNS_MAX: usize = 128;
const SUM_BYTES: usize = size_of::<u64>();

/// The time and the author of a revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// Milliseconds since the Unix epoch.
    pub(crate) millis: u64,
    /// Name of the user; empty if the change has none.
    pub(crate) user: Arc<str>,
}

/// Consecutive revisions with the same stamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::store::mvcc) struct StampRun {
    pub(in crate::store::mvcc) first: i64,
    pub(in crate::store::mvcc) last: i64,
    pub(in crate::store::mvcc) stamp: Stamp,
}

/// The stamps of revisions that may not be in the file yet.
#[derive(Debug, Default)]
pub(in crate::store::mvcc) struct RecentStamps {
    runs: VecDeque<StampRun>,
    /// The newest revision that has a time, and that time.
    pub(in crate::store::mvcc) newest: (i64, u64),
    pub(in crate::store::mvcc) spans: Spans,
}

impl RecentStamps {
    /// Continues after the newest stamp of a file. Verification reports a file whose stamps cannot be read.
    pub(in crate::store::mvcc) fn of_file(db: &bolt::Db) -> RecentStamps {
        let newest = || {
            let tx = db.read().ok()?;
            let (name, record) = tx.bucket(buckets::STAMPS).ok()??.cursor().last().ok()??;
            decode(name, record).ok()?.pop()
        };
        let spans = || {
            let tx = db.read().ok()?;
            serde_json::from_slice(tx.bucket(buckets::META).ok()??.get(buckets::SPANS).ok()??).ok()
        };
        let newest = newest().map_or((0, 0), |run| (run.last, run.stamp.millis));
        RecentStamps { runs: VecDeque::new(), newest, spans: spans().filter(Spans::is_valid).unwrap_or_default() }
    }

    /// Adds the stamp of a new revision. Its time is raised to that of the revision before in its span, and returned.
    pub(in crate::store::mvcc) fn push(&mut self, revision: i64, Stamp { millis, user }: &Stamp) -> u64 {
        let (_, floor) = self.spans.floor().filter(|(after, _)| self.newest.0 <= *after).unwrap_or(self.newest);
        self.push_exact(revision, floor.max(*millis), user);
        self.newest.1
    }

    pub(in crate::store::mvcc) fn push_exact(&mut self, revision: i64, millis: u64, user: &Arc<str>) {
        self.newest = (revision, millis);
        match self.runs.back_mut() {
            Some(run) if run.last + 1 == revision && run.stamp.millis == millis && run.stamp.user == *user => {
                run.last = revision;
            }
            _ => {
                let stamp = Stamp { millis, user: Arc::clone(user) };
                self.runs.push_back(StampRun { first: revision, last: revision, stamp });
            }
        }
    }

    /// Returns the first run that ends at `revision` or later.
    pub(in crate::store::mvcc) fn from(&self, revision: i64) -> Option<&StampRun> {
        self.runs.get(self.runs.partition_point(|run| run.last < revision))
    }

    /// Returns the stamps up to a revision.
    pub(in crate::store::mvcc) fn through(&self, last: i64) -> Vec<StampRun> {
        let runs = self.runs.iter().take_while(|run| run.first <= last);
        runs.map(|run| StampRun { last: run.last.min(last), ..run.clone() }).collect()
    }

    /// Removes the stamps up to a revision.
    pub(in crate::store::mvcc) fn remove_through(&mut self, last: i64) {
        self.runs.drain(..self.runs.partition_point(|run| run.last <= last));
        if let Some(run) = self.runs.front_mut() {
            run.first = run.first.max(last + 1);
        }
    }
}

/// Appends runs to the file.
pub(in crate::store::mvcc) fn write(tx: &mut SummedTx<'_>, runs: &[StampRun]) -> Result<(), bolt::BoltError> {
    if !runs.is_empty() {
        tx.append_to(buckets::STAMPS)?;
    }
    records(runs).try_for_each(|(name, record)| tx.write(buckets::STAMPS, &name, Some(&record)))
}

/// Returns the names and the contents of the records for runs.
pub(in crate::store::mvcc) fn records(runs: &[StampRun]) -> impl Iterator<Item = ([u8; 8], Vec<u8>)> {
    let consecutive =
        runs.chunk_by(|before, run| before.last + 1 == run.first && before.stamp.millis <= run.stamp.millis);
    consecutive.flat_map(|runs| runs.chunks(RECORD_RUNS_MAX)).map(encode)
}

/// Returns the name and the content of the record for consecutive runs.
fn encode(runs: &[StampRun]) -> ([u8; 8], Vec<u8>) {
    let (mut record, mut millis, mut last) = (StampRecord::default(), 0, 0);
    for run in runs {
        let known = record.users.iter().position(|user| **user == *run.stamp.user);
        record.user_indexes.push(known.unwrap_or(record.users.len()) as u32);
        record.users.extend(known.is_none().then(|| run.stamp.user.to_string()));
        record.revisions.push((run.last - run.first + 1) as u32);
        record.millis.push(run.stamp.millis - millis);
        (millis, last) = (run.stamp.millis, run.last);
    }
    let (name, mut encoded) = (last.to_be_bytes(), record.encode_to_vec());
    encoded.extend(checksum::of_pair(&name, &encoded).to_be_bytes());
    (name, encoded)
}

/// Returns the runs of a record, oldest first.
pub(super) fn decode(name: &[u8], stored: &[u8]) -> Result<Vec<StampRun>, MvccError> {
    let runs = || {
        let (encoded, sum) = stored.split_last_chunk::<SUM_BYTES>()?;
        (checksum::of_pair(name, encoded).to_be_bytes() == *sum).then_some(())?;
        let StampRecord { revisions, millis, user_indexes, users } = StampRecord::decode(encoded).ok()?;
        let users: Vec<Arc<str>> = users.into_iter().map(Arc::from).collect();
        let count = revisions.iter().copied().map(i64::from).sum();
        let (mut last, mut time) = (i64::from_be_bytes(name.try_into().ok()?).checked_sub(count)?, 0_u64);
        let runs = revisions.into_iter().zip(millis).zip(user_indexes).map(|((revisions, millis), user)| {
            let first = last.checked_add(1)?;
            (last, time) = (last + i64::from(revisions), time.checked_add(millis)?);
            Some(StampRun { first, last, stamp: Stamp { millis: time, user: Arc::clone(users.get(user as usize)?) } })
        });
        runs.collect::<Option<Vec<_>>>()
    };
    let what = || format!("a record of bucket {} does not match its checksum", buckets::STAMPS.escape_ascii());
    runs().ok_or_else(|| MvccError::damaged(Revision::default(), what()))
}

/// Returns the runs of the first record that ends at `revision` or later.
pub(in crate::store::mvcc) fn record_from(tx: &bolt::ReadTx, revision: i64) -> Result<Vec<StampRun>, MvccError> {
    let Some(bucket) = tx.bucket(buckets::STAMPS)? else { return Ok(Vec::new()) };
    bucket.cursor().seek(&revision.to_be_bytes())?.map_or(Ok(Vec::new()), |(name, record)| decode(name, record))
}

/// Fails if a record is damaged.
pub(in crate::store::mvcc) fn verify(tx: &bolt::ReadTx) -> Result<(), MvccError> {
    let Some(mut cursor) = tx.bucket(buckets::STAMPS)?.map(|bucket| bucket.cursor()) else { return Ok(()) };
    while let Some((name, record)) = cursor.next()? {
        decode(name, record)?;
    }
    Ok(())
}
