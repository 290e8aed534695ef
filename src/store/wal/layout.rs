//! Maps the records of a segment to the bytes of its file.
//!
//! A stamped segment ends each sector with a stamp of its own. When another segment reuses the file, the sectors that
//! still have the former stamp read as zeros, like those of a new file. Values never reach the place of a stamp, so they
//! cannot forge one. The stamp comes last, so that it hides the old bytes of a sector until a write has replaced them all.
//!
//! An *offset* counts only the bytes of records. A *file offset* also counts the stamps.

use std::{io, iter, ops::Range};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::codec::{Stamp, Stamps, find_stamps};
use crate::store::disk::File;

/// Size of a sector, in bytes. A disk writes a sector completely or not at all.
pub(super) const SECTOR_BYTES: usize = 512;
/// Bytes of records in a stamped sector.
const PAYLOAD_BYTES: usize = SECTOR_BYTES - size_of::<Stamp>();
/// The kernel must read a page of this size before a write to a part of it, unless the page is cached.
const PAGE_BYTES: u64 = 4096;

/// The arrangement of the records in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    Plain,
    Stamped(Stamps),
}

impl Layout {
    /// Returns the layout of a new stamped segment. `crc` is the checksum of all earlier records, and `former` the stamp
    /// of the segment whose file it reuses.
    pub(super) fn stamped(sequence: u64, crc: u32, former: Option<Stamp>) -> Layout {
        let mut own = stamp_from(xxh3_64_with_seed(&crc.to_le_bytes(), sequence));
        if Some(own) == former {
            own[0] = if own[0] == 0b011 { 0b101 } else { 0b011 };
        }
        Layout::Stamped(Stamps { sequence, own, former })
    }

    /// Reads the layout from the first sector of a file. The caller verifies the record that names it.
    pub(super) fn of_file(file: &dyn File, file_bytes: u64) -> io::Result<Layout> {
        let mut start = vec![0; file_bytes.min(PAYLOAD_BYTES as u64) as usize];
        file.read_exact_at(&mut start, 0)?;
        Ok(find_stamps(&start).map_or(Layout::Plain, Layout::Stamped))
    }

    /// Returns the stamp of a finished segment, or `None` if it has none or its first sector contradicts it.
    pub(super) fn stamp_of_file(file: &dyn File, sequence: u64) -> io::Result<Option<Stamp>> {
        let mut sector = [0; SECTOR_BYTES];
        file.read_exact_at(&mut sector, 0)?;
        let (payload, stamp) = sector.split_at(PAYLOAD_BYTES);
        let stamps = find_stamps(payload).filter(|stamps| stamps.sequence == sequence && stamps.own == stamp);
        Ok(stamps.map(|stamps| stamps.own))
    }

    pub(super) fn is_reused(self) -> bool {
        matches!(self, Layout::Stamped(Stamps { former: Some(_), .. }))
    }

    /// Returns the bytes of records that one sector holds.
    pub(super) fn sector_bytes(self) -> usize {
        if self == Layout::Plain { SECTOR_BYTES } else { PAYLOAD_BYTES }
    }

    /// Returns the file offset of the byte at `offset`.
    pub(super) fn file_offset(self, offset: u64) -> u64 {
        let sector_bytes = self.sector_bytes() as u64;
        offset / sector_bytes * SECTOR_BYTES as u64 + offset % sector_bytes
    }

    /// Returns the length of the file that records up to `end` need.
    pub(super) fn file_end(self, end: u64) -> u64 {
        self.round_up(self.file_offset(end))
    }

    /// Rounds up the length of a file, so that no sector loses its stamp.
    pub(super) fn round_up(self, file_bytes: u64) -> u64 {
        if self == Layout::Plain { file_bytes } else { file_bytes.next_multiple_of(SECTOR_BYTES as u64) }
    }

    /// Returns the bytes of records in a file of this length.
    pub(super) fn capacity(self, file_bytes: u64) -> u64 {
        let (sectors, rest) = (file_bytes / SECTOR_BYTES as u64, file_bytes % SECTOR_BYTES as u64);
        let sector_bytes = self.sector_bytes() as u64;
        sectors * sector_bytes + rest.min(sector_bytes)
    }

    /// Writes records, or a part of them, at `offset`. Nothing valid may follow them. In a reused file, zeros complete the
    /// last page as far as `reserved_end`, so that the write does not wait for a read of the old page.
    pub(super) fn write(
        self,
        file: &dyn File,
        (records, offset): (&[u8], u64),
        reserved_end: u64,
        buffer: &mut Vec<u8>,
    ) -> io::Result<()> {
        let Layout::Stamped(Stamps { own, former, .. }) = self else { return file.write_all_at(records, offset) };
        let start = self.file_offset(offset);
        let skipped = (start % SECTOR_BYTES as u64) as usize;
        let (first, rest) = records.split_at(records.len().min(PAYLOAD_BYTES - skipped));
        buffer.clear();
        for (number, payload) in iter::once(first).chain(rest.chunks(PAYLOAD_BYTES)).enumerate() {
            buffer.extend_from_slice(payload);
            buffer.resize(number * SECTOR_BYTES + PAYLOAD_BYTES - skipped, 0);
            buffer.extend_from_slice(&own);
        }
        let end = start + buffer.len() as u64;
        if former.is_some() && end < reserved_end {
            buffer.resize((end.next_multiple_of(PAGE_BYTES).min(reserved_end) - start) as usize, 0);
        }
        file.write_all_at(buffer, start)
    }

