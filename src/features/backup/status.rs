//! The progress of the backup: shared by its tasks, and shown in metrics, in the log and by `doctor`.

use std::{
    fmt::Display,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::{Location, Timeline, marker::identity_of, presence::Presence, survey::Survey};
use crate::{
    base::{
        input::format_age,
        proto::{peerpb::member_report::Finding, profile::MemberCheck},
        sort,
        sync::Mutex,
    },
    cluster::node::Core,
    features::Health,
    store::mvcc::Position,
};

/// Lag from which on a backup without errors is reported.
const REPORTED_LAG_MIN: Duration = Duration::from_secs(30);
/// Time for which a gap or a loss is reported.
const GAP_REPORTED_FOR: Duration = Duration::from_secs(3_600);
/// Time between two log lines about a lasting failure.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub(super) enum Task {
    Changes,
    Snapshots,
    Markers,
}

#[derive(Debug, Default)]
struct TaskState {
    /// Time since which the task has had work that a restore would lack.
    behind_since: Option<Instant>,
    /// The current failure, and the time of the last log line about it.
    failure: Option<(String, Instant)>,
}

#[derive(Debug, Default)]
struct Progress {
    is_responsible: bool,
    /// The end of the timeline, once it is known.
    uploaded: Option<(Timeline, Position)>,
    tasks: [TaskState; 3],
    gap: Option<(i64, i64, Instant)>,
    /// An object that has disappeared from the bucket.
    loss: Option<(String, Instant)>,
    leader: LeaderState,
}

/// The results that hold only while this member is responsible.
#[derive(Debug, Default)]
struct LeaderState {
    /// Log index of the newest snapshot.
    snapshot: Option<(Timeline, u64)>,
    /// True if all members have the retention of this one.
    is_retention_agreed: bool,
    retention_failure: Option<String>,
    clock_difference: Option<String>,
    neighbors: Vec<String>,
    /// A timeline with changes that this store lacks, and the command that restores it.
    missed: Option<(String, Option<String>)>,
}

#[derive(Debug)]
pub(crate) struct Backup {
    progress: Mutex<Progress>,
    /// Wakes the task for snapshots.
    pub(super) review: Notify,
    pub(super) presence: Presence,
    /// Number of losses after which no snapshot was uploaded yet.
    pub(super) open_losses: AtomicU64,
    /// The markers, as of the last one that this member has uploaded.
    pub(super) survey: watch::Sender<Survey>,
    /// Identity of the data dir.
    pub(super) data_dir: u64,
    pub(super) core: Core,
}

impl Backup {
    pub(crate) fn new(core: Core) -> Backup {
        Backup {
            progress: Mutex::default(),
            review: Notify::new(),
            presence: Presence::default(),
            open_losses: AtomicU64::new(0),
            survey: watch::Sender::default(),
            data_dir: identity_of(&core.settings.data_dir),
            core,
        }
    }

    /// Begins or ends the responsibility of this member. At first, nothing is known to be in the backup.
    pub(super) fn set_responsible(&self, is_responsible: bool) {
        let task = || TaskState { behind_since: is_responsible.then(Instant::now), failure: None };
        let mut progress = self.progress.lock();
        (progress.is_responsible, progress.uploaded, progress.tasks) =
            (is_responsible, None, [task(), task(), TaskState::default()]);
        progress.leader = LeaderState::default();
        drop(progress);
        self.presence.reset();
        self.survey.send_replace(Survey::default());
        self.core.metrics.backup_uploading.set(is_responsible.into());
        self.core.metrics.backup_revision.set(0);
        self.core.metrics.backup_snapshot_time.set(0);
        self.publish_lag();
    }

    pub(super) fn uploaded(&self) -> Option<(Timeline, Position)> {
        self.progress.lock().uploaded
    }

    /// Returns the newest uploaded revision: 0 if it is unknown, and `None` without a backup.
    pub(crate) fn saved_revision(&self) -> Option<i64> {
        self.core.settings.backup.as_ref().map(|_| self.uploaded().map_or(0, |(_, end)| end.revision))
    }

    pub(super) fn set_uploaded(&self, timeline: Timeline, position: Position) {
        self.progress.lock().uploaded = Some((timeline, position));
        self.core.metrics.backup_revision.set(position.revision);
    }

    pub(super) fn forget_end(&self) {
        self.progress.lock().uploaded = None;
    }

    pub(super) fn newest_snapshot(&self, timeline: Timeline) -> Option<u64> {
        self.progress.lock().leader.snapshot.filter(|(known_in, _)| *known_in == timeline).map(|(_, index)| index)
    }

    pub(super) fn set_newest_snapshot(&self, snapshot: Option<(Timeline, u64)>) {
        self.progress.lock().leader.snapshot = snapshot;
    }

