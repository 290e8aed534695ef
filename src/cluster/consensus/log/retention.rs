//! Decides which entries the log keeps, in memory and on the disk.

use super::{
    entry_cache::EntryCache,
    log_store::{LogStore, Shared},
};
use crate::{
    cluster::consensus::types::plain_bytes,
    store::{
        mvcc::LogPosition,
        space::Fullness,
        wal::{self, LogRecord, Wal},
    },
};

/// Maximum size of the entries that are kept on the disk for followers, in bytes.
const DISK_BYTES_MAX: u64 = 1024 * 1024 * 1024;

impl LogStore {
    /// Frees disk space that the log does not need.
    pub(in crate::cluster::consensus) fn free_space(&self) {
        let skipped = self.shared.skipped.lock().take();
        if let Some(LogPosition { term, index }) = skipped {
            // A closed log has nothing to free.
            drop(self.write(Wal::append, vec![LogRecord::Purge { index, term }], drop));
        }
        if let Some(wal) = self.shared.wal.lock().as_ref() {
            wal.free_space();
        }
    }

    /// Removes entries from memory, or requests a purge, if the entries are too large.
    pub(in crate::cluster::consensus) fn limit_size(&self) {
        let Shared { cache, status, durable, .. } = &*self.shared;
        let is_only_member = status.is_only_member();
        let mut cache = cache.lock();
        let bytes_max = self.shares().log_cache();
        if cache.bytes > bytes_max || (is_only_member && self.purge_point_by_count(&cache).is_some()) {
            if is_only_member {
                return self.request_purge();
            }
            // The library's index of an entry is one less than that of the log.
            if let Some(last) = durable.index().min(status.applied()).checked_sub(1) {
                cache.evict(last, bytes_max);
            }
        }
    }

    /// Returns the library's index of the last entry to purge if the log has too many entries.
    fn purge_point_by_count(&self, cache: &EntryCache) -> Option<u64> {
        let kept =
            self.shared.replication.kept_entries.as_ref().filter(|kept| cache.entries.len() as u64 > kept.end)?;
        cache.last_log_id()?.index.checked_sub(kept.start)
    }

    /// Returns the size of the entries that a purge keeps for followers, in bytes. A follower that misses more than the
    /// size of the stored data catches up faster with a snapshot. A disk that is short keeps only a small segment.
    fn kept_bytes(&self, store_bytes: u64) -> u64 {
        if self.shared.space.fullness() >= Fullness::Short {
            return wal::first_bytes(self.shared.replication.segment_bytes);
        }
        store_bytes.max(2 * self.shared.replication.segment_bytes).min(DISK_BYTES_MAX / 2)
    }

    /// Returns the index of the first entry within the newest `bytes_max` bytes, or `None` if all fit. The plain size
    /// counts, because it measures the work of a follower. Only while the disk is short, the stored size does.
    fn first_within(&self, bytes_max: u64) -> Option<u64> {
        let Shared { entries, space, .. } = &*self.shared;
        let is_short = space.fullness() >= Fullness::Short;
        if is_short { entries.first_within(bytes_max) } else { entries.first_within_plain(bytes_max) }
    }

    /// Returns the index of the last entry before the newest `segment_bytes` bytes of the log, or 0 if there is none.
    pub(in crate::cluster::consensus) fn last_before_newest_segment(&self) -> u64 {
        self.first_within(self.shared.replication.segment_bytes).map_or(0, |first| first - 1)
    }

    pub(in crate::cluster::consensus) fn request_purge(&self) {
        self.shared.purge_requested.notify_one();
    }

    /// Waits for a call of [`request_purge`](Self::request_purge).
    pub(in crate::cluster::consensus) async fn purge_requested(&self) {
        self.shared.purge_requested.notified().await;
    }

    /// Returns the library's index of the last entry to purge, or `None` if the entries are small enough. `previous`
    /// is the result of the previous call, and `store_bytes` the size of the stored data.
    pub(in crate::cluster::consensus) fn purge_point(
        &self,
        is_disk_full: bool,
        previous: u64,
        store_bytes: u64,
    ) -> Option<u64> {
        let Shared { cache, status, .. } = &*self.shared;
        let cache = cache.lock();
        if !is_disk_full && !status.is_only_member() {
            // The log lacks the records of the initial members, so a new member must start from a snapshot.
            if cache.purged.is_none() && status.has_learners() {
                return Some(0);
            }
            self.first_within(2 * self.kept_bytes(store_bytes)).filter(|first| *first > previous + 2)?;
            let last = self.first_within(self.kept_bytes(store_bytes))?.checked_sub(2)?;
            return cache.purged.is_none_or(|purged| purged.index < last).then_some(last);
        }
        let bytes_max = if is_disk_full { 0 } else { self.shares().log_cache() / 2 };
        let by_count = self.purge_point_by_count(&cache);
        let mut excess = cache.bytes.saturating_sub(bytes_max);
        if excess == 0 {
            return by_count;
        }
        for entry in &cache.entries {
            let bytes = plain_bytes(entry);
            if bytes >= excess {
                return Some(entry.log_id.index).max(by_count);
            }
            excess -= bytes;
        }
        None
    }
}
