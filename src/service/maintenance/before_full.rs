//! `--compact-before-full`: compacts the oldest history before the quota, the memory for keys or the disk is full.
//!
//! Limits are local, so each member checks its own, as for the NOSPACE alarm. A follower begins later than the leader,
//! and therefore acts only for a lower limit or in a burst. Targets are revisions, so two proposals do not add up.

use std::{sync::atomic::Ordering, time::Duration};

use tokio::time::{Instant, sleep, timeout};

use crate::{
    error::ApiError,
    features::Features,
    member::{
        Core, WorkKind, command,
        headroom::{DISK_HISTORY_BYTES_MIN, live_keys_fit},
        spawn_blocking,
    },
    mvcc::Footprint,
    proto::{
        etcdserverpb::{AlarmType, CompactionRequest},
        revgatepb::internal_raft_request::Request,
    },
};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Used shares of a limit at which a compaction begins, in percent. Findings and alerts begin at 80 %.
const LEADER_START_PERCENT: u64 = 75;
const FOLLOWER_START_PERCENT: u64 = 79;
/// Used share of a limit after a compaction, in percent.
const GOAL_PERCENT: u64 = 65;
/// Time without an upload after which the backup no longer delays an urgent compaction. Below the request timeout.
const BACKUP_WAIT_MAX: Duration = Duration::from_secs(3);
const MEMORY: &str = "memory";

#[derive(Clone, Copy, Debug)]
struct Limit {
    name: &'static str,
    size: Footprint,
    bytes: u64,
    /// Size below which a waiting write fits, or the alarm ends.
    required: Option<u64>,
}

impl Limit {
    /// Returns the share of the history to delete, and true if writes are about to stop.
    fn excess(&self, start_percent: u64) -> Option<(f64, bool)> {
        let Footprint { used, live } = self.size;
        let spare = live_keys_fit(self.size, 0, self.bytes).then(|| self.bytes - live)?;
        // Many live keys move both marks up, so that some history always stays.
        let start = (self.bytes / 100 * start_percent).max(live + spare / 2);
        let goal = (self.bytes / 100 * GOAL_PERCENT).max(live + spare / 4);
        let required = self.required.filter(|required| live < *required && *required <= used);
        let goal = required.map_or(goal, |required| goal.min(required - (required - live).div_ceil(8)));
        let is_urgent = required.is_some() || used >= start.midpoint(self.bytes);
        (is_urgent || used >= start).then(|| ((used - goal) as f64 / self.size.history() as f64, is_urgent))
    }
}

#[derive(Debug, Default)]
struct Compactor {
    /// The last compaction that the backend thread is known to have received.
    flushed_compaction: i64,
    /// Size of the store when it last had twice as much disk space; 0 once the store itself has filled that space.
    uncrowded_bytes: u64,
    /// Limit of the disk at the previous check, in bytes.
    disk_bytes: u64,
    /// Term and revision at which the backup began to delay a compaction, and the time.
    backup_wait: Option<((u64, i64), Instant)>,
}

/// Compacts until the task is stopped. Returns at once without the flag.
pub(in crate::service) async fn run(core: Core, features: Features) {
    if !core.settings.compacts_before_full {
        return;
    }
    let mut compactor = Compactor::default();
    loop {
        drop(timeout(CHECK_INTERVAL, core.space_queue.wake.notified()).await);
        if core.admit(WorkKind::Expire).is_ok()
            && core.leader() != 0
            && let Err(error) = compactor.step(&core, &features).await
        {
            tracing::warn!(%error, "failed to compact before the store is full, will retry");
            sleep(RETRY_PAUSE).await;
        }
    }
}

