//! State that the hub shares with its streams and its threads.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use super::{history::History, inbox::Inbox};
use crate::{
    base::{memory::ALL_WATCHES_BYTES_MAX, metrics::Metrics},
    store::limits::{Limit, LimitKind},
};

/// Limits and intervals of the hub.
#[derive(Clone, Debug)]
pub(crate) struct HubOptions {
    /// Maximum size of the undelivered events of one stream, in bytes. Watchers whose events do not fit read them from
    /// history later. Counts stored keys and values and a fixed overhead for each event, but not the encoded events.
    pub(crate) stream_bytes_max: usize,
    /// The same limit for a stream whose client reads, while the account has memory to lend.
    pub(crate) borrowed_bytes_max: usize,
    /// Interval of progress notifications for watches that requested them and receive no events (10 minutes).
    pub(crate) progress_interval: Duration,
    /// Maximum number of revisions that one step distributes or reads from history.
    pub(crate) catch_up_revisions_max: usize,
    /// Maximum number of bytes that one step distributes or reads from history. Limited to a quarter of
    /// `stream_bytes_max`, so that the events of one step fit into a stream that has just drained.
    pub(crate) catch_up_bytes_max: usize,
}

pub(super) struct Shared {
    pub(super) inbox: Inbox,
    pub(super) history: History,
    pub(super) options: HubOptions,
    pub(super) metrics: Metrics,
    next_serial: AtomicU64,
    /// Memory of all watches, as counted by `WatchSpec::memory_bytes`.
    pub(super) watches: Arc<Limit>,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Shared {
    pub(super) fn new(history: History, options: HubOptions, metrics: &Metrics, inbox_bytes_max: usize) -> Shared {
        Shared {
            inbox: Inbox::new(inbox_bytes_max, Arc::clone(&history.memory)),
            watches: Limit::new(LimitKind::Watches, ALL_WATCHES_BYTES_MAX, &history.memory, metrics),
            history,
            options,
            metrics: metrics.clone(),
            next_serial: AtomicU64::new(0),
        }
    }

    /// Returns the maximum number of bytes that one step distributes or reads from history.
    pub(super) fn step_bytes_max(&self) -> usize {
        self.options.catch_up_bytes_max.min(self.options.stream_bytes_max / 4)
    }

    /// Returns a number that is unique among all streams and watches of this hub.
    pub(super) fn next_serial(&self) -> u64 {
        self.next_serial.fetch_add(1, Ordering::Relaxed)
    }
}
