//! Reads entries from the segments while the log is open, for followers that are far behind.

use std::{ops::Range, path::PathBuf, sync::Arc};

use super::{
    codec::{Decoded, decode_frame},
    error::{WalError, io_error},
    extents::{Extent, Extents},
    record::{LogEntry, LogRecord},
    segment::{self, FIRST_SEGMENT_BYTES},
};
use crate::{
    base::sync::Mutex,
    store::disk::{Disk, OpenMode},
};

/// Reads durable entries of an open log. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct EntryReader {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) extents: Arc<Mutex<Extents>>,
}

impl EntryReader {
    /// Returns the entries whose indexes are in `range`, without gaps. Reads from the disk, so it may block.
    ///
    /// Stops after `bytes_max` bytes of payload, but returns at least the first entry. Returns nothing if the segment
    /// with the first entry was removed, or was skipped when the log was opened.
    ///
    /// # Errors
    /// Returns an error if a segment cannot be read or is damaged.
    pub(crate) fn read(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<LogEntry>, WalError> {
        let mut entries: Vec<LogEntry> = Vec::new();
        let mut bytes = 0;
        let mut next = range.start;
        while next < range.end {
            let Some(found) = self.find(next) else { break };
            let (extent, next_index) = found;
            let read = match self.read_extent(&extent, next..next_index.min(range.end)) {
                // The segment was removed or reused after the position was looked up.
                Err(_) if self.find(next) != Some(found) => break,
                read => read?,
            };
            next += read.len() as u64;
            for entry in read {
                bytes += entry.data.len();
                if bytes > bytes_max && !entries.is_empty() {
                    return Ok(entries);
                }
                entries.push(entry);
            }
        }
        Ok(entries)
    }

    /// Returns the index of the first entry to keep if the readable entries are limited to `bytes_max` bytes. Returns
    /// `None` if all of them fit.
    pub(crate) fn first_within(&self, bytes_max: u64) -> Option<u64> {
        self.extents.lock().first_within(bytes_max)
    }

    /// Like [`EntryReader::first_within`], for the size that the entries have without compression.
    pub(crate) fn first_within_plain(&self, bytes_max: u64) -> Option<u64> {
        self.extents.lock().first_within_plain(bytes_max)
    }

    /// Returns the size of the segments that hold no entry after `last`, and of the part of the prepared segment that
    /// the log can give up, in bytes.
    pub(crate) fn spare_bytes(&self, last: u64) -> Result<u64, WalError> {
        let segments = segment::list(&*self.disk, &self.dir)?;
        // The log may remove or rename a file at any time.
        let size = |path: PathBuf| self.disk.open(&path, OpenMode::Read).and_then(|file| file.len()).unwrap_or(0);
        let unneeded = segments.windows(2).take_while(|pair| pair[1].last_before() <= last);
        let unneeded_bytes: u64 = unneeded.map(|pair| size(pair[0].path(&self.dir))).sum();
        let prepared_bytes = size(segment::temporary_path(&self.dir, 0)) + size(segment::temporary_path(&self.dir, 1));
        Ok(unneeded_bytes + prepared_bytes.saturating_sub(FIRST_SEGMENT_BYTES))
    }

    pub(super) fn find(&self, index: u64) -> Option<(Extent, u64)> {
        self.extents.lock().find(index)
    }

    /// Returns the entries in `range`, which must all be in the extent.
    fn read_extent(&self, extent: &Extent, range: Range<u64>) -> Result<Vec<LogEntry>, WalError> {
        let position = extent.position;
        let path = position.segment.path(&self.dir);
        let damaged = |offset: usize, what: String| WalError::Damaged {
            path: path.clone(),
            offset: position.layout.file_offset(position.begin + offset as u64),
            what,
        };
        let file = self.disk.open(&path, OpenMode::Read).map_err(io_error(&path, "opening a segment"))?;
        let read = position.layout.read(position.begin..position.end, |bytes, at| file.read_exact_at(bytes, at));
        let bytes = read.map_err(io_error(&path, "reading a segment"))?;
        let (mut offset, mut crc, mut entries) = (0, position.crc, Vec::new());
        // Later records of the extent may still be on their way to the disk.
        while range.start + (entries.len() as u64) < range.end
            && let Some(frame) = decode_frame(&bytes, offset, crc).map_err(|fault| damaged(offset, fault.0.into()))?
        {
            if let Decoded::Record(LogRecord::Entry(entry)) = frame.record
                && entry.index == range.start + entries.len() as u64
            {
                entries.push(entry);
            }
            (offset, crc) = (frame.next, frame.crc);
        }
        let missing = range.start + entries.len() as u64;
        if missing < range.end { Err(damaged(offset, format!("entry {missing} is missing"))) } else { Ok(entries) }
    }
}
