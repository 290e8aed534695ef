//! Compaction: removes history below a revision, in short steps.
//!
//! New reads below the revision are refused immediately. The deletions start once the file contains everything up to
//! the revision, and reads in progress below it have ended or timed out. First the index drops the old revisions. Then
//! a scan of bucket `key` deletes every revision that is no longer in the index. Two marks in bucket `meta`, the same
//! as etcd's, record the last compaction that was scheduled and the last that finished, so that a restart continues an
//! unfinished compaction.
//!
//! While a step runs, another thread may have to wait for the processor. Steps therefore take only about 0.1 ms. Steps
//! that need the lock of the index run on the backend thread. Deletions run on a low-priority thread, which holds no
//! such lock.

use std::{sync::Arc, thread, time::Duration};

use bytes::Bytes;
use parking_lot::RwLockWriteGuard;

use super::{
    BucketWrite, Callback, MvccError, Revision, buckets,
    commit_queue::CompactionRequest,
    index::ResumeKey,
    key_value::stored_key,
    progress::{CompactionPhase, CompactionProgress},
    shared::Shared,
    stamps,
    stored_sums::SummedTx,
    values::KeyBucket,
};
use crate::{background::BackgroundThread, bolt};

/// Number of keys compacted in the index in one step.
const INDEX_STEP_KEYS: usize = 256;
/// Maximum number of revisions that one step reads from the file and looks up in the index.
const SCAN_STEP_REVISIONS: usize = 128;
/// Number of obsolete revisions that a scan collects before one commit deletes them. It limits how long other commits
/// have to wait.
const DELETIONS_PER_COMMIT: usize = 1_500;
/// After this many batches of revisions, the obsolete ones found so far are deleted, even if there are only a few.
const BATCHES_PER_COMMIT: usize = 10;
/// Number of deletions between two pauses. With 64, the pauses made a compaction about 20 % longer.
const DELETIONS_PER_PAUSE: usize = 192;
/// Length of a pause between deletions.
const DELETION_PAUSE: Duration = Duration::from_micros(100);
/// Interval at which a compaction checks whether the reads that it waits for have ended.
const READS_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A compaction in progress.
pub(super) struct Compaction {
    pub(super) request: CompactionRequest,
    /// Start time by the clock of the metrics.
    pub(super) started: Duration,
    phase: Phase,
}

enum Phase {
    /// Waits for reads in progress below the revision.
    Reads,
    /// Compacts the index, starting after this key.
    Index(ResumeKey),
    /// Scans the file and deletes revisions that are no longer in the index.
    File(FileScan),
    /// Records the end of the compaction, after all deletions.
    Finish,
}

struct FileScan {
    /// Revision at which the scan continues; `None` at the end of the file.
    next: Option<Revision>,
    /// Revisions that are no longer in the index and not deleted yet. The flag is true for tombstones.
    obsolete: Vec<(Revision, bool)>,
    /// Revisions scanned since the last deletion.
    scanned: usize,
    scanned_max: usize,
}

impl Compaction {
    pub(super) fn new(request: CompactionRequest, shared: &Shared) -> Compaction {
        Compaction { request, started: shared.metrics.time.now(), phase: Phase::Reads }
    }

    /// Returns the progress, with an `age` of zero. `waiting` is the number of requests for later compactions.
    pub(super) fn progress(&self, waiting: usize) -> CompactionProgress {
        let target_revision = self.request.revision;
        let (phase, done_revision) = match &self.phase {
            Phase::Reads => (CompactionPhase::Reads, 0),
            Phase::Index(_) => (CompactionPhase::Index, 0),
            Phase::File(scan) => {
                let next = scan.obsolete.first().map(|(first, _)| *first).or(scan.next);
                (CompactionPhase::File, next.map_or(target_revision, |next| next.main))
            }
            Phase::Finish => (CompactionPhase::File, target_revision),
        };
        CompactionProgress { phase, done_revision, target_revision, waiting, age: Duration::ZERO }
    }

    /// Does one short step of the work. Returns the minimum pause before the next step, or `None` if the compaction is
    /// complete and durable. If a step fails because the disk is full, it can be repeated.
    pub(super) fn step(
        &mut self,
        shared: &Arc<Shared>,
        db: &bolt::Db,
        helper: &BackgroundThread,
    ) -> Result<Option<Duration>, MvccError> {
        let revision = self.request.revision;
        match &mut self.phase {
            Phase::Reads => {
                let waited = shared.metrics.time.now().saturating_sub(self.started);
                if waited < shared.options.compaction_reads_wait && shared.reads.has_range_below(revision) {
                    return Ok(Some(READS_CHECK_INTERVAL));
                }
                let mut revisions = shared.revisions.write();
                revisions.deleted_below = revisions.deleted_below.max(revision);
                self.phase = Phase::Index(None);
            }
            Phase::Index(after) => {
                let mut revisions = shared.revisions.write();
                let next = revisions.index.compact_step(after.as_deref(), revision, INDEX_STEP_KEYS);
                shared.metrics.keys_total.set(revisions.index.len() as i64);
                // Pass the lock to the next waiting thread. Otherwise, this thread could take it again before that
                // thread wakes up.
                RwLockWriteGuard::unlock_fair(revisions);
                self.phase = if next.is_some() { Phase::Index(next) } else { Phase::File(FileScan::new(shared)) };
            }
            Phase::File(scan) if scan.must_continue() => scan.step(shared, db, revision)?,
            Phase::File(scan) => {
                scan.delete_obsolete(shared, db, helper)?;
                let share = scan.scanned as f64 / scan.scanned_max as f64;
                scan.scanned = 0;
                if scan.next.is_none() {
                    self.phase = Phase::Finish;
                }
                return Ok(Some(shared.options.compaction_sleep.mul_f64(share)));
            }
            Phase::Finish => {
                let (mut tx, mark) = (SummedTx::begin(db)?, Revision { main: revision, sub: 0 }.encode());
                if !stamps::compact(&db.read()?, &mut tx, revision)? {
                    shared.commit(tx)?;
                    return Ok(Some(shared.options.compaction_sleep));
                }
                tx.write(buckets::META, buckets::FINISHED_COMPACTION, Some(&mark))?;
                shared.commit(tx)?;
                shared.publish_file_metrics(db);
                let took = shared.metrics.time.now().saturating_sub(self.started);
                shared.metrics.compaction_total_duration.observe(took.as_secs_f64() * 1_000.0);
                return Ok(None);
            }
        }
        Ok(Some(Duration::ZERO))
    }
}

