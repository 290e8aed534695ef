//! Tracks the last durable entry of the write-ahead log. The store needs its index, because the backend file must not
//! contain an entry that a crash could remove from the log.

use std::fmt;

use crate::base::sync::Mutex;

/// The durable part of the log.
pub(in crate::cluster::consensus) struct DurableLog {
    /// Receives the index of the last durable entry after each change.
    publish: Box<dyn Fn(u64) + Send + Sync>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Index of the last durable entry.
    index: u64,
    truncations: Truncations,
}

/// Number of times that the log was truncated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::cluster::consensus) struct Truncations(u64);

impl fmt::Debug for DurableLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DurableLog").field("state", &self.state).finish_non_exhaustive()
    }
}

impl DurableLog {
    pub(in crate::cluster::consensus) fn new(publish: Box<dyn Fn(u64) + Send + Sync>) -> DurableLog {
        DurableLog { publish, state: Mutex::default() }
    }

    /// Returns the index of the last durable entry.
    pub(in crate::cluster::consensus) fn index(&self) -> u64 {
        self.state.lock().index
    }

    /// Returns the number of truncations so far. Read it when entries are appended, and pass it to
    /// [`synced`](Self::synced) when they are durable.
    pub(super) fn truncations(&self) -> Truncations {
        self.state.lock().truncations
    }

    /// Records that the entries up to `index` are durable. Does nothing if the log was truncated after they were
    /// appended: other entries may have replaced them since.
    pub(super) fn synced(&self, index: u64, truncations: Truncations) {
        let mut state = self.state.lock();
        if state.truncations == truncations {
            self.set(&mut state, index);
        }
    }

    /// Records that the entries after `index` are removed. Must be called before other entries replace them.
    pub(in crate::cluster::consensus) fn truncated(&self, index: u64) -> Truncations {
        let mut state = self.state.lock();
        state.truncations.0 += 1;
        let durable = state.index.min(index);
        self.set(&mut state, durable);
        state.truncations
    }

    fn set(&self, state: &mut State, index: u64) {
        state.index = index;
        (self.publish)(index);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    };

    use super::*;

    #[test]
    fn replaced_entries_do_not_count_as_durable() {
        let published = Arc::new(AtomicU64::new(0));
        let log = {
            let published = Arc::clone(&published);
            DurableLog::new(Box::new(move |index| published.store(index, Ordering::Relaxed)))
        };
        let index = || published.load(Ordering::Relaxed);
        let first = log.truncations();
        log.synced(5, first);
        assert_eq!(index(), 5);

        // The entries 6 to 9 are appended, and replaced before they are durable.
        let second = log.truncated(6);
        assert_eq!(index(), 5);
        log.synced(9, first);
        assert_eq!(index(), 5);
        log.synced(6, second);
        assert_eq!(index(), 6);

        // Durable entries are removed.
        log.synced(9, second);
        log.truncated(7);
        assert_eq!(index(), 7);
    }
}
