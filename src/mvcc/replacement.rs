//! A file that replaces the file of a running store, such as the snapshot that a follower receives from the leader.
//!
//! The file must contain a later state of the same history. Reads in progress therefore continue in the new file,
//! unless their revision is compacted there.

use bytes::Bytes;

use super::{
    LogPosition, MvccError,
    restore::{self, Contents},
};
use crate::bolt;

/// An open file with its key index.
pub struct Replacement {
    pub(super) db: bolt::Db,
    pub(super) contents: Contents,
}

impl Replacement {
    /// Checks all revisions of the file and builds its key index.
    pub(super) fn load(db: bolt::Db) -> Result<Replacement, MvccError> {
        let contents = restore::open(&db)?;
        contents.damage.clone().map_or(Ok(Replacement { db, contents }), Err)
    }

    /// Returns the position of the last log entry in the file.
    pub fn position(&self) -> LogPosition {
        self.contents.restored.position
    }

    /// Returns the newest revision in the file.
    pub fn revision(&self) -> i64 {
        self.contents.current_revision
    }

    /// Removes and returns the keys that have a lease, as (lease ID, key).
    pub fn take_lease_attachments(&mut self) -> Vec<(i64, Bytes)> {
        std::mem::take(&mut self.contents.restored.lease_attachments)
    }

    /// Returns all pairs of a small bucket.
    pub fn bucket_pairs(&self, bucket: &[u8]) -> Result<Vec<(Bytes, Bytes)>, MvccError> {
        restore::bucket_pairs(&self.db.read()?, bucket)
    }
}
