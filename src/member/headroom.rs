//! History as the cause of a full store: writes that wait for `--compact-before-full`, and the advice without it.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use tokio::{
    sync::{Mutex, Notify},
    time::{Instant, sleep, timeout},
};

use super::{Core, WorkKind};
use crate::{apply::Reservation, input::format_bytes, mvcc::Footprint, proto::etcdserverpb::AlarmType};

/// Share of a limit from which on the live keys are the cause, and not the history, in percent.
const LIVE_PERCENT_MAX: u64 = 90;
/// Smallest history that can be the cause of a full disk, in bytes.
pub(crate) const DISK_HISTORY_BYTES_MIN: u64 = 4 << 20;
/// Disk space for the reserve of the data file and for writes in progress, in bytes.
const DISK_SPARE_BYTES: u64 = 32 << 20;
/// Interval at which the first waiting write checks its limit.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// Longest time that a write waits behind other writes, in request timeouts.
const QUEUE_TIMEOUTS_MAX: u32 = 4;

pub(crate) const HISTORY_REMEDY: &str = "set --compact-before-full to delete the oldest history when space is short, or \
                                         --auto-compaction-retention to keep it for a fixed time";

/// The writes that wait for a compaction.
#[derive(Debug, Default)]
pub(crate) struct SpaceQueue {
    first: Mutex<()>,
    wanted_bytes: AtomicU64,
    /// True if the disk is nearly full and no compaction is expected to help, so that waiting would be useless.
    pub(crate) disk_stays_full: AtomicBool,
    /// Wakes the task that compacts.
    pub(crate) wake: Notify,
}

impl SpaceQueue {
    /// Returns the size of the first waiting write, or 0.
    pub(crate) fn wanted_bytes(&self) -> u64 {
        self.wanted_bytes.load(Ordering::Relaxed)
    }
}

/// A guard that withdraws the size of a write, even if its client disconnects.
struct Wanted<'a>(&'a AtomicU64);

impl Drop for Wanted<'_> {
    fn drop(&mut self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

/// Returns true if the live keys leave enough of a limit for some history, and for a write of `bytes`.
pub(crate) fn live_keys_fit(size: Footprint, bytes: u64, limit: u64) -> bool {
    size.live < limit / 100 * LIVE_PERCENT_MAX && size.live.saturating_add(bytes) < limit
}

impl Core {
    pub(crate) fn compacts_before_full(&self) -> bool {
        self.settings.compacts_before_full && !self.members.follow.is_active()
    }

    /// Returns true if a compaction is expected to make space in the quota for a write of `bytes`.
    pub(super) fn expects_space(&self, bytes: u64) -> bool {
        let store = &self.state.store;
        let fits = || live_keys_fit(store.footprints().0, bytes, self.quota.bytes_max.unwrap_or(u64::MAX));
        // The estimate is too high during a compaction, which may begin or end between these calls.
        self.compacts_before_full() && (fits() || store.compaction().is_some() || fits())
    }

    /// Reserves quota as soon as a compaction has freed it. Returns `None` if none does so within the request timeout.
    pub(super) async fn wait_for_space(&self, bytes: u64) -> Option<Reservation> {
        let queue = &self.space_queue;
        let _first = timeout(QUEUE_TIMEOUTS_MAX * self.request_timeout, queue.first.lock()).await.ok()?;
        let (wanted, deadline) = (Wanted(&queue.wanted_bytes), Instant::now() + self.request_timeout);
        loop {
            let reservation = self.quota.admit(self.state.store.used_bytes(), bytes);
            let is_over = Instant::now() >= deadline || self.alarms.is_raised(AlarmType::Nospace);
            if reservation.is_some() || is_over || !self.expects_space(bytes) {
                return reservation;
            }
            wanted.0.store(bytes, Ordering::Relaxed);
            queue.wake.notify_one();
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the size that the store can have on its disk, and the space that then remains, in bytes.
    pub(crate) fn disk_limit(&self) -> (u64, u64) {
        let space = self.state.store.db_size_in_use_bytes().saturating_add(self.state.store.free_bytes());
        let spare = self.disk_spare_bytes_max().min(space / 2);
        (space - spare, spare)
    }

    fn disk_spare_bytes_max(&self) -> u64 {
        // The log allocates its next segment ahead of time.
        DISK_SPARE_BYTES + 2 * self.settings.wal_segment_bytes
    }

    /// Returns true if further writes could fill the disk before a compaction frees it.
    pub(super) fn must_wait_for_disk(&self) -> bool {
        if !self.compacts_before_full() || self.space_queue.disk_stays_full.load(Ordering::Relaxed) {
            return false;
        }
        // Changes take space in both the log and the data file until a commit has written them.
        let free = self.state.store.free_bytes().saturating_sub(2 * self.state.store.unwritten_bytes());
        // The first comparison spares most writes the locks of `disk_limit`.
        free < self.disk_spare_bytes_max() && free < self.disk_limit().1 && self.consensus.disk_full_reason().is_none()
    }

    /// Waits for a compaction to free the disk. After the request timeout, writes may use the remaining space.
    pub(super) async fn wait_for_disk(&self) {
        let queue = &self.space_queue;
        let freed = async {
            let _first = queue.first.lock().await;
            while self.must_wait_for_disk() && self.flush().await.is_ok() {
                queue.wake.notify_one();
                sleep(RETRY_INTERVAL).await;
            }
        };
        if timeout(self.request_timeout, freed).await.is_err() && !queue.disk_stays_full.swap(true, Ordering::Relaxed) {
            tracing::warn!("no compaction freed the disk within the request timeout, writes use the remaining space");
        }
    }

    /// Returns the size of the history and the flags that limit it, if it is a cause of a full store or disk.
    pub(crate) fn history_advice(&self, is_disk: bool) -> Option<String> {
        if self.settings.compacts_before_full || self.admit(WorkKind::Expire).is_err() {
            return None;
        }
        let (file, memory) = self.state.store.footprints();
        let is_memory = !is_disk && memory.used >= self.quota.key_memory_bytes_max / 4 * 3;
        let (size, place) = if is_memory { (memory, "the memory for keys") } else { (file, "the store") };
        let is_cause = live_keys_fit(size, 0, size.used) && (!is_disk || size.history() >= DISK_HISTORY_BYTES_MIN);
        let (history, used) = (format_bytes(size.history()), format_bytes(size.used));
        is_cause.then(|| format!("history takes about {history} of the {used} in {place}: {HISTORY_REMEDY}"))
    }
}
