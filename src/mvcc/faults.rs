//! Records the damage and the differences that were found in the data of this member.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus::IntGauge;
use tokio::sync::Notify;

use super::MvccError;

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

/// The known faults. Thread-safe.
#[derive(Debug)]
pub(crate) struct Faults {
    /// The damage, and the description of a difference from other members.
    found: Mutex<(Option<Damage>, Option<String>)>,
    /// Cached because every request checks it.
    is_any: AtomicBool,
    gauge: IntGauge,
    /// Wakes one task when damage is found.
    pub(crate) new_damage: Notify,
}

impl Faults {
    pub(super) fn new(gauge: IntGauge) -> Faults {
        Faults { found: Mutex::default(), is_any: AtomicBool::new(false), gauge, new_damage: Notify::new() }
    }

    pub(crate) fn is_any(&self) -> bool {
        self.is_any.load(Ordering::Acquire)
    }

    pub(crate) fn damage(&self) -> Option<Damage> {
        self.found.lock().0.clone()
    }

    pub(crate) fn difference(&self) -> Option<String> {
        self.found.lock().1.clone()
    }

    /// Records damage, unless some is already known. Damage in the data file replaces damage in the log.
    pub(crate) fn report(&self, what: String, is_in_log: bool) {
        self.change(|(damage, _)| {
            if damage.as_ref().is_none_or(|known| known.is_in_log && !is_in_log) {
                tracing::error!(what, "found damage");
                *damage = Some(Damage { what, is_in_log, keys: None });
            }
        });
        self.new_damage.notify_one();
    }

    /// Records an error if it reports damage in the data file, and returns it.
    pub(super) fn note(&self, error: MvccError) -> MvccError {
        if error.is_damage() {
            self.report(error.to_string(), false);
        }
        error
    }

    pub(crate) fn set_damaged_keys(&self, keys: DamagedKeys) {
        self.change(|(damage, _)| damage.iter_mut().for_each(|damage| damage.keys = Some(keys.clone())));
    }

    /// Forgets the damage, after a verification of all files has found none.
    pub(crate) fn clear_damage(&self) {
        self.change(|(damage, _)| *damage = None);
    }

    pub(crate) fn set_difference(&self, what: Option<String>) {
        self.change(|(_, difference)| *difference = what);
    }

    fn change(&self, change: impl FnOnce(&mut (Option<Damage>, Option<String>))) {
        let mut found = self.found.lock();
        change(&mut found);
        let is_any = found.0.is_some() || found.1.is_some();
        self.is_any.store(is_any, Ordering::Release);
        self.gauge.set(is_any.into());
    }
}
