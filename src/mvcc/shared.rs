//! State shared by all handles, cursors and threads of a store, and consistent views of it for readers.
//!
//! Every revision in the index must be found in the file that a reader has opened, or in the recent changes. A file
//! contains every change up to the `flushed_revision` read *before* opening it, and the recent changes begin after
//! `removed_through`. Two commits between opening the file and the lookup can therefore leave a gap. In this case, the
//! reader opens the file again under the lock, which keeps commits from removing recent changes.
//!
//! Compactions do not break this rule. They commit deletions only after new reads below the compact revision are
//! refused and the index has dropped the deleted revisions. An older view of the file only contains additional
//! revisions.

use std::{
    ops::ControlFlow,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, RwLock};

use super::{
    KeyChange, KeyValueRef, MvccError, Revision, StoreOptions,
    backend::Backend,
    disk_reserve::DiskReserve,
    index::{Index, KeyState},
    open_reads::ReadRegistry,
    progress::{CompactionProgress, ReclaimStatus},
    recent_changes::RecentChanges,
    values::{KeyBucket, Location},
};
use crate::{bolt, metrics::Metrics, proto::mvccpb};

/// The key index, the recent changes, and the range of revisions that can be read. A write transaction adds its changes
/// immediately, with a revision that readers cannot request yet.
#[derive(Debug)]
pub(super) struct Revisions {
    pub(super) index: Index,
    pub(super) recent: RecentChanges,
    /// Revision of the last complete write transaction.
    pub(super) current: i64,
    /// Compact revision. New reads below it are refused.
    pub(super) compacted: i64,
    /// Reads in progress below this revision fail too, because their history may be deleted. Never above the compact
    /// revision.
    pub(super) deleted_below: i64,
}

impl Revisions {
    /// Creates the state of a file that was just opened, and sets its metrics.
    pub(super) fn of_file(index: Index, current: i64, compacted: i64, metrics: &Metrics) -> Revisions {
        metrics.current_revision.set(current);
        metrics.compact_revision.set(compacted);
        metrics.keys_total.set(index.len() as i64);
        Revisions { index, recent: RecentChanges::new(current), current, compacted, deleted_below: compacted }
    }

    /// Returns the revision for a new read; `requested` is 0 or less for the current one.
    pub(super) fn readable(&self, requested: i64) -> Result<i64, MvccError> {
        match requested {
            ..=0 => Ok(self.current),
            _ if requested > self.current => Err(MvccError::Future { requested, current: self.current }),
            _ if requested < self.compacted => Err(MvccError::Compacted { requested, compacted: self.compacted }),
            _ => Ok(requested),
        }
    }

    /// Returns the revision of a read in progress, or an error if the read took too long.
    pub(super) fn still_readable(&self, revision: i64) -> Result<i64, MvccError> {
        if revision < self.deleted_below {
            return Err(MvccError::Compacted { requested: revision, compacted: self.compacted });
        }
        Ok(revision)
    }

    /// Returns true if a change must be written to the file although history below revision `compacted` is about to be
    /// deleted. Tombstones are always written, because the file may contain an older revision of the key.
    pub(super) fn must_be_written(&self, change: &KeyChange, compacted: i64) -> bool {
        let is_readable =
            || self.index.get(&change.kv.key, compacted).is_some_and(|state| state.revision() == change.revision);
        change.revision.main >= compacted || change.tombstone || is_readable()
    }

    /// Adds the newest change.
    pub(super) fn add(&mut self, state: KeyState, change: Arc<KeyChange>) {
        self.index.record(&change.kv.key, state);
        self.recent.push(change);
    }

    /// Removes the newest change.
    pub(super) fn undo(&mut self, change: &KeyChange) {
        self.index.undo(&change.kv.key);
        self.recent.pop();
    }

    pub(super) fn locate(&self, revision: Revision) -> Location {
        self.recent.get(revision).map_or(Location::File(revision), |change| Location::Memory(Arc::clone(change)))
    }
}

/// A callback for errors after which the store cannot continue.
pub(super) type FatalCallback = Box<dyn Fn(MvccError) + Send + Sync>;

