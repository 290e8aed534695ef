//! Compaction: removes history below a revision, in short steps.
//!
//! New reads below the revision are refused immediately. The deletions start once the file contains everything up to
//! the revision, and reads in progress below it have ended or timed out. First the index drops the old revisions. Then
//! their records are deleted from bucket `key`, whose other pages are not read, together with their stamps. Two marks in
//! bucket `meta`, the same as etcd's, record the last compaction that was scheduled and the last that finished, so that a
//! restart continues an unfinished compaction.
//!
//! While a step runs, another thread may have to wait for the processor. Steps therefore take only about 0.1 ms. Steps
//! that need the lock of the index run on the backend thread. Deletions run on a low-priority thread, which holds no
//! such lock, unless the apply loop waits for them.

pub(super) mod debt;
pub(super) mod history_size;
pub(super) mod obsolete;
pub(super) mod replay;

use std::{
    mem,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;

use self::obsolete::ObsoleteRecords;
use super::{BucketWrite, Callback, MvccError, Revision, buckets, index::ResumeKey, shared::Shared};
use crate::{
    base::{background::BackgroundThread, sync::RwLockWriteGuard},
    store::{
        bolt,
        mvcc::{
            backend::{
                commit_queue::CompactionRequest,
                progress::{CompactionPhase, CompactionProgress},
            },
            integrity::stored_sums::SummedTx,
            time::pruning,
        },
    },
};

/// Number of keys compacted in the index in one step.
const INDEX_STEP_KEYS: usize = 256;
/// Maximum number of deletions in one commit. It limits how long other commits have to wait.
const DELETIONS_PER_COMMIT: usize = 1_500;
/// Maximum number of batches of revisions in one commit.
const BATCHES_PER_COMMIT: usize = 10;
/// Interval at which a compaction checks whether the reads that it waits for have ended.
const READS_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Longest time that an urgent compaction waits for reads.
const URGENT_READS_WAIT: Duration = Duration::from_secs(1);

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
    /// Deletes the revisions that are no longer in the index from the file, starting at this main revision.
    File(i64),
    /// Merges the remaining stamps, and records the end of the compaction.
    Finish,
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
            Phase::File(next) => (CompactionPhase::File, *next),
            Phase::Finish => (CompactionPhase::File, target_revision),
        };
        CompactionProgress { phase, done_revision, target_revision, waiting, age: Duration::ZERO }
    }

    /// Returns true if the next step changes the file.
    pub(super) fn is_writing(&self) -> bool {
        matches!(self.phase, Phase::File(_) | Phase::Finish)
    }

    /// Does one short step of the work. Returns the minimum pause before the next step, or `None` if the compaction is
    /// complete and durable. If a step fails because the disk is full, it can be repeated.
    pub(super) fn step(
        &mut self,
        shared: &Arc<Shared>,
        db: &bolt::Db,
        helper: &BackgroundThread,
        obsolete: &mut ObsoleteRecords,
    ) -> Result<Option<Duration>, MvccError> {
        let revision = self.request.revision;
        match &mut self.phase {
            Phase::Reads => {
                let waited = shared.metrics.time.now().saturating_sub(self.started);
                let is_urgent = shared.is_compaction_urgent.load(Ordering::Relaxed) || shared.backend.debt.is_awaited();
                let is_overdue = waited >= URGENT_READS_WAIT && is_urgent;
                if !is_overdue
                    && waited < shared.options.compaction_reads_wait
                    && shared.reads.has_range_below(revision)
                {
                    return Ok(Some(READS_CHECK_INTERVAL));
                }
                let mut revisions = shared.revisions.write();
                revisions.deleted_below = revisions.deleted_below.max(revision);
                self.phase = Phase::Index(None);
            }
            Phase::Index(after) => {
                let (mut revisions, mut removed) = (shared.revisions.write(), Vec::new());
                let next = revisions.index.compact_step(after.as_deref(), revision, INDEX_STEP_KEYS, &mut removed);
                revisions.publish_sizes(&shared.metrics, &shared.memory);
                // Pass the lock to the next waiting thread. Otherwise, this thread could take it again before that
                // thread wakes up.
                RwLockWriteGuard::unlock_fair(revisions);
                obsolete.add(&removed);
                self.phase = if next.is_some() { Phase::Index(next) } else { Phase::deleting(obsolete) };
            }
            Phase::File(_) => {
                let per_pause = shared.options.compaction_batch_revisions.max(1).saturating_mul(BATCHES_PER_COMMIT);
                let (store, file, mut records) = (Arc::clone(shared), db.clone(), mem::take(obsolete));
                let count_max = per_pause.min(DELETIONS_PER_COMMIT);
                let delete = move || (records.delete_oldest(&store, &file, revision, count_max), records);
                let deleted;
                (deleted, *obsolete) = if shared.backend.debt.is_awaited() { delete() } else { helper.run(delete) };
                let share = deleted? as f64 / per_pause as f64;
                self.phase = Phase::deleting(obsolete);
                return Ok(Some(shared.options.compaction_sleep.mul_f64(share)));
            }
            Phase::Finish => {
                let (mut tx, mark) = (SummedTx::begin(db)?, Revision { main: revision, sub: 0 }.encode());
                let merged = pruning::merge(shared, &db.read()?, &mut tx, (obsolete.stamps_merged_below, revision))?;
                if merged.is_complete {
                    tx.write(buckets::META, buckets::FINISHED_COMPACTION, Some(&mark))?;
                }
                if merged.is_complete || merged.has_written {
                    shared.commit(tx)?;
                }
                obsolete.stamps_merged_below = merged.next;
                if !merged.is_complete {
                    return Ok(Some(if merged.has_written { shared.options.compaction_sleep } else { Duration::ZERO }));
                }
                shared.publish_file_metrics(db);
                let took = shared.metrics.time.now().saturating_sub(self.started);
                shared.metrics.compaction_total_duration.observe(took.as_secs_f64() * 1_000.0);
                return Ok(None);
            }
        }
        Ok(Some(Duration::ZERO))
    }
}

impl Phase {
    /// Returns the next phase once the index is compacted.
    fn deleting(obsolete: &ObsoleteRecords) -> Phase {
        obsolete.oldest().map_or(Phase::Finish, Phase::File)
    }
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
    // A target such as "1,000 below the current one" would delete the whole history before a jump.
    revisions.compacted = revisions.refuse_skipped(revision)?;
    revisions.sums.compact(revision);
    drop(revisions);
    shared.backend.debt.request(revision);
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
