//! Options of a store.

use std::time::Duration;

/// Options of a store, with their default values in parentheses.
#[derive(Clone, Debug)]
pub(crate) struct StoreOptions {
    /// Maximum time before an applied change is written to the file (100 ms).
    pub(crate) commit_interval: Duration,
    /// A commit starts immediately when this many applied operations are waiting (10,000).
    pub(crate) commit_ops_max: usize,
    /// Maximum size of a commit, in bytes of keys, values and records (16 MiB). A commit contains whole log entries, so
    /// a larger entry is committed alone. A commit starts immediately when a quarter of this is waiting.
    pub(crate) commit_bytes_max: u64,
    /// The apply loop waits for a commit while more applied bytes than this are not in the file yet (64 MiB).
    pub(crate) unwritten_bytes_max: u64,
    /// Revisions in one batch of a compaction (1,000). One commit deletes up to ten batches, but at most 1,500
    /// revisions.
    pub(crate) compaction_batch_revisions: usize,
    /// Pause of a compaction after ten batches (10 ms). After fewer batches, the pause is proportionally shorter, but
    /// at least as long as the previous step, up to 100 ms.
    pub(crate) compaction_sleep: Duration,
    /// Maximum time that a compaction waits for reads in progress below its revision before it makes them fail (30 s).
    pub(crate) compaction_reads_wait: Duration,
    /// Bytes of deleted data that snapshots may keep in the file (no limit). If they keep more, the store ends the
    /// oldest snapshot.
    pub(crate) snapshot_kept_bytes_max: u64,
    /// Limits that trigger automatic reclaiming of unused space in the file.
    pub(crate) reclaim: ReclaimOptions,
}

impl Default for StoreOptions {
    /// Returns the default values of etcd, and limits in bytes that etcd does not have.
    fn default() -> Self {
        StoreOptions {
            commit_interval: Duration::from_millis(100),
            commit_ops_max: 10_000,
            commit_bytes_max: 16 << 20,
            unwritten_bytes_max: 64 << 20,
            compaction_batch_revisions: 1_000,
            compaction_sleep: Duration::from_millis(10),
            compaction_reads_wait: Duration::from_secs(30),
            snapshot_kept_bytes_max: u64::MAX,
            reclaim: ReclaimOptions::default(),
        }
    }
}

/// Limits for unused space in the file, beyond its reserve. Space is reclaimed automatically if both are exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReclaimOptions {
    /// Free pages, in percent of the file; 0 disables automatic reclaiming.
    pub(crate) free_percent: u64,
    /// Free pages, in bytes.
    pub(crate) free_bytes: u64,
}

impl Default for ReclaimOptions {
    fn default() -> Self {
        ReclaimOptions { free_percent: 25, free_bytes: 64 << 20 }
    }
}
