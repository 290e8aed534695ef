//! Errors of the store.

use std::sync::Arc;

use thiserror::Error;

use super::{Revision, buckets::STORAGE_VERSION};
use crate::store::bolt;

/// Error returned by the store.
#[derive(Clone, Debug, Error)]
pub(crate) enum MvccError {
    /// The requested revision has been compacted.
    #[error("revision {requested} has been compacted (compact revision {compacted})")]
    Compacted {
        /// The requested revision.
        requested: i64,
        /// Lowest revision that can be read.
        compacted: i64,
    },
    /// The revision does not exist yet.
    #[error("revision {requested} is in the future (current revision {current})")]
    Future {
        /// The requested revision.
        requested: i64,
        /// The newest revision.
        current: i64,
    },
    /// The file could not be read or written.
    #[error(transparent)]
    Bolt(Arc<bolt::BoltError>),
    /// The file contains an invalid record.
    #[error("damaged record{}: {what}", place(*revision))]
    DamagedRecord {
        /// Revision of the record; 0.0 if the damage does not belong to a revision.
        revision: Revision,
        /// Description of the damage.
        what: String,
    },
    /// The store has reached the highest possible revision.
    #[error("revisions are exhausted: restore a snapshot from before the last revision bump")]
    RevisionsUsedUp,
    /// The revision leaves no space for a jump.
    #[error("revision {revision} is too high for a jump: restore an earlier state, or add --keep-revision")]
    TooHighToJump {
        /// The revision that the jump must pass.
        revision: i64,
    },
    /// The requested revision bump is outside the allowed range.
    #[error("revision {revision} cannot jump ahead by {revisions}: choose a number from 1 to {revisions_max}")]
    BumpTooLarge {
        /// Newest revision in the file.
        revision: i64,
        /// Requested bump, in revisions.
        revisions: i64,
        /// Largest possible bump, in revisions.
        revisions_max: i64,
    },
    /// The store ended a slow snapshot because it kept too many unused pages in the file.
    #[error(
        "the snapshot was ended because it was read too slowly and kept {kept_bytes} bytes of deleted data in the file"
    )]
    SnapshotEnded {
        /// Bytes of deleted data that snapshots kept in the file.
        kept_bytes: u64,
    },
    /// The store was closed.
    #[error("the store is closed")]
    Closed,
    /// The keys and values are too large to sort by value in memory.
    #[error(
        "the keys and values have more than {bytes_max} bytes, too many to order them by value: use a smaller range or \
         a limit"
    )]
    TooLargeToSort {
        /// Maximum size, in bytes.
        bytes_max: usize,
    },
    /// Too many requests of this kind are waiting, or concurrent compactions kept interrupting the request.
    #[error("too many requests of this kind are in progress: try again later")]
    Busy,
    /// The file has a newer storage version than this program supports.
    #[error("the file has storage version {found}, newer than {STORAGE_VERSION}: a newer program wrote it")]
    TooNew {
        /// Storage version in bucket `meta`.
        found: String,
    },
    /// The backend thread or its helper thread could not be started.
    #[error("the backend thread could not be started: {0}")]
    Thread(Arc<std::io::Error>),
}

fn place(revision: Revision) -> String {
    if revision == Revision::default() {
        String::new()
    } else {
        format!(" at revision {}.{}", revision.main, revision.sub)
    }
}

impl MvccError {
    /// Returns true if the content of the file is wrong.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, MvccError::DamagedRecord { .. }) || matches!(self, MvccError::Bolt(error) if error.is_damage())
    }

    pub(super) fn damaged(revision: Revision, what: impl Into<String>) -> MvccError {
        MvccError::DamagedRecord { revision, what: what.into() }
    }

    /// Returns the error for a revision whose value does not match its checksum.
    pub(super) fn damaged_value(revision: Revision) -> MvccError {
        MvccError::damaged(revision, "the value does not match its checksum")
    }

    /// Adds the page of a damaged record to the error, if the page is known.
    pub(super) fn in_page(self, page: Option<u64>) -> MvccError {
        match (self, page) {
            (MvccError::DamagedRecord { revision, what }, Some(page)) => {
                MvccError::DamagedRecord { revision, what: format!("{what} (page {page})") }
            }
            (error, _) => error,
        }
    }

    /// Adds the key of a damaged record to the error.
    pub(super) fn with_key(self, key: &[u8]) -> MvccError {
        let MvccError::DamagedRecord { revision, what } = self else { return self };
        MvccError::damaged(revision, format!("key {:?}: {what}", String::from_utf8_lossy(key)))
    }

    /// Returns the error for a name in bucket `key` that is not a revision.
    pub(super) fn misnamed(name: &[u8]) -> MvccError {
        MvccError::damaged(Revision::default(), format!("{name:02x?} in bucket key is not a revision"))
    }
}

impl From<bolt::BoltError> for MvccError {
    fn from(error: bolt::BoltError) -> Self {
        MvccError::Bolt(Arc::new(error))
    }
}
