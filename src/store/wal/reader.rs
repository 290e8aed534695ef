//! Reads a log from its segments and finds the end of the valid records. Never changes files.
//!
//! Segments must have consecutive sequence numbers, and each must continue the checksum of the segment before it. Only
//! the last one may end in a torn record. An interrupted removal of segments can leave a gap in the sequence numbers.
//! The segments before the gap are ignored if all their entries are purged. If not, the log is damaged.

use std::{collections::VecDeque, path::Path};

use bytes::Bytes;

use super::{
    bounds::LogBounds,
    codec::{Decoded, Fault, Frame, UnverifiedFrame, decode_frame, read_unverified},
    error::{WalError, io_error},
    extents::{Extents, RecordPosition, SavedBytes},
    layout::Layout,
    record::{LogEntry, LogRecord},
    segment::{SegmentHeader, SegmentName},
    torn::is_torn,
    window::Window,
};
use crate::store::disk::{Disk, OpenMode};

/// Contents of a log.
#[derive(Debug)]
pub(super) struct Replay {
    pub(super) header: SegmentHeader,
    /// Live entries, starting with the first requested one.
    pub(super) entries: VecDeque<LogEntry>,
    /// Positions of all entries in the segments that were read.
    pub(super) extents: Extents,
    /// The rolling checksum after the last valid record.
    pub(super) crc: u32,
    pub(super) last: LastSegment,
}

/// The last segment, in which the log continues.
#[derive(Debug)]
pub(super) struct LastSegment {
    pub(super) name: SegmentName,
    pub(super) layout: Layout,
    pub(super) file_bytes: u64,
    /// Contents of the file, without stamps. Only the end is present: the last valid records that may be unsynced, and all after them.
    pub(super) bytes: Vec<u8>,
    /// End of the valid records.
    pub(super) valid_bytes: usize,
    /// True if a torn record follows the valid records.
    pub(super) torn: bool,
}

/// The entries that a caller wants in memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    pub(crate) from_index: u64,
    /// Entries before this index are left out, oldest first, while all entries have more than `bytes_max` plain bytes.
    pub(crate) needed_index: u64,
    pub(crate) bytes_max: usize,
    pub(crate) saved_bytes: SavedBytes,
}

impl Wanted {
    pub(crate) fn all_from(from_index: u64) -> Wanted {
        Wanted { from_index, needed_index: from_index, bytes_max: usize::MAX, saved_bytes: |_| 0 }
    }

    fn plain_bytes(&self, entry: &LogEntry) -> usize {
        entry.data.len() + (self.saved_bytes)(entry)
    }
}

/// Reads the wanted live entries, and the header for the next segment. `segments` must be in order and
/// not empty. Skips entries that were purged before the last segment was created.
pub(super) fn replay(
    disk: &dyn Disk,
    dir: &Path,
    segments: &[SegmentName],
    wanted: Wanted,
) -> Result<Replay, WalError> {
    let connected = connected_suffix(dir, segments)?;
    let purged = match connected.last() {
        Some(last) => read_start(disk, &last.path(dir))?.purged_index,
        None => 0,
    };
    let from_index = wanted.from_index.max(purged.saturating_add(1));
    let begin = connected.iter().rposition(|name| name.first_index <= from_index).unwrap_or(0);
    let mut reader = Reader::new(connected[begin], Wanted { from_index, ..wanted });
    let mut last = None;
    for (number, name) in connected.iter().enumerate().skip(begin) {
        let is_last = number + 1 == connected.len();
        last = Some(reader.read_segment(disk, dir, *name, is_last)?);
    }
    let last = last.expect("a suffix of a list that is not empty has a segment");
    let has_gap = segments.len() > connected.len();
    reader.check_complete(dir, if has_gap { connected } else { &connected[begin..] }, has_gap)?;
    let Reader { header, entries, extents, crc, .. } = reader;
    Ok(Replay { header, entries, extents, crc, last })
}

