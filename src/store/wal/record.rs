//! Records of the write-ahead log.

use bytes::Bytes;

/// One entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogEntry {
    /// Position in the log, from 1.
    pub(crate) index: u64,
    /// Term of the leader that proposed the entry.
    pub(crate) term: u64,
    /// Type of the payload. The log does not interpret it.
    pub(crate) kind: u32,
    /// Payload. The log does not interpret it.
    pub(crate) data: Bytes,
}

/// A record to append to the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogRecord {
    /// A log entry. If the log already has an entry with this index, that entry and all later ones are replaced. An
    /// entry that would leave a gap stops the log.
    Entry(LogEntry),
    /// Encoded vote. The newest one replaces all earlier ones. The log does not interpret it.
    HardState(Bytes),
    /// Removes all entries above an index.
    Truncate {
        /// Index of the last entry to keep.
        last_index: u64,
    },
    /// Removes all entries up to an index, because they are durable elsewhere. Has no effect if a higher index was
    /// already purged. If the index is above the last entry (a snapshot was installed), the next entry has the index
    /// after it.
    Purge {
        /// Index of the last entry to remove.
        index: u64,
        /// Term of that entry.
        term: u64,
    },
}

impl LogRecord {
    /// Returns the size of the payload, in bytes.
    pub(crate) fn data_bytes(&self) -> usize {
        match self {
            LogRecord::Entry(entry) => entry.data.len(),
            LogRecord::HardState(state) => state.len(),
            LogRecord::Truncate { .. } | LogRecord::Purge { .. } => 0,
        }
    }
}
