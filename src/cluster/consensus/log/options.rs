//! The settings of the log storage.

use std::{ops::Range, sync::Arc};

use crate::{base::memory::MemoryAccount, cluster::consensus::state_machine::disk_thread::DiskThread};

/// Settings for keeping, reading and purging old entries.
#[derive(Debug)]
pub(in crate::cluster::consensus) struct ReplicationOptions {
    pub(in crate::cluster::consensus) disk_thread: DiskThread,
    /// Thread for the transfer of snapshots.
    pub(in crate::cluster::consensus) snapshot_thread: DiskThread,
    /// Size of a log segment, in bytes. A purge keeps at least two segments for followers.
    pub(in crate::cluster::consensus) segment_bytes: u64,
    /// Log length of a single member. A log with more than `end` entries is purged down to `start` entries.
    pub(in crate::cluster::consensus) kept_entries: Option<Range<u64>>,
    /// The account whose limit determines the size of the entries in memory.
    pub(in crate::cluster::consensus) memory: Arc<MemoryAccount>,
}

#[cfg(test)]
impl Default for ReplicationOptions {
    fn default() -> ReplicationOptions {
        let (disk_thread, snapshot_thread, segment_bytes, kept_entries) = Default::default();
        let memory = MemoryAccount::new(u64::MAX);
        ReplicationOptions { disk_thread, snapshot_thread, segment_bytes, kept_entries, memory }
    }
}