impl FileScan {
    fn new(shared: &Shared) -> FileScan {
        let scanned_max = shared.options.compaction_batch_revisions.max(1).saturating_mul(BATCHES_PER_COMMIT);
        FileScan { next: Some(Revision::default()), obsolete: Vec::new(), scanned: 0, scanned_max }
    }

    /// Returns true if the scan should continue before the obsolete revisions found so far are deleted.
    fn must_continue(&self) -> bool {
        self.next.is_some() && self.obsolete.len() < DELETIONS_PER_COMMIT && self.scanned < self.scanned_max
    }

    /// Scans part of the file for obsolete revisions, up to the compacted one. Revisions never return to the index, so
    /// the result stays valid after the lock is released.
    fn step(&mut self, shared: &Shared, db: &bolt::Db, compacted: i64) -> Result<(), MvccError> {
        let Some(first) = self.next.take() else { return Ok(()) };
        let stored_max = SCAN_STEP_REVISIONS.min(self.scanned_max - self.scanned);
        let mut stored: Vec<(Revision, bool, &[u8])> = Vec::with_capacity(stored_max);
        let tx = db.read()?;
        let mut cursor = KeyBucket::open(&tx)?.cursor();
        let mut pair = cursor.seek(&first.encode())?;
        while let Some((name, encoded)) = pair {
            let (revision, tombstone) = Revision::decode(name).ok_or_else(|| MvccError::misnamed(name))?;
            if revision.main > compacted {
                break;
            }
            if stored.len() == stored_max {
                self.next = Some(revision);
                break;
            }
            stored.push((revision, tombstone, stored_key(revision, encoded)?));
            pair = cursor.next()?;
        }
        self.scanned += stored.len();
        let index = &shared.revisions.read().index;
        let obsolete = stored.into_iter().filter(|(revision, _, key)| !index.contains(key, *revision));
        self.obsolete.extend(obsolete.map(|(revision, tombstone, _)| (revision, tombstone)));
        Ok(())
    }

    /// Deletes the obsolete revisions found so far on the helper thread, and waits for it.
    fn delete_obsolete(
        &mut self,
        shared: &Arc<Shared>,
        db: &bolt::Db,
        helper: &BackgroundThread,
    ) -> Result<(), MvccError> {
        if self.obsolete.is_empty() {
            return Ok(());
        }
        let (store, file, obsolete) = (Arc::clone(shared), db.clone(), std::mem::take(&mut self.obsolete));
        let (obsolete, outcome) = helper.run(move || {
            let outcome = delete(&store, &file, &obsolete);
            (obsolete, outcome)
        });
        // Keep the revisions: if the disk is full, the deletion is repeated later.
        self.obsolete = obsolete;
        outcome?;
        shared.metrics.compaction_keys.inc_by(self.obsolete.len() as u64);
        shared.publish_file_metrics(db);
        self.obsolete.clear();
        Ok(())
    }
}

/// Deletes revisions from the file in one commit.
fn delete(shared: &Shared, db: &bolt::Db, obsolete: &[(Revision, bool)]) -> Result<(), MvccError> {
    let mut tx = SummedTx::begin(db)?;
    for part in obsolete.chunks(DELETIONS_PER_PAUSE) {
        for (revision, tombstone) in part {
            tx.remove_record(*revision, *tombstone)?;
        }
        thread::sleep(DELETION_PAUSE);
    }
    shared.commit(tx)?;
    Ok(())
}

/// Refuses new reads below `revision` from now on, and schedules the deletions to start after the commit of the log
/// entry in progress.
pub(super) fn request(shared: &Shared, revision: i64, done: Option<Callback>) -> Result<(), MvccError> {
    shared.backend.check_usable()?;
    let mut revisions = shared.revisions.write();
    if revision <= revisions.compacted {
        return Err(MvccError::Compacted { requested: revision, compacted: revisions.compacted });
    }
    if revision > revisions.current {
        return Err(MvccError::Future { requested: revision, current: revisions.current });
    }
    revisions.compacted = revision;
    revisions.sums.compact(revision);
    drop(revisions);
    shared.metrics.compact_revision.set(revision);
    let scheduled = BucketWrite {
        bucket: buckets::META,
        key: Bytes::from_static(buckets::SCHEDULED_COMPACTION),
        value: Some(Bytes::copy_from_slice(&Revision { main: revision, sub: 0 }.encode())),
    };
    shared.add_to_journal(std::slice::from_ref(&scheduled));
    shared.backend.stage(vec![scheduled]);
    shared.backend.compact(CompactionRequest::new(revision, done));
    Ok(())
}
