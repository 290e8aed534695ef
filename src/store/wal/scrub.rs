//! Verifies the segments of an open log on the disk.

use std::path::PathBuf;

use super::{
    codec::{decode_frame, needed_bytes},
    entry_reader::EntryReader,
    error::{WalError, io_error},
    extents::RecordPosition,
};
use crate::store::disk::OpenMode;

/// Size of one read, in bytes, unless a record is larger. Most of a segment can lie before its first needed entry.
const PART_BYTES: usize = 1 << 20;

/// A pass over the segments that contain needed entries. It ends with the entry that was the last at its start.
#[derive(Debug)]
pub(crate) struct LogScrub {
    reader: EntryReader,
    /// Index of the next entry to verify, and of the last one.
    next: u64,
    last: u64,
    /// The records that the last step has verified, with the checksum after them.
    verified: Option<RecordPosition>,
}

impl EntryReader {
    /// Begins a pass over the segments that contain the entries after `purged`.
    pub(crate) fn scrub(&self, purged: u64) -> LogScrub {
        let indexes = self.extents.lock().indexes();
        let (next, last) = (indexes.start.max(purged + 1), indexes.end.saturating_sub(1));
        LogScrub { reader: self.clone(), next, last, verified: None }
    }

    /// Returns the size of the entries that can be read, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.extents.lock().bytes()
    }

    /// Reads the newest durable record by the name of its segment, which fails if the segment was removed or replaced. If that
    /// record is still the one at `verified`, only checks that the segment exists. Returns the place of the record.
    pub(crate) fn verify_end(&self, verified: (u64, u64)) -> Result<(u64, u64), WalError> {
        let Some(newest) = self.extents.lock().durable else { return Ok(verified) };
        let place = (newest.segment.sequence, newest.end);
        let position = if place == verified { RecordPosition { begin: newest.end, ..newest } } else { newest };
        match self.verify(position, false) {
            Err(_) if !self.has_segment(position) => Ok(place),
            result => result.map(|_| place),
        }
    }

    /// Returns the path of the segment with the newest durable record.
    pub(crate) fn newest_path(&self) -> Option<PathBuf> {
        Some(self.extents.lock().durable?.segment.path(&self.dir))
    }

    /// Returns false if the log itself has removed the segment.
    fn has_segment(&self, position: RecordPosition) -> bool {
        self.extents.lock().first_segment().is_some_and(|first| first.sequence <= position.segment.sequence)
    }

    /// Verifies consecutive records. Returns the checksum after them.
    fn verify(&self, position: RecordPosition, is_uncached: bool) -> Result<u32, WalError> {
        let (path, layout) = (position.segment.path(&self.dir), position.layout);
        let damaged = |offset: u64, what: &str| WalError::Damaged { path: path.clone(), offset, what: what.into() };
        let file = self.disk.open(&path, OpenMode::Read).map_err(io_error(&path, "opening a segment"))?;
        let length = file.len().map_err(io_error(&path, "asking for the length of a segment"))?;
        if length < layout.file_end(position.end) {
            return Err(damaged(length, "the segment is truncated"));
        }
        let (mut begin, mut crc, mut part_bytes) = (position.begin, position.crc, PART_BYTES);
        while begin < position.end {
            let left_bytes = (position.end - begin) as usize;
            let read = layout.read(begin..begin + part_bytes.min(left_bytes) as u64, |bytes, at| {
                if is_uncached { file.read_uncached_at(bytes, at) } else { file.read_exact_at(bytes, at) }
            });
            let part = read.map_err(io_error(&path, "reading a segment"))?;
            let mut offset = 0;
            while offset < part.len() {
                let frame_bytes = needed_bytes(&part[offset..]);
                // The next part begins with a record that this one cuts.
                if offset + frame_bytes > part.len() && offset + frame_bytes <= left_bytes {
                    part_bytes = frame_bytes.max(PART_BYTES);
                    break;
                }
                let at = layout.file_offset(begin + offset as u64);
                let frame = decode_frame(&part, offset, crc).map_err(|fault| damaged(at, fault.0))?;
                let frame = frame.ok_or_else(|| damaged(at, "a record is missing"))?;
                (offset, crc) = (frame.next, frame.crc);
            }
            begin += offset as u64;
        }
        Ok(crc)
    }
}

impl LogScrub {
    /// Verifies the next entries, and the other records before them. Returns the number of bytes read, or `None` at the
    /// end of the pass. After an error, the next call reads the same records.
    pub(crate) fn step(&mut self) -> Result<Option<u64>, WalError> {
        self.next = self.next.max(self.reader.extents.lock().indexes().start);
        let Some((extent, next)) = self.reader.find(self.next).filter(|_| self.next <= self.last) else {
            return Ok(None);
        };
        let (mut found, durable) = (extent.position, self.reader.extents.lock().durable);
        match durable {
            Some(durable) if durable.segment == found.segment => found.end = found.end.min(durable.end),
            Some(durable) if durable.segment.sequence > found.segment.sequence => {}
            _ => return Ok(None),
        }
        // The first record of a segment contains the checksum of the earlier ones.
        let before = self.verified.filter(|before| before.segment == found.segment && before.end <= found.end);
        let (begin, crc) = before.map_or((0, 0), |before| (before.end, before.crc));
        let position = RecordPosition { begin, crc, ..found };
        self.verified = match self.reader.verify(position, true) {
            Err(_) if !self.reader.has_segment(position) => None,
            result => Some(RecordPosition { crc: result?, ..position }),
        };
        self.next = next;
        Ok(Some(position.end - position.begin))
    }
}
