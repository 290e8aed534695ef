//! Keeps the apply of entries in step with the compactions among them.
//!
//! A leader's own clients wait or are refused when it is short of space. Nothing slows down the entries of another
//! leader, or those of an earlier run, so apply waits here. The wait changes no outcome.

use std::sync::Arc;

use crate::{
    base::proto::etcdserverpb::AlarmType,
    cluster::consensus::member_status::MemberStatus,
    store::{
        apply::{Alarms, Applier},
        mvcc::{LogPosition, Store},
    },
};

/// Number of committed entries that are not applied, from which on a member is catching up.
const LAG_ENTRIES_MIN: u64 = 64;
/// Growth of the data file, in bytes, at which such a member waits although no limit is near.
const GROWTH_BYTES_MAX: u64 = if cfg!(test) { 256 << 10 } else { 32 << 20 };

pub(super) struct ReplayPace {
    store: Store,
    alarms: Arc<Alarms>,
    status: Arc<MemberStatus>,
    quota_bytes: u64,
    /// Used space of the store when the oldest unfinished compaction was applied.
    bytes_before: Option<u64>,
}

impl ReplayPace {
    pub(super) fn new(applier: &Applier, status: Arc<MemberStatus>) -> ReplayPace {
        let (store, alarms) = (applier.state().store.clone(), Arc::clone(&applier.state().alarms));
        ReplayPace { store, alarms, status, quota_bytes: applier.quota_bytes(), bytes_before: None }
    }

    /// Returns true if [`ReplayPace::wait`] must follow the entry that was just applied.
    pub(super) fn is_due(&mut self, position: LogPosition) -> bool {
        if !self.store.owes_compaction() {
            self.bytes_before = None;
            return false;
        }
        if self.status.elected_term() == Some(position.term) {
            return false;
        }
        self.store.mark_compactions_replayed();
        self.bytes_before.get_or_insert_with(|| self.store.used_bytes());
        // During the alarm, entries add no data, and the deletes that end it must not wait.
        !self.alarms.is_raised(AlarmType::Nospace) && (self.is_full() || self.outruns_compactions())
    }

    /// Waits until the compactions have made space, or have ended.
    pub(super) async fn wait(&mut self, position: LogPosition) {
        let compactions = self.store.await_compactions();
        while self.store.owes_compaction() {
            if !self.is_full() && !self.outruns_compactions() {
                return;
            }
            compactions.progress().notified().await;
        }
        self.bytes_before = None;
        if self.is_full() {
            self.store.set_full_index(position.index);
        }
    }

    fn is_full(&self) -> bool {
        self.store.used_bytes() >= self.quota_bytes || self.store.key_memory_bytes() >= self.store.memory().stored_max()
    }

    /// Returns true if a member that catches up has grown much, and one compaction waits for another.
    fn outruns_compactions(&self) -> bool {
        let is_queued = || self.store.compaction().is_some_and(|running| running.waiting > 0);
        self.status.cluster_committed() >= self.status.applied() + LAG_ENTRIES_MIN
            && self.bytes_before.is_some_and(|before| self.store.used_bytes() > before + GROWTH_BYTES_MAX)
            && is_queued()
    }
}