/// Returns the index of the last entry of a log without verifying its records. Returns `None` if the log is too damaged
/// to find that entry.
pub(super) fn last_entry(disk: &dyn Disk, dir: &Path, segments: &[SegmentName]) -> Result<Option<u64>, WalError> {
    let Some(last) = segments.last() else { return Ok(None) };
    let path = last.path(dir);
    let mut window = Window::open(disk, &path, last.sequence)?;
    window.read_up_to(window.bytes.len())?;
    let (mut offset, mut index) = (0, last.last_before());
    loop {
        match read_unverified(&window.bytes, offset) {
            Ok(Some(UnverifiedFrame { entry_index, next })) => {
                // If the index of an entry is damaged, assume that it follows the previous entry.
                index = entry_index.map_or(index.saturating_add(1), |entry| entry.unwrap_or(index));
                offset = next;
            }
            Ok(None) if window.is_unused_from(offset) => return Ok(Some(index)),
            Ok(None) | Err(_) => return Ok(None),
        }
    }
}

/// Properties of the log that are stored at the beginning of each segment.
#[derive(Debug, Default)]
pub(super) struct SegmentStart {
    pub(super) metadata: Option<Bytes>,
    /// Index of the last purged entry; 0 if no entry was purged.
    purged_index: u64,
}

/// Reads the beginning of a segment, up to the first damaged record. The damage is reported later, when the whole
/// segment is read. The initial records end before the first stamp, so the layout does not matter.
pub(super) fn read_start(disk: &dyn Disk, path: &Path) -> Result<SegmentStart, WalError> {
    let file = disk.open(path, OpenMode::Read).map_err(io_error(path, "opening a segment"))?;
    let length = file.len().map_err(io_error(path, "asking for the length of a segment"))?;
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(usize::MAX).min(START_BYTES_MAX)];
    file.read_exact_at(&mut bytes, 0).map_err(io_error(path, "reading the beginning of a segment"))?;
    let (mut offset, mut crc, mut start) = (0, 0, SegmentStart::default());
    while let Ok(Some(frame)) = decode_frame(&bytes, offset, crc) {
        match frame.record {
            Decoded::Metadata(metadata) => start.metadata = Some(metadata),
            Decoded::Record(LogRecord::Purge { index, .. }) => start.purged_index = index.max(start.purged_index),
            Decoded::Record(LogRecord::Entry(_) | LogRecord::Truncate { .. }) => break,
            _ => {}
        }
        (offset, crc) = (frame.next, frame.crc);
    }
    Ok(start)
}

/// Returns the segments after the last gap in the sequence numbers.
fn connected_suffix<'a>(dir: &Path, segments: &'a [SegmentName]) -> Result<&'a [SegmentName], WalError> {
    let mut begin = 0;
    for (number, pair) in segments.windows(2).enumerate() {
        if pair[0].sequence == pair[1].sequence {
            return Err(damaged(dir, pair[1], 0, "another segment has the same sequence number".into()));
        }
        if pair[0].sequence + 1 != pair[1].sequence {
            begin = number + 1;
        }
    }
    Ok(&segments[begin..])
}

struct Reader {
    first: SegmentName,
    wanted: Wanted,
    header: SegmentHeader,
    entries: VecDeque<LogEntry>,
    /// Plain size of the payloads of `entries`.
    bytes: usize,
    extents: Extents,
    /// Rolling checksum of all records read so far.
    crc: u32,
}

impl Reader {
    fn new(first: SegmentName, wanted: Wanted) -> Self {
        let bounds = LogBounds { last: first.last_before(), purged: None };
        let header = SegmentHeader { bounds, ..SegmentHeader::default() };
        Reader {
            first,
            wanted,
            bytes: 0,
            header,
            entries: VecDeque::new(),
            extents: Extents::new(wanted.saved_bytes),
            crc: 0,
        }
    }

    fn read_segment(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        name: SegmentName,
        is_last: bool,
    ) -> Result<LastSegment, WalError> {
        let path = name.path(dir);
        let mut window = Window::open(disk, &path, name.sequence)?;
        let layout = window.layout;
        let damaged = |offset: usize, what| damaged(dir, name, layout.file_offset(offset as u64), what);
        let (mut offset, mut records) = (0, 0);
        let torn = loop {
            let fault = match decode_frame(&window.bytes, offset, self.crc) {
                Ok(Some(Frame { record, crc, next })) => {
                    if let Decoded::Record(record) = &record {
                        let (begin, end) = (offset as u64, next as u64);
                        self.extents.add(record, RecordPosition { segment: name, layout, begin, end, crc: self.crc });
                    }
                    self.apply(name, records, record, crc).map_err(|what| damaged(offset, what))?;
                    (offset, self.crc, records) = (next, crc, records + 1);
                    continue;
                }
                // The record may continue in the next part.
                _ if !window.is_at_end() => {
                    window.advance(offset)?;
                    continue;
                }
                Ok(None) if window.is_unused_from(offset) => break false,
                Ok(None) => Fault("unexpected data after the last record"),
                Err(fault) => fault,
            };
            if is_last && records >= HEADER_RECORDS_MIN && is_torn(&window.bytes, offset, &window.sectors) {
                break true;
            }
            return Err(damaged(offset, fault.0.into()));
        };
        if records < HEADER_RECORDS_MIN {
            return Err(damaged(offset, "the beginning of the segment is missing".into()));
        }
        Ok(LastSegment { name, layout, file_bytes: window.file_bytes, bytes: window.bytes, valid_bytes: offset, torn })
    }

