//! Checks that the end of the timeline can be restored, and uploads snapshots.

use std::{sync::atomic::Ordering, time::Duration};

use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{Backup, Catalog, Timeline, Writer, retention::Expiry, status::Task};
use crate::{cluster::node::WorkKind, features::Failure, net::Backoff, store::mvcc::Position};

/// Longest time between two checks of the bucket.
const REVIEW_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// Pauses after failures. Each attempt may read the whole file.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// Age at which a snapshot is replaced if there are changes. Only whole chains are deleted.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(24 * 3_600);
/// Size of the changes below which even a smaller snapshot is not replaced, in bytes.
const CHAIN_BYTES_MIN: u64 = if cfg!(test) { 4 << 10 } else { 128 << 20 };
/// Maximum number of objects after a snapshot. It limits the requests of a restore.
const CHAIN_OBJECTS_MAX: usize = if cfg!(test) { 8 } else { 20_000 };

const MARKER_WAIT_MAX: Duration = Duration::from_secs(10);

struct Snapshots<'a> {
    backup: &'a Backup,
    writer: Writer,
    retention: Duration,
    stop: CancellationToken,
    expiry: Expiry,
}

impl Backup {
    /// Uploads snapshots, and deletes objects that are older than the retention, until `stop`.
    pub(crate) async fn upload_snapshots(&self, writer: Writer, stop: CancellationToken) {
        let (retention, _) = self.retention();
        let mut snapshots =
            Snapshots { backup: self, writer, retention, stop: stop.clone(), expiry: Expiry::default() };
        let due = || timeout(REVIEW_INTERVAL_MAX.min(retention / 2), self.review.notified());
        while stop.run_until_cancelled(due()).await.is_some() {
            let mut backoff = BACKOFF;
            while let Err(error) = Box::pin(snapshots.review()).await {
                self.fail(Task::Snapshots, &error);
                stop.run_until_cancelled(sleep(backoff.next_pause())).await;
            }
        }
    }
}

impl Snapshots<'_> {
    async fn review(&mut self) -> Result<(), Failure> {
        let (backup, writer, stop, core) = (self.backup, &self.writer, &self.stop, &self.backup.core);
        // The end is read first, so the list contains all objects up to it.
        let Some((timeline, end)) = backup.uploaded() else { return Ok(()) };
        let list = backup.presence.list(&writer.bucket, timeline, |object| backup.add_loss(object));
        let Some(catalog) = stop.run_until_cancelled(list).await else { return Ok(()) };
        let mut catalog = catalog?;
        let losses = backup.open_losses.load(Ordering::Relaxed);
        let broken = why_broken(&catalog, end).or((losses > 0).then_some("objects were lost"));
        match broken {
            Some(_) => backup.fall_behind(Task::Snapshots),
            None => backup.catch_up(Task::Snapshots),
        }
        if let Some(reason) = broken.or_else(|| self.why_outdated(&catalog)) {
            let Some(file) = stop.run_until_cancelled(core.snapshot(WorkKind::BackUp)).await else { return Ok(()) };
            let (file, now) = (file?, core.consensus.timekeeper().now().millis);
            let digest = core.admit(WorkKind::BackUp)?.store.journal_digest(file.extent()?.0);
            let Some(marked) = stop.run_until_cancelled(self.wait_for_marker(timeline)).await else { return Ok(()) };
            marked?;
            let upload = writer.upload_snapshot(timeline, (file, digest), now, stop);
            let Some(object) = upload.await? else { return Ok(()) };
            tracing::info!(%timeline, revision = object.to.revision, bytes = object.stored_bytes, reason, "uploaded a snapshot");
            core.metrics.backup_uploaded_bytes.inc_by(object.stored_bytes);
            backup.catch_up(Task::Snapshots);
            backup.open_losses.fetch_sub(losses, Ordering::Relaxed);
            catalog.snapshots.push(object);
        }
        debug_assert_eq!(why_broken(&catalog, end), None, "old objects are deleted only if the end can be restored");
        catalog
            .changes
            .iter()
            .chain(catalog.snapshots.last())
            .for_each(|object| backup.presence.expect(timeline, *object));
        backup.succeed(Task::Snapshots);
        backup.set_newest_snapshot(catalog.snapshots.last().map(|newest| (timeline, newest.to.index)));
        let created = catalog.snapshots.last().filter(|_| backup.uploaded().is_some());
        core.metrics
            .backup_snapshot_time
            .set(created.map_or(0, |newest| (newest.created_millis / 1_000).cast_signed()));
        // A bucket may refuse deletes on purpose, and the backup is complete without them.
        if let Some(result) =
            stop.run_until_cancelled(Box::pin(self.expiry.run(backup, &writer.bucket, &catalog))).await
        {
            backup.set_retention_failure(result.err().map(|error| error.to_string()));
        }
        Ok(())
    }

    /// Waits until the bucket has a marker that names the owner of a snapshot, and explains its times.
    async fn wait_for_marker(&self, timeline: Timeline) -> Result<(), Failure> {
        let (mut surveys, store) = (self.backup.survey.subscribe(), self.backup.core.figures());
        let marked =
            surveys.wait_for(|survey| survey.marker(timeline).is_some_and(|marker| marker.spans == store.spans()));
        Ok(timeout(MARKER_WAIT_MAX, marked).await.map(drop).map_err(|_| "the snapshot waits for a marker")?)
    }

    /// Returns the reason to replace a snapshot from which the end can be restored.
    fn why_outdated(&self, catalog: &Catalog) -> Option<&'static str> {
        let snapshot = catalog.snapshots.last()?;
        let chain = Vec::from_iter(catalog.chain(snapshot.to).map(|(object, _)| object));
        let bytes = chain.iter().fold(0, |sum, object| object.bytes.saturating_add(sum));
        let age = Duration::from_millis(
            self.backup.core.consensus.timekeeper().now().millis.abs_diff(snapshot.created_millis),
        );
        if chain.iter().chain([&snapshot]).any(|object| object.recipients != self.writer.recipients.hash()) {
            Some("the recipients have changed")
        } else if bytes > snapshot.bytes.max(CHAIN_BYTES_MIN) || chain.len() > CHAIN_OBJECTS_MAX {
            Some("the changes have outgrown the last snapshot")
        } else {
            (!chain.is_empty() && age >= SNAPSHOT_AGE_MAX.min(self.retention)).then_some("the last snapshot is old")
        }
    }
}

/// Returns the reason why a position cannot be restored from the newest snapshot.
fn why_broken(catalog: &Catalog, end: Position) -> Option<&'static str> {
    let Some(snapshot) = catalog.snapshots.last() else { return Some("the timeline has no snapshot") };
    let reached = catalog.chain(snapshot.to).last().map_or(snapshot.to, |(_, reached)| reached);
    (!reached.covers(end)).then_some("changes are missing")
}
