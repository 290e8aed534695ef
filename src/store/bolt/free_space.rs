//! Measures the space that commits can use.

use super::{BoltError, Db, freelist::RunCounts};

/// The space of the file at one moment, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FreeSpace {
    pub(crate) in_use_bytes: u64,
    /// Free pages and the unused end, even those that a read still needs.
    pub(crate) unused_bytes: u64,
    /// The unused end of the file.
    pub(crate) end_bytes: u64,
    runs: RunCounts,
    page_bytes: u64,
}

/// The space by which the file can grow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Growth {
    /// Space that both the file system and the memory map leave.
    pub(crate) bytes: u64,
    /// True if the volume reports no size, so that only the memory map limits `bytes`.
    pub(crate) is_unmeasured: bool,
}

impl FreeSpace {
    /// Returns the part of the free pages that leaves of up to `leaf_bytes` fill before they need the unused end.
    pub(crate) fn run_bytes(&self, leaf_bytes: u64) -> u64 {
        self.runs.usable_pages(leaf_bytes.div_ceil(self.page_bytes)) * self.page_bytes
    }
}

impl Db {
    /// Returns the space as of the last commit or [`Db::release_pages`]. Does not wait for the writer.
    pub(crate) fn free_space(&self) -> FreeSpace {
        let state = self.inner.state.lock();
        FreeSpace {
            in_use_bytes: state.file_bytes.saturating_sub(state.free_bytes()),
            unused_bytes: state.free_bytes(),
            end_bytes: state.unused_end_bytes(),
            runs: state.free_runs,
            page_bytes: u64::from(state.meta.page_bytes),
        }
    }

    /// Makes the freed pages usable that no read needs any longer. Returns true if reads still need others.
    pub(crate) fn release_pages(&self) -> Result<bool, BoltError> {
        let tx = self.write()?;
        self.inner.state.lock().free_runs = tx.writer.freelist.run_counts();
        Ok(tx.writer.freelist.pending_pages() > 0)
    }

    /// Returns the space by which the file can grow.
    pub(crate) fn growth(&self) -> Result<Growth, BoltError> {
        let inner = &*self.inner;
        let disk_bytes =
            inner.file.free_disk_bytes().map_err(BoltError::io(&inner.path, "reading the free disk space"))?;
        let bytes = disk_bytes.min(inner.map_bytes_max.saturating_sub(inner.state.lock().file_bytes));
        Ok(Growth { bytes, is_unmeasured: disk_bytes == u64::MAX })
    }
}
