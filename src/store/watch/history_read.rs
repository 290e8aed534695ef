//! Reads history for watchers that catch up, on a thread of its own, so that the hub's thread never waits for the disk.
//!
//! The hub requests one limited read at a time, for one scan. The read matches the changes, reads previous values and
//! creates the events. It has no access to streams: the hub decides which events to deliver.

use std::{collections::BTreeMap, thread, time::Duration};

use super::{
    event_list::{EventList, collect},
    history::History,
    matcher::Matcher,
};
use crate::base::memory::MemoryAccount;

/// Pause between two checks of the memory, and their maximum number before a read.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const MEMORY_CHECKS_MAX: usize = 200;

/// Waits until clients have read the events that overdraw the account, or have lost their connections. A read takes at
/// least one whole revision, however short the memory is.
pub(super) fn wait_for_memory(memory: &MemoryAccount) {
    for _ in 0..MEMORY_CHECKS_MAX {
        if !memory.is_overdrawn_by_events() {
            return;
        }
        thread::sleep(MEMORY_CHECK_INTERVAL);
    }
}
use crate::store::mvcc::MvccError;

/// A request to read history from revision `from` on.
pub(super) struct HistoryRequest {
    pub(super) scan: usize,
    pub(super) matcher: Matcher,
    pub(super) from: i64,
    pub(super) revisions_max: usize,
    pub(super) bytes_max: usize,
    /// Distributed revision at the time of the request.
    pub(super) distributed: i64,
}

pub(super) struct HistoryEvents {
    /// Last revision that the read covers.
    pub(super) through: i64,
    /// Events by group of the matcher. Groups without events are missing.
    pub(super) lists: BTreeMap<usize, EventList>,
}

pub(super) struct HistoryResult {
    pub(super) scan: usize,
    pub(super) matcher: Matcher,
    pub(super) outcome: Result<HistoryEvents, MvccError>,
}

impl HistoryRequest {
    pub(super) fn read(self, history: &History) -> HistoryResult {
        let HistoryRequest { scan, matcher, from, revisions_max, bytes_max, distributed } = self;
        let outcome = (history.changes_since)(from, revisions_max, bytes_max).map(|changes| {
            let (lists, changes) = collect(history, &matcher, &changes, |_| true);
            // If there are no changes, the read covers everything up to the revision that was distributed at the time
            // of the request. Changes that were distributed later may not have existed during the read.
            let through = changes.last().map_or(distributed.max(from - 1), |last| last.revision);
            HistoryEvents { through, lists }
        });
        HistoryResult { scan, matcher, outcome }
    }
}
