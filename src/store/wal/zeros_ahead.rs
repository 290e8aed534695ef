//! Fills the current segment with zeros where the allocator has not.
//!
//! A segment that follows large writes has no zeros. If the writes then become small, most of their syncs also write
//! metadata. So a run of small writes adds zeros after its records, and the next syncs need no metadata.

use std::ops::Range;

use super::allocator::LARGE_WRITE_BYTES_MIN;
use crate::store::disk::ZEROS_BYTES_MAX;

/// Number of small writes in a row before zeros are added. Between large writes, the zeros would only cost bandwidth.
const SMALL_WRITES_MIN: u32 = 64;

/// The zeros after the records of the current segment.
#[derive(Debug)]
pub(super) struct ZerosAhead {
    /// End of the zeros. The space after it is only reserved.
    end: u64,
    /// Number of small writes since the last large one.
    small_writes: u32,
}

impl ZerosAhead {
    /// Creates the state of a segment that has zeros up to `end`.
    pub(super) fn new(end: u64) -> ZerosAhead {
        ZerosAhead { end, small_writes: 0 }
    }

    /// Records a write, and returns the range that the caller fills with zeros before its sync. It is usually empty.
    pub(super) fn after_write(&mut self, written: Range<u64>, reserved_end: u64) -> Range<u64> {
        let is_small = written.end - written.start < LARGE_WRITE_BYTES_MIN;
        self.small_writes = if is_small { self.small_writes.saturating_add(1) } else { 0 };
        if self.small_writes < SMALL_WRITES_MIN || written.end <= self.end {
            return written.end..written.end;
        }
        self.end = reserved_end.min(written.end + ZEROS_BYTES_MAX as u64);
        written.end..self.end
    }
}
