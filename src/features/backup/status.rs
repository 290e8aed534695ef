//! The progress of the backup: shared by its tasks, and shown in metrics, in the log and by `doctor`.

use std::{
    collections::BTreeSet,
    fmt::Display,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use super::{Location, Timeline, presence::Presence};
use crate::{
    features::Health,
    input::format_age,
    member::Core,
    mvcc::Position,
    proto::{peerpb::member_report::Finding, profile::MemberCheck},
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
    tasks: [TaskState; 2],
    gap: Option<(i64, i64, Instant)>,
    /// An object that has disappeared from the bucket.
    loss: Option<(String, Instant)>,
}

#[derive(Debug)]
pub(crate) struct Backup {
    progress: Mutex<Progress>,
    /// Wakes the task for snapshots.
    pub(super) review: Notify,
    pub(super) presence: Presence,
    /// Number of losses after which no snapshot was uploaded yet.
    pub(super) open_losses: AtomicU64,
    pub(super) core: Core,
}

impl Backup {
    pub(crate) fn new(core: Core) -> Backup {
        Backup {
            progress: Mutex::default(),
            review: Notify::new(),
            presence: Presence::default(),
            open_losses: AtomicU64::new(0),
            core,
        }
    }

    /// Begins or ends the responsibility of this member. At first, nothing is known to be in the backup.
    pub(super) fn set_responsible(&self, is_responsible: bool) {
        let task = || TaskState { behind_since: is_responsible.then(Instant::now), failure: None };
        let mut progress = self.progress.lock();
        (progress.is_responsible, progress.uploaded, progress.tasks) = (is_responsible, None, [task(), task()]);
        drop(progress);
        self.presence.reset();
        self.core.metrics.backup_uploading.set(is_responsible.into());
        self.core.metrics.backup_revision.set(0);
        self.core.metrics.backup_snapshot_time.set(0);
        self.publish_lag();
    }

    pub(super) fn uploaded(&self) -> Option<(Timeline, Position)> {
        self.progress.lock().uploaded
    }

    pub(super) fn set_uploaded(&self, timeline: Timeline, position: Position) {
        self.progress.lock().uploaded = Some((timeline, position));
        self.core.metrics.backup_revision.set(position.revision);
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
        let (first_revision, last_revision) = (from.revision + 1, to.revision);
        tracing::warn!(first_revision, last_revision, cause, "backup has a gap, closing it with a new snapshot");
        self.core.metrics.backup_gaps.inc();
        self.progress.lock().gap = Some((first_revision, last_revision, Instant::now()));
        self.fall_behind(Task::Snapshots);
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
        let recipients = Vec::from_iter(BTreeSet::from_iter(config.recipients.iter().map(String::as_str))).join(",");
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
            advice: format!("{advice} See docs/continuous-backup.md#when-the-bucket-fails."),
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
        behind.into_iter().chain(gap).chain(loss).collect()
    }
}

impl Progress {
    fn lag(&self) -> Duration {
        self.tasks.iter().filter_map(|task| task.behind_since).min().map_or(Duration::ZERO, |since| since.elapsed())
    }
}
