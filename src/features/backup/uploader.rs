//! Finds the end of the timeline, and uploads the changes after it: from the journal if it reaches back that far, and
//! otherwise from the history.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{Backup, Kind, OBJECT_BYTES_MAX, Object, Timeline, Writer, status::Task};
use crate::{
    features::Failure,
    member::{Core, WorkKind},
    members::Feature,
    mvcc::{Batch, MvccError, Past, Position},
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
/// Number of recent log entries in the first search for the end of a timeline, and the factor for each further one.
const SEARCHED_ENTRIES: u64 = 256;

struct Uploader<'a> {
    core: &'a Core,
    backup: &'a Backup,
    writer: Writer,
    stop: CancellationToken,
    unreviewed_bytes: u64,
}

impl Backup {
    /// Uploads changes until `stop`, and then tries for a moment to upload the rest. The store must have a journal.
    pub(crate) async fn upload_changes(&self, writer: Writer, stop: CancellationToken) {
        let (core, bucket) = (&self.core, writer.bucket.clone());
        core.metrics.backup_enabled.set(1);
        let mut uploader = Uploader { core, backup: self, writer, stop: stop.clone(), unreviewed_bytes: 0 };
        let mut leadership = core.consensus.leadership();
        while stop.run_until_cancelled(async { leadership.wait_for(Option::is_some).await.is_ok() }).await == Some(true)
        {
            self.set_responsible(true);
            let serve_reports = async {
                loop {
                    self.presence.asked.notified().await;
                    let Some((timeline, _)) = self.uploaded() else { continue };
                    // The report shows an error.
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
        let mut due = Instant::now();
        loop {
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
                Some(bytes) if bytes < UPLOAD_BYTES as u64 && began < due && !is_last => pause = pause.min(due - began),
                _ => match self.advance().await {
                    Ok(is_complete) => {
                        self.backup.succeed(Task::Changes);
                        if !is_complete && !self.is_replaced() {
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
                return;
            }
            self.stop.run_until_cancelled(sleep(pause)).await;
        }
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
        let is_newest = batch.is_newest;
        let object = self.writer.upload_changes(timeline, batch, self.core.unix_millis()).await?;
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

    /// Returns the changes after a position, or the reason why they are lost.
    async fn next_batch(&self, from: Position) -> Result<Result<Batch, &'static str>, Failure> {
        let store = &self.core.admit(WorkKind::BackUp)?.store;
        if let Some(batch) = store.journal_batch(from, UPLOAD_BYTES) {
            return Ok(Ok(batch));
        }
        timeout(self.core.request_timeout, self.core.flush()).await.map_err(|_| "the data file is not written")??;
        match store.history_batch(from, UPLOAD_BYTES) {
            Ok(batch) if batch.records.iter().map(|record| record.len() as u64).sum::<u64>() > OBJECT_BYTES_MAX => {
                Ok(Err("a revision is too large"))
            }
            Ok(batch) if batch.to == from => Err("the store has not reached the end of the backup".into()),
            Ok(batch) => Ok(Ok(batch)),
            Err(MvccError::Compacted { .. }) => Ok(Err("the history was compacted before it was uploaded")),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the timeline of this cluster, and the position from which to continue it.
    async fn find_end(&self) -> Result<(Timeline, Position), Failure> {
        let (state, consensus) = (self.core.admit(WorkKind::BackUp)?, &self.core.consensus);
        // Listed first, so that a wrong URL does not end the way back after an upgrade.
        let timelines = self.writer.bucket.timelines().await?;
        self.core.require(Feature::Backup, "--backup-url").await?;
        let lineage = state.members.lineage().id;
        let Some(timeline) = timelines.iter().copied().rfind(|timeline| timeline.lineage == lineage) else {
            if !timelines.is_empty() && state.store.revision() == 1 {
                tracing::warn!("store is empty, but the backup has earlier data: see revgate backup restore");
            }
            return Ok((Timeline { lineage, branch: 1 }, state.store.journal_end()));
        };
        let term = consensus.term();
        let ends = self.ends_of(timeline).await?;
        // All uploaded entries are committed. From here on, a backup that is ahead belongs to another past.
        self.core.confirm(WorkKind::BackUp).await?;
        // The list may lack the uploads of another leader.
        if consensus.term() != term || self.is_replaced() {
            return Err("the leader changed while the bucket was listed".into());
        }
        let (pasts, newest) =
            (Vec::from_iter(ends.iter().map(|end| state.store.past_of(end.to))), state.store.journal_end());
        if pasts.contains(&Past::Other) {
            tracing::warn!(former = %timeline, "store has gone back behind its backup, starting a new timeline");
            return Ok((Timeline { lineage, branch: timeline.branch.saturating_add(1) }, newest));
        }
        let continued = pasts.iter().position(|past| *past == Past::Same).map(|place| ends[place]);
        if let Some(end) = ends.first().filter(|end| Some(**end) != continued) {
            // A later snapshot has the revisions from the beginning of its history.
            let next = continued.map_or(newest, |snapshot| snapshot.from);
            if continued.is_none() || next.revision > end.to.revision + 1 {
                self.backup.add_gap(end.to, next, "the history was compacted before it was uploaded");
            }
        }
        Ok((timeline, continued.map_or(newest, |object| object.to)))
    }

    /// Returns the last changes, and the last snapshot if it is later.
    async fn ends_of(&self, timeline: Timeline) -> Result<Vec<Object>, Failure> {
        let (bucket, newest) = (&self.writer.bucket, self.core.admit(WorkKind::BackUp)?.store.journal_end().index);
        let last_changes = async {
            let mut entries = SEARCHED_ENTRIES;
            loop {
                let found = bucket.list(timeline, Kind::Changes, newest.saturating_sub(entries)).await?.pop();
                if found.is_some() || entries >= newest {
                    return Ok(found);
                }
                entries = entries.saturating_mul(SEARCHED_ENTRIES);
            }
        };
        let (changes, mut snapshots) = tokio::try_join!(last_changes, bucket.list(timeline, Kind::Snapshot, 0))?;
        let snapshot = snapshots.pop().filter(|snapshot| changes.is_none_or(|changes| snapshot.to > changes.to));
        Ok(changes.into_iter().chain(snapshot).collect())
    }
}
