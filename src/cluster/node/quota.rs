//! Storage quota of this member.
//!
//! The quota counts the used pages of the backend file and pending writes. Pages that only an open reader still needs
//! count as free, so a compaction frees quota at once, without a defragmentation. The memory for keys has a limit of
//! its own.

use std::sync::Arc;

use crate::{
    base::{
        config::{QUOTA_DEFAULT_BYTES, Settings},
        memory::{KEY_MEMORY_PERCENT, MemoryAccount, Share, Shares, system},
        metrics::Metrics,
        sync::Mutex,
    },
    store::apply::{Reservation, ReservedBytes},
};

/// The alarm stays raised until the keys need less than this share of the maximum memory for keys, in percent.
const KEY_MEMORY_LOW_WATER_PERCENT: u64 = 90;

/// Returns the memory that the keys may need on this machine, in bytes.
pub(crate) fn key_memory_bytes_max() -> u64 {
    Shares::of(system::limit_bytes()).bytes(Share::Keys)
}

/// Limits on the size of this member, and the size of admitted requests. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Quota {
    /// The quota in bytes; `None` if there is no limit.
    pub(crate) bytes_max: Option<u64>,
    /// The member disarms its alarm if it stores less than this number of bytes; `None` if it never disarms the alarm.
    low_water_bytes: Option<u64>,
    memory: Arc<MemoryAccount>,
    /// Estimated size of admitted requests that are not applied yet.
    pub(super) in_flight: ReservedBytes,
    causes: Arc<Mutex<Causes>>,
}

/// The limits whose low-water marks keep this member's alarm raised. Neither does if only the size of the process has
/// lowered the share of the keys: nothing must be deleted then.
#[derive(Clone, Copy, Debug)]
struct Causes {
    is_quota: bool,
    is_keys: bool,
}

/// Required change of the NOSPACE alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AlarmChange {
    Raise,
    Disarm,
    None,
}

impl Quota {
    pub(crate) fn new(config: &Settings, memory: &Arc<MemoryAccount>, metrics: &Metrics) -> Quota {
        let configured = if config.quota_backend_bytes == 0 { QUOTA_DEFAULT_BYTES } else { config.quota_backend_bytes };
        metrics.quota_backend_bytes.set(configured.max(0));
        let bytes_max = u64::try_from(configured).ok();
        // Without a quota, every size is below the low-water mark, so that an alarm from an earlier run is disarmed.
        let low_water = |percent: u8| bytes_max.map_or(u64::MAX, |bytes| bytes / 100 * u64::from(percent));
        Quota {
            bytes_max,
            low_water_bytes: config.nospace_low_water_percent.map(low_water),
            memory: Arc::clone(memory),
            in_flight: ReservedBytes::default(),
            // The causes of an alarm from an earlier run are unknown. Keys that exceed their share still keep it raised.
            causes: Arc::new(Mutex::new(Causes { is_quota: true, is_keys: false })),
        }
    }

    /// Returns the maximum memory for keys, in bytes. A member must be able to load all accepted keys when it starts.
    pub(crate) fn key_memory_bytes_max(&self) -> u64 {
        self.memory.stored_max()
    }

    /// Returns the memory that keys may reach while a compaction lags behind that of another member, in bytes.
    pub(super) fn tolerated_key_memory_bytes(&self) -> u64 {
        let (shares, bytes_max) = (self.memory.shares(), self.key_memory_bytes_max());
        // A process that has outgrown its account has no memory to spare.
        if bytes_max < shares.bytes(Share::Keys) { bytes_max } else { shares.tolerated_keys() }
    }

    /// Returns true if the admitted requests could take the keys far beyond their memory before the alarm is raised.
    pub(super) fn is_key_memory_overbooked(&self, key_memory_bytes: u64) -> bool {
        let (shares, in_flight) = (self.memory.shares(), self.in_flight.total());
        in_flight > shares.keys_in_flight()
            && key_memory_bytes + in_flight > self.key_memory_bytes_max() + shares.keys_in_flight()
    }

    /// Gives the keys a few bytes of memory.
    #[cfg(test)]
    pub(crate) fn set_key_memory_bytes_max(&mut self, bytes: u64) {
        self.memory = MemoryAccount::new(3 * bytes);
    }

    /// Admits a request if it fits into the quota together with stored data and requests in progress.
    pub(crate) fn admit(&self, used_bytes: u64, bytes: u64) -> Option<Reservation> {
        let (reservation, in_flight_bytes) = self.in_flight.reserve(bytes);
        let fits = self.bytes_max.is_none_or(|bytes_max| used_bytes.saturating_add(in_flight_bytes) < bytes_max);
        fits.then_some(reservation)
    }

    /// Returns the memory that one command may take to delete or copy keys, while all keys need `key_memory_bytes`.
    pub(super) fn apply_bytes_max(&self, key_memory_bytes: u64) -> u64 {
        (self.key_memory_bytes_max() / KEY_MEMORY_PERCENT * 100).saturating_sub(key_memory_bytes)
    }

    /// Records why this member raises the alarm. `wanted_bytes` is the used space with the refused write.
    pub(super) fn record_causes(&self, wanted_bytes: u64, key_memory_bytes: u64) {
        let share = self.memory.shares().bytes(Share::Keys);
        let is_quota = self.bytes_max.is_some_and(|max| wanted_bytes.saturating_add(self.in_flight.total()) >= max);
        let is_process = !is_quota && key_memory_bytes < share && self.key_memory_bytes_max() < share;
        *self.causes.lock() = Causes { is_quota: !is_process, is_keys: !is_process };
    }

