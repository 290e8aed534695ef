//! The tasks that purge the log, and that free space on a full disk.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::sleep;

use super::Tasks;
use crate::{
    cluster::consensus::{
        leadership::stall::Stall,
        types::{TypeConfig, position_of},
    },
    store::space::Fullness,
};

/// Interval between two checks of the free disk space and of the size of the log.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Like [`CHECK_INTERVAL`], while the disk is short or full.
const SHORT_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Time for which a follower keeps entries for a member that makes no progress. It allows for a restart.
const LAGGARD_WAIT_MAX: Duration = Duration::from_secs(15);
/// Time after which an entry or a snapshot that did not fit is no longer expected again, in election timeouts.
const LACK_ELECTION_TIMEOUTS: u32 = 5;

impl Tasks {
    /// Keeps the log and the backend file as small as possible while one of them cannot grow, because both are usually
    /// on the same disk. If there are other members, also starts the regular purges.
    pub(super) async fn free_space(&self) {
        let (space, mut lack) = (self.store.space(), Stall::new());
        loop {
            // The sender may be gone, such as an etcd before a takeover.
            let lack_time = lack.measure(space.lack_reports(), space.fullness() >= Fullness::Behind);
            if lack_time >= LACK_ELECTION_TIMEOUTS * self.leadership.election_timeout {
                space.set_lack(None);
            }
            let fullness = space.fullness();
            let (is_short, is_refused) = (fullness >= Fullness::Short, fullness >= Fullness::Refused);
            let is_due = is_short || !self.status.is_only_member();
            // A follower that is receiving a snapshot will need all entries after it.
            if is_refused || (is_due && self.leadership.peers.snapshot_transfers.is_empty()) {
                self.log.request_purge();
            }
            if is_short {
                self.log.free_space();
            }
            if is_refused {
                self.store.free_space();
            }
            if let Some(transfer) = self.snapshots.try_lock().ok().and_then(|queue| queue.take_abandoned()) {
                let remove = move || {
                    drop(transfer);
                    Ok(())
                };
                // The job cannot fail: it logs an error of the disk itself.
                drop(self.log.snapshot_thread().run(remove).await);
            }
            sleep(if is_short { SHORT_CHECK_INTERVAL } else { CHECK_INTERVAL }).await;
        }
    }

    /// Returns the library's index of the last entry to purge. `previous` is the result for the previous purge.
    async fn purge_point(&self, previous: u64, laggard: &mut Stall) -> Option<u64> {
        let fullness = self.store.space().fullness();
        let wanted = self.log.purge_point(fullness >= Fullness::Refused, previous, self.store.used_bytes())?;
        let overdue = self.log.last_before_newest_segment();
        let mut unneeded = self.leadership.last_unneeded(overdue);
        if fullness >= Fullness::Short && self.status.elected_term().is_none() {
            // A full leader passes its role to this member, and the others may have no space for a snapshot.
            let shortest = self.shortest_log().await;
            if laggard.measure(shortest, shortest <= wanted) < LAGGARD_WAIT_MAX {
                unneeded = shortest.max(overdue);
            }
        }
        // The library counts entries from 0, the log from 1.
        Some(wanted.min(unneeded.min(self.status.applied()).checked_sub(1)?))
    }

    /// Returns the end of the shortest log that this member could continue, or 0 if a voter does not respond.
    async fn shortest_log(&self) -> u64 {
        let (ends, (_, purged)) = (self.leadership.log_ends().await, self.log.stored());
        let needed = |end: Option<u64>| end.map_or(Some(0), |end| (end >= purged).then_some(end));
        ends.iter().filter_map(|end| needed(end.map(|end| position_of(&end).index))).min().unwrap_or(u64::MAX)
    }

    /// Purges the oldest entries when the log is too large. While the disk is full, purges all entries that the backend
    /// file holds.
    pub(super) async fn purge_log(&self) {
        let (mut previous, mut laggard) = (0, Stall::new());
        loop {
            self.log.purge_requested().await;
            let Some(upto) = self.purge_point(previous, &mut laggard).await else { continue };
            let before = self.raft.metrics().borrow_watched().snapshot;
            if self.raft.trigger().snapshot().await.is_err() {
                return;
            }
            let advanced = |metrics: &openraft::RaftMetrics<TypeConfig>| {
                metrics.snapshot > before || metrics.snapshot.is_some_and(|snapshot| snapshot.index >= upto)
            };
            if self.raft.wait(None).metrics(advanced, "the backend file holds more entries").await.is_err()
                || self.raft.trigger().purge_log(upto).await.is_err()
            {
                return;
            }
            // The library postpones a purge while a follower still reads the entries. A follower that is still blocking
            // the previous purge must now switch to a snapshot.
            self.status.set_overdue(std::mem::replace(&mut previous, upto));
        }
    }
}
