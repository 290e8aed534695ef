//! Progress of long operations of the backend thread, for operators.

use std::time::Duration;

/// Phase of a compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CompactionPhase {
    /// Waits for reads in progress below the revision.
    Reads,
    /// Removes old revisions from the index.
    Index,
    /// Deletes these revisions from the file.
    File,
}

/// Progress of a compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CompactionProgress {
    /// Current phase.
    pub(crate) phase: CompactionPhase,
    /// Revision up to which the file has been compacted.
    pub(crate) done_revision: i64,
    /// Revision at which the compaction ends.
    pub(crate) target_revision: i64,
    /// Number of compaction requests that wait for the end of this one.
    pub(crate) waiting: usize,
    /// Time since the start.
    pub(crate) age: Duration,
}

/// Progress of a run that reclaims unused space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReclaimStatus {
    /// True if a client requested a defragmentation and waits for it.
    pub(crate) is_requested: bool,
    /// True if open read transactions of the file block the run.
    pub(crate) is_blocked: bool,
    /// Pages moved so far.
    pub(crate) pages_moved: u64,
    /// Bytes by which the file has shrunk so far.
    pub(crate) reclaimed_bytes: u64,
    /// Time since the start.
    pub(crate) age: Duration,
}
