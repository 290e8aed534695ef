//! Reports on the progress of writes through this member, and on what delays them.
//!
//! A client cannot tell if its write waits for the commit or for apply, but the causes differ. A report therefore
//! combines log indexes, the durations of all stages of a write and of backend commits, and space usage. `diagnosis`
//! interprets it. Creating a report never waits for the disk or the cluster, because reports are needed most when these
//! hang.

#[cfg(test)]
mod tests;

use std::time::Duration;

use prometheus::Gauge;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::{
    base::{
        metrics::{Recent, Stage},
        proto::etcdserverpb::AlarmType,
    },
    cluster::{consensus::Follower, node::Core},
    store::{
        mvcc::{CompactionProgress, OpenReads, ReclaimStatus},
        watch::HubReport,
    },
};

/// Maximum number of watch streams, and of open reads, that a report lists.
const LISTED_MAX: usize = 5;
/// Interval at which the metrics for operations in progress are updated, in milliseconds.
const UPDATE_INTERVAL_MILLIS: u64 = 1_000;

/// Progress of this member in the log, as indexes of log entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Indexes {
    /// The last entry in the log.
    pub(crate) proposed: u64,
    /// The last entry that a quorum has stored.
    pub(crate) committed: u64,
    /// The last entry that is applied here.
    pub(crate) applied: u64,
    /// The last entry whose effects are in the backend file.
    pub(crate) written: u64,
}

impl Indexes {
    /// Returns the numbers of log entries that are proposed but not committed, committed but not applied, and applied
    /// but not written to the data file.
    pub(crate) fn lags(self) -> [u64; 3] {
        [(self.proposed, self.committed), (self.committed, self.applied), (self.applied, self.written)]
            .map(|(ahead, behind)| ahead.saturating_sub(behind))
    }
}

/// Space usage of this member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StorageUsage {
    /// Size that counts towards the quota, in bytes.
    pub(crate) used_bytes: u64,
    /// The quota in bytes; `None` if there is no limit.
    pub(crate) quota_bytes: Option<u64>,
    /// True if a NOSPACE alarm is raised in the cluster.
    pub(crate) nospace: bool,
    /// File of this member that cannot grow, and the reason; `None` if all files can grow.
    pub(crate) shortage: Option<String>,
    /// Applied bytes that are not in the backend file yet.
    pub(crate) unwritten_bytes: u64,
}

/// Name and activity of this member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberSummary {
    /// Name in the cluster; empty until the member has published it.
    pub(crate) name: String,
    /// Time since the start of the process.
    pub(crate) uptime: Duration,
    /// Number of applied puts since the start.
    pub(crate) puts: u64,
    /// Number of range reads since the start.
    pub(crate) ranges: u64,
    /// Disk space that was left for new data at the last commit, in bytes; `None` if the disk is full, or reports no
    /// size.
    pub(crate) disk_free_bytes: Option<u64>,
}

/// State of this member at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PipelineReport {
    /// Name and activity.
    pub(crate) member: MemberSummary,
    /// The leader's id, 0 if there is none.
    pub(crate) leader: u64,
    /// True if this member is the leader.
    pub(crate) is_leader: bool,
    /// The Raft term.
    pub(crate) term: u64,
    /// Progress in the log.
    pub(crate) indexes: Indexes,
    /// Number of committed entries that this member has not received yet.
    pub(crate) missing_entries: u64,
    /// The followers, if this member is the leader.
    pub(crate) followers: Vec<Follower>,
    /// Number of writes that wait for their outcome.
    pub(crate) pending: u64,
    /// Age of the oldest write that is in a log entry and still waits for its outcome.
    pub(crate) oldest_write: Option<Duration>,
    /// Durations of each stage of a write in the last minute, in the order of the stages.
    pub(crate) stages: Vec<(Stage, Recent)>,
    /// Durations of backend commits in the last minute.
    pub(crate) backend_commit: Recent,
    /// Revision of the newest change.
    pub(crate) revision: i64,
    /// Revision of the last compaction.
    pub(crate) compact_revision: i64,
    /// The watch streams, those with the largest lag first; `None` if the watch thread did not respond.
    pub(crate) watches: Option<HubReport>,
    /// Space usage.
    pub(crate) storage: StorageUsage,
    /// True if a CORRUPT alarm is raised in the cluster.
    pub(crate) corrupt: bool,
    /// Reads in progress, the oldest first.
    pub(crate) open_reads: OpenReads,
    /// The compaction in progress, if any.
    pub(crate) compaction: Option<CompactionProgress>,
    /// Progress of returning unused space to the file system, if that is running.
    pub(crate) reclaim: Option<ReclaimStatus>,
}

impl PipelineReport {
    /// Returns the number of committed entries that this member has not received, or `None` if only a leader could tell.
    pub(crate) fn known_missing_entries(&self) -> Option<u64> {
        (self.leader != 0 || self.missing_entries > 0).then_some(self.missing_entries)
    }

    /// Returns the number of committed entries that a follower has not stored, if that is known.
    pub(crate) fn lag_of(&self, follower: &Follower) -> Option<u64> {
        lag_of(follower, self.indexes.committed)
    }

    /// Returns the durations of one stage.
    pub(crate) fn stage(&self, stage: Stage) -> Recent {
        self.stages.iter().find(|(known, _)| *known == stage).map(|(_, recent)| *recent).unwrap_or_default()
    }
}

