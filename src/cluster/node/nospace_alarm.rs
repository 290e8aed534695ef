//! Raises and disarms the NOSPACE alarm of this member.
//!
//! Each member checks its own size and proposes its alarm through the Raft log, so that all members refuse the same
//! writes. A member that catches up passes through sizes that the cluster has left behind, and raises no alarm for them.

use std::{sync::atomic::Ordering, time::Duration};

use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::{Core, headroom::RETRY_INTERVAL, quota::AlarmChange};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction},
            revgatepb::command::Request,
        },
    },
    store::{
        apply::{self, Reservation},
        auth::Identity,
    },
};

/// Interval at which a member checks if its alarm must be raised or disarmed, in milliseconds.
const CHECK_INTERVAL_MILLIS: u64 = 250;

impl Core {
    /// Reserves quota for a request. Returns `None` if the request adds no data. If the quota is exceeded, raises the
    /// alarm and fails with `NoSpace`. `kept_bytes` is the size of the stored values that the request writes again.
    pub(super) async fn reserve_space(
        &self,
        identity: &Identity,
        request: &Request,
        kept_bytes: u64,
    ) -> Result<Option<Reservation>, ApiError> {
        let bytes = apply::growth_bytes(request);
        if bytes == 0 {
            return Ok(None);
        }
        // Apply would refuse the request as well. Refusing it here keeps it out of the log.
        if self.alarms.is_raised(AlarmType::Nospace) {
            return Err(ApiError::NoSpace);
        }
        let bytes = bytes + kept_bytes;
        if self.quota.is_key_memory_overbooked(self.state.store.key_memory_bytes()) {
            return Err(ApiError::TooManyRequests);
        }
        // Small writes must not take the space that was freed for a waiting one.
        if self.space_queue.wanted_bytes.load(Ordering::Relaxed) == 0
            && !self.must_wait_for_space(bytes)
            && let Some(reservation) = self.try_reserve(bytes)
        {
            return Ok(Some(reservation));
        }
        // A request without permission must not cause a compaction or raise the alarm.
        apply::authorize_command(&self.state, identity, request)?;
        // A replay judges by an estimate of the unwritten changes, so it can end just above a limit.
        let store = &self.state.store;
        let _hurried = store.owes_replayed_compaction().then(|| store.await_compactions());
        // Boxed to keep the future of a write small.
        if self.compacts_before_full()
            && let Some(reservation) = Box::pin(self.wait_for_space(bytes)).await
        {
            return Ok(Some(reservation));
        }
        if let Some(reservation) = Box::pin(self.reserve_after_replay(bytes)).await? {
            return Ok(Some(reservation));
        }
        // A store that lacks the space for a large copy may have enough for all other writers.
        if request.copy_allowance().is_small() {
            Box::pin(self.raise_alarm(bytes)).await;
        }
        Err(ApiError::NoSpace)
    }

    /// Reserves quota once this member has caught up, and its replayed compactions have made space. Returns `None` if
    /// they have not.
    async fn reserve_after_replay(&self, bytes: u64) -> Result<Option<Reservation>, ApiError> {
        let deadline = Instant::now() + self.request_timeout;
        // A timeout would tell the client that its write may have been applied.
        let refusal = |error| if error == ApiError::NoLeader { error } else { ApiError::TooManyRequests };
        self.consensus.catch_up().await.map_err(refusal)?;
        while !self.alarms.is_raised(AlarmType::Nospace) {
            let may_shrink = self.state.store.owes_replayed_compaction();
            let reservation = self.try_reserve(bytes);
            if reservation.is_some() || !may_shrink {
                return Ok(reservation);
            }
            if Instant::now() >= deadline {
                return Err(ApiError::TooManyRequests);
            }
            let _hurried = self.state.store.await_compactions();
            sleep(RETRY_INTERVAL).await;
        }
        Ok(None)
    }

    /// Proposes the alarm. `refused_bytes` is the size of the write that has caused it, or 0.
    async fn raise_alarm(&self, refused_bytes: u64) {
        // Concurrent requests propose the alarm only once.
        let mut raised_at = self.raising_alarm.lock().await;
        if self.alarms.is_raised_by(self.members.local_id(), AlarmType::Nospace) {
            return;
        }
        let used_bytes = self.state.store.used_bytes();
        self.quota.record_causes(used_bytes + refused_bytes, self.state.store.key_memory_bytes());
        match self.propose_own(self.alarm_request(AlarmAction::Activate)).await {
            Ok(_) => {
                *raised_at = Some(self.state.store.revision());
                self.metrics.nospace_raised.inc();
                tracing::warn!(
                    used_bytes,
                    quota_bytes = self.quota.bytes_max,
                    key_memory_bytes = self.state.store.key_memory_bytes(),
                    key_memory_bytes_max = self.quota.key_memory_bytes_max(),
                    advice = self.history_advice(false),
                    "raised the NOSPACE alarm: the quota or the memory for keys is used up, delete keys and compact"
                );
            }
            Err(error) => tracing::warn!(%error, used_bytes, "failed to raise the NOSPACE alarm, will retry"),
        }
    }

