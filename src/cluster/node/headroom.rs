//! The space that the limits of this member leave, and the writes that wait for more with `--compact-before-full`.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use bytes::Bytes;
use prost::Message as _;
use tokio::{
    sync::{Mutex, Notify},
    time::{Instant, sleep, timeout},
};

use super::{
    Core,
    space_rule::{Limit, Space},
};
use crate::{
    base::{
        error::ApiError,
        proto::{etcdserverpb::AlarmType, revgatepb::Command},
        sync,
    },
    cluster::consensus::compressed_commands::{plain_batch_bytes, plain_commands},
    store::{
        apply::{self, Reservation},
        auth::Identity,
        space::SpaceAccount,
    },
};

/// Interval at which the first waiting write checks its limits.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// Interval at which a write is sent again to a leader whose disk is full.
const LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Longest time that a write waits behind other writes, in request timeouts.
const QUEUE_TIMEOUTS_MAX: u32 = 4;

/// The writes that wait for a compaction.
#[derive(Debug, Default)]
pub(crate) struct SpaceQueue {
    first: Mutex<()>,
    /// Size of the first waiting write, or 0.
    pub(crate) wanted_bytes: AtomicU64,
    /// Size of the history that counts towards each limit, at the last check.
    pub(crate) history_bytes: [AtomicU64; 3],
    /// Size of the largest write of a follower that was refused since the last check of the limits, or 0.
    pub(crate) refused_bytes: AtomicU64,
    /// Time since which all writes of followers are refused.
    pub(crate) refused_since: sync::Mutex<Option<Instant>>,
    /// True if waiting would not free the disk. Writes then use the remaining space.
    pub(crate) disk_stays_full: AtomicBool,
    /// Wakes the task that compacts.
    pub(crate) wake: Notify,
}

/// A guard that withdraws the size of a write, even if its client disconnects.
struct Wanted<'a>(&'a AtomicU64);

