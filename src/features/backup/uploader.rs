//! Uploads the changes after the end of the timeline: from the journal if it reaches back that far, and
//! otherwise from the history.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{Backup, OBJECT_BYTES_MAX, Timeline, Writer, ownership::Search, session::Session, status::Task};
use crate::{
    cluster::node::{Core, WorkKind},
    features::Failure,
    store::mvcc::{Batch, MvccError, Position},
};

/// Time between two uploads. Each request costs money.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the task looks for changes.
const JOURNAL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Size of the changes that are uploaded without waiting, and at which an object ends, in bytes.
const UPLOAD_BYTES: usize = if cfg!(test) { 1 << 10 } else { 8 << 20 };
/// Size of the changes after which a new snapshot may be due, in bytes.
const REVIEW_BYTES: u64 = 4 * UPLOAD_BYTES as u64;
/// Time for the last uploads of a member that stops.
const LAST_UPLOAD_TIME_MAX: Duration = Duration::from_secs(3);

/// Maximum size of the records of a batch, in bytes. The rest of an object is for the digest.
const BATCH_BYTES_MAX: u64 = OBJECT_BYTES_MAX - 64;

struct Uploader<'a> {
    core: &'a Core,
    backup: &'a Backup,
    writer: Writer,
    stop: CancellationToken,
    unreviewed_bytes: u64,
    session: Option<Session>,
}

impl Backup {
    /// Uploads changes until `stop`, and then tries for a moment to upload the rest. The store must have a journal.
    pub(crate) async fn upload_changes(&self, writer: Writer, stop: CancellationToken) {
        let (core, bucket) = (&self.core, writer.bucket.clone());
        core.metrics.backup_enabled.set(1);
        let mut uploader =
            Uploader { core, backup: self, writer, stop: stop.clone(), unreviewed_bytes: 0, session: None };
        let mut leadership = core.consensus.leadership();
        while stop.run_until_cancelled(async { leadership.wait_for(Option::is_some).await.is_ok() }).await == Some(true)
        {
            self.set_responsible(true);
            let serve_reports = async {
                loop {
                    self.presence.asked.notified().await;
                    let Some((timeline, _)) = self.uploaded() else { continue };
                    // The report shows an error.
                    drop(self.find_neighbors(&bucket, timeline).await);
                    drop(self.presence.list(&bucket, timeline, |object| self.add_loss(object)).await);
                }
            };
            // The lag must grow while a request hangs.
            let publish_lag = async {
                while stop.run_until_cancelled(sleep(UPLOAD_INTERVAL)).await.is_some() {
                    self.publish_lag();
                }
                sleep(LAST_UPLOAD_TIME_MAX).await;
            };
            tokio::select! {
                () = Box::pin(uploader.lead()) => {}
                () = publish_lag => {}
                () = Box::pin(serve_reports) => {}
            }
            let is_behind = |(_, end)| core.figures().journal_bytes_after(end) != Some(0);
            if stop.is_cancelled() && !uploader.is_replaced() && self.uploaded().is_none_or(is_behind) {
                tracing::warn!("stopping before the backup has all changes; the next start uploads them");
            }
            self.set_responsible(false);
        }
    }
}

