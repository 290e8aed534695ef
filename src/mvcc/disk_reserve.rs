//! Reserve of disk space in the backend file, which allows recovery from a full disk.
//!
//! A copy-on-write tree needs free pages even to delete keys. The file therefore keeps a reserve beyond what commits
//! need. While the reserve cannot be allocated, writes that add data must be refused. Deletes and compactions, which
//! free space, may use what is left of it.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use prometheus::IntGauge;

use crate::{bolt, metrics::Metrics};

/// Minimum size of the reserve, in bytes. On a full disk, only compactions may use this part.
const RESERVE_BYTES_MIN: u64 = 1 << 20;
/// Maximum size of the reserve, in bytes. Usually exceeds the size of the changes applied between two commits.
const RESERVE_BYTES_MAX: u64 = 16 << 20;
/// The reserve is `1 / RESERVE_DIVISOR` of the bytes in use, within the minimum and the maximum.
const RESERVE_DIVISOR: u64 = 16;

#[derive(Debug)]
pub(super) struct DiskReserve {
    /// Reason why the reserve is incomplete; `None` if it is complete.
    shortage: Mutex<Option<String>>,
    /// Space available to commits when it was last measured, in bytes.
    free_bytes: AtomicU64,
    disk_full: IntGauge,
}

impl DiskReserve {
    pub(super) fn new(metrics: &Metrics) -> DiskReserve {
        let disk_full = metrics.disk_full.with_label_values(&["db"]);
        DiskReserve { shortage: Mutex::default(), free_bytes: AtomicU64::new(u64::MAX), disk_full }
    }

    /// Returns the reason why the reserve is incomplete, or `None` if it is complete.
    pub(super) fn shortage(&self) -> Option<String> {
        self.shortage.lock().clone()
    }

    /// Returns the space available to commits when it was last measured, in bytes.
    pub(super) fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn measure_free_bytes(&self, db: &bolt::Db) -> Result<u64, bolt::BoltError> {
        let free_bytes = db.free_bytes()?;
        self.free_bytes.store(free_bytes, Ordering::Relaxed);
        Ok(free_bytes)
    }

    /// Returns an error if a commit of this size would not leave the minimum reserve to compactions.
    pub(super) fn check_commit(db: &bolt::Db, commit_bytes: u64) -> Result<(), bolt::BoltError> {
        db.ensure_free_bytes(commit_bytes.saturating_add(RESERVE_BYTES_MIN))
    }

    /// Like [`check_commit`](Self::check_commit), but accepts a commit that cannot use up a complete reserve.
    pub(super) fn check_large_commit(db: &bolt::Db, commit_bytes: u64) -> Result<(), bolt::BoltError> {
        if commit_bytes < RESERVE_BYTES_MIN / 2 {
            Ok(())
        } else {
            ensure_free_bytes(db, commit_bytes + RESERVE_BYTES_MIN)
        }
    }

    /// Allocates the reserve. Returns false if there is not enough space. Any error is fatal.
    pub(super) fn allocate(&self, db: &bolt::Db) -> Result<bool, bolt::BoltError> {
        let allocated = ensure_free_bytes(db, reserve_bytes(db));
        self.measure_free_bytes(db)?;
        match allocated {
            Err(error) if is_disk_full(&error) => {
                self.report_shortage(&error);
                return Ok(false);
            }
            allocated => allocated?,
        }
        if self.shortage.lock().take().is_some() {
            self.disk_full.set(0);
            tracing::info!("disk space for the backend file is available again");
        }
        Ok(true)
    }

    pub(super) fn report_shortage(&self, error: &bolt::BoltError) {
        if self.shortage.lock().replace(error.to_string()).is_none() {
            tracing::error!(%error, "disk full: cannot extend the backend file, refusing writes until space is free");
        }
        self.disk_full.set(1);
    }
}

/// Returns the size of a complete reserve, in bytes.
pub(super) fn reserve_bytes(db: &bolt::Db) -> u64 {
    disk_reserve_bytes(db.size_in_use_bytes())
}

/// Returns the size of a complete reserve for a file with this many bytes in use.
pub(crate) fn disk_reserve_bytes(in_use_bytes: u64) -> u64 {
    (in_use_bytes / RESERVE_DIVISOR).clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX)
}

/// Ensures the free space, and grows the file by half as much again if it must grow. Each growth costs a sync.
fn ensure_free_bytes(db: &bolt::Db, bytes: u64) -> Result<(), bolt::BoltError> {
    if db.size_bytes().saturating_sub(db.size_in_use_bytes()) >= bytes {
        return db.ensure_free_bytes(bytes);
    }
    match db.ensure_free_bytes(bytes + bytes / 2) {
        Err(error) if is_disk_full(&error) => db.ensure_free_bytes(bytes),
        grown => grown,
    }
}

/// Returns true if an error left the file unchanged, so that the write can be repeated when space is available. Returns
/// false for a write or sync that failed for lack of space: the content of the file is then unknown.
pub(super) fn is_disk_full(error: &bolt::BoltError) -> bool {
    matches!(error, bolt::BoltError::DiskFull { .. } | bolt::BoltError::SizeLimit { .. })
}