    /// Returns the retention of this member, and true if all members have it.
    pub(super) fn retention(&self) -> (Duration, bool) {
        let retention = self.core.settings.backup.as_ref().map_or(Duration::MAX, |config| config.retention);
        (retention, self.progress.lock().leader.is_retention_agreed)
    }

    pub(super) fn set_retention_agreed(&self, is_agreed: bool) {
        self.progress.lock().leader.is_retention_agreed = is_agreed;
    }

    pub(super) fn set_retention_failure(&self, failure: Option<String>) {
        if let Some(error) = &failure {
            self.core.metrics.backup_failures.inc();
            tracing::warn!(error, "failed to delete old objects of the backup, will retry");
        }
        self.progress.lock().leader.retention_failure = failure;
    }

    pub(super) fn set_clock_difference(&self, difference: Option<String>) {
        self.progress.lock().leader.clock_difference = difference;
    }

    pub(super) fn set_neighbors(&self, neighbors: Vec<String>, missed: Option<(String, Option<String>)>) {
        self.progress.lock().leader.missed = missed;
        let before = std::mem::replace(&mut self.progress.lock().leader.neighbors, neighbors.clone());
        if before.len() < neighbors.len() {
            tracing::warn!(?neighbors, "another store uses the URL of the backup: run revgate doctor");
        }
    }

    /// Records that a task has work, unless it already had some.
    pub(super) fn fall_behind(&self, task: Task) {
        let mut progress = self.progress.lock();
        if progress.is_responsible {
            progress.tasks[task as usize].behind_since.get_or_insert_with(Instant::now);
        }
    }

    pub(super) fn catch_up(&self, task: Task) {
        self.progress.lock().tasks[task as usize].behind_since = None;
        self.publish_lag();
    }

    pub(super) fn succeed(&self, task: Task) {
        if self.progress.lock().tasks[task as usize].failure.take().is_some() {
            tracing::info!(?task, "backup works again");
        }
    }

    pub(super) fn fail(&self, task: Task, error: &dyn Display) {
        self.core.metrics.backup_failures.inc();
        let mut progress = self.progress.lock();
        let is_responsible = progress.is_responsible;
        let failure = &mut progress.tasks[task as usize].failure;
        let logged = failure.as_ref().map(|(_, at)| *at).filter(|at| at.elapsed() < FAILURE_LOG_INTERVAL);
        *failure = is_responsible.then(|| (error.to_string(), logged.unwrap_or_else(Instant::now)));
        drop(progress);
        if logged.is_none() {
            tracing::warn!(?task, %error, "backup failed, will retry");
        }
    }

    /// Records that the changes between two positions cannot be uploaded.
    pub(super) fn add_gap(&self, from: Position, to: Position, cause: &str) {
        self.fall_behind(Task::Snapshots);
        let (first_revision, last_revision) = (from.revision + 1, to.revision);
        // A jump loses no change, and the next snapshot has the history from its end on.
        if self
            .core
            .figures()
            .jump_over(first_revision)
            .is_some_and(|jump| jump.to >= self.core.figures().compact_revision())
        {
            return;
        }
        tracing::warn!(first_revision, last_revision, cause, "backup has a gap, closing it with a new snapshot");
        self.core.metrics.backup_gaps.inc();
        self.progress.lock().gap = Some((first_revision, last_revision, Instant::now()));
    }

    pub(super) fn publish_lag(&self) {
        self.core.metrics.backup_lag.set(self.progress.lock().lag().as_secs_f64());
    }

    /// Records that an object has disappeared, and asks for a new snapshot.
    pub(super) fn add_loss(&self, object: String) {
        tracing::error!(object, "objects of the backup were deleted or changed, uploading a new snapshot");
        self.core.metrics.backup_gaps.inc();
        self.open_losses.fetch_add(1, Ordering::Relaxed);
        self.progress.lock().loss = Some((object, Instant::now()));
        self.fall_behind(Task::Snapshots);
        self.review.notify_one();
    }

    pub(crate) async fn check(&self, health: &mut Health) {
        let Some(config) = &self.core.settings.backup else { return };
        let url = Location::parse(&config.url).map(|location| location.to_string()).unwrap_or_default();
        let recipients = Vec::from_iter(sort::set(config.recipients.iter().map(String::as_str))).join(",");
        let retention = format!("{:?}", config.retention);
        health.settings.extend([
            ("backup-url", url),
            ("backup-recipient", recipients),
            ("backup-retention", retention),
        ]);
        let (is_responsible, lacks_snapshot) = {
            let progress = self.progress.lock();
            (progress.is_responsible, progress.tasks[Task::Snapshots as usize].behind_since.is_some())
        };
        let result = match self.core.consensus.status().leader {
            _ if lacks_snapshot => Some(Err("the backup has no current snapshot yet".into())),
            _ if is_responsible => Some(self.presence.check().await),
            leader if [0, self.core.members.local_id()].contains(&leader) => Some(Err("no member uploads".into())),
            // The leader reports this check.
            _ => None,
        };
        let describe =
            |age: Duration| format!("the bucket had all objects of the newest state {} ago", format_age(age.as_secs()));
        health.checks.extend(result.map(|result| MemberCheck::new("backup", &["backup_"], result.map(describe))));
        health.findings.extend(self.findings());
    }