impl Compactor {
    async fn step(&mut self, core: &Core, features: &Features) -> Result<(), ApiError> {
        let (store, status) = (core.figures(), core.consensus.status());
        let compacted = store.compact_revision();
        if std::mem::replace(&mut self.flushed_compaction, compacted) != compacted {
            // A compaction shows as running only after its commit. On a full disk, that may need a further compaction.
            drop(timeout(core.request_timeout, core.flush()).await);
        }
        if store.compaction().is_some() {
            return Ok(());
        }
        let start = if status.is_leader { LEADER_START_PERCENT } else { FOLLOWER_START_PERCENT };
        let excesses = self.limits(core).into_iter().flatten().filter_map(|limit| Some((limit.excess(start)?, limit)));
        let worst = excesses.max_by(|(a, _), (b, _)| a.1.cmp(&b.1).then(a.0.total_cmp(&b.0)));
        let Some(((share, is_urgent), limit)) = worst else { return Ok(()) };
        let saved = if status.is_leader {
            features.backup.saved_revision()
        } else {
            let profile = timeout(2 * RETRY_PAUSE, core.consensus.profile_of(status.leader)).await.ok().flatten();
            profile.map_or(features.backup.saved_revision(), |profile| profile.saved_revision)
        };
        let Some(revision_max) = self.revision_max(saved, (status.term, compacted), is_urgent) else {
            sleep(if is_urgent { CHECK_INTERVAL } else { RETRY_PAUSE }).await;
            return Ok(());
        };
        let scanned = core.clone();
        let found = spawn_blocking(move || scanned.figures().revision_freeing(share, limit.name == MEMORY)).await;
        // Another compaction in the meantime has made the sizes obsolete.
        let Some(revision) = found.ok().flatten().filter(|_| store.compact_revision() == compacted) else {
            return Ok(());
        };
        let revision = revision.min(revision_max);
        let request = Request::Compaction(CompactionRequest { revision, physical: false });
        match core.commit(WorkKind::Expire, command(None, request)).await {
            Err(ApiError::Compacted) => return Ok(()),
            outcome => drop(outcome?),
        }
        tracing::info!(
            limit = limit.name,
            limit_bytes = limit.bytes,
            used_bytes = limit.size.used,
            history_bytes = limit.size.history(),
            first_deleted_revision = compacted.max(1),
            first_kept_revision = revision,
            is_ahead_of_backup = saved.map(|saved| saved < revision),
            "deleted the oldest history because a limit is near (--compact-before-full)"
        );
        Ok(())
    }

    fn limits(&mut self, core: &Core) -> [Option<Limit>; 3] {
        let ((file, memory), quota) = (core.figures().footprints(), &core.quota);
        let has_alarm = core.alarms.is_own(core.members.local_id(), AlarmType::Nospace);
        let (file_mark, memory_mark) = quota.low_water_marks().filter(|_| has_alarm).unzip();
        let required = |bytes: u64| file_mark.or(bytes.checked_sub(core.space_queue.wanted_bytes()));
        let (disk_bytes, _) = core.disk_limit();
        let disk = Limit { name: "disk", size: file, bytes: disk_bytes, required: None };
        let disk = (self.fills_disk(file, disk_bytes) && live_keys_fit(file, 0, disk_bytes)).then_some(disk);
        core.space_queue.disk_stays_full.store(disk.is_none() && file.used >= disk_bytes, Ordering::Relaxed);
        [
            quota.bytes_max.map(|bytes| Limit { name: "quota", size: file, bytes, required: required(bytes) }),
            Some(Limit { name: MEMORY, size: memory, bytes: quota.key_memory_bytes_max, required: memory_mark }),
            disk,
        ]
    }

    /// Returns true if the history fills the disk. If space gets short while the store hardly grows, other files do.
    fn fills_disk(&mut self, file: Footprint, disk_bytes: u64) -> bool {
        // The store may have grown first, and other files may have taken the space afterwards.
        let previous_bytes = std::mem::replace(&mut self.disk_bytes, disk_bytes);
        if file.used < disk_bytes.max(previous_bytes) / 2 {
            self.uncrowded_bytes = file.used;
        } else if file.used > self.uncrowded_bytes + self.uncrowded_bytes / 8 {
            self.uncrowded_bytes = 0;
        }
        self.uncrowded_bytes == 0 && file.history() >= DISK_HISTORY_BYTES_MIN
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

    #[test]
    fn keeps_as_much_history_as_fits() {
        for (used, live, required, expected) in [
            (749, 400, None, None),
            (750, 400, None, Some((650, false))),
            (2_000, 400, None, Some((650, true))),
            (899, 800, None, None),
            (900, 800, None, Some((850, false))),
            (1_000, 900, Some(900), None),
            (1_000, 892, Some(900), Some((899, true))),
            (600, 100, Some(500), Some((450, true))),
            (600, 500, Some(500), None),
        ] {
            let limit = Limit { name: "quota", size: Footprint { used, live }, bytes: 1_000, required };
            let left = |(share, is_urgent): (f64, _)| (used - (share * (used - live) as f64).round() as u64, is_urgent);
            assert_eq!(limit.excess(LEADER_START_PERCENT).map(left), expected, "{limit:?}");
        }
    }

    #[test]
    fn blames_the_history_only_if_the_store_grows_into_a_crowded_disk() {
        // Each check sees the size of the store and the limit of the disk, in MiB.
        for (checks, expected) in [
            (&[(30, 90), (30, 35), (33, 16)][..], false),
            (&[(20, 90), (30, 35), (33, 16)], false),
            (&[(1, 90), (30, 16), (30, 16)], false),
            (&[(20, 90), (30, 35), (34, 35)], true),
            (&[(20, 90), (70, 85)], true),
            (&[(30, 16)], true),
        ] {
            let mut compactor = Compactor::default();
            let verdict = checks.iter().fold(false, |_, &(used, limit): &(u64, u64)| {
                compactor.fills_disk(Footprint { used: used << 20, live: 0 }, limit << 20)
            });
            assert_eq!(verdict, expected, "{checks:?}");
        }
    }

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
