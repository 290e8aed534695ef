//! A single-file copy-on-write B+tree in bbolt's file format, read through a memory map.
//!
//! There is one writer and any number of readers. A commit never overwrites pages of the previous commit, so readers
//! never block and a crash leaves the last durable commit intact. bbolt can open these files, and this module can open
//! files of bbolt. File contents are not trusted: damage is reported as a [`BoltError`], never as a panic. After a
//! failed write or sync, all writes are refused until the file is reopened.
//!
//! This module does not interpret keys: it knows nothing of revisions or leases.

mod address_space;
mod batch;
mod bucket_root;
mod cache_misses;
mod check;
mod commit;
mod cursor;
mod error;
mod free_space;
mod freelist;
mod grow;
mod inspect;
mod leaf_length;
mod leaves;
mod map;
mod meta;
mod node;
mod open;
mod page;
mod read;
mod reclaim;
mod residency;
mod scrub;
mod snapshot;
mod spill;
mod split;
#[cfg(test)]
mod tests;
mod walk;
mod write;

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use crate::{
    base::sync::{Mutex, MutexGuard},
    store::disk::{Disk, File},
};

use freelist::{Freelist, RunCounts};
use map::Map;
use meta::{Meta, NO_FREELIST};
use page::{Pages, Run};

pub(crate) use batch::BATCH_KEYS;
pub(crate) use check::{CheckedPair, Damage, DamagedRange};
pub(crate) use cursor::Cursor;
pub(crate) use error::BoltError;
pub(crate) use inspect::{BucketUse, PageUse};
pub(crate) use read::{Bucket, ReadTx};
pub(crate) use reclaim::{Reclaim, ReclaimLimits, ReclaimProgress, ReclaimStep};
pub(crate) use write::WriteTx;

pub(crate) use leaves::{Leaf, LeafPages, LeafReader};
pub(crate) use walk::KnownLeaves;

/// Longest key, in bytes. bbolt's limit.
pub(crate) const KEY_BYTES_MAX: usize = 32_768;
/// Longest value, in bytes. bbolt's limit.
pub(crate) const VALUE_BYTES_MAX: usize = (1 << 31) - 2;

/// Options for opening a file.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// Address space reserved for the memory map, in bytes. It limits the size of the file: a larger existing file can
    /// be opened, but cannot grow. The map is smaller if the process has too little address space.
    pub(crate) map_bytes_max: u64,
}

/// Statistics of one commit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CommitStats {
    /// Bytes written.
    pub(crate) bytes_written: u64,
    /// Time spent merging changed nodes and encoding them as pages.
    pub(crate) spill: Duration,
    /// Time spent in writes and syncs.
    pub(crate) write: Duration,
}

/// A handle to an open file. Cheap to clone; all clones refer to the same file.
#[derive(Clone)]
pub(crate) struct Db {
    inner: Arc<Inner>,
}

impl fmt::Debug for Db {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Db").field("path", &self.inner.path).finish_non_exhaustive()
    }
}

/// An open file, shared by all handles and transactions.
#[derive(Debug)]
struct Inner {
    path: PathBuf,
    file: Box<dyn File>,
    map: Map,
    /// Length up to which the file can grow, in bytes.
    map_bytes_max: u64,
    /// Size of the map that the options ask for, in bytes.
    wanted_map_bytes: u64,
    /// Locked only briefly, never during I/O.
    state: Mutex<FileState>,
    /// Locked by the write transaction until it ends. Must be locked before `state`.
    writer: Mutex<Writer>,
    /// Locked while the length of the file changes. Must be locked after `writer`, and before `state`.
    resizing: Mutex<()>,
}

/// State of the file as of the last commit, and its open read transactions.
#[derive(Debug)]
struct FileState {
    meta: Meta,
    /// Length of the file.
    file_bytes: u64,
    /// The part of that length that is durable.
    synced_bytes: u64,
    /// Free pages, including freed pages that open read transactions may still need.
    free_pages: u64,
    /// Free pages that the next commit can use.
    free_runs: RunCounts,
    /// Open read transactions, by the transaction id of the commit that they read.
    readers: BTreeMap<u64, Readers>,
    /// True if writes are refused, because an earlier write or sync failed or the freelist is inconsistent.
    poisoned: bool,
}

/// The open read transactions that read the same commit.
#[derive(Debug)]
struct Readers {
    count: u64,
    /// High-water mark of the commit. The file must hold all pages below it.
    high_water: u64,
}

/// State that only the write transaction uses.
#[derive(Debug)]
struct Writer {
    freelist: Freelist,
    /// Pages of the freelist, if it is stored in the file.
    freelist_run: Option<Run>,
    /// High-water marks of the two meta pages. The file must hold all pages below the higher one.
    slot_high_water: [u64; 2],
}

impl FileState {
    /// Returns the size of the unused end of the file, in bytes.
    fn unused_end_bytes(&self) -> u64 {
        self.file_bytes.saturating_sub(self.meta.used_bytes())
    }

    /// Returns the size of the free pages and the unused end of the file, in bytes.
    fn free_bytes(&self) -> u64 {
        self.unused_end_bytes().saturating_add(self.free_pages.saturating_mul(u64::from(self.meta.page_bytes)))
    }
}

impl Inner {
    fn pages(&self, meta: &Meta) -> Pages<'_> {
        Pages { map: &self.map, path: &self.path, page_bytes: meta.page_bytes, high_water: meta.high_water }
    }

    /// Blocks until no write transaction is open. Returns an error if writes are refused.
    fn lock_writer(&self) -> Result<MutexGuard<'_, Writer>, BoltError> {
        let writer = self.writer.lock();
        if self.state.lock().poisoned {
            return Err(BoltError::Poisoned { path: self.path.clone() });
        }
        Ok(writer)
    }

    /// Refuses all later writes if `outcome` is an error: the file or the freelist may then be inconsistent.
    fn poison_on_error<T>(&self, outcome: Result<T, BoltError>) -> Result<T, BoltError> {
        if outcome.is_err() {
            self.state.lock().poisoned = true;
        }
        outcome
    }
}

