//! Disk space reserved for the log.
//!
//! The log writes only to reserved space, so a full disk never interrupts a write. While the next segment cannot be
//! reserved, the rest of the current one is kept for commands that free space: callers must refuse commands that add
//! data.
//!
//! Such commands may already be on their way when the disk fills up. Callers therefore register each entry as pending,
//! and append it only if one segment has space for all pending entries and for a margin.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;
use prometheus::IntGauge;

use super::error::WalError;

/// Space that commands which add data must leave for deletes and compactions, in bytes. Small segments have less.
const MARGIN_BYTES_MAX: u64 = 256 * 1024;
/// Only votes and purges may use the last `1 / KEPT_DIVISOR` of the margin.
const KEPT_DIVISOR: u64 = 4;
/// Upper bound for the space that an entry needs besides its payload, in bytes.
const ENTRY_OVERHEAD_BYTES: u64 = 256;

/// The reserved disk space. Shared by the log's threads and the threads that append.
#[derive(Debug)]
pub struct Reserve {
    sizes: Mutex<Sizes>,
    margin_bytes: u64,
    /// Error of the last attempt to reserve space for the pending entries.
    shortage: Mutex<Option<String>>,
    disk_full_reason: Mutex<Option<String>>,
    disk_full_gauge: IntGauge,
    is_disk_short: AtomicBool,
    /// Free space of a simulated full disk, in bytes. Replaces the real state.
    #[cfg(test)]
    pub(crate) simulated: Mutex<Option<u64>>,
}

/// Sizes that must be read together, in bytes.
#[derive(Debug)]
struct Sizes {
    /// Free space in the current segment.
    free: u64,
    /// Size of the next segment, or 0 if there is none.
    prepared: u64,
    /// Size of the pending entries.
    pending: u64,
}

/// A guard that counts an entry as pending. Keep it until the entry is written or refused.
#[derive(Debug)]
pub(crate) struct PendingEntry {
    reserve: Arc<Reserve>,
    bytes: u64,
}

impl Drop for PendingEntry {
    fn drop(&mut self) {
        self.reserve.sizes.lock().pending -= self.bytes;
    }
}

impl Reserve {
    /// Creates the reserve of a log whose smallest segments have `least_bytes`.
    pub(super) fn new(disk_full_gauge: IntGauge, free_bytes: u64, least_bytes: u64) -> Reserve {
        Reserve {
            sizes: Mutex::new(Sizes { free: free_bytes, prepared: 0, pending: 0 }),
            margin_bytes: MARGIN_BYTES_MAX.min(least_bytes / 2),
            shortage: Mutex::default(),
            disk_full_reason: Mutex::default(),
            disk_full_gauge,
            is_disk_short: AtomicBool::new(false),
            #[cfg(test)]
            simulated: Mutex::default(),
        }
    }

    /// Returns the error from reserving the next segment if the disk is full, else `None`.
    pub fn disk_full_reason(&self) -> Option<String> {
        #[cfg(test)]
        if self.simulated.lock().is_some() {
            return Some("simulated".into());
        }
        self.disk_full_reason.lock().clone()
    }

    /// Returns the free space in the current segment, in bytes.
    pub fn free_bytes(&self) -> u64 {
        #[cfg(test)]
        if let Some(bytes) = *self.simulated.lock() {
            return bytes;
        }
        self.sizes.lock().free
    }

    /// Returns the space that all commands must leave free on a full disk, in bytes. Votes and purges need it.
    pub(crate) fn kept_bytes(&self) -> u64 {
        #[cfg(test)]
        if self.simulated.lock().is_some() {
            return MARGIN_BYTES_MAX / KEPT_DIVISOR;
        }
        self.margin_bytes / KEPT_DIVISOR
    }

    /// Registers an entry that the caller is about to append.
    pub(crate) fn add_pending(self: &Arc<Self>, payload_bytes: u64) -> PendingEntry {
        let bytes = payload_bytes + ENTRY_OVERHEAD_BYTES;
        self.sizes.lock().pending += bytes;
        PendingEntry { reserve: Arc::clone(self), bytes }
    }

    /// Returns the size that the next segment needs for the pending entries and the margin, or `None` if they fit
    /// already. An append without records makes the log reserve this size.
    pub(crate) fn needed_segment_bytes(&self) -> Option<u64> {
        let Sizes { free, prepared, pending } = *self.sizes.lock();
        let needed = pending + self.margin_bytes;
        (pending > 0 && needed > free.max(prepared)).then_some(needed)
    }

    /// Returns true if the pending entries fit when they use the margin, as deletes may.
    pub(crate) fn fits_into_margin(&self) -> bool {
        let Sizes { free, prepared, pending } = *self.sizes.lock();
        pending + self.kept_bytes() <= free.max(prepared)
    }

    /// Returns the reason if the last append without records found no space for the pending entries.
    pub(crate) fn shortage(&self) -> Option<String> {
        self.shortage.lock().clone()
    }

    pub(super) fn set_shortage(&self, reason: Option<String>) {
        *self.shortage.lock() = reason;
    }

    pub(super) fn prepared_bytes(&self) -> u64 {
        self.sizes.lock().prepared
    }

    pub(super) fn set_prepared_bytes(&self, bytes: u64) {
        self.sizes.lock().prepared = bytes;
    }

    /// Lowers the size of the next segment as far towards `least_bytes` as the pending entries allow, and returns it.
    pub(super) fn shrink_prepared(&self, least_bytes: u64) -> u64 {
        let mut sizes = self.sizes.lock();
        let needed = least_bytes.max(sizes.pending + self.margin_bytes);
        sizes.prepared = sizes.prepared.min(needed);
        sizes.prepared
    }

    /// Records that the next segment becomes the current one.
    pub(super) fn take_prepared(&self) {
        let mut sizes = self.sizes.lock();
        sizes.free = std::mem::take(&mut sizes.prepared);
    }

    /// Returns true if the log must leave as much of the disk as possible to the data file.
    pub(crate) fn is_disk_short(&self) -> bool {
        self.is_disk_short.load(Ordering::Relaxed)
    }

    pub(crate) fn set_disk_short(&self, is_short: bool) {
        self.is_disk_short.store(is_short, Ordering::Relaxed);
    }

    pub(super) fn set_free_bytes(&self, bytes: u64) {
        self.sizes.lock().free = bytes;
    }

    pub(super) fn set_disk_full(&self, error: &WalError) {
        if self.disk_full_reason.lock().replace(error.to_string()).is_none() {
            tracing::error!(%error, "disk full: cannot extend the WAL, refusing writes until space is available");
        }
        self.disk_full_gauge.set(1);
    }

    pub(super) fn clear_disk_full(&self) {
        if self.disk_full_reason.lock().take().is_some() {
            self.disk_full_gauge.set(0);
            tracing::info!("disk space for the WAL is available again");
        }
    }
}
