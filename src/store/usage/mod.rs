//! Usage of the store by prefix: sizes, write activity, and quotas.
//!
//! This module holds the rules and their state. `mvcc` sums the sizes, `apply` enforces the limits on keys and bytes,
//! and `service` those on rates.

mod activity;
mod baseline;
mod prefix_map;
mod quota;
mod quotas;
mod rate;
mod rate_clock;
mod scope;
#[cfg(test)]
mod tests;

use std::ops::AddAssign;

use serde::Serialize;

pub(crate) use self::{
    activity::{Activity, WriteCounts, Writer},
    baseline::Baseline,
    quota::{PREFIX_BYTES_MAX, QUOTA_KEY_PREFIX, Quota},
    quotas::{Effect, Quotas, Violation},
    rate::RateReservation,
    scope::{Scope, name_text},
};

/// Sizes of some keys. Bytes count names and values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Usage {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// Replaced and deleted versions that are still stored.
    pub(crate) history_bytes: u64,
}

impl Usage {
    pub(crate) fn stored_bytes(self) -> u64 {
        self.bytes + self.history_bytes
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Usage) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.history_bytes += other.history_bytes;
    }
}
