//! Reads a segment part by part, so that a start needs little memory for the log.

use std::{io, path::Path};

use super::{
    error::{WalError, io_error},
    writer::UNSYNCED_BYTES_MAX,
};
use crate::store::disk::{Disk, File, OpenMode};

/// Number of bytes by which a part advances.
const WINDOW_BYTES: usize = 4 << 20;
/// Maximum size of a single read, in bytes.
const READ_BYTES_MAX: usize = 1 << 20;

/// A segment of which only one part is in memory.
///
/// The buffer has the length of the file, so that offsets in both are equal. Outside the part it holds zeros, which use
/// no physical pages.
pub(super) struct Window<'a> {
    path: &'a Path,
    file: Box<dyn File>,
    pub(super) bytes: Vec<u8>,
    /// Bounds of the part.
    start: usize,
    end: usize,
}

impl<'a> Window<'a> {
    /// Opens a segment, and reads nothing yet.
    pub(super) fn open(disk: &dyn Disk, path: &'a Path) -> Result<Window<'a>, WalError> {
        let file = disk.open(path, OpenMode::Read).map_err(io_error(path, "opening a segment"))?;
        let length = file.len().map_err(io_error(path, "asking for the length of a segment"))?;
        let too_large = || io::Error::new(io::ErrorKind::OutOfMemory, "the segment does not fit into memory");
        let length = usize::try_from(length).map_err(|_| io_error(path, "reading a segment")(too_large()))?;
        Ok(Window { path, file, bytes: vec![0; length], start: 0, end: 0 })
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
        let mut chunk = vec![0; READ_BYTES_MAX.min(end - self.end)];
        let zeros = vec![0; chunk.len()];
        while self.end < end {
            let chunk = &mut chunk[..READ_BYTES_MAX.min(end - self.end)];
            self.file.read_exact_at(chunk, self.end as u64).map_err(io_error(self.path, "reading a segment"))?;
            // Most of a fresh segment is zeros. Copying them would use physical pages.
            if *chunk != zeros[..chunk.len()] {
                self.bytes[self.end..self.end + chunk.len()].copy_from_slice(chunk);
            }
            self.end += chunk.len();
        }
        Ok(())
    }
}
