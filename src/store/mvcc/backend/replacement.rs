//! A file that replaces the file of a running store, such as the snapshot that a follower receives from the leader.
//!
//! The file must contain a later state of the same history. Reads in progress therefore continue in the new file,
//! unless their revision is compacted there.
//!
//! The new key index is built beside the old one if the memory holds both. Otherwise, the switch drops the old index
//! first, and reads wait until the new one is complete.

use std::io;

use bytes::Bytes;

use crate::{
    base::memory::{MemoryAccount, Use},
    store::{
        bolt,
        mvcc::{
            LogPosition, MvccError,
            index::Index,
            restore::{self, Contents, arriving_keys::ArrivingKeys, key_scan::IndexMemory},
        },
    },
};

/// The keys that have a lease, as (lease ID, key).
type Attachments = Vec<(i64, Bytes)>;
/// A function that replaces the leases. It drops the old ones, and then calls its argument, which builds the index.
type LeaseRestore = Box<dyn FnOnce(&mut dyn FnMut() -> Attachments) + Send + Sync>;

/// An open file with its key index.
pub(crate) struct Replacement {
    pub(in crate::store::mvcc) db: bolt::Db,
    pub(in crate::store::mvcc) contents: Contents,
    /// False if the records were verified and collected while they arrived.
    pub(crate) is_read_again: bool,
    restore_leases: Option<LeaseRestore>,
}

impl Replacement {
    /// Checks all revisions of the file, and builds its key index if the memory allows that.
    pub(in crate::store::mvcc) fn load(
        db: bolt::Db,
        memory: &MemoryAccount,
        mut arrived: Option<ArrivingKeys>,
    ) -> Result<Replacement, MvccError> {
        arrived.iter().for_each(ArrivingKeys::release_memory);
        let (memory, mut is_read_again) = (IndexMemory::Within(memory.available_to_snapshot()), true);
        let contents = restore::open_known(&db, memory, &mut |wanted| {
            arrived.take()?.into_keys(&wanted).inspect(|_| is_read_again = false)
        })?;
        contents.damage.clone().map_or(Ok(Replacement { db, contents, is_read_again, restore_leases: None }), Err)
    }

    /// Returns the position of the last log entry in the file.
    pub(crate) fn position(&self) -> LogPosition {
        self.contents.restored.position
    }

    /// Gives the file a reserve of `bytes`, because the switch gives up that of the old file.
    pub(crate) fn allocate_reserve(&self, bytes: u64) -> io::Result<()> {
        self.db.ensure_free_bytes(bytes).map_err(|error| match error {
            bolt::BoltError::DiskFull { source, .. } => source,
            other => io::Error::other(other),
        })
    }

    /// Returns the newest revision in the file.
    pub(crate) fn revision(&self) -> i64 {
        self.contents.current_revision
    }

    /// Removes and returns the keys that have a lease, as (lease ID, key).
    pub(crate) fn take_lease_attachments(&mut self) -> Vec<(i64, Bytes)> {
        std::mem::take(&mut self.contents.restored.lease_attachments)
    }

    /// Returns all pairs of a small bucket.
    pub(crate) fn bucket_pairs(&self, bucket: &[u8]) -> Result<Vec<(Bytes, Bytes)>, MvccError> {
        restore::bucket_pairs(&self.db.read()?, bucket)
    }

    /// Like [`Replacement::bucket_pairs`], without copies.
    pub(crate) fn visit_pairs(&self, bucket: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), MvccError> {
        restore::visit_pairs(&self.db.read()?, bucket, visit)
    }

    /// Returns false if only the switch builds the index, and finds the keys that have a lease.
    pub(crate) fn is_indexed(&self) -> bool {
        self.contents.omitted_bytes.is_none()
    }

    /// Sets the function that replaces the leases during the switch to a file that is not indexed.
    pub(crate) fn on_indexing(&mut self, restore_leases: LeaseRestore) {
        self.restore_leases = Some(restore_leases);
    }

    /// Returns the memory that the installation needs beyond the present keys and leases, in bytes.
    pub(crate) fn added_bytes(&self, memory: &MemoryAccount) -> u64 {
        match self.contents.omitted_bytes {
            Some(bytes) => bytes.saturating_sub(memory.used(Use::Keys) + memory.used(Use::Leases)),
            None => self.contents.index.memory_bytes(),
        }
    }

    /// Builds the index of a file that is not indexed, with the memory of the store's `old` index.
    ///
    /// # Panics
    /// Panics if the file, which was checked before, can no longer be read. The store would then seem to have no keys.
    pub(in crate::store::mvcc) fn index_in_place_of(&mut self, old: &mut Index) {
        tracing::info!("the memory does not hold two key indexes, so reads wait for the index of the snapshot");
        *old = Index::default();
        let Replacement { db, contents, restore_leases, .. } = self;
        let mut build = || {
            let built = restore::open_within(db, IndexMemory::InOrder);
            *contents = built.expect("a snapshot that has passed its check can be read");
            std::mem::take(&mut contents.restored.lease_attachments)
        };
        match restore_leases.take() {
            Some(restore_leases) => restore_leases(&mut build),
            None => drop(build()),
        }
    }
}