    async fn disarm_alarm(&self, used_bytes: u64) {
        match self.propose_own(self.alarm_request(AlarmAction::Deactivate)).await {
            Ok(_) => {
                self.metrics.nospace_cleared.inc();
                tracing::info!(used_bytes, quota_bytes = self.quota.bytes_max, "disarmed the NOSPACE alarm");
            }
            Err(error) => tracing::warn!(%error, "failed to disarm the NOSPACE alarm, will retry"),
        }
    }

    fn alarm_request(&self, action: AlarmAction) -> Request {
        let member_id = self.members.local_id();
        Request::Alarm(AlarmRequest { action: action as i32, member_id, alarm: AlarmType::Nospace as i32 })
    }
}

/// Writes that exceed a limit of this member while it should compact. Only other members accept such writes.
#[derive(Debug, Default)]
struct Overrun {
    last_put: i64,
    deleted_records: u64,
    /// Time of the first such write since a compaction last made progress.
    since: Option<Instant>,
}

impl Overrun {
    /// Returns true if such writes have continued for the request timeout.
    fn lasts(&mut self, core: &Core, is_full: bool) -> bool {
        let (last_put, deleted_records) = (core.state.store.last_put(), core.metrics.compaction_keys.get());
        let has_put = std::mem::replace(&mut self.last_put, last_put) != last_put;
        let has_progress = std::mem::replace(&mut self.deleted_records, deleted_records) != deleted_records;
        self.since.take_if(|_| has_progress || !is_full);
        is_full && has_put && self.since.get_or_insert_with(Instant::now).elapsed() >= core.request_timeout
    }
}

/// The point in the log from which on a full store is the present state of the cluster, and not one of a replay.
#[derive(Debug, Default)]
struct Present {
    /// Commit index of the cluster after this member was first found full.
    index: Option<u64>,
}

impl Present {
    async fn find(&mut self, core: &Core) {
        let has_caught_up = core.consensus.catch_up().await.is_ok();
        let status = core.consensus.status();
        // A member that always lags behind must be able to raise the alarm too.
        self.index =
            if has_caught_up { Some(status.applied) } else { (status.leader != 0).then_some(status.cluster_committed) };
    }

    /// Returns true if a size that is measured after this call counts.
    fn is_reached(&self, core: &Core) -> bool {
        let store = &core.state.store;
        self.index.is_some_and(|index| {
            core.consensus.status().applied >= index
                && (!store.owes_replayed_compaction() || store.full_index() >= index)
        })
    }
}

/// Raises and disarms this member's alarm, depending on its size, until the task is stopped. Does not disarm an alarm
/// that a client raised.
pub(crate) async fn maintain(core: Core) {
    let mut ticks = interval(Duration::from_millis(CHECK_INTERVAL_MILLIS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (store, alarms, local_id) = (&core.state.store, &core.alarms, core.members.local_id());
    let (mut overrun, mut present) = (Overrun::default(), Present::default());
    loop {
        ticks.tick().await;
        let is_present = present.is_reached(&core);
        let used_bytes = store.used_bytes();
        let is_raised = alarms.is_raised_by(local_id, AlarmType::Nospace);
        core.metrics.quota_used_bytes.set(i64::try_from(used_bytes).unwrap_or(i64::MAX));
        core.metrics.nospace_alarm.set(i64::from(is_raised));
        let key_memory_bytes = store.key_memory_bytes();
        core.metrics.key_memory_limit.set(core.quota.key_memory_bytes_max().try_into().unwrap_or(i64::MAX));
        let is_own = alarms.is_own(local_id, AlarmType::Nospace);
        let change = core.quota.alarm_change(used_bytes, key_memory_bytes, is_raised, is_own);
        present.index.take_if(|_| change != AlarmChange::Raise);
        let is_overrun = overrun.lasts(&core, change == AlarmChange::Raise);
        let can_compact = || key_memory_bytes < core.quota.tolerated_key_memory_bytes() && core.expects_space(0);
        let live_keys_are_low = || {
            let (file, memory) = store.footprints();
            core.quota.alarm_change(file.live, memory.live, is_raised, is_own) == AlarmChange::Disarm
        };
        match change {
            // With `--compact-before-full`, writes wait for a compaction instead of being refused.
            AlarmChange::Raise if !is_overrun && can_compact() => {}
            AlarmChange::None if is_own && can_compact() && store.compaction().is_none() && live_keys_are_low() => {
                core.disarm_alarm(used_bytes).await;
            }
            // As in etcd, an alarm that a client has disarmed returns only with a write.
            AlarmChange::Raise if *core.raising_alarm.lock().await == Some(store.revision()) => {}
            AlarmChange::Raise if is_present => core.raise_alarm(0).await,
            AlarmChange::Raise if present.index.is_none() => {
                present.find(&core).await;
                if present.index.is_some() {
                    ticks.reset_immediately();
                }
            }
            AlarmChange::Disarm => core.disarm_alarm(used_bytes).await,
            AlarmChange::Raise | AlarmChange::None => {}
        }
    }
}