    /// Applies record `number` of a segment, counted from 0. `crc` is the checksum after it.
    fn apply(&mut self, segment: SegmentName, number: usize, record: Decoded, crc: u32) -> Result<(), String> {
        let is_first = segment == self.first;
        match (number, record) {
            (0, Decoded::Checksum) if !is_first && self.crc != crc => {
                Err("the segment does not continue the one before".into())
            }
            (0, Decoded::Checksum) if self.header.bounds.last != segment.last_before() => {
                Err(format!("the segment before ends with entry {}", self.header.bounds.last))
            }
            (0, Decoded::Checksum) => Ok(()),
            (1, Decoded::Metadata(metadata)) if !is_first && self.header.metadata != metadata => {
                Err("the segment belongs to another log".into())
            }
            (1, Decoded::Metadata(metadata)) => {
                self.header.metadata = metadata;
                Ok(())
            }
            (HEADER_RECORDS_MIN, Decoded::Stamps(_)) => Ok(()),
            (HEADER_RECORDS_MIN.., Decoded::Record(record)) => self.apply_record(record),
            _ => Err("unexpected record type".into()),
        }
    }

    fn apply_record(&mut self, record: LogRecord) -> Result<(), String> {
        self.header.update(&record)?;
        let removed_from = match &record {
            LogRecord::Entry(entry) => entry.index,
            LogRecord::Truncate { last_index } => last_index.saturating_add(1),
            LogRecord::HardState(_) | LogRecord::Purge { .. } => u64::MAX,
        };
        while self.entries.back().is_some_and(|entry| entry.index >= removed_from) {
            self.bytes -= self.entries.pop_back().map_or(0, |entry| self.wanted.plain_bytes(&entry));
        }
        let purged_index = self.header.bounds.purged_index();
        if let LogRecord::Entry(entry) = record
            && entry.index >= self.wanted.from_index
            && entry.index > purged_index
        {
            self.bytes += self.wanted.plain_bytes(&entry);
            self.entries.push_back(entry);
        }
        while let Some(oldest) = self.entries.front() {
            // The newest entry shows where the log ends.
            let is_spare = oldest.index < self.wanted.needed_index && self.entries.len() > 1;
            if oldest.index > purged_index && !(is_spare && self.bytes > self.wanted.bytes_max) {
                break;
            }
            self.bytes -= self.wanted.plain_bytes(oldest);
            self.entries.pop_front();
        }
        Ok(())
    }

    /// Returns an error if missing segments contained entries that are needed. The log is complete if any of the
    /// segments in `read` starts at or before the first needed entry. Checking only the first segment is not enough:
    /// entries that replace earlier ones can make a segment start at a lower index than the segment before it.
    fn check_complete(&self, dir: &Path, read: &[SegmentName], has_gap: bool) -> Result<(), WalError> {
        let requested = if has_gap { 0 } else { self.wanted.from_index - 1 };
        let not_needed = requested.max(self.header.bounds.purged_index());
        if read.iter().any(|name| name.last_before() <= not_needed) {
            return Ok(());
        }
        let what = format!("the previous segment is missing: entries after {not_needed} are lost");
        Err(damaged(dir, read[0], 0, what))
    }
}

/// Number of records that every segment starts with: checksum and metadata.
const HEADER_RECORDS_MIN: usize = 2;
/// Maximum number of bytes that are read to find the initial records of a segment.
const START_BYTES_MAX: usize = 4096;

fn damaged(dir: &Path, name: SegmentName, offset: u64, what: String) -> WalError {
    WalError::Damaged { path: name.path(dir), offset, what }
}
