//! The part of the history in reports about a full store.

use std::sync::atomic::Ordering;

use super::{Core, WorkKind, space_rule::Limit};
use crate::base::input::format_bytes;

/// Share of the used space from which on the live keys are the cause, and not the history, in percent.
const LIVE_PERCENT_MAX: u64 = 90;
/// Smallest history that can be the cause of a full disk, in bytes.
const DISK_HISTORY_BYTES_MIN: u64 = 4 << 20;

pub(crate) const HISTORY_REMEDY: &str = "set --compact-before-full to delete the oldest history when space is short, or \
                                         --auto-compaction-retention to keep it for a fixed time";

impl Core {
    /// Returns the use of a limit without the history that `--compact-before-full` would delete for a write.
    pub(crate) fn lasting_bytes(&self, limit: Limit, used_bytes: u64) -> u64 {
        if !self.compacts_before_full() {
            return used_bytes;
        }
        // The sizes in the store are behind a lock that apply may hold.
        used_bytes.saturating_sub(self.space_queue.history_bytes[limit as usize].load(Ordering::Relaxed))
    }

    /// Returns the size of the history and the flags that limit it, if it is a cause of a full store or disk.
    pub(crate) fn history_advice(&self, is_disk: bool) -> Option<String> {
        if self.is_set_to_compact() || self.admit(WorkKind::Expire).is_err() {
            return None;
        }
        let (file, memory) = self.state.store.footprints();
        let is_memory = !is_disk && memory.used >= self.quota.key_memory_bytes_max() / 4 * 3;
        let (size, place) = if is_memory { (memory, "the memory for keys") } else { (file, "the store") };
        let is_cause =
            size.live < size.used / 100 * LIVE_PERCENT_MAX && (!is_disk || size.history() >= DISK_HISTORY_BYTES_MIN);
        let (history, used) = (format_bytes(size.history()), format_bytes(size.used));
        is_cause.then(|| format!("history takes about {history} of the {used} in {place}: {HISTORY_REMEDY}"))
    }
}
