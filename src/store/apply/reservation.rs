//! Counters of reserved bytes.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// Number of reserved bytes. Clones share the counter.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReservedBytes(Arc<AtomicU64>);

/// Reserved bytes. Dropping this releases them.
#[derive(Debug)]
pub(crate) struct Reservation {
    counter: ReservedBytes,
    bytes: u64,
}

impl ReservedBytes {
    /// Returns the total of all reservations.
    pub(crate) fn total(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Reserves bytes. Returns the reservation and the new total of all reservations.
    pub(crate) fn reserve(&self, bytes: u64) -> (Reservation, u64) {
        let before = self.0.fetch_add(bytes, Ordering::Relaxed);
        (Reservation { counter: self.clone(), bytes }, before.saturating_add(bytes))
    }
}

impl Reservation {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.counter.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
