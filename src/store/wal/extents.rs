//! Positions of the entries in the segments, so that entries can be read again while the log is open.
//!
//! An extent is a run of consecutive entries in one segment. Only its first entry has a known position. A read decodes
//! the extent from there. The plain sizes of the entries are recorded too, because they measure the work of a replay.

use std::{collections::VecDeque, ops::Range};

use super::{
    layout::Layout,
    record::{LogEntry, LogRecord},
    segment::SegmentName,
};

/// Once an extent has at least this size, in bytes, the next entry begins a new extent.
const EXTENT_BYTES: u64 = 64 * 1024;

/// Consecutive entries in one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    /// Index of the first entry.
    pub(super) first_index: u64,
    pub(super) position: RecordPosition,
}

/// Position of one or several records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordPosition {
    pub(super) segment: SegmentName,
    pub(super) layout: Layout,
    /// Offset of the first record, in bytes.
    pub(super) begin: u64,
    /// Offset after the last record, in bytes.
    pub(super) end: u64,
    /// Rolling checksum of all earlier records.
    pub(super) crc: u32,
}

impl RecordPosition {
    fn bytes(&self) -> u64 {
        self.end - self.begin
    }
}

/// A function that returns the bytes by which compression has shortened an entry.
pub(crate) type SavedBytes = fn(&LogEntry) -> usize;

/// Consecutive entries within one extent. An extent of compressed entries can have many runs.
#[derive(Clone, Copy, Debug)]
struct Run {
    first_index: u64,
    plain_bytes: u64,
}

/// The extents of the log, in order.
#[derive(Debug)]
pub(super) struct Extents {
    saved_bytes: SavedBytes,
    /// The runs that have entries which are not purged.
    runs: VecDeque<Run>,
    extents: VecDeque<Extent>,
    /// Size of all extents, in bytes.
    bytes: u64,
    /// Index after the last entry.
    next_index: u64,
    /// True if the next entry must begin a new extent, because removed entries precede it in the segment.
    is_interrupted: bool,
    /// Position of the newest record of any kind.
    newest: Option<RecordPosition>,
    /// Position of the newest record that is on the disk. Records are added before they are written.
    pub(super) durable: Option<RecordPosition>,
}

impl Extents {
    pub(super) fn new(saved_bytes: SavedBytes) -> Extents {
        let (runs, extents, bytes, next_index, is_interrupted, newest, durable) = Default::default();
        Extents { saved_bytes, runs, extents, bytes, next_index, is_interrupted, newest, durable }
    }

    /// Adds a record that was appended to the log.
    pub(super) fn add(&mut self, record: &LogRecord, position: RecordPosition) {
        self.newest = Some(position);
        match record {
            LogRecord::Entry(entry) => {
                self.add_entry(entry.index, position);
                self.add_to_run(entry.index, position.bytes() + (self.saved_bytes)(entry) as u64);
            }
            LogRecord::Truncate { last_index } => self.truncate(last_index.saturating_add(1)),
            LogRecord::Purge { index, .. } => {
                while self.runs.get(1).is_some_and(|next| next.first_index <= index.saturating_add(1)) {
                    self.runs.pop_front();
                }
            }
            LogRecord::HardState(_) => {}
        }
    }

    fn add_to_run(&mut self, index: u64, plain_bytes: u64) {
        let begins_extent = self.extents.back().is_some_and(|extent| extent.first_index == index);
        match self.runs.back_mut() {
            Some(last) if !begins_extent && last.plain_bytes < EXTENT_BYTES => last.plain_bytes += plain_bytes,
            _ => self.runs.push_back(Run { first_index: index, plain_bytes }),
        }
    }

    /// Records that all added records are on the disk.
    pub(super) fn mark_durable(&mut self) {
        self.durable = self.newest;
    }

    fn add_entry(&mut self, index: u64, position: RecordPosition) {
        if index > self.next_index {
            // The log continues after a snapshot. The earlier entries are purged.
            self.truncate(0);
        } else {
            self.truncate(index);
        }
        self.next_index = index + 1;
        match self.extents.back_mut() {
            Some(Extent { position: last, .. })
                if !self.is_interrupted && last.segment == position.segment && last.bytes() < EXTENT_BYTES =>
            {
                self.bytes += position.end - last.end;
                last.end = position.end;
            }
            _ => {
                self.bytes += position.bytes();
                self.extents.push_back(Extent { first_index: index, position });
            }
        }
        self.is_interrupted = false;
    }

    /// Removes the entries from `index` on.
    fn truncate(&mut self, index: u64) {
        if index >= self.next_index {
            return;
        }
        while self.extents.back().is_some_and(|extent| extent.first_index >= index)
            && let Some(extent) = self.extents.pop_back()
        {
            self.bytes -= extent.position.bytes();
        }
        while self.runs.pop_back_if(|run| run.first_index >= index).is_some() {}
        self.next_index = index;
        self.is_interrupted = true;
    }

    /// Removes the entries of all segments up to `last`.
    pub(super) fn remove_segments(&mut self, last: SegmentName) {
        while self.extents.front().is_some_and(|extent| extent.position.segment.sequence <= last.sequence)
            && let Some(extent) = self.extents.pop_front()
        {
            self.bytes -= extent.position.bytes();
        }
    }

    /// Returns the indexes of the entries whose positions are known.
    pub(super) fn indexes(&self) -> Range<u64> {
        self.extents.front().map_or(self.next_index, |first| first.first_index)..self.next_index
    }

