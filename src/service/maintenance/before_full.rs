//! `--compact-before-full`: measures the limits, frees cheaper space, and proposes the compactions that the rule requires.
//!
//! Limits are local, so each member checks its own. Targets are revisions, so two proposals do not add up.

use std::{sync::atomic::Ordering, time::Duration};

use tokio::time::{Instant, sleep, timeout};

use crate::{
    base::{
        error::ApiError,
        proto::{etcdserverpb::CompactionRequest, revgatepb::command::Request},
        task::pool::spawn_blocking,
    },
    cluster::node::{
        Core, WorkKind, command,
        space_rule::{Cut, Limit, Marks, Space, decide},
    },
    features::{Features, usage::Retention},
    store::{apply::ReplicatedState, mvcc::Store},
};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Time without an upload after which the backup no longer delays an urgent compaction. Below the request timeout.
const BACKUP_WAIT_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
struct Compactor {
    /// The last compaction that the backend thread is known to have received.
    flushed_compaction: i64,
    full_since: Option<i64>,
    /// Term and revision at which the backup began to delay a compaction, and the time.
    backup_wait: Option<((u64, i64), Instant)>,
}

/// Compacts until the task is stopped. Returns if the member does not compact.
pub(in crate::service) async fn run(core: Core, features: Features) {
    // The store gets its default with its first feature level.
    while core.settings.compacts_before_full.is_none() && core.members.feature_level() == 1 {
        sleep(CHECK_INTERVAL).await;
    }
    let mut compactor = Compactor::default();
    while core.is_set_to_compact() {
        drop(timeout(CHECK_INTERVAL, core.space_queue.wake.notified()).await);
        if let Ok(ReplicatedState { store, .. }) = core.admit(WorkKind::Expire)
            && core.leader() != 0
            && let Err(error) = compactor.step(&core, store, &features).await
        {
            tracing::warn!(%error, "failed to compact before the store is full, will retry");
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Returns the use of all limits. If the disk is short, begins to free the log and free pages, and counts them as free.
async fn measure(core: &Core, store: &Store) -> [Space; 3] {
    // Followers repeat a refused write, and so renew its size.
    let refused = core.space_queue.refused_bytes.swap(0, Ordering::Relaxed);
    let wanted = || core.space_queue.wanted_bytes.load(Ordering::Relaxed).max(refused);
    let [.., disk] = core.spaces(wanted(), 0);
    // The log can take two further segments at any time.
    let is_compacting_soon = disk.is_near(2 * core.settings.wal_segment_bytes);
    store.space().set_compacting_soon(is_compacting_soon);
    let mut log_bytes = 0;
    if is_compacting_soon {
        let (core, store) = (core.clone(), store.clone());
        let free_cheap_space = move || {
            // The log is measured first, so that a segment that is being removed cannot be missed.
            let log_bytes = core.consensus.spare_log_bytes();
            store.measure_free_bytes();
            let disk_free_bytes = store.space().data(|data| data.growth_bytes()).saturating_add(log_bytes);
            store.release_free_pages(store.space().spare_bytes(), disk_free_bytes);
            log_bytes
        };
        log_bytes = spawn_blocking(free_cheap_space).await.unwrap_or(0);
    }
    core.spaces(wanted(), log_bytes)
}

impl Compactor {
    async fn step(&mut self, core: &Core, store: &Store, features: &Features) -> Result<(), ApiError> {
        let compacted = store.compact_revision();
        if std::mem::replace(&mut self.flushed_compaction, compacted) != compacted {
            // A compaction shows as running only after its commit. On a full disk, that may need a further compaction.
            drop(timeout(core.request_timeout, core.flush()).await);
        }
        let was_compacting = store.compaction().is_some();
        let spaces @ [quota, _, disk] = measure(core, store).await;
        let is_full = spaces.iter().any(|space| space.is_full() && space.history_bytes_max().is_some());
        store.set_compaction_urgent(spaces.iter().any(Space::is_full));
        let current = store.revision();
        self.full_since = self.full_since.or(Some(current)).filter(|_| is_full);
        for Space { limit, size, .. } in spaces {
            core.space_queue.history_bytes[limit as usize].store(size.history(), Ordering::Relaxed);
            core.metrics.expendable_history.with_label_values(&[limit.name()]).set(size.history().cast_signed());
        }
        let is_in_last_eighth = |space: Space| space.size.used / 7 * 8 + space.wanted >= space.bytes_max;
        let may_merge = is_in_last_eighth(quota) || is_in_last_eighth(disk);
        if was_compacting || (may_merge && store.merge_sparse_pages()) {
            return Ok(());
        }
        // Writes that have waited in vain for another disk, such as that of the log, must not wait again.
        let is_other_disk_full = !disk.is_full() && core.consensus.disk_full_reason().is_some();
        let stays_full = &core.space_queue.disk_stays_full;
        if !is_other_disk_full {
            stays_full.store(disk.history_bytes_max().is_none(), Ordering::Relaxed);
        }
        if !spaces.iter().any(|space| space.is_near(0)) {
            return Ok(());
        }
        let old = Retention::last_old_revision(core);
        let full_since = self.full_since.unwrap_or(current);
        let marks = Marks { compacted, old, full_since, last_put: store.last_put(), current };
        let cuts = spaces.into_iter().filter_map(|space| decide(space, marks));
        let worst = cuts.max_by(|a, b| a.space.is_full().cmp(&b.space.is_full()).then(a.share.total_cmp(&b.share)));
        match worst {
            Some(cut) => self.compact(core, features, cut, marks).await,
            None => Ok(()),
        }
    }

    async fn compact(&mut self, core: &Core, features: &Features, cut: Cut, marks: Marks) -> Result<(), ApiError> {
        let Cut { space, share, revision_max } = cut;
        let status = core.consensus.status();
        let leader = match status.is_leader {
            true => None,
            false => timeout(2 * RETRY_PAUSE, core.consensus.profile_of(status.leader)).await.ok().flatten(),
        };
        let saved = leader.as_ref().map_or(features.backup.saved_revision(), |leader| leader.saved_revision);
        let Some(saved_max) = self.revision_max(saved, (status.term, marks.compacted), space.is_full()) else {
            sleep(if space.is_full() { CHECK_INTERVAL } else { RETRY_PAUSE }).await;
            return Ok(());
        };
        let scanned = core.clone();
        let found = spawn_blocking(move || scanned.figures().revision_freeing(share, space.limit == Limit::Memory));
        // Another compaction in the meantime has made the sizes obsolete.
        let found = found.await.ok().flatten().filter(|_| core.figures().compact_revision() == marks.compacted);
        let Some(revision) = found.map(|found| found.min(revision_max).min(saved_max)) else { return Ok(()) };
        // The backup may end in a revision that a forced cluster has skipped.
        let revision = core.figures().jump_over(revision).map_or(revision, |jump| jump.from);
        let request = Request::Compaction(CompactionRequest { revision, physical: false });
        match core.commit(WorkKind::Expire, command(None, request)).await {
            Err(ApiError::Compacted) => return Ok(()),
            outcome => drop(outcome?),
        }
        let is_recent = revision > marks.old;
        features.usage.monitor.retention.record_compaction(core, space.limit, is_recent);
        tracing::info!(
            limit = space.limit.name(),
            limit_bytes = space.bytes_max,
            used_bytes = space.size.used,
            history_bytes = space.size.history(),
            first_deleted_revision = marks.compacted.max(1),
            first_kept_revision = revision,
            is_recent,
            is_ahead_of_backup = saved.map(|saved| saved < revision),
            "deleted the oldest history because a limit is near (--compact-before-full)"
        );
        Ok(())
    }

    /// Returns the highest target that a backup up to revision `saved` allows, or `None` to wait for an upload.
    fn revision_max(&mut self, saved: Option<i64>, (term, compacted): (u64, i64), is_urgent: bool) -> Option<i64> {
        let saved = saved.unwrap_or(i64::MAX);
        if saved > compacted.max(0) {
            self.backup_wait = None;
            return Some(saved);
        }
        // Progress below the compacted revision does not count, or a slow backup could stop writes.
        self.backup_wait.take_if(|((known_in, known), _)| *known_in != term || (*known < saved && saved == compacted));
        let (_, since) = self.backup_wait.get_or_insert(((term, saved), Instant::now()));
        (is_urgent && since.elapsed() >= BACKUP_WAIT_MAX).then_some(i64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn passes_the_backup_only_if_it_stalls_and_writes_would_stop() {
        let mut compactor = Compactor::default();
        assert_eq!(compactor.revision_max(None, (1, -1), false), Some(i64::MAX));
        assert_eq!(compactor.revision_max(Some(7), (1, -1), true), Some(7));
        assert_eq!(compactor.revision_max(Some(7), (1, 7), true), None);
        sleep(BACKUP_WAIT_MAX).await;
        assert_eq!(compactor.revision_max(Some(7), (1, 7), false), None);
        assert_eq!(compactor.revision_max(Some(7), (1, 7), true), Some(i64::MAX));
        assert_eq!(compactor.revision_max(Some(8), (1, 20), true), Some(i64::MAX), "too slow");
        assert_eq!(compactor.revision_max(Some(0), (2, 20), true), None, "a new leader");
    }
}
