//! Errors of the tree and its file.

use std::path::{Path, PathBuf};

use thiserror::Error;

/// An error of the file, or an invalid request of a caller.
#[derive(Debug, Error)]
pub(crate) enum BoltError {
    /// A call to the operating system failed.
    #[error("{path}: {action} failed: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The operation that failed.
        action: &'static str,
        /// The error of the operating system.
        #[source]
        source: std::io::Error,
    },
    /// Another process has the file open.
    #[error("{path} is in use by another process")]
    Locked {
        /// The file.
        path: PathBuf,
    },
    /// Both meta pages are damaged.
    #[error("{path}: both meta pages are damaged (first, at byte 0: {first}; second, {second})")]
    DamagedMetaPages {
        /// The file.
        path: PathBuf,
        /// The problem with the page at offset 0.
        first: String,
        /// The expected offset of the second page, and the problem with it.
        second: String,
    },
    /// The file is shorter than its meta page requires.
    #[error("{path}: the file is truncated: it has {file_bytes} bytes, but its meta page requires {needed_bytes}")]
    TooShort {
        /// The file.
        path: PathBuf,
        /// Length of the file, in bytes.
        file_bytes: u64,
        /// The length that the high-water mark requires, in bytes.
        needed_bytes: u64,
    },
    /// A page is damaged.
    #[error("{path}: page {page}: {problem}")]
    DamagedPage {
        /// The file.
        path: PathBuf,
        /// The page number.
        page: u64,
        /// The problem with the page.
        problem: String,
    },
    /// The commit needs a larger file than the reserved address space; nothing was written.
    #[error(
        "{path}: the file would need {needed_bytes} bytes, the limit is {map_bytes_max}, the size of its memory map \
         (a restart with more address space or a higher quota enlarges it)"
    )]
    SizeLimit {
        /// The file.
        path: PathBuf,
        /// The file size that the commit needs, in bytes.
        needed_bytes: u64,
        /// The limit from [`Options::map_bytes_max`](super::Options::map_bytes_max), in bytes.
        map_bytes_max: u64,
    },
    /// The file cannot grow, because the disk is full or a quota or size limit is reached; nothing was written.
    #[error("{path}: no disk space for the file to grow: {source}")]
    DiskFull {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        #[source]
        source: std::io::Error,
    },
    /// An earlier write or sync failed. The state of the file is unknown until it is reopened.
    #[error("{path}: an earlier write failed; reopen the file")]
    Poisoned {
        /// The file.
        path: PathBuf,
    },
    /// No top-level bucket has this name.
    #[error("bucket {bucket} does not exist")]
    BucketNotFound {
        /// The escaped name.
        bucket: String,
    },
    /// The key names a bucket where a plain key is needed, or the other way round.
    #[error("{key} is a bucket where a plain key is needed, or a plain key where a bucket is needed")]
    IncompatibleValue {
        /// The escaped key.
        key: String,
    },
    /// The key is empty.
    #[error("a key must have at least one byte")]
    EmptyKey,
    /// The key is longer than the format allows.
    #[error("a key of {bytes} bytes is longer than the limit of {max} bytes", max = super::KEY_BYTES_MAX)]
    KeyTooLarge {
        /// Length of the key, in bytes.
        bytes: usize,
    },
    /// The value is longer than the format allows.
    #[error("a value of {bytes} bytes is longer than the limit of {max} bytes", max = super::VALUE_BYTES_MAX)]
    ValueTooLarge {
        /// Length of the value, in bytes.
        bytes: usize,
    },
}

impl BoltError {
    /// Returns true if the content of the file is wrong.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(
            self,
            BoltError::DamagedMetaPages { .. }
                | BoltError::TooShort { .. }
                | BoltError::DamagedPage { .. }
                | BoltError::BucketNotFound { .. }
                | BoltError::IncompatibleValue { .. }
        )
    }

    /// Returns true if the disk has failed a read.
    pub(crate) fn is_unreadable(&self) -> bool {
        matches!(self, BoltError::Io { action, source, .. } if crate::store::disk::is_failed_read(action, source))
    }

    #[cold]
    pub(super) fn damaged(path: &Path, page: u64, problem: impl Into<String>) -> BoltError {
        BoltError::DamagedPage { path: path.to_owned(), page, problem: problem.into() }
    }

    /// Returns a function that adds the file and the operation to an error of the operating system.
    pub(super) fn io(path: &Path, action: &'static str) -> impl FnOnce(std::io::Error) -> BoltError {
        move |source| BoltError::Io { path: path.to_owned(), action, source }
    }

    pub(super) fn incompatible_value(key: &[u8]) -> BoltError {
        BoltError::IncompatibleValue { key: escaped(key) }
    }
}

/// Escapes a key for error messages. Long keys are truncated.
pub(super) fn escaped(key: &[u8]) -> String {
    const ESCAPED_BYTES_MAX: usize = 64;
    key[..key.len().min(ESCAPED_BYTES_MAX)].escape_ascii().to_string()
}