    pub(super) fn first_segment(&self) -> Option<SegmentName> {
        self.extents.front().map(|first| first.position.segment)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the extent that contains an entry, and the index after the last entry of the extent. Returns `None` if
    /// the position of the entry is not known.
    pub(super) fn find(&self, index: u64) -> Option<(Extent, u64)> {
        if index >= self.next_index {
            return None;
        }
        let number = self.extents.partition_point(|extent| extent.first_index <= index).checked_sub(1)?;
        let next_index = self.extents.get(number + 1).map_or(self.next_index, |next| next.first_index);
        Some((self.extents[number], next_index))
    }

    /// Returns the index of the first entry to keep if the extents are limited to `bytes_max` bytes. Returns `None` if
    /// all extents fit.
    pub(super) fn first_within(&self, bytes_max: u64) -> Option<u64> {
        if self.bytes <= bytes_max {
            return None;
        }
        let mut bytes = 0;
        let newest = self.extents.iter().rev().take_while(|extent| {
            bytes += extent.position.bytes();
            bytes <= bytes_max
        });
        Some(newest.last().map_or(self.next_index, |extent| extent.first_index))
    }

    /// Like [`Extents::first_within`], for the plain size of the entries that are not purged.
    pub(super) fn first_within_plain(&self, bytes_max: u64) -> Option<u64> {
        let mut bytes = 0;
        let excess = self.runs.iter().rposition(|run| {
            bytes += run.plain_bytes;
            bytes > bytes_max
        })?;
        Some(self.runs.get(excess + 1).map_or(self.next_index, |run| run.first_index))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn position(sequence: u64, begin: u64, end: u64) -> RecordPosition {
        RecordPosition { segment: SegmentName { sequence, first_index: 0 }, layout: Layout::Plain, begin, end, crc: 0 }
    }

    fn add(extents: &mut Extents, index: u64, position: RecordPosition) {
        extents.add(&LogRecord::Entry(LogEntry { index, term: 1, kind: 0, data: Bytes::new() }), position);
    }

    /// Returns the first index, begin and end of the extent that contains an entry.
    fn find(extents: &Extents, index: u64) -> Option<(u64, u64, u64)> {
        extents.find(index).map(|(extent, _)| (extent.first_index, extent.position.begin, extent.position.end))
    }

    #[test]
    fn an_extent_ends_with_its_size_or_its_segment() {
        let mut extents = Extents::new(|_| 0);
        for index in 1..=4 {
            add(&mut extents, index, position(0, index * 40_000, (index + 1) * 40_000));
        }
        add(&mut extents, 5, position(1, 100, 200));
        assert_eq!(find(&extents, 2), Some((1, 40_000, 120_000)));
        assert_eq!(find(&extents, 3), Some((3, 120_000, 200_000)));
        assert_eq!(find(&extents, 5), Some((5, 100, 200)));
        assert_eq!((find(&extents, 0), find(&extents, 6)), (None, None));
        assert_eq!((extents.bytes, extents.first_within(80_100)), (160_100, Some(3)));
        assert_eq!((extents.first_within(99), extents.first_within(160_100)), (Some(6), None));

        extents.remove_segments(SegmentName { sequence: 0, first_index: 0 });
        assert_eq!((find(&extents, 4), find(&extents, 5)), (None, Some((5, 100, 200))));
        assert_eq!(extents.bytes, 100);
    }

    #[test]
    fn plain_sizes_count_each_compressed_entry_until_it_is_replaced_or_purged() {
        let mut extents = Extents::new(|_| 99_900);
        for index in 1..=10 {
            add(&mut extents, index, position(0, index * 100, index * 100 + 100));
        }
        let firsts =
            |extents: &Extents| [99_999, 300_000, 700_000, 1_000_000].map(|max| extents.first_within_plain(max));
        assert_eq!((extents.first_within(1_000), firsts(&extents)), (None, [Some(11), Some(8), Some(4), None]));
        add(&mut extents, 9, position(0, 1_100, 1_200));
        assert_eq!(firsts(&extents), [Some(10), Some(7), Some(3), None]);
        extents.add(&LogRecord::Purge { index: 2, term: 1 }, position(0, 1_200, 1_210));
        assert_eq!(firsts(&extents), [Some(10), Some(7), None, None]);
    }

    #[test]
    fn replaced_entries_are_not_found() {
        let mut extents = Extents::new(|_| 0);
        for index in 1..=5 {
            add(&mut extents, index, position(0, index * 10, index * 10 + 10));
        }
        add(&mut extents, 3, position(0, 60, 70));
        assert_eq!(extents.find(2).map(|(extent, next)| (extent.first_index, next)), Some((1, 3)));
        assert_eq!(find(&extents, 3), Some((3, 60, 70)));
        assert_eq!(find(&extents, 4), None);

        extents.add(&LogRecord::Truncate { last_index: 1 }, position(0, 70, 80));
        assert_eq!(find(&extents, 2), None);
        add(&mut extents, 2, position(0, 80, 90));
        assert_eq!(find(&extents, 2), Some((2, 80, 90)));
        // The log continues after a snapshot.
        add(&mut extents, 10, position(0, 90, 100));
        assert_eq!((find(&extents, 2), find(&extents, 10)), (None, Some((10, 90, 100))));
    }
}