/// Returns `None` until the follower has acknowledged an entry to this leader. Its log may have any length then.
fn lag_of(follower: &Follower, committed: u64) -> Option<u64> {
    (follower.matched > 0).then(|| committed.saturating_sub(follower.matched))
}

/// The service for reports on this member. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct PipelineService {
    pub(in crate::service) core: Core,
}

impl PipelineService {
    fn summary(&self) -> MemberSummary {
        let (members, consensus, metrics) = (&self.core.members, &self.core.consensus, &self.core.metrics);
        let free_bytes =
            consensus.space().data(|data| (!data.file.is_growth_unmeasured).then(|| data.writable_bytes()));
        MemberSummary {
            name: members.get(members.local_id()).map(|member| member.name).unwrap_or_default(),
            uptime: metrics.time.now(),
            puts: metrics.put_total.get(),
            ranges: metrics.range_total.get(),
            disk_free_bytes: free_bytes.filter(|_| consensus.disk_full_reason().is_none()),
        }
    }

    /// Returns the report of the watch thread, or `None` if it does not respond in time.
    pub(in crate::service) async fn watches(&self, wait_max: Duration) -> Option<HubReport> {
        timeout(wait_max, self.core.hub_report(LISTED_MAX)).await.ok()?.ok()
    }

    pub(super) fn report(&self, watches: Option<HubReport>) -> PipelineReport {
        let (alarms, consensus, quota, metrics) =
            (&self.core.alarms, &self.core.consensus, &self.core.quota, &self.core.metrics);
        let status = consensus.status();
        let stages = Stage::ALL.map(|stage| (stage, metrics.stages.of(stage).recent()));
        PipelineReport {
            member: self.summary(),
            leader: status.leader,
            is_leader: status.is_leader,
            term: status.term,
            indexes: Indexes {
                proposed: status.last_log_index,
                committed: status.committed,
                applied: status.applied,
                written: self.core.figures().durable_position().index,
            },
            missing_entries: status.cluster_committed.saturating_sub(status.committed),
            followers: consensus.followers(),
            pending: u64::try_from(metrics.proposals_pending.get()).unwrap_or(0),
            oldest_write: consensus.oldest_write_age(),
            stages: stages.to_vec(),
            backend_commit: metrics.backend_commit.recent(),
            // Read from the metrics, because the values in the store are behind a lock that apply may hold.
            revision: metrics.current_revision.get(),
            compact_revision: metrics.compact_revision.get(),
            watches,
            storage: StorageUsage {
                used_bytes: self.core.figures().used_bytes(),
                quota_bytes: quota.bytes_max,
                nospace: alarms.is_raised(AlarmType::Nospace),
                shortage: consensus.disk_full_reason(),
                unwritten_bytes: self.core.figures().unwritten_bytes(),
            },
            corrupt: alarms.is_raised(AlarmType::Corrupt),
            open_reads: self.core.figures().open_reads(LISTED_MAX),
            compaction: self.core.figures().compaction(),
            reclaim: self.core.figures().reclaim(),
        }
    }
}

/// Updates the metrics for the age of operations in progress, until the task is stopped.
pub(in crate::service) async fn update_ages(core: Core) {
    let metrics = &core.metrics;
    let running = |name: &str| metrics.stage_running.with_label_values(&[name]);
    let mut steps: Vec<_> = [Stage::WalWrite, Stage::Fsync, Stage::Apply]
        .map(|stage| (metrics.stages.of(stage).clone(), running(stage.name())))
        .to_vec();
    steps.push((metrics.backend_commit.clone(), running("backend_commit")));
    let mut ticks = interval(Duration::from_millis(UPDATE_INTERVAL_MILLIS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut follower_ids = Vec::new();
    loop {
        ticks.tick().await;
        for (timed, gauge) in &steps {
            set_age(gauge, timed.recent().running);
        }
        let status = core.consensus.status();
        metrics.replication_lag_entries.set(status.cluster_committed.saturating_sub(status.committed) as i64);
        update_follower_lags(&core, status.committed, &mut follower_ids);
        set_age(&metrics.oldest_write_age, core.consensus.oldest_write_age());
        let oldest_read = core.figures().open_reads(1).oldest.first().map(|read| read.age);
        set_age(&metrics.oldest_read_age, oldest_read);
    }
}

/// Exports each known lag of a follower. A follower that is paused, or whose disk hangs, cannot report it itself.
/// `exported_ids` keeps the ids of the last call.
fn update_follower_lags(core: &Core, committed: u64, exported_ids: &mut Vec<u64>) {
    let (lags, followers) = (&core.metrics.follower_lag_entries, core.consensus.followers());
    let known =
        Vec::from_iter(followers.iter().filter_map(|follower| Some((follower.id, lag_of(follower, committed)?))));
    let ids = Vec::from_iter(known.iter().map(|(id, _)| *id));
    if ids != *exported_ids {
        lags.reset();
        *exported_ids = ids;
    }
    for (id, lag) in known {
        lags.with_label_values(&[format!("{id:x}")]).set(lag as i64);
    }
}

fn set_age(gauge: &Gauge, age: Option<Duration>) {
    gauge.set(age.unwrap_or_default().as_secs_f64());
}
