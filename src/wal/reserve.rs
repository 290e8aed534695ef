//! Disk space reserved for the log.
//!
//! The log writes only to reserved space, so a full disk never interrupts a write. While the next segment cannot be
//! reserved, the rest of the current one is kept for commands that free space: callers must refuse commands that add
//! data.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use prometheus::IntGauge;

use super::error::WalError;

/// The reserved disk space. Shared by the log's threads and the threads that append.
#[derive(Debug)]
pub struct Reserve {
    free_bytes: AtomicU64,
    disk_full_reason: Mutex<Option<String>>,
    disk_full_gauge: IntGauge,
    is_disk_short: AtomicBool,
    /// Free space of a simulated full disk, in bytes. Replaces the real state.
    #[cfg(test)]
    pub(crate) simulated: Mutex<Option<u64>>,
}

impl Reserve {
    pub(super) fn new(disk_full_gauge: IntGauge, free_bytes: u64) -> Reserve {
        Reserve {
            free_bytes: AtomicU64::new(free_bytes),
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
        self.free_bytes.load(Ordering::Relaxed)
    }

    /// Returns true if the log must leave as much of the disk as possible to the data file.
    pub(crate) fn is_disk_short(&self) -> bool {
        self.is_disk_short.load(Ordering::Relaxed)
    }

    pub(crate) fn set_disk_short(&self, is_short: bool) {
        self.is_disk_short.store(is_short, Ordering::Relaxed);
    }

    pub(super) fn set_free_bytes(&self, bytes: u64) {
        self.free_bytes.store(bytes, Ordering::Relaxed);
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
