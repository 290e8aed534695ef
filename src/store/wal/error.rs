//! Errors of the write-ahead log.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use thiserror::Error;

use crate::store::disk;

/// Error of the write-ahead log.
#[derive(Clone, Debug, Error)]
pub(crate) enum WalError {
    /// The operating system refused a call.
    #[error("{path}: {action} failed: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// Operation that failed.
        action: &'static str,
        /// Error of the operating system.
        #[source]
        source: Arc<std::io::Error>,
    },
    /// Another process has the log open.
    #[error("{path} is in use by another process")]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// The log contains an invalid record that a crash cannot explain, or segments are missing.
    #[error("{path}: damaged at offset {offset}: {what}; nothing was changed")]
    Damaged {
        /// The segment.
        path: PathBuf,
        /// Offset of the record, in bytes.
        offset: u64,
        /// Description of the damage.
        what: String,
    },
    /// The backend file contains log entries, but the log does not exist.
    #[error("{dir}: the write-ahead log is missing")]
    Missing {
        /// Directory of the log.
        dir: PathBuf,
    },
    /// The log stopped after an earlier failure and accepts no more records.
    #[error("the log stopped after an earlier failure: {0}")]
    Stopped(String),
}

impl WalError {
    /// Returns true if records are wrong or missing.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, WalError::Damaged { .. } | WalError::Missing { .. })
    }

    /// Returns true if a segment is not at its place.
    pub(crate) fn is_absence(&self) -> bool {
        matches!(self, WalError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Returns true if the disk has failed a read.
    pub(crate) fn is_unreadable(&self) -> bool {
        matches!(self, WalError::Io { action, source, .. } if disk::is_failed_read(action, source))
    }

    pub(super) fn is_disk_full(&self) -> bool {
        matches!(self, WalError::Io { source, .. } if disk::is_full(source))
    }
}

/// Returns a function that converts an I/O error to a [`WalError`].
pub(super) fn io_error(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> WalError {
    move |source| WalError::Io { path: path.to_owned(), action, source: Arc::new(source) }
}
