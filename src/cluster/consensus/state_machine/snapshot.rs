//! The backend file as the snapshot for a follower whose next log entries are purged.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use crate::{
    cluster::consensus::types::{CommittedLeaderId, Membership, snapshot_meta},
    store::{
        apply::SnapshotRecords,
        disk::{self, Disk},
        mvcc::{FileSnapshot, Replacement, Store, buckets},
    },
};

/// Largest part of the file in one chunk, in bytes.
pub(super) const LARGE_CHUNK_BYTES: usize = 1 << 20;
/// Time for which the leader waits for a chunk that does not advance, and for which it repeats a chunk that fails.
pub(super) const CHUNK_WAIT_MAX: Duration = Duration::from_secs(30);

pub(in crate::cluster::consensus) type Snapshot = openraft::Snapshot<CommittedLeaderId, Membership, SnapshotData>;

pub(in crate::cluster::consensus) enum SnapshotData {
    /// One commit of this member's backend file.
    Local(FileSnapshot),
    Received(Box<ReceivedSnapshot>),
}

/// A complete, checked and open snapshot.
pub(in crate::cluster::consensus) struct ReceivedSnapshot {
    pub(in crate::cluster::consensus) name: IncomingName,
    pub(in crate::cluster::consensus) file: Replacement,
    pub(in crate::cluster::consensus) records: SnapshotRecords,
}

/// Returns the last commit of the backend file.
pub(in crate::cluster::consensus) fn open(store: &Store) -> io::Result<Snapshot> {
    let file = store.snapshot().map_err(io::Error::other)?;
    let pairs = file.bucket_pairs(buckets::META).map_err(io::Error::other)?;
    let meta = snapshot_meta(&pairs, file.position().map_err(io::Error::other)?)?;
    Ok(Snapshot { meta, snapshot: SnapshotData::Local(file) })
}

/// The temporary name of a snapshot. Dropping it removes the file, unless the file was renamed.
pub(in crate::cluster::consensus) struct IncomingName {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
    pub(super) db_path: PathBuf,
}

impl IncomingName {
    pub(super) const PREFIX: &str = "incoming-";

    /// Durably renames the snapshot to the name of the backend file.
    pub(in crate::cluster::consensus) fn rename(self) -> io::Result<()> {
        disk::durable_rename(&*self.disk, &self.path, &self.db_path)
    }

    /// Removes the incomplete snapshots that a crash has left beside the backend file.
    pub(in crate::cluster::consensus) fn remove_all(disk: &dyn Disk, db_path: &Path) -> io::Result<()> {
        let is_incoming =
            |path: &&PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(Self::PREFIX));
        disk.list(&db_path.with_file_name(""))?.iter().filter(is_incoming).try_for_each(|path| disk.remove(path))
    }
}

impl Drop for IncomingName {
    fn drop(&mut self) {
        if let Err(error) = self.disk.remove(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %self.path.display(), %error, "failed to remove an unused snapshot");
        }
    }
}
