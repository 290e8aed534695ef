//! The part of the store that needs no gate: sizes, positions and counters, but no values.

use super::Core;
use crate::{
    base::proto::peerpb::LastChanges,
    store::{
        mvcc::{
            CompactionProgress, Faults, Jump, KeyRange, LogPosition, OpenReads, Position, RangeQuery, ReclaimStatus,
            Spans, StampReader, Store,
        },
        usage::Activity,
    },
};

#[derive(Clone, Copy)]
pub(crate) struct Figures<'a>(&'a Store);

impl Core {
    pub(crate) fn figures(&self) -> Figures<'_> {
        Figures(&self.state.store)
    }

    /// Returns the number of keys of a lease, and their total length in bytes.
    pub(crate) fn lease_keys_and_name_bytes(&self, id: i64) -> (u64, u64) {
        self.state.lessor.keys_and_name_bytes(id)
    }
}

/// Defines methods that call those of the store with the same names.
macro_rules! delegate {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        $(pub(crate) fn $name(self, $($argument: $type),*) -> $result { self.0.$name($($argument),*) })*
    };
}

impl<'a> Figures<'a> {
    delegate! {
        revision() -> i64;
        compact_revision() -> i64;
        jump_over(revision: i64) -> Option<Jump>;
        newest_jumps(jumps_max: usize) -> Vec<Jump>;
        next_change(revision: i64) -> i64;
        durable_position() -> LogPosition;
        used_bytes() -> u64;
        revision_freeing(share: f64, is_memory: bool) -> Option<i64>;
        db_size_bytes() -> u64;
        db_size_in_use_bytes() -> u64;
        unwritten_bytes() -> u64;
        journal_bytes_after(position: Position) -> Option<u64>;
        open_reads(reads_max: usize) -> OpenReads;
        compaction() -> Option<CompactionProgress>;
        reclaim() -> Option<ReclaimStatus>;
        scanned_keys_max(query: &RangeQuery) -> u64;
        known_and_live_keys(range: &KeyRange) -> (u64, u64);
        was_created(key: &[u8], revision: i64) -> bool;
        lacks_changes(changes: LastChanges) -> bool;
        stamps() -> StampReader<'a>;
        spans() -> Spans;
        file_absence() -> Option<String>;
        faults() -> &'a Faults;
        activity() -> Activity;
        take_activity() -> Activity;
    }
}
