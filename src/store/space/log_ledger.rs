//! The ledger of the log.
//!
//! The log writes only to reserved space, and cannot refuse an entry: one that does not fit blocks all later records,
//! including the deletes and purges that would free space. One segment must therefore hold all claimed entries.

use super::{Role, rule::Level};

/// Space that only deletes and compactions may use, in bytes. Small segments have less.
const RESERVE_BYTES_MAX: u64 = 256 << 10;
/// Deletes leave this part of the reserve. Other commands leave half of that part to votes and purges.
const KEPT_DIVISOR: u64 = 4;

/// The reserved space of the log, in bytes.
#[derive(Debug, Default)]
pub(crate) struct LogLedger {
    /// Size of a full segment.
    pub(crate) segment_bytes: u64,
    /// Size of the smallest regular segment.
    pub(crate) least_bytes: u64,
    /// Free space in the current segment.
    pub(crate) free_bytes: u64,
    /// Size of the next segment, or 0 if there is none.
    pub(crate) prepared_bytes: u64,
    /// Reason why the log cannot continue after the current segment.
    pub(crate) full_reason: Option<String>,
    /// Error of the last attempt to reserve space for the claims.
    pub(crate) refusal: Option<String>,
    /// Size of the entries that the member has taken, and not yet written.
    pub(super) claimed_bytes: u64,
    /// Size of the writes that the member has sent to a followed etcd.
    pub(super) expected_bytes: u64,
}

impl LogLedger {
    fn reserve_bytes(&self) -> u64 {
        RESERVE_BYTES_MAX.min(self.least_bytes / 2)
    }

    /// Returns the space that one segment needs for all claims and the reserve.
    pub(crate) fn needed_bytes(&self) -> u64 {
        self.claimed_bytes + self.expected_bytes + self.reserve_bytes()
    }

    /// Returns the space by which the next segment must grow.
    pub(crate) fn missing_bytes(&self) -> u64 {
        let is_reserved = self.needed_bytes() <= self.free_bytes;
        if is_reserved { 0 } else { self.needed_bytes().saturating_sub(self.prepared_bytes) }
    }

    pub(super) fn level(&self, role: Role) -> Level {
        let pending_bytes = match role {
            Role::Proposer => self.claimed_bytes + self.expected_bytes,
            Role::Follower => self.claimed_bytes,
        };
        let left_bytes = self.free_bytes.max(self.prepared_bytes).saturating_sub(pending_bytes);
        let kept_bytes = self.reserve_bytes() / KEPT_DIVISOR;
        if left_bytes < kept_bytes / 2 {
            Level::Blocked
        } else if left_bytes < kept_bytes {
            Level::Exhausted
        } else if left_bytes < self.reserve_bytes() {
            Level::Reserved
        } else if self.full_reason.is_some() {
            Level::Full
        } else {
            Level::Ample
        }
    }

    /// Returns false if the claims fit only into the current segment. Otherwise, later claims can no longer count on more
    /// of it than any next segment has.
    pub(crate) fn try_leave_current(&mut self) -> bool {
        let may_leave = self.free_bytes.min(self.needed_bytes()) <= self.prepared_bytes.max(self.least_bytes);
        if may_leave {
            self.free_bytes = self.free_bytes.min(self.least_bytes);
        }
        may_leave
    }

    /// Lowers the size of the next segment as far as the claims allow, and returns it.
    pub(crate) fn release_prepared(&mut self) -> u64 {
        self.prepared_bytes = self.prepared_bytes.min(self.least_bytes.max(self.needed_bytes()));
        self.prepared_bytes
    }

    /// Lowers the free space of the current segment as far towards `bytes` as the claims allow, and returns it.
    pub(crate) fn release_current(&mut self, bytes: u64) -> u64 {
        // Without a next segment, the rest of this one must last for all deletes.
        let kept_bytes = if self.prepared_bytes == 0 { self.least_bytes } else { bytes };
        self.free_bytes = self.free_bytes.min(kept_bytes.max(self.needed_bytes()));
        self.free_bytes
    }
}
