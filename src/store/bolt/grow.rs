//! Grows the file, for a commit or to reserve disk space for later commits.
//!
//! The new length is durable before a meta page depends on it. With the reserve, a full disk is detected before a
//! commit fails, and commits that delete data still have space.

use std::io;

use super::{Db, Inner, error::BoltError, meta::Meta};
use crate::store::disk;

/// Smallest step by which a commit grows the file.
const STEP_BYTES_MIN: u64 = 32 << 10;
/// Largest step by which a commit grows the file, unless the commit needs more.
const STEP_BYTES_MAX: u64 = 16 << 20;

impl Db {
    /// Ensures that the file has at least `bytes` of free space for commits. This includes free pages and the unused
    /// end of the file. If there is less, the file grows durably.
    ///
    /// After [`BoltError::DiskFull`] or [`BoltError::SizeLimit`] the file is unchanged.
    ///
    /// Free pages may be fragmented, or still needed by read transactions. A commit that does not find enough usable
    /// pages grows the file itself.
    pub(crate) fn ensure_free_bytes(&self, bytes: u64) -> Result<(), BoltError> {
        let _writer = self.inner.lock_writer()?;
        let needed_bytes = {
            let state = self.inner.state.lock();
            let missing_bytes = bytes.saturating_sub(state.free_bytes());
            // A file that was cut within its unused end gets whole pages again.
            let needed_bytes = state.file_bytes.saturating_add(missing_bytes);
            needed_bytes.checked_next_multiple_of(u64::from(state.meta.page_bytes)).unwrap_or(u64::MAX)
        };
        grow_to(&self.inner, needed_bytes)?;
        sync_length(&self.inner)
    }

    /// Extends the unused end of the file by at least `bytes`. Does not wait for a commit. The new length is durable
    /// after [`Db::sync_length`], or after a commit that needs it.
    pub(crate) fn allocate(&self, bytes: u64) -> Result<(), BoltError> {
        let state = self.inner.state.lock();
        if state.poisoned {
            return Err(BoltError::Poisoned { path: self.inner.path.clone() });
        }
        let needed_bytes = state.file_bytes.saturating_add(bytes);
        let needed_bytes = needed_bytes.checked_next_multiple_of(u64::from(state.meta.page_bytes)).unwrap_or(u64::MAX);
        drop(state);
        grow_to(&self.inner, needed_bytes)
    }

    /// Makes the length of the file durable.
    pub(crate) fn sync_length(&self) -> Result<(), BoltError> {
        let _writer = self.inner.lock_writer()?;
        sync_length(&self.inner)
    }
}

/// Gives the file durably the length that a commit needs.
pub(super) fn grow(inner: &Inner, meta: &Meta) -> Result<(), BoltError> {
    grow_with_step(inner, meta)?;
    let is_durable = meta.used_bytes() <= inner.state.lock().synced_bytes;
    if is_durable { Ok(()) } else { sync_length(inner) }
}

/// Grows the file to the length that a commit needs, with some space for later commits.
fn grow_with_step(inner: &Inner, meta: &Meta) -> Result<(), BoltError> {
    let (needed_bytes, file_bytes) = (meta.used_bytes(), inner.state.lock().file_bytes);
    if needed_bytes <= file_bytes {
        return Ok(());
    }
    let step_bytes = file_bytes.clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);
    let wanted_bytes = needed_bytes.max(file_bytes + step_bytes).next_multiple_of(u64::from(meta.page_bytes));
    if wanted_bytes <= inner.map_bytes_max {
        match grow_to(inner, wanted_bytes) {
            // There may still be enough disk space for the length that the commit needs.
            Err(BoltError::DiskFull { .. }) => {}
            outcome => return outcome,
        }
    }
    grow_to(inner, needed_bytes)
}

/// Makes the length of the file durable. The caller must be the writer.
fn sync_length(inner: &Inner) -> Result<(), BoltError> {
    let state = inner.state.lock();
    let (file_bytes, synced_bytes) = (state.file_bytes, state.synced_bytes);
    drop(state);
    if file_bytes > synced_bytes {
        inner.poison_on_error(inner.file.sync_all().map_err(BoltError::io(&inner.path, "syncing the new length")))?;
        inner.state.lock().synced_bytes = file_bytes;
    }
    Ok(())
}

/// Grows the file to at least `needed_bytes`.
fn grow_to(inner: &Inner, needed_bytes: u64) -> Result<(), BoltError> {
    let _resizing = inner.resizing.lock();
    let (file_bytes, map_bytes_max) = (inner.state.lock().file_bytes, inner.map_bytes_max);
    if needed_bytes <= file_bytes {
        return Ok(());
    }
    if needed_bytes > map_bytes_max {
        return Err(BoltError::SizeLimit { path: inner.path.clone(), needed_bytes, map_bytes_max });
    }
    // A failure here does not damage the file, because nothing refers to the new part yet.
    disk::grow(&*inner.file, file_bytes, needed_bytes).map_err(|source| {
        let source = disk::with_needed_bytes(source, needed_bytes - file_bytes);
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => {
                BoltError::DiskFull { path: inner.path.clone(), source }
            }
            _ => BoltError::io(&inner.path, "allocating disk space")(source),
        }
    })?;
    inner.map.set_readable(needed_bytes);
    inner.state.lock().file_bytes = needed_bytes;
    Ok(())
}
