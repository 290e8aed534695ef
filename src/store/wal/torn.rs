//! Distinguishes torn records from damaged ones.
//!
//! An invalid record at the end of the last segment may be a write that a crash interrupted. Such a record was never
//! acknowledged and may be removed. Any other invalid record is damage and must not be changed.
//!
//! After a crash, any 512-byte sector of an unsynced write may still contain the zeros from before. If the kernel
//! itself cut the write short, everything from some byte on is zero or missing. So a record is torn if the nonzero
//! bytes of the file end within it, or if one of its sectors is all zero. The existing part must also match the
//! record's length. If the length field itself is zero although data follows it, the record is torn only if the rest of
//! the field's sector is also zero. The same rules hold in a reused file, because its old sectors read as zeros.

use std::collections::BTreeSet;

use super::codec::{FRAME_HEADER_BYTES, could_begin_envelope, frame_length};

/// The sectors of a segment.
#[derive(Debug)]
pub(super) struct Sectors {
    /// Bytes of records in each sector.
    pub(super) bytes: usize,
    /// Offsets of the sectors that hold only zeros, although their stamp shows that they were written.
    pub(super) blank: BTreeSet<usize>,
}

const ZEROS: [u8; 4096] = [0; 4096];

/// Returns the length of the file without trailing zeros.
pub(super) fn used_bytes(bytes: &[u8]) -> usize {
    let mut end = bytes.len();
    // A fresh segment is almost all zeros. Comparing whole blocks is fast, even in debug builds.
    while end >= ZEROS.len() && bytes[end - ZEROS.len()..end] == ZEROS {
        end -= ZEROS.len();
    }
    bytes[..end].iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// Returns `true` if the invalid record at `offset` is torn, and `false` if it is damaged. `bytes` is the whole
/// segment.
pub(super) fn is_torn(bytes: &[u8], offset: usize, sectors: &Sectors) -> bool {
    let next_sector = (offset / sectors.bytes + 1) * sectors.bytes;
    let used = used_bytes(bytes);
    let body = offset + FRAME_HEADER_BYTES;
    if used <= body {
        return true;
    }
    // The header is always complete here, because `used > body`.
    let Some(header) = bytes[offset..].first_chunk::<FRAME_HEADER_BYTES>() else { return true };
    if *header == [0; FRAME_HEADER_BYTES] {
        return is_zero(bytes, offset, next_sector);
    }
    let Ok((length, padding)) = frame_length(*header) else { return false };
    let Some(end) = body.checked_add(length) else { return false };
    let readable_end = end.min(used);
    let is_missing = |start: &usize| is_zero(bytes, *start, start + sectors.bytes) && !sectors.blank.contains(start);
    let first_zero_sector = (next_sector..readable_end).step_by(sectors.bytes).find(is_missing);
    let ends_in_file = used >= end && bytes.len() - end >= padding;
    if ends_in_file && first_zero_sector.is_none() {
        return false;
    }
    let available_end = first_zero_sector.unwrap_or(readable_end).max(body);
    could_begin_envelope(&bytes[body..available_end], length)
}

fn is_zero(bytes: &[u8], start: usize, end: usize) -> bool {
    bytes[start..end.min(bytes.len())].iter().all(|byte| *byte == 0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use bytes::Bytes;

    use super::{
        super::{
            codec::{Encoder, decode_frame},
            layout::SECTOR_BYTES,
            record::{LogEntry, LogRecord},
        },
        *,
    };

    const FILE_BYTES: usize = 8192;
    const PLAIN: Sectors = Sectors { bytes: SECTOR_BYTES, blank: BTreeSet::new() };

    /// Returns a file of zeros with one record at `offset`, and the end of that record.
    fn file_with_record(offset: usize, data_bytes: usize) -> (Vec<u8>, usize) {
        let mut bytes = vec![0; offset];
        let data = Bytes::from(vec![0xee; data_bytes]);
        Encoder::new(0).record(&mut bytes, &LogRecord::Entry(LogEntry { index: 1, term: 1, kind: 0, data }));
        let end = bytes.len();
        bytes.resize(FILE_BYTES, 0);
        (bytes, end)
    }

    fn checks(bytes: &[u8], offset: usize) -> bool {
        matches!(decode_frame(bytes, offset, 0), Ok(Some(_)))
    }

    #[test]
    fn any_set_of_missing_sectors_is_torn() {
        for offset in [0, 8, 496, 504, 512] {
            let (whole, end) = file_with_record(offset, 1800);
            let sectors: Vec<usize> = (offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES)).collect();
            for missing in 1_u32..1 << sectors.len() {
                let mut bytes = whole.clone();
                for (bit, sector) in sectors.iter().enumerate().filter(|(bit, _)| missing >> bit & 1 == 1) {
                    let _ = bit;
                    bytes[(sector * SECTOR_BYTES).max(offset)..(sector + 1) * SECTOR_BYTES].fill(0);
                }
                if used_bytes(&bytes) > offset && !checks(&bytes, offset) {
                    assert!(is_torn(&bytes, offset, &PLAIN), "offset {offset} missing {missing:b}");
                }
            }
        }
    }

    #[test]
    fn any_missing_tail_is_torn() {
        let (whole, end) = file_with_record(40, 700);
        for cut in 41..end {
            let mut zeroed = whole.clone();
            zeroed[cut..].fill(0);
            for bytes in [&zeroed[..], &whole[..cut]] {
                assert!(checks(bytes, 40) || is_torn(bytes, 40, &PLAIN) || used_bytes(bytes) <= 40, "cut at {cut}");
            }
        }
    }

    #[test]
    fn no_flipped_bit_is_torn() {
        for (offset, data_bytes) in [(40, 0), (40, 26), (40, 700), (512, 100)] {
            let (mut bytes, end) = file_with_record(offset, data_bytes);
            for bit in offset * 8..end * 8 {
                bytes[bit / 8] ^= 1 << (bit % 8);
                assert!(!checks(&bytes, offset) && !is_torn(&bytes, offset, &PLAIN), "offset {offset} bit {bit}");
                bytes[bit / 8] ^= 1 << (bit % 8);
            }
        }
    }
}
