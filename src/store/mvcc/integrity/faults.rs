//! Records the damage and the differences that were found in the data of this member.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use prometheus::IntGauge;
use tokio::sync::Notify;

use crate::{base::sync::Mutex, store::mvcc::MvccError};

/// Damage in the data file or in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Damage {
    /// The first finding.
    pub(crate) what: String,
    /// True if the finding concerns the log.
    pub(crate) is_in_log: bool,
    /// The keys whose current values cannot be read; `None` until they were searched.
    pub(crate) keys: Option<DamagedKeys>,
}

/// Keys whose current values cannot be read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DamagedKeys {
    /// The first keys, in ascending order.
    pub(crate) first: Vec<Bytes>,
    pub(crate) total: u64,
    pub(crate) extent: DamageExtent,
}

/// Extent of the damage, according to a verification of the whole data file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DamageExtent {
    /// Nothing. The damage is in the log, or on the disk behind the cache.
    #[default]
    Copies,
    /// Wrong values, which do not prevent a start.
    Values,
    /// Damage after which the file does not open.
    Structure,
}

/// A check that reads the files.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FileCheck {
    LogEnd,
    Scrub,
}

#[derive(Debug, Default)]
struct Found {
    damage: Option<Damage>,
    /// Description of a difference from other members.
    difference: Option<String>,
    /// Description of an open file whose name no longer leads to it.
    missing: Option<String>,
    /// The current error of each [`FileCheck`].
    read_errors: [Option<String>; 2],
    do_read_errors_last: bool,
}

/// The known faults, and the errors that may still pass. Thread-safe.
#[derive(Debug)]
pub(crate) struct Faults {
    found: Mutex<Found>,
    // Cached because every request checks them.
    is_any: AtomicBool,
    is_missing: AtomicBool,
    gauge: IntGauge,
    /// True if the start has compared all records with their checksums.
    pub(crate) is_verified_at_start: bool,
    /// Wakes one task when damage is found.
    pub(crate) new_damage: Notify,
}

impl Faults {
    pub(in crate::store::mvcc) fn new(gauge: IntGauge, is_verified_at_start: bool) -> Faults {
        Faults {
            found: Mutex::default(),
            is_any: false.into(),
            is_missing: false.into(),
            gauge,
            is_verified_at_start,
            new_damage: Notify::new(),
        }
    }

    /// Returns true if data is damaged or differs.
    pub(crate) fn is_any(&self) -> bool {
        self.is_any.load(Ordering::Acquire)
    }

    pub(crate) fn damage(&self) -> Option<Damage> {
        self.found.lock().damage.clone()
    }

    pub(crate) fn difference(&self) -> Option<String> {
        self.found.lock().difference.clone()
    }

    /// Records damage, unless some is already known. Damage in the data file replaces damage in the log.
    pub(crate) fn report(&self, what: String, is_in_log: bool) {
        self.change(|Found { damage, .. }| {
            if damage.as_ref().is_none_or(|known| known.is_in_log && !is_in_log) {
                tracing::error!(what, "found damage");
                *damage = Some(Damage { what, is_in_log, keys: None });
            }
        });
        self.new_damage.notify_one();
    }

    /// Records an error if it reports damage in the data file, and returns it.
    pub(in crate::store::mvcc) fn note(&self, error: MvccError) -> MvccError {
        if error.is_damage() {
            self.report(error.to_string(), false);
        }
        error
    }

    pub(crate) fn set_damaged_keys(&self, keys: DamagedKeys) {
        self.change(|Found { damage, .. }| damage.iter_mut().for_each(|damage| damage.keys = Some(keys.clone())));
    }

    /// Forgets the damage, after a verification of all files has found none.
    pub(crate) fn clear_damage(&self) {
        self.change(|Found { damage, .. }| *damage = None);
    }

    pub(crate) fn set_difference(&self, what: Option<String>) {
        self.change(|found| found.difference = what);
    }

    pub(crate) fn is_missing(&self) -> bool {
        self.is_missing.load(Ordering::Acquire)
    }

    pub(crate) fn set_missing(&self, what: Option<String>) {
        self.change(|found| found.missing = what);
    }

    pub(crate) fn set_read_error(&self, check: FileCheck, error: Option<String>) {
        self.change(|found| found.read_errors[check as usize] = error);
    }

    /// Returns a description while a file is missing or unreadable.
    pub(crate) fn error(&self) -> Option<String> {
        let found = self.found.lock();
        found.missing.iter().chain(found.read_errors.iter().flatten()).next().cloned()
    }

    pub(crate) fn set_lasting(&self, is_lasting: bool) {
        self.change(|found| found.do_read_errors_last = is_lasting);
    }

    /// Returns a description if a file has been unreadable for long enough to count as damaged.
    pub(crate) fn lasting_error(&self) -> Option<String> {
        self.error().filter(|_| self.found.lock().do_read_errors_last)
    }

    fn change(&self, change: impl FnOnce(&mut Found)) {
        let mut found = self.found.lock();
        change(&mut found);
        let is_any = found.damage.is_some() || found.difference.is_some();
        self.is_any.store(is_any, Ordering::Release);
        self.is_missing.store(found.missing.is_some(), Ordering::Release);
        self.gauge.set((is_any || found.do_read_errors_last).into());
    }
}
