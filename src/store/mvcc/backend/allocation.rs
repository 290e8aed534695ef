//! Allocates the space that the account wants in the backend file, and reports the space of the file to the account.
//!
//! Any thread may grow the file, without waiting for a commit.

use crate::store::{
    bolt::{BoltError, Db},
    mvcc::{MvccError, shared::Shared},
    space::FileSpace,
};

/// Smallest piece of a nearly full disk that the file takes, in bytes.
const PIECE_BYTES_MIN: u64 = 32 << 10;

impl Shared {
    /// Reports the space of the file. The caller must hold [`Shared::resizing`], so that no older report overwrites it.
    pub(in crate::store::mvcc) fn report_space(&self, db: &Db) -> Result<(), BoltError> {
        let (free, growth) = (db.free_space(), db.growth()?);
        let file = FileSpace {
            in_use_bytes: free.in_use_bytes,
            unused_bytes: free.unused_bytes,
            end_bytes: free.end_bytes,
            run_bytes: FileSpace::runs(|leaf_bytes| free.run_bytes(leaf_bytes)),
            growth_bytes: growth.bytes,
            is_growth_unmeasured: growth.is_unmeasured,
        };
        self.space.data(|data| data.file = file);
        Ok(())
    }

    pub(in crate::store::mvcc) fn measure_space(&self) -> Result<(), BoltError> {
        let _resizing = self.resizing.lock();
        self.db().map_or(Ok(()), |db| self.report_space(&db))
    }

    /// Grows the file as far as the account wants, or as far as the disk allows. Returns false in the second case.
    pub(in crate::store::mvcc) fn allocate_space(&self) -> Result<bool, MvccError> {
        let _resizing = self.resizing.lock();
        let db = self.db()?;
        self.report_space(&db)?;
        let (missing_bytes, step_bytes) = self.space.data(|data| (data.missing_bytes(), data.step_bytes()));
        if missing_bytes > 0 {
            let refusal = grow(&db, missing_bytes, step_bytes)?;
            self.report_space(&db)?;
            self.metrics.db_total_size.set(db.size_bytes() as i64);
            if let Some(error) = refusal {
                self.space.data(|data| data.refused(error.to_string()));
                return Ok(false);
            }
        }
        // The reason of a commit that waits for space stays.
        self.space.data(|data| (!data.is_stalled).then(|| data.allocated()));
        Ok(true)
    }
}

/// Grows the file by `missing_bytes`, and by a step if possible. Returns the error if the disk has less space.
fn grow(db: &Db, missing_bytes: u64, step_bytes: u64) -> Result<Option<BoltError>, BoltError> {
    let attempt = |bytes: u64| match db.allocate(bytes) {
        Err(error) if is_disk_full(&error) => Ok(Some(error)),
        outcome => outcome.map(|()| None),
    };
    if attempt(missing_bytes + step_bytes)?.is_none() {
        return Ok(None);
    }
    let refusal = attempt(missing_bytes)?;
    // A follower and a delete need less than the whole. Only attempts find the space that a user's quota leaves.
    let mut piece_bytes = missing_bytes / 2;
    while refusal.is_some() && piece_bytes >= PIECE_BYTES_MIN {
        attempt(piece_bytes)?;
        piece_bytes /= 2;
    }
    Ok(refusal)
}

/// Returns true if an error left the file unchanged, so that the write can be repeated when space is available. Returns
/// false for a write or sync that failed for lack of space: the content of the file is then unknown.
pub(in crate::store::mvcc) fn is_disk_full(error: &BoltError) -> bool {
    matches!(error, BoltError::DiskFull { .. } | BoltError::SizeLimit { .. })
}
