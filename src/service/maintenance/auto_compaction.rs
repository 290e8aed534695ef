//! Automatic compaction of the history.
//!
//! The periodic mode keeps revisions that are younger than the retention time. The revision mode keeps a fixed number
//! of the newest revisions. Only the leader compacts, but every member records the revision over time, so that a new
//! leader knows which revisions are old.

use std::{collections::VecDeque, time::Duration};

use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::{
    base::{
        config::AutoCompaction,
        error::ApiError,
        proto::{etcdserverpb::CompactionRequest, revgatepb::command::Request},
        task::pool::spawn_blocking,
    },
    cluster::node::{Core, WorkKind, command},
};

/// Longest time between two periodic compactions, in seconds.
const PERIOD_MAX_SECS: u64 = 3600;
/// Samples of the revision taken in one period.
const SAMPLES_PER_PERIOD: u32 = 10;
/// Maximum number of samples. With one sample every six minutes, this is enough for a retention of about eleven years.
const SAMPLES_MAX: usize = 1_000_000;
/// Interval at which the revision mode checks the revision, in seconds.
const REVISION_MODE_INTERVAL_SECS: u64 = 300;

/// Compacts the history as configured until the task is stopped. Returns at once if automatic compaction is off.
pub(in crate::service) async fn run(core: Core, mode: AutoCompaction) {
    if mode == AutoCompaction::Off {
        return;
    }
    let mut schedule = Schedule::new(mode);
    let start = Instant::now();
    let mut ticks = interval(schedule.interval());
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let now = start.elapsed();
        // Runs on another thread, because apply may hold the lock of the store and this thread must stay free for other
        // tasks.
        let sampled = core.clone();
        let Ok(current) = spawn_blocking(move || sampled.figures().revision()).await else { return };
        let due = schedule.sample(now, current);
        let Some(revision) = due.filter(|_| core.consensus.status().is_leader && core.admit(WorkKind::Expire).is_ok())
        else {
            continue;
        };
        let request = Request::Compaction(CompactionRequest { revision, physical: false });
        match core.commit(WorkKind::Expire, command(None, request)).await {
            Ok(_) => {
                tracing::info!(revision, "compacted the history");
                schedule.done(now, revision);
            }
            // The history is already compacted to this revision or a later one, or a jump has skipped it.
            Err(ApiError::Compacted) => schedule.done(now, revision),
            Err(error) => tracing::warn!(revision, %error, "auto-compaction failed, will retry"),
        }
    }
}

#[derive(Debug)]
struct Schedule {
    mode: AutoCompaction,
    /// Revisions in the periodic mode with the time at which they were sampled, oldest first.
    samples: VecDeque<(Duration, i64)>,
    done_at: Option<Duration>,
    compact_revision: i64,
}

impl Schedule {
    fn new(mode: AutoCompaction) -> Schedule {
        Schedule { mode, samples: VecDeque::new(), done_at: None, compact_revision: 0 }
    }

    fn interval(&self) -> Duration {
        match self.mode {
            AutoCompaction::Periodic(retention) => period(retention) / SAMPLES_PER_PERIOD,
            _ => Duration::from_secs(REVISION_MODE_INTERVAL_SECS),
        }
    }

    /// Records the current revision. Returns the revision to compact to if a compaction is due.
    fn sample(&mut self, now: Duration, revision: i64) -> Option<i64> {
        let due = match self.mode {
            AutoCompaction::Off => None,
            AutoCompaction::Revision(kept) => Some(revision.saturating_sub(kept)),
            AutoCompaction::Periodic(retention) => {
                let expired = self.sample_expired(now, retention, revision);
                expired.filter(|_| self.done_at.is_none_or(|done| now.saturating_sub(done) >= period(retention)))
            }
        };
        due.filter(|due| *due > self.compact_revision)
    }

    /// Adds a sample. Returns the newest sample that is older than the retention time.
    fn sample_expired(&mut self, now: Duration, retention: Duration, revision: i64) -> Option<i64> {
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back((now, revision));
        let kept_from = now.checked_sub(retention)?;
        let expired = self.samples.partition_point(|(taken, _)| *taken <= kept_from);
        // Samples before the newest expired one are no longer needed.
        self.samples.drain(..expired.saturating_sub(1));
        self.samples.front().filter(|_| expired > 0).map(|(_, revision)| *revision)
    }

    fn done(&mut self, now: Duration, revision: i64) {
        (self.done_at, self.compact_revision) = (Some(now), revision);
    }
}

/// Returns the time between two compactions in the periodic mode.
fn period(retention: Duration) -> Duration {
    retention.clamp(Duration::from_millis(1), Duration::from_secs(PERIOD_MAX_SECS))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Runs a schedule for a number of ticks, with the number of the tick as the revision. Returns the compactions as
    /// pairs of tick and revision.
    fn run_ticks(mut schedule: Schedule, ticks: u32) -> Vec<(u32, i64)> {
        let mut compactions = Vec::new();
        for tick in 0..ticks {
            let now = schedule.interval() * tick;
            if let Some(revision) = schedule.sample(now, i64::from(tick)) {
                schedule.done(now, revision);
                compactions.push((tick, revision));
            }
        }
        compactions
    }

    #[test]
    fn compacts_once_per_retention_time_up_to_an_hour() {
        let schedule = Schedule::new(AutoCompaction::Periodic(HOUR / 2));
        assert_eq!(schedule.interval(), HOUR / 20);
        assert_eq!(run_ticks(schedule, 32), [(11, 1), (21, 11), (31, 21)]);
    }

    #[test]
    fn compacts_hourly_if_the_retention_time_is_longer() {
        let schedule = Schedule::new(AutoCompaction::Periodic(3 * HOUR));
        assert_eq!(schedule.interval(), HOUR / 10);
        assert_eq!(run_ticks(schedule, 52), [(31, 1), (41, 11), (51, 21)]);
    }

    #[test]
    fn a_failed_compaction_is_due_again_at_the_next_tick() {
        let mut schedule = Schedule::new(AutoCompaction::Periodic(HOUR));
        let tick = schedule.interval();
        assert_eq!(schedule.sample(Duration::ZERO, 5), None);
        assert_eq!(schedule.sample(HOUR, 9), Some(5));
        assert_eq!(schedule.sample(HOUR + tick, 9), Some(5));
        schedule.done(HOUR + tick, 5);
        assert_eq!(schedule.sample(HOUR + 2 * tick, 9), None);
    }

    #[test]
    fn an_idle_store_is_not_compacted_again() {
        let mut schedule = Schedule::new(AutoCompaction::Periodic(HOUR));
        assert_eq!(schedule.sample(Duration::ZERO, 5), None);
        assert_eq!(schedule.sample(HOUR, 5), Some(5));
        schedule.done(HOUR, 5);
        assert_eq!(schedule.sample(3 * HOUR, 5), None);
    }

    #[test]
    fn revision_mode_keeps_the_newest_revisions() {
        let mut schedule = Schedule::new(AutoCompaction::Revision(1000));
        assert_eq!(schedule.interval(), Duration::from_secs(300));
        assert_eq!(schedule.sample(Duration::ZERO, 1000), None);
        assert_eq!(schedule.sample(Duration::ZERO, 1700), Some(700));
        schedule.done(Duration::ZERO, 700);
        assert_eq!(schedule.sample(Duration::ZERO, 1700), None);
        assert_eq!(schedule.sample(Duration::ZERO, 1701), Some(701));
    }
}
