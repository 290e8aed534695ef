//! The newest marker of each timeline, and the relations between timelines that they record.

use std::collections::BTreeMap;

use super::{
    bucket::Bucket,
    error::BackupError,
    marker::{Marker, MarkerName},
    names::Timeline,
    origin::Origin,
};

/// Number of markers of a timeline that are tried, if the newest ones are damaged.
const TRIED_MARKERS_MAX: usize = 4;
const TIMELINES_MAX: usize = 500;

/// The markers of a backup at one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct Survey {
    /// In order.
    pub(super) names: Vec<MarkerName>,
    pub(super) newest: BTreeMap<Timeline, (MarkerName, Marker)>,
    pub(super) damaged: Vec<MarkerName>,
    /// URL of the markers, if a read was denied. Members of earlier releases needed no right to read, so uploads go on.
    pub(super) denied: Option<String>,
}

impl Survey {
    /// Lists the markers, at least back to those of `wanted`, and reads the new ones.
    pub(super) async fn refresh(&mut self, bucket: &Bucket, wanted: &[Timeline]) -> Result<(), BackupError> {
        let (names, is_complete) = bucket.markers(wanted).await?;
        let timelines = Vec::from_iter(names.chunk_by(|a, b| a.timeline == b.timeline));
        if timelines.len() > TIMELINES_MAX {
            return Err(bucket.failure("list", format!("it has more than {TIMELINES_MAX} timelines: remove old ones")));
        }
        self.newest.retain(|timeline, _| !is_complete || timelines.iter().any(|own| own[0].timeline == *timeline));
        self.damaged.clear();
        for own in timelines {
            for name in own.iter().rev().take(TRIED_MARKERS_MAX) {
                if self.newest.get(&name.timeline).is_some_and(|(known, _)| known == name) {
                    break;
                }
                match bucket.marker(name).await {
                    Ok(Some(marker)) => _ = self.newest.insert(name.timeline, (*name, marker)),
                    Ok(None) => {
                        self.damaged.push(*name);
                        continue;
                    }
                    Err(BackupError::Denied { url }) => self.denied = Some(url),
                    Err(error) => return Err(error),
                }
                break;
            }
        }
        self.names = names;
        Ok(())
    }

    pub(super) fn marker(&self, timeline: Timeline) -> Option<&Marker> {
        self.newest.get(&timeline).map(|(_, marker)| marker)
    }

    pub(super) fn names_of(&self, timeline: Timeline) -> &[MarkerName] {
        let later = &self.names[self.names.partition_point(|name| name.timeline < timeline)..];
        &later[..later.partition_point(|name| name.timeline == timeline)]
    }

    pub(super) fn next_sequence(&self) -> u64 {
        self.names.iter().map(|name| name.sequence).max().unwrap_or(0) + 1
    }

    /// Returns the timelines that have or should have a folder.
    pub(super) fn timelines(&self, folders: &[Timeline]) -> Vec<Timeline> {
        let new = self.newest.iter().filter(|(timeline, _)| self.is_expected(**timeline));
        let mut timelines = Vec::from_iter(new.map(|(timeline, _)| timeline).chain(folders).copied());
        timelines.sort_unstable();
        timelines.dedup();
        timelines
    }

    /// Returns true if the first snapshot of a timeline is still to come, or if a restore would take its predecessor for it.
    pub(super) fn is_expected(&self, timeline: Timeline) -> bool {
        let others = || self.newest.keys().copied();
        self.marker(timeline).is_some_and(|marker| marker.snapshots.is_empty())
            || (others().any(|earlier| self.succeeds(timeline, earlier))
                && !others().any(|later| self.succeeds(later, timeline)))
    }

    pub(super) fn origin(&self, timeline: Timeline) -> Option<Origin> {
        self.marker(timeline)?.origin
    }

    /// Returns the origin of a timeline, the origin of that, and so on.
    fn ancestry(&self, timeline: Timeline) -> impl Iterator<Item = Origin> {
        std::iter::successors(self.origin(timeline), |origin| self.origin(origin.timeline)).take(self.newest.len())
    }

    /// Returns true if two copies of a cluster have written to a timeline.
    pub(super) fn is_shared(&self, timeline: Timeline) -> bool {
        let mut origins = self.newest.values().filter_map(|(_, marker)| marker.origin);
        origins.any(|origin| origin.is_shared && origin.timeline == timeline)
    }

    /// Returns true if `later` continues `earlier` or one of its ancestors, and `earlier` has had no marker since.
    pub(super) fn succeeds(&self, later: Timeline, earlier: Timeline) -> bool {
        let Some(Marker { origin: Some(origin), first_sequence, .. }) = self.marker(later) else { return false };
        let mut names = self.names_of(earlier).iter().chain(self.newest.get(&earlier).map(|(name, _)| name));
        !origin.is_shared
            && (origin.names(earlier) || self.ancestry(earlier).any(|ancestor| origin.names(ancestor.timeline)))
            && self.marker(earlier).is_none_or(|marker| marker.first_sequence < *first_sequence)
            && names.all(|name| name.sequence <= *first_sequence)
    }

    /// Returns the predecessors that a timeline may delete, oldest first: they have recorded their end, and this timeline
    /// has had a snapshot for their retention and for its own.
    pub(super) fn expired_predecessors(&self, timeline: Timeline) -> Vec<Timeline> {
        let Some(own) = self.marker(timeline) else { return Vec::new() };
        let (mut expired, mut later) = (Vec::new(), timeline);
        for Origin { timeline: earlier, .. } in self.ancestry(timeline) {
            let is_expired = self.marker(earlier).is_some_and(|marker| {
                let retention = marker.retention_millis.max(own.retention_millis);
                let has_snapshot = own.snapshot_older_than(own.retention_millis).is_some();
                marker.next_within_millis.is_none() && has_snapshot && own.age_millis >= retention
            });

            if self.marker(earlier).is_some() && !(is_expired && self.succeeds(later, earlier)) {
                break;
            }
            expired.extend(is_expired.then_some(earlier));
            later = earlier;
        }
        expired.reverse();
        expired
    }

    /// Describes a timeline for an operator.
    pub(super) fn describe(&self, timeline: Timeline) -> String {
        let Some(Marker { cluster, member_name, origin, position, .. }) = self.marker(timeline) else {
            return format!("timeline {timeline}, of an earlier release");
        };
        let origin = origin.map(|origin| format!(", continues {}", origin.timeline)).unwrap_or_default();
        let (name, revision) = (member_name.escape_debug(), position.revision);
        format!("timeline {timeline}, written by {name} of cluster {cluster:x}{origin}, revision {revision} or later")
    }
}