    fn findings(&self) -> Vec<Finding> {
        let finding = |code: &str, sentence, evidence, advice: &str| Finding {
            is_critical: false,
            code: code.into(),
            sentence,
            evidence,
            advice: format!("{advice} See docs/backups.md#when-the-bucket-fails."),
        };
        let progress = self.progress.lock();
        let mut evidence = Vec::from_iter(progress.tasks.iter().filter_map(|task| Some(task.failure.clone()?.0)));
        let (is_failing, lag) = (!evidence.is_empty(), progress.lag().as_secs());
        evidence
            .extend(progress.uploaded.map(|(timeline, end)| format!("timeline {timeline}, revision {}", end.revision)));
        let behind = match progress.tasks[Task::Snapshots as usize].behind_since {
            _ if is_failing => Some(finding(
                "backup_failing",
                format!("The backup fails, and is {lag} s behind."),
                evidence,
                "Check the bucket, the credentials and the network. Writes continue meanwhile.",
            )),
            _ if lag < REPORTED_LAG_MIN.as_secs() => None,
            waiting => Some(finding(
                "backup_behind",
                format!("The backup is {lag} s behind."),
                evidence,
                match waiting {
                    Some(_) => "Wait until its snapshot is uploaded. If that takes too long, check the network.",
                    None => "The bucket takes changes more slowly than clients write them: check it, and the network.",
                },
            )),
        };
        let gap = progress.gap.filter(|(.., at)| at.elapsed() < GAP_REPORTED_FOR).map(|(first, last, at)| {
            finding(
                "backup_gap",
                "The backup has missed changes.".into(),
                vec![format!("revisions {first} to {last}, found {} s ago", at.elapsed().as_secs())],
                "A new snapshot closes the gap. `revgate backup list` shows which revisions can be restored.",
            )
        });
        let loss = progress.loss.as_ref().filter(|(_, at)| at.elapsed() < GAP_REPORTED_FOR).map(|(object, at)| {
            finding(
                "backup_lost",
                "Objects of the backup were deleted or changed: earlier states may be lost.".into(),
                vec![format!("{object} is gone or has another size, found {} s ago", at.elapsed().as_secs())],
                "Find out what has deleted them. The member uploads a new snapshot; then run `revgate backup verify`.",
            )
        });
        let LeaderState { retention_failure, clock_difference, neighbors, missed, .. } = &progress.leader;
        let restore = match missed {
            Some((_, Some(command))) => format!(
                "If this store should have them, stop all members, and restore each into a new directory, with its flags \
                 for the cluster: `{command}`. Start them there, with the same --backup-url."
            ),
            _ => "Several timelines have data. `revgate backup list` shows them: choose the one to restore.".into(),
        };
        let others = [
            (
                "backup_ahead",
                "The backup has changes that this store lacks: the store has started empty, or with older data.",
                Vec::from_iter(missed.as_ref().map(|(timeline, _)| timeline.clone())),
                &*restore,
            ),
            (
                "backup_shared",
                "Another store has written to the URL of the backup, so a restore needs --timeline.",
                neighbors.clone(),
                "Give each cluster its own URL, and none to a drill or a copy. The other timeline may be the only \
                 copy of its data.",
            ),
            (
                "backup_retention",
                "The retention of the backup fails, so old objects stay.",
                Vec::from_iter(retention_failure.clone()),
                "Allow the members to delete objects, and give all of them the same --backup-retention.",
            ),
            (
                "backup_unreadable",
                "The leader cannot read the markers of the backup, so it forgets their origin and age.",
                Vec::from_iter(self.survey.borrow().denied.clone()),
                "Allow the members s3:GetObject for this folder, and restart the leader.",
            ),
            (
                "backup_clock",
                "The clock of the backup's bucket differs from that of the leader.",
                Vec::from_iter(clock_difference.clone()),
                "Synchronize the clocks. Until then, times select changes less precisely, or not at all.",
            ),
        ];
        let others = others.into_iter().filter(|(_, _, evidence, _)| progress.is_responsible && !evidence.is_empty());
        let others = others.map(|(code, sentence, evidence, advice)| finding(code, sentence.into(), evidence, advice));
        behind.into_iter().chain(gap).chain(loss).chain(others).collect()
    }
}

impl Progress {
    fn lag(&self) -> Duration {
        self.tasks.iter().filter_map(|task| task.behind_since).min().map_or(Duration::ZERO, |since| since.elapsed())
    }
}