impl Drop for Wanted<'_> {
    fn drop(&mut self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

impl Core {
    /// Returns the value of `--compact-before-full`, whose default the store has recorded.
    pub(crate) fn is_set_to_compact(&self) -> bool {
        self.settings.compacts_before_full.unwrap_or_else(|| self.members.compacts_by_default())
    }

    pub(crate) fn compacts_before_full(&self) -> bool {
        self.is_set_to_compact() && !self.members.follow.is_active()
    }

    /// Returns the use of the quota, the memory for keys and the disk, with a waiting write of `wanted` bytes.
    /// `log_bytes` of the log count as free disk space.
    pub(crate) fn spaces(&self, wanted: u64, log_bytes: u64) -> [Space; 3] {
        let store = &self.state.store;
        let (file, memory) = store.footprints();
        let disk_bytes = store.free_bytes().saturating_add(store.db_size_in_use_bytes() + log_bytes);
        let disk_bytes_max = disk_bytes.saturating_sub(store.space().spare_bytes());
        [
            Space { limit: Limit::Quota, bytes_max: self.quota.bytes_max.unwrap_or(u64::MAX), size: file, wanted },
            Space {
                limit: Limit::Memory,
                bytes_max: self.quota.key_memory_bytes_max(),
                size: memory,
                wanted: wanted.min(1),
            },
            Space {
                limit: Limit::Disk,
                bytes_max: disk_bytes_max,
                size: file,
                wanted: SpaceAccount::bytes_for_write(wanted),
            },
        ]
    }

    /// Returns true if the member expects to make space in the quota and the memory for a write of `bytes`.
    pub(super) fn expects_space(&self, bytes: u64) -> bool {
        let fits = || {
            let [quota, memory, _] = self.spaces(bytes, 0);
            (quota.history_bytes_max().is_some() || self.state.store.is_sparse())
                && memory.history_bytes_max().is_some()
        };
        // The estimate is too high during a compaction, which may begin or end between these calls.
        self.compacts_before_full() && (fits() || self.state.store.compaction().is_some() || fits())
    }

    /// Reserves quota for a write if the quota and the memory for keys allow it.
    pub(super) fn try_reserve(&self, bytes: u64) -> Option<Reservation> {
        let has_memory = self.state.store.key_memory_bytes() < self.quota.key_memory_bytes_max();
        self.quota.admit(self.state.store.used_bytes(), bytes).filter(|_| has_memory)
    }

    /// Returns true if a write should wait although it may fit, because the writes in progress could fill a limit.
    pub(super) fn must_wait_for_space(&self, bytes: u64) -> bool {
        if !self.compacts_before_full() {
            return false;
        }
        let free_memory = self.quota.key_memory_bytes_max().saturating_sub(self.state.store.key_memory_bytes());
        (1..=self.quota.in_flight.total()).contains(&free_memory) || self.must_wait_for_disk(bytes)
    }

    fn must_wait_for_disk(&self, bytes: u64) -> bool {
        let keeps_spare = self.state.store.space().keeps_spare_after(self.quota.in_flight.total() + bytes);
        !keeps_spare && !self.space_queue.disk_stays_full.load(Ordering::Relaxed)
    }

    /// Reserves quota as soon as all limits have space. Gives up after the request timeout, or if waiting cannot help.
    pub(super) async fn wait_for_space(&self, bytes: u64) -> Option<Reservation> {
        let queue = &self.space_queue;
        let Ok(_first) = timeout(QUEUE_TIMEOUTS_MAX * self.request_timeout, queue.first.lock()).await else {
            return self.try_reserve(bytes);
        };
        let wanted = Wanted(&queue.wanted_bytes);
        let deadline = Instant::now() + self.request_timeout;
        while Instant::now() < deadline {
            if self.alarms.is_raised(AlarmType::Nospace) {
                return None;
            }
            if self.must_wait_for_disk(bytes) {
                // A commit replaces the estimate for the unwritten changes by their real size.
                self.state.store.flush(Box::new(drop));
            } else if !self.must_wait_for_space(bytes) {
                let reservation = self.try_reserve(bytes);
                if reservation.is_some() || !self.expects_space(bytes) {
                    return reservation;
                }
            }
            wanted.0.store(bytes, Ordering::Relaxed);
            queue.wake.notify_one();
            sleep(RETRY_INTERVAL).await;
        }
        if self.must_wait_for_disk(bytes) {
            queue.disk_stays_full.store(true, Ordering::Relaxed);
            warn_of_futile_wait();
        }
        self.try_reserve(bytes)
    }

    /// Checks the disk space for the encoded batch of a follower.
    ///
    /// # Errors
    /// Fails if the writes must wait for a compaction. Like local writes, they wait at most for the request timeout.
    pub(crate) fn admit_forwarded(&self, batch: &Bytes) -> Result<(), ApiError> {
        let queue = &self.space_queue;
        // Consensus reports a malformed batch.
        let bytes = plain_batch_bytes(batch).unwrap_or(0);
        if !self.must_wait_for_disk(bytes as u64) || !self.consensus.status().is_leader {
            *queue.refused_since.lock() = None;
            return Ok(());
        }
        let commands = plain_commands(batch.clone()).unwrap_or_default();
        let commands = commands.into_iter().filter_map(|command| Command::decode(command).ok());
        let largest = commands.map(|command| self.permitted_growth_bytes(command)).max().unwrap_or(0);
        if largest == 0 {
            return Ok(());
        }
        let has_waited = |since: &mut Instant| since.elapsed() >= self.request_timeout;
        if queue.refused_since.lock().take_if(has_waited).is_some() {
            warn_of_futile_wait();
            return Ok(());
        }
        queue.refused_since.lock().get_or_insert_with(Instant::now);
        queue.refused_bytes.fetch_max(largest, Ordering::Relaxed);
        self.state.store.flush(Box::new(drop));
        queue.wake.notify_one();
        let reason = self.consensus.disk_full_reason();
        Err(ApiError::DiskFull(reason.unwrap_or_else(|| "no compaction has made space for the write".into())))
    }

    /// Returns how much the command of a client may grow the store. Without permission, it must not cause a compaction.
    fn permitted_growth_bytes(&self, command: Command) -> u64 {
        let (Some(header), Some(request)) = (command.header, command.request) else { return 0 };
        let identity = Identity { user: header.username, revision: header.auth_revision };
        apply::authorize_command(&self.state, &identity, &request).map_or(0, |()| apply::growth_bytes(&request))
    }

    /// Repeats a write that the leader has no disk space for, until the request timeout. A write that `adds_data` waits
    /// for a compaction, and any other for a purge of the log. A refused write is in no log, so it cannot be applied
    /// twice.
    pub(crate) async fn wait_for_leader_disk<T, F>(&self, adds_data: bool, write: impl Fn() -> F) -> Result<T, ApiError>
    where
        F: Future<Output = Result<T, ApiError>>,
    {
        let deadline = Instant::now() + self.request_timeout;
        let is_futile = || adds_data && self.space_queue.disk_stays_full.load(Ordering::Relaxed);
        let may_wait = || Instant::now() < deadline && !is_futile();
        loop {
            match write().await {
                Err(ApiError::DiskFull(_)) if may_wait() => sleep(LEADER_RETRY_INTERVAL).await,
                outcome => return outcome,
            }
        }
    }
}

fn warn_of_futile_wait() {
    tracing::warn!("no compaction freed the disk within the request timeout, writes use the remaining space");
}
