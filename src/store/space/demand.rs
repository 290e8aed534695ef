//! Estimates of the space that commands take in the data file.

use std::ops::Add;

use super::Work;

const PAGE_BYTES: u64 = 4096;
/// Number of size classes of leaves. A leaf of class n has at most 2^n pages, except in the last class.
pub(super) const LEAF_CLASSES: usize = 16;
/// Size of a record without its name and its value, in bytes.
const PUT_OVERHEAD_BYTES: u64 = 64;
const TOMBSTONE_OVERHEAD_BYTES: u64 = 48;
/// Records up to this size fill at least three quarters of their leaves.
const SMALL_RECORD_BYTES_MAX: u64 = 512;
/// Records up to this size share a leaf. A claim asks for runs that hold four of them, so that leaves can be dense. A
/// commit makes a longer leaf only if the file has a run for it.
const SHARING_RECORD_BYTES_MAX: u64 = 16 * PAGE_BYTES;

/// An upper bound for the pages that changes take in the data file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Effect {
    pub(super) bytes: u64,
    /// Class of the longest leaf. A leaf needs adjacent pages.
    pub(super) class: usize,
}

impl Effect {
    /// The effect of a write to a small table, which may have to copy a page of its own.
    pub(crate) const ROW: Effect = Effect { bytes: PAGE_BYTES, class: 0 };

    /// Returns the effect of a put whose name and value have `bytes`.
    pub(crate) fn of_put(bytes: u64) -> Effect {
        Effect::of_records(1, bytes.saturating_add(PUT_OVERHEAD_BYTES))
    }

    /// Returns the effect of puts whose names and values have `bytes` together, and at most `largest_bytes` each.
    pub(crate) fn of_puts(keys: u64, bytes: u64, largest_bytes: u64) -> Effect {
        let record_bytes = bytes + keys * PUT_OVERHEAD_BYTES;
        let are_small = largest_bytes + PUT_OVERHEAD_BYTES <= SMALL_RECORD_BYTES_MAX;
        let unused_bytes = if are_small { record_bytes / 3 } else { record_bytes.min(keys * PAGE_BYTES) };
        // A leaf that records share can be longer than that of a larger record.
        let shared_bytes = largest_bytes.min(SHARING_RECORD_BYTES_MAX - PUT_OVERHEAD_BYTES);
        let longest = Effect::of_put(largest_bytes).or(Effect::of_put(shared_bytes));
        Effect { bytes: record_bytes + unused_bytes, class: longest.class }
    }

    /// Returns the effect of deleting keys whose names have `name_bytes` together.
    pub(crate) fn of_tombstones(keys: u64, name_bytes: u64) -> Effect {
        match keys {
            0 => Effect::default(),
            _ => Effect::of_records(keys, name_bytes.div_ceil(keys) + TOMBSTONE_OVERHEAD_BYTES),
        }
    }

    fn of_records(count: u64, record_bytes: u64) -> Effect {
        let unused_bytes = match record_bytes {
            ..=SMALL_RECORD_BYTES_MAX => record_bytes / 3,
            _ => record_bytes.min(PAGE_BYTES),
        };
        let stored_bytes = record_bytes.saturating_add(unused_bytes);
        let leaf_bytes = if record_bytes <= SHARING_RECORD_BYTES_MAX { 4 * record_bytes } else { stored_bytes };
        let class = leaf_bytes.div_ceil(PAGE_BYTES).next_power_of_two().ilog2() as usize;
        Effect { bytes: count.saturating_mul(stored_bytes), class: class.min(LEAF_CLASSES - 1) }
    }

    /// Returns an upper bound for both effects, of which only one occurs.
    pub(crate) fn or(self, other: Effect) -> Effect {
        Effect { bytes: self.bytes.max(other.bytes), class: self.class.max(other.class) }
    }
}

impl Add for Effect {
    type Output = Effect;

    fn add(self, other: Effect) -> Effect {
        Effect { bytes: self.bytes.saturating_add(other.bytes), class: self.class.max(other.class) }
    }
}

/// Returns the size of the longest leaf of a class, in bytes.
pub(super) fn leaf_bytes_max(class: usize) -> u64 {
    if class + 1 < LEAF_CLASSES { PAGE_BYTES << class } else { u64::MAX }
}

/// The kind of work in a command or an entry, and its effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Demand {
    pub(crate) work: Work,
    pub(crate) effect: Effect,
}

impl Demand {
    pub(crate) fn adds(effect: Effect) -> Demand {
        Demand { work: Work::Adds, effect }
    }

    pub(crate) fn deletes(effect: Effect) -> Demand {
        Demand { work: Work::Deletes, effect }
    }

    /// Returns an upper bound for both demands, of which only one occurs.
    pub(crate) fn or(self, other: Demand) -> Demand {
        Demand { work: self.work.max(other.work), effect: self.effect.or(other.effect) }
    }
}

impl Add for Demand {
    type Output = Demand;

    fn add(self, other: Demand) -> Demand {
        Demand { work: self.work.max(other.work), effect: self.effect + other.effect }
    }
}

impl std::iter::Sum for Demand {
    fn sum<I: Iterator<Item = Demand>>(demands: I) -> Demand {
        demands.fold(Demand::default(), Add::add)
    }
}