    /// Returns the file offsets to read for the records in `range`.
    pub(super) fn file_range(self, range: Range<u64>) -> Range<u64> {
        let skipped = if self == Layout::Plain { 0 } else { range.start % PAYLOAD_BYTES as u64 };
        self.file_offset(range.start - skipped)..self.file_end(range.end)
    }

    /// Converts the bytes of [`Layout::file_range`] to the records in `range`. The last sector may be incomplete. Calls
    /// `on_blank` with the offset of each sector that was written, but holds only zeros.
    pub(super) fn decode(self, bytes: &mut Vec<u8>, range: Range<u64>, mut on_blank: impl FnMut(u64)) {
        let Layout::Stamped(stamps) = self else { return };
        let skipped = (range.start % PAYLOAD_BYTES as u64) as usize;
        let sectors = bytes.len().div_ceil(SECTOR_BYTES);
        bytes.resize(sectors * SECTOR_BYTES, 0);
        for number in 0..sectors {
            let (from, to) = (number * SECTOR_BYTES, number * PAYLOAD_BYTES);
            let (payload, stamp) = bytes[from..from + SECTOR_BYTES].split_at_mut(PAYLOAD_BYTES);
            match judge(stamp, stamps) {
                Sector::Written if *payload == [0; PAYLOAD_BYTES] => on_blank(range.start + to as u64 - skipped as u64),
                Sector::Written | Sector::Unfinished => {}
                Sector::Old => payload.fill(0),
                Sector::Damaged => spoil(payload),
            }
            bytes.copy_within(from..from + PAYLOAD_BYTES, to);
        }
        bytes.truncate(skipped + (range.end - range.start) as usize);
        bytes.drain(..skipped);
    }

    /// Returns the records in `range`. `read` fills a buffer from a file offset.
    pub(super) fn read(
        self,
        range: Range<u64>,
        read: impl FnOnce(&mut [u8], u64) -> io::Result<()>,
    ) -> io::Result<Vec<u8>> {
        let Range { start, end } = self.file_range(range.clone());
        let mut bytes = vec![0; (end - start) as usize];
        read(&mut bytes, start)?;
        self.decode(&mut bytes, range, drop);
        Ok(bytes)
    }
}

/// The state of a sector, according to its stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sector {
    Written,
    /// The sector belongs to the former segment.
    Old,
    /// The sector has zeros, or a write has ended before the end of the stamp. No old byte is left before the stamp.
    Unfinished,
    Damaged,
}

fn judge(stamp: &[u8], Stamps { own, former, .. }: Stamps) -> Sector {
    let is_explained = |(at, byte): (usize, &u8)| [0, own[at], former.unwrap_or_default()[at]].contains(byte);
    if stamp == own {
        Sector::Written
    } else if former.is_some_and(|former| stamp == former) {
        Sector::Old
    } else if stamp.iter().enumerate().all(is_explained) {
        Sector::Unfinished
    } else {
        Sector::Damaged
    }
}

/// Changes each byte to one that is not zero, so that the records of the sector are neither valid nor torn.
fn spoil(payload: &mut [u8]) {
    for byte in payload {
        *byte = if *byte == 0xff { 0xfe } else { 0xff };
    }
}

/// Returns a stamp whose bytes are not zero and have even parity. No flipped bit then yields a byte of any stamp, or zero.
fn stamp_from(hash: u64) -> Stamp {
    hash.to_le_bytes().map(|byte| {
        let low = (byte & 0x7f).max(1);
        if low.count_ones() % 2 == 0 { low } else { low | 0x80 }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_bit_damages_any_stamp_and_an_interrupted_write_none() {
        for sequence in 0..1_000 {
            let former = stamp_from(sequence * sequence);
            let Layout::Stamped(stamps) = Layout::stamped(sequence, 7, Some(former)) else { panic!("a plain layout") };
            for (mut stamp, bit) in [stamps.own, former].into_iter().flat_map(|stamp| iter::repeat(stamp).zip(0..64)) {
                stamp[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(judge(&stamp, stamps), Sector::Damaged);
            }
            for (new, old) in [(stamps.own, former), (stamps.own, [0; 8]), ([0; 8], former)] {
                for cut in 0..=8 {
                    assert_ne!(judge(&[&new[..cut], &old[cut..]].concat(), stamps), Sector::Damaged);
                }
            }
        }
    }

    #[test]
    fn a_stamp_differs_from_the_former_one() {
        let Layout::Stamped(Stamps { own, .. }) = Layout::stamped(1, 2, None) else { panic!("a plain layout") };
        let Layout::Stamped(stamps) = Layout::stamped(1, 2, Some(own)) else { panic!("a plain layout") };
        assert_eq!((judge(&own, stamps), judge(&stamps.own, stamps)), (Sector::Old, Sector::Written));
    }
}
