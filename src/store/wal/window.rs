//! Reads a segment part by part, so that a start needs little memory for the log.

use std::{collections::BTreeSet, io, path::Path};

use super::{
    error::{WalError, io_error},
    layout::Layout,
    torn::{Sectors, used_bytes},
    writer::UNSYNCED_BYTES_MAX,
};
use crate::store::disk::{Disk, File, OpenMode};

/// Number of bytes by which a part advances.
const WINDOW_BYTES: usize = 4 << 20;
/// Maximum size of a single read, in bytes.
const READ_BYTES_MAX: usize = 1 << 20;

/// A segment of which only one part is in memory.
///
/// The buffer has the capacity of the whole file, so that each record is at its offset. Outside the part it holds zeros,
/// which use no physical pages.
pub(super) struct Window<'a> {
    path: &'a Path,
    file: Box<dyn File>,
    pub(super) file_bytes: u64,
    pub(super) layout: Layout,
    pub(super) sectors: Sectors,
    pub(super) bytes: Vec<u8>,
    /// Bounds of the part.
    start: usize,
    end: usize,
}

impl<'a> Window<'a> {
    /// Opens a segment, and reads only its layout. `sequence` is the number in its name.
    pub(super) fn open(disk: &dyn Disk, path: &'a Path, sequence: u64) -> Result<Window<'a>, WalError> {
        let file = disk.open(path, OpenMode::Read).map_err(io_error(path, "opening a segment"))?;
        let file_bytes = file.len().map_err(io_error(path, "asking for the length of a segment"))?;
        let layout = Layout::of_file(&*file, file_bytes).map_err(io_error(path, "reading a segment"))?;
        if matches!(layout, Layout::Stamped(stamps) if stamps.sequence != sequence) {
            let what = "the file begins with another segment".into();
            return Err(WalError::Damaged { path: path.to_owned(), offset: 0, what });
        }
        let length = layout.capacity(file_bytes);
        let too_large = || io::Error::new(io::ErrorKind::OutOfMemory, "the segment does not fit into memory");
        let length = usize::try_from(length).map_err(|_| io_error(path, "reading a segment")(too_large()))?;
        let sectors = Sectors { bytes: layout.sector_bytes(), blank: BTreeSet::new() };
        Ok(Window { path, file, file_bytes, layout, sectors, bytes: vec![0; length], start: 0, end: 0 })
    }

    /// Returns true if nothing was written from `offset` on.
    pub(super) fn is_unused_from(&self, offset: usize) -> bool {
        used_bytes(&self.bytes) <= offset && self.sectors.blank.range(offset..).next().is_none()
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.end == self.bytes.len()
    }

    /// Reads further, and drops the bytes before `offset`, which must lie in the part.
    ///
    /// The last [`UNSYNCED_BYTES_MAX`] bytes before `offset` stay, because a start writes them to the disk again.
    pub(super) fn advance(&mut self, offset: usize) -> Result<(), WalError> {
        let start = offset.saturating_sub(UNSYNCED_BYTES_MAX);
        if start > self.start {
            let mut bytes = vec![0; self.bytes.len()];
            bytes[start..self.end].copy_from_slice(&self.bytes[start..self.end]);
            (self.bytes, self.start) = (bytes, start);
        }
        self.read_up_to(self.bytes.len().min(self.end + WINDOW_BYTES))
    }

    /// Extends the part up to `end`.
    pub(super) fn read_up_to(&mut self, end: usize) -> Result<(), WalError> {
        let (mut chunk, zeros) = (Vec::new(), vec![0; READ_BYTES_MAX.min(end - self.end)]);
        while self.end < end {
            let range = self.end as u64..end.min(self.end + READ_BYTES_MAX) as u64;
            let stored = self.layout.file_range(range.clone());
            chunk.resize((stored.end.min(self.file_bytes) - stored.start) as usize, 0);
            self.file.read_exact_at(&mut chunk, stored.start).map_err(io_error(self.path, "reading a segment"))?;
            self.layout.decode(&mut chunk, range, |offset| _ = self.sectors.blank.insert(offset as usize));
            // Most of a fresh segment is zeros. Copying them would use physical pages.
            if chunk != zeros[..chunk.len()] {
                self.bytes[self.end..self.end + chunk.len()].copy_from_slice(&chunk);
            }
            self.end += chunk.len();
        }
        Ok(())
    }
}
