//! Reads of keys and of their history, at one revision.

pub(super) mod change_history;
pub(super) mod cold_reads;
pub(super) mod open_reads;
pub(super) mod patterns;
pub(super) mod query;
pub(super) mod range_cursor;
pub(super) mod read_view;
pub(super) mod recent_changes;
pub(super) mod selection;
pub(super) mod since;
pub(super) mod sorted_range;
pub(super) mod usage;
pub(super) mod usage_view;
pub(super) mod values;