    /// Decides if the NOSPACE alarm must be raised or disarmed. It is disarmed below a low-water mark, which is lower
    /// than the quota so that the alarm does not flap. `key_memory_bytes` is the memory that the keys need at the next
    /// start. `is_own` is true if this member raised the alarm, and not a client.
    pub(crate) fn alarm_change(
        &self,
        used_bytes: u64,
        key_memory_bytes: u64,
        is_raised: bool,
        is_own: bool,
    ) -> AlarmChange {
        let (causes, memory_max) = (*self.causes.lock(), self.key_memory_bytes_max());
        let has_whole_share = memory_max >= self.memory.shares().bytes(Share::Keys);
        let memory_mark = if has_whole_share && !causes.is_keys {
            memory_max
        } else {
            memory_max / 100 * KEY_MEMORY_LOW_WATER_PERCENT
        };
        let quota_mark =
            self.low_water_bytes.map(|mark| if causes.is_quota { mark } else { self.bytes_max.unwrap_or(u64::MAX) });
        let is_low = quota_mark.is_some_and(|mark| used_bytes < mark) && key_memory_bytes < memory_mark;
        // Without a low-water mark, a full quota does not raise the alarm here. As in etcd, the next write that exceeds
        // the quota raises it.
        let is_full = self.low_water_bytes.is_some() && self.bytes_max.is_some_and(|bytes_max| used_bytes >= bytes_max);
        if !is_raised && (is_full || key_memory_bytes >= memory_max) {
            AlarmChange::Raise
        } else if is_own && is_low {
            AlarmChange::Disarm
        } else {
            AlarmChange::None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(bytes_max: i64, low_water_percent: Option<u8>) -> Quota {
        let config = Settings {
            nospace_low_water_percent: low_water_percent,
            ..crate::store::apply::fixture::config(bytes_max)
        };
        Quota::new(&config, &MemoryAccount::new(u64::MAX), &Metrics::new())
    }

    #[test]
    fn admitted_requests_count_until_they_are_applied() {
        let quota = quota(1000, Some(90));
        let first = quota.admit(400, 300).expect("fits");
        assert!(quota.admit(400, 300).is_none(), "exactly the quota is too much");
        let second = quota.admit(400, 299).expect("fits exactly");
        drop(first);
        assert!(quota.admit(700, 1).is_none(), "applied data counts as used");
        drop(second);
        assert!(quota.admit(700, 299).is_some());
        assert_eq!(quota.in_flight.reserve(0).1, 0, "refused requests do not count");
    }

    #[test]
    fn raises_the_alarm_at_the_quota_and_disarms_it_below_the_low_water_mark() {
        let quota = quota(1000, Some(90));
        for (used_bytes, is_raised, expected) in [
            (999, false, AlarmChange::None),
            (1000, false, AlarmChange::Raise),
            (1000, true, AlarmChange::None),
            (900, true, AlarmChange::None),
            (899, true, AlarmChange::Disarm),
            (899, false, AlarmChange::None),
        ] {
            assert_eq!(quota.alarm_change(used_bytes, 0, is_raised, is_raised), expected, "{used_bytes} {is_raised}");
        }
        assert_eq!(quota.alarm_change(0, 0, true, false), AlarmChange::None, "raised by a client");
    }

    #[test]
    fn raises_the_alarm_if_the_keys_need_too_much_memory() {
        let mut quota = quota(-1, Some(90));
        quota.set_key_memory_bytes_max(1000);
        quota.record_causes(0, 1000);
        for (key_memory_bytes, is_raised, expected) in [
            (999, false, AlarmChange::None),
            (1000, false, AlarmChange::Raise),
            (900, true, AlarmChange::None),
            (899, true, AlarmChange::Disarm),
        ] {
            assert_eq!(quota.alarm_change(0, key_memory_bytes, is_raised, is_raised), expected, "{key_memory_bytes}");
        }
    }

    #[test]
    fn an_alarm_for_the_size_of_the_process_ends_with_it_above_both_low_water_marks() {
        let mut quota = quota(1000, Some(90));
        quota.memory = MemoryAccount::new(128 << 20);
        let keys = quota.key_memory_bytes_max() / 100 * 95;
        assert_eq!(quota.alarm_change(0, keys, true, true), AlarmChange::Disarm, "after a restart");
        for (wanted_bytes, expected) in [(950, AlarmChange::Disarm), (1000, AlarmChange::None)] {
            quota.memory.set_anonymous(110 << 20);
            assert_eq!(quota.alarm_change(950, keys, false, false), AlarmChange::Raise);
            quota.record_causes(wanted_bytes, keys);
            assert_eq!(quota.alarm_change(950, keys, true, true), AlarmChange::None);
            quota.memory.set_anonymous(100 << 20);
            assert_eq!(quota.alarm_change(950, keys, true, true), expected, "{wanted_bytes}");
        }
    }

    #[test]
    fn disarms_no_alarm_if_that_is_configured_and_every_alarm_without_a_quota() {
        assert_eq!(quota(1000, None).alarm_change(0, 0, true, true), AlarmChange::None);
        assert_eq!(quota(1000, None).alarm_change(1000, 0, false, false), AlarmChange::None);
        let unlimited = quota(-1, Some(90));
        assert!(unlimited.admit(u64::MAX - 1, 1).is_some());
        assert_eq!(unlimited.alarm_change(1 << 40, 0, false, false), AlarmChange::None);
        assert_eq!(unlimited.alarm_change(1 << 40, 0, true, true), AlarmChange::Disarm);
    }
}