impl Db {
    /// Opens the file, or durably creates it if it does not exist. The parent directory must exist.
    ///
    /// Opening a file that was closed with [`Db::close`] takes time proportional to the number of free pages. Opening
    /// any other file takes time proportional to the number of all pages.
    pub(crate) fn open(disk: Arc<dyn Disk>, path: &Path, options: &Options) -> Result<Db, BoltError> {
        open::open(&*disk, path, options, &|_| None)
    }

    /// Opens the last commit of a file for reading, without writing to the file. Only one meta page and the length of
    /// the file are checked. Several processes can open a file this way at the same time. Returns [`BoltError::Locked`]
    /// if a process has the file open for writing.
    pub(crate) fn open_read_only(disk: &Arc<dyn Disk>, path: &Path) -> Result<ReadTx, BoltError> {
        open::open_read_only(&**disk, path)
    }

    /// Reads an open file as [`Db::open_read_only`] does. Errors report `path` as its name.
    pub(crate) fn map_read_only(file: Box<dyn crate::store::disk::File>, path: &Path) -> Result<ReadTx, BoltError> {
        open::map_read_only(file, path)
    }

    /// Opens a replacement file with the same options. Later errors report the current file's path, because the caller
    /// will rename the replacement to that path.
    /// Does not read the known leaves.
    pub(crate) fn open_replacement(
        &self,
        disk: &dyn Disk,
        path: &Path,
        known: &KnownLeaves<'_>,
    ) -> Result<Db, BoltError> {
        let mut db = open::open(disk, path, &Options { map_bytes_max: self.inner.wanted_map_bytes }, known)?;
        Arc::get_mut(&mut db.inner).expect("a new handle has no clones").path = self.inner.path.clone();
        Ok(db)
    }

    /// Returns true if a recent lookup had to wait for the disk.
    pub(crate) fn is_cold(&self) -> bool {
        self.inner.map.cache_misses.is_cold()
    }

    /// Acts as if a lookup had waited for the disk.
    #[cfg(test)]
    pub(crate) fn record_cache_miss(&self) {
        self.inner.map.cache_misses.record();
    }

    /// Returns the path of the file.
    pub(crate) fn path(&self) -> &Path {
        &self.inner.path
    }

    /// Begins a read transaction at the last commit. Never blocks on the writer's I/O.
    pub(crate) fn read(&self) -> Result<ReadTx, BoltError> {
        Ok(ReadTx::open(Arc::clone(&self.inner)))
    }

    /// Begins the write transaction. Blocks until the previous one has ended.
    pub(crate) fn write(&self) -> Result<WriteTx<'_>, BoltError> {
        WriteTx::begin(&self.inner)
    }

    /// Stores the freelist in the file, so that the next open does not have to rebuild it. If another handle commits
    /// later, the stored freelist is removed again. The file itself is closed when the last handle and the last read
    /// transaction are dropped.
    pub(crate) fn close(self) -> Result<(), BoltError> {
        let tx = self.write()?;
        if !self.has_stored_freelist() {
            tx.force_commit(true)?;
        }
        Ok(())
    }

    /// Runs one step of shrinking the file: a small write transaction, or a truncation of the free end; see
    /// [`Reclaim`]. Does not wait for readers. After [`BoltError::Io`] all later writes are refused, as after a failed
    /// commit. After any other error the file is unchanged.
    pub(crate) fn reclaim_step(&self, reclaim: &mut Reclaim) -> Result<ReclaimStep, BoltError> {
        reclaim.step(&self.inner)
    }

    /// Returns true if the last commit stored the freelist in the file, as [`Db::close`] does.
    pub(crate) fn has_stored_freelist(&self) -> bool {
        self.inner.state.lock().meta.freelist != NO_FREELIST
    }

    /// Returns the number of bytes allocated after the used part of the file.
    pub(crate) fn unused_end_bytes(&self) -> u64 {
        self.inner.state.lock().unused_end_bytes()
    }

    /// Returns the size of the file in bytes.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.inner.state.lock().file_bytes
    }

    /// Returns the total size of the pages in use as of the last commit, in bytes. Free pages are not included.
    pub(crate) fn size_in_use_bytes(&self) -> u64 {
        let state = self.inner.state.lock();
        state.file_bytes.saturating_sub(state.free_bytes())
    }

    /// Returns the size in bytes of freed pages that cannot be reused yet: an open read transaction may still need
    /// them, or the last commit freed them. Blocks until no write transaction is open.
    pub(crate) fn pending_bytes(&self) -> u64 {
        let pages = self.inner.writer.lock().freelist.pending_pages();
        pages.saturating_mul(u64::from(self.inner.state.lock().meta.page_bytes))
    }

    /// Returns the length up to which the file can grow, in bytes.
    pub(crate) fn map_bytes_max(&self) -> u64 {
        self.inner.map_bytes_max
    }

    /// Returns true if the map is smaller than the options ask for, because address space is short.
    pub(crate) fn is_map_reduced(&self) -> bool {
        self.inner.map_bytes_max < self.inner.wanted_map_bytes
    }

    /// Returns the number of open read transactions.
    pub(crate) fn open_reads(&self) -> u64 {
        self.inner.state.lock().readers.values().map(|readers| readers.count).sum()
    }
}
