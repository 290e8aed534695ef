//! Deletes what no state within the retention needs. Ages come from the markers, so no wall clock can delete anything.

use super::{Backup, BackupError, Catalog, Kind, Timeline, bucket::Bucket, marker::millis};
use crate::features::Failure;

/// Number of markers of a timeline that stay. A reader may still need a marker that it has listed.
const KEPT_MARKERS: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Expiry {
    /// The snapshot before which this process has deleted everything.
    done: Option<(Timeline, u64)>,
}

impl Expiry {
    /// Needs a catalog whose end can be restored.
    pub(super) async fn run(&mut self, backup: &Backup, bucket: &Bucket, own: &Catalog) -> Result<(), Failure> {
        let (survey, folders) = backup.find_neighbors(bucket, own.timeline).await?;
        let Some(marker) = survey.marker(own.timeline).filter(|_| !survey.is_shared(own.timeline)) else {
            return Ok(());
        };
        let index = marker.snapshot_older_than(marker.retention_millis);
        let kept = own.snapshots.iter().rfind(|snapshot| Some(snapshot.to.index) <= index);
        let kept = kept.map(|kept| (own.timeline, kept.to.index)).filter(|kept| Some(*kept) != self.done);
        let mut predecessors = survey.expired_predecessors(own.timeline);
        predecessors.retain(|timeline| folders.contains(timeline) || survey.names_of(*timeline).len() > 1);

        let names = survey.names_of(own.timeline);
        bucket.delete_markers(&names[..names.len().saturating_sub(KEPT_MARKERS)]).await?;
        let (retention, _) = backup.retention();
        if kept.is_none() && predecessors.is_empty() && marker.retention_millis == millis(retention) {
            return Ok(());
        }
        let (others, own_value) = (backup.settings_of_others("backup-retention").await, format!("{retention:?}"));
        let differs = others.iter().flatten().any(|value| !value.is_empty() && *value != own_value);
        backup.set_retention_agreed(!differs && others.iter().all(Option::is_some));
        if differs {
            return Err("the members have different values of --backup-retention".into());
        }
        if marker.retention_millis < millis(retention) || 2 * others.iter().flatten().count() < others.len() {
            return Ok(());
        }
        if let Some((timeline, index)) = kept {
            delete(bucket, timeline, index).await?;
            self.done = kept;
        }
        for timeline in predecessors {
            delete(bucket, timeline, u64::MAX).await?;
            // The last marker still shows that older timelines have a successor.
            bucket.delete_markers(survey.names_of(timeline).split_last().map_or(&[], |(_, older)| older)).await?;
        }
        Ok(())
    }
}

/// Deletes everything before the snapshot with a log index. Snapshots go first, so that a reader never sees a gap.
async fn delete(bucket: &Bucket, timeline: Timeline, index: u64) -> Result<(), BackupError> {
    let snapshots = bucket.delete_through(timeline, Kind::Snapshot, index.saturating_sub(1)).await?;
    let changes = bucket.delete_through(timeline, Kind::Changes, index).await?;
    tracing::info!(%timeline, snapshots, changes, "deleted old objects of the backup");
    Ok(())
}