pub(super) struct Shared {
    pub(super) revisions: RwLock<Revisions>,
    /// Main revision up to which the file contains every change. Increased after each commit, before recent changes are
    /// removed.
    pub(super) flushed_revision: AtomicI64,
    /// `None` once the store is closed.
    pub(super) db: RwLock<Option<bolt::Db>>,
    pub(super) backend: Backend,
    /// Lock held by the current write transaction.
    pub(super) writer: Mutex<()>,
    pub(super) reads: Arc<ReadRegistry>,
    /// Progress of the compaction and of the run that reclaims space, if there are any, each with its start time by the
    /// clock of the metrics.
    pub(super) compaction: Mutex<Option<(Duration, CompactionProgress)>>,
    pub(super) reclaim: Mutex<Option<(Duration, ReclaimStatus)>>,
    pub(super) reserve: DiskReserve,
    pub(super) on_fatal: Mutex<Option<FatalCallback>>,
    pub(super) options: StoreOptions,
    pub(super) metrics: Metrics,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("flushed_revision", &self.flushed_revision).finish_non_exhaustive()
    }
}

impl Shared {
    /// Returns the file, or an error if the store is closed.
    pub(super) fn db(&self) -> Result<bolt::Db, MvccError> {
        self.db.read().clone().ok_or(MvccError::Closed)
    }

    /// Opens a read transaction on the last commit of the file.
    pub(super) fn read_file(&self) -> Result<bolt::ReadTx, MvccError> {
        self.backend.check_usable()?;
        Ok(self.db.read().as_ref().ok_or(MvccError::Closed)?.read()?)
    }

    /// Opens the file and calls `find` with the revisions. Every change that `find` locates is then in memory or in the
    /// returned view of the file.
    pub(super) fn view<T>(
        &self,
        find: impl FnOnce(&Revisions) -> Result<T, MvccError>,
    ) -> Result<(bolt::ReadTx, T), MvccError> {
        let flushed_revision = self.flushed_revision.load(Ordering::Acquire);
        let mut tx = self.read_file()?;
        let revisions = self.revisions.read();
        if revisions.recent.removed_through() > flushed_revision {
            tx = self.read_file()?;
        }
        let found = find(&revisions)?;
        Ok((tx, found))
    }

    /// Returns the state of a key at the revision that `at` returns, or `None` if the key did not exist.
    pub(super) fn get(
        &self,
        key: &[u8],
        at: impl Fn(&Revisions) -> Result<i64, MvccError>,
    ) -> Result<Option<mvccpb::KeyValue>, MvccError> {
        self.backend.check_usable()?;
        let find = |revisions: &Revisions| -> Result<Option<Location>, MvccError> {
            let state = revisions.index.get(key, at(revisions)?);
            Ok(state.map(|state| revisions.locate(state.revision())))
        };
        let location = find(&self.revisions.read())?;
        let revision = match location {
            Some(Location::Memory(change)) => return Ok(Some(change.kv.clone())),
            Some(Location::File(revision)) => revision,
            _ => return Ok(None),
        };
        if let Some(kv) = KeyBucket::open(&self.read_file()?)?.get(revision)? {
            return Ok(Some(kv.to_owned()));
        }
        // A compaction may have deleted the pair since the lookup. Repeat the lookup with the file opened first.
        let (tx, location) = self.view(find)?;
        let mut found = None;
        KeyBucket::open(&tx)?.visit(location.as_slice(), &mut |kv: KeyValueRef<'_>| {
            found = Some(kv.to_owned());
            ControlFlow::Continue(())
        })?;
        Ok(found)
    }

    /// Updates the metrics about the size and the open read transactions of the file.
    pub(super) fn publish_file_metrics(&self, db: &bolt::Db) {
        self.metrics.db_total_size.set(db.size_bytes() as i64);
        self.metrics.db_total_size_in_use.set(db.size_in_use_bytes() as i64);
        self.metrics.db_open_read_transactions.set(db.open_reads() as i64);
    }
}