impl Uploader<'_> {
    /// Uploads until another member leads. A leader that has only lost its quorum continues, because no other may come.
    async fn lead(&mut self) {
        let (mut due, mut marker_due) = (Instant::now(), Instant::now());
        self.session = None;
        // Compactions wait for uploads, so the changes of one interval must not fill a small quota.
        let quota = self.core.quota.bytes_max.filter(|_| self.core.is_set_to_compact());
        let due_bytes = (quota.unwrap_or(u64::MAX) / 8).min(self.upload_bytes() as u64);
        loop {
            let status = self.core.consensus.status();
            if self.session.take_if(|session| status.is_leader && session.name.term != status.term).is_some() {
                // Another member may have led in between.
                self.backup.forget_end();
            }
            let is_last = self.stop.is_cancelled() || self.is_replaced();
            let (store, began) = (self.core.figures(), Instant::now());
            let waiting = self.backup.uploaded().and_then(|(_, end)| store.journal_bytes_after(end));
            if waiting != Some(0) {
                self.backup.fall_behind(Task::Changes);
            }
            let mut pause = JOURNAL_POLL_INTERVAL;
            match waiting {
                Some(0) => self.backup.catch_up(Task::Changes),
                _ if self.core.admit(WorkKind::BackUp).is_err() => {}
                Some(bytes) if bytes < due_bytes && began < due && !is_last => pause = pause.min(due - began),
                _ => match self.advance().await {
                    Ok(is_complete) => {
                        self.backup.succeed(Task::Changes);
                        if !is_complete && !self.is_replaced() {
                            self.mark_if_due(&mut marker_due).await;
                            continue;
                        }
                        self.backup.catch_up(Task::Changes);
                        due = began + UPLOAD_INTERVAL;
                    }
                    Err(_) if self.is_replaced() => return,
                    Err(error) => {
                        self.backup.fail(Task::Changes, &error);
                        pause = UPLOAD_INTERVAL;
                    }
                },
            }
            if is_last {
                if !self.is_replaced()
                    && let Err(error) = self.mark(true).await
                {
                    tracing::warn!(%error, "failed to record the stop in the backup");
                }
                return;
            }
            self.mark_if_due(&mut marker_due).await;
            self.stop.run_until_cancelled(sleep(pause)).await;
        }
    }

    /// Uploads a marker if one is due. A failure moves `not_before`, and does not hold back the changes.
    async fn mark_if_due(&mut self, not_before: &mut Instant) {
        if *not_before <= Instant::now()
            && self.session.as_ref().is_some_and(|session| session.is_due(self.backup))
            && !self.is_replaced()
            && self.core.admit(WorkKind::BackUp).is_ok()
            && let Err(error) = self.mark(false).await
        {
            self.backup.fail(Task::Markers, &error);
            *not_before = Instant::now() + UPLOAD_INTERVAL;
        }
    }

    async fn mark(&mut self, is_final: bool) -> Result<(), Failure> {
        let (Some(session), Some((timeline, end))) = (&mut self.session, self.backup.uploaded()) else { return Ok(()) };
        let store = &self.core.admit(WorkKind::BackUp)?.store;
        if !Box::pin(session.mark(self.backup, &self.writer, end, is_final)).await? {
            tracing::error!(former = %timeline, "a copy of this cluster writes to its backup, starting a new timeline");
            *session = session.leave();
            let timeline = session.name.timeline;
            self.backup.fall_behind(Task::Snapshots);
            self.continue_at(timeline, store.journal_end());
        }
        self.backup.succeed(Task::Markers);
        Ok(())
    }

    /// Begins a session. Returns its timeline, and the position from which to continue it.
    async fn find_end(&mut self) -> Result<(Timeline, Position), Failure> {
        let found = Box::pin(Search { core: self.core, backup: self.backup, writer: &self.writer }.run()).await;
        // A bucket refuses requests with a wrong time, and still tells its own.
        self.backup.compare_clock(&self.writer.bucket);
        let (session, end) = found?;
        Ok((self.session.insert(session).name.timeline, end))
    }

    fn is_replaced(&self) -> bool {
        ![0, self.core.members.local_id()].contains(&self.core.consensus.status().leader)
    }

    /// Does the next step. Returns true if the backup then has all changes that existed before the step.
    async fn advance(&mut self) -> Result<bool, Failure> {
        let Some((timeline, end)) = self.backup.uploaded() else {
            let (timeline, end) = self.find_end().await?;
            tracing::info!(url = self.writer.bucket.url(), %timeline, revision = end.revision, "backing up");
            self.continue_at(timeline, end);
            return Ok(false);
        };
        let batch = match self.next_batch(end).await? {
            Ok(batch) => batch,
            Err(cause) => {
                // Another leader may have uploaded these changes while this member waited for the bucket.
                let (timeline, mut next) = self.find_end().await?;
                if end.covers(next) {
                    next = self.core.admit(WorkKind::BackUp)?.store.journal_end();
                    self.backup.add_gap(end, next, cause);
                }
                self.continue_at(timeline, next);
                return Ok(false);
            }
        };
        self.core.admit(WorkKind::BackUp)?;
        if self.session.as_ref().is_some_and(|session| session.is_outdated(self.core)) {
            return self.mark(false).await.map(|()| false);
        }
        let is_newest = batch.is_newest;
        let object = self.writer.upload_changes(timeline, batch, self.core.consensus.timekeeper().now().millis).await?;
        self.session.iter_mut().for_each(Session::note_upload);
        debug_assert!(end.covers(object.from) && object.to.covers(end), "{object:?} continues the timeline at {end:?}");
        self.backup.presence.expect(timeline, object);
        self.backup.set_uploaded(timeline, object.to);
        self.core.metrics.backup_uploaded_bytes.inc_by(object.stored_bytes);
        self.unreviewed_bytes += object.bytes;
        if self.unreviewed_bytes >= REVIEW_BYTES {
            self.continue_at(timeline, object.to);
        }
        Ok(is_newest)
    }

    /// Sets the end of the timeline, and wakes the task that checks if a snapshot is due.
    fn continue_at(&mut self, timeline: Timeline, end: Position) {
        self.unreviewed_bytes = 0;
        self.backup.set_uploaded(timeline, end);
        self.backup.review.notify_one();
    }

    /// Returns [`UPLOAD_BYTES`], or less if the memory is small. An upload holds its changes twice.
    fn upload_bytes(&self) -> usize {
        UPLOAD_BYTES.min(self.core.memory().shares().journal() / 4)
    }

    /// Returns the changes after a position, or the reason why they are lost.
    async fn next_batch(&self, from: Position) -> Result<Result<Batch, &'static str>, Failure> {
        let store = &self.core.admit(WorkKind::BackUp)?.store;
        if let Some(batch) = store.journal_batch(from, self.upload_bytes()) {
            return Ok(Ok(batch));
        }
        timeout(self.core.request_timeout, self.core.flush()).await.map_err(|_| "the data file is not written")??;
        match store.history_batch(from, self.upload_bytes()) {
            Ok(batch) if batch.records.iter().map(|record| record.len() as u64).sum::<u64>() > BATCH_BYTES_MAX => {
                Ok(Err("a revision is too large"))
            }
            Ok(batch) if batch.to == from => Err("the store has not reached the end of the backup".into()),
            Ok(batch) => Ok(Ok(batch)),
            Err(MvccError::Compacted { .. }) => Ok(Err("the history was compacted before it was uploaded")),
            Err(error) => Err(error.into()),
        }
    }
}
