//! The newest marker of each timeline, and the relations between timelines that they record.

use std::{collections::BTreeMap, time::Duration};

use super::{
    bucket::Bucket,
    error::BackupError,
    marker::{MARKER_DELAY_MAX, MARKER_INTERVAL_MAX, Marker, MarkerName, millis},
    names::Timeline,
    origin::Origin,
};
use crate::base::{shell::quote, sort};

/// Number of markers of a timeline that are tried, if the newest ones are damaged.
const TRIED_MARKERS_MAX: usize = 4;
/// Number of timelines from which on no store begins another. Readers accept twice as many, so a restore still works.
pub(super) const TIMELINES_MAX: usize = 500;
/// Number of markers that take longer than the longest silence of a running store.
const SILENT_MARKERS_MIN: u64 = 20;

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
        if timelines.len() > 2 * TIMELINES_MAX {
            return Err(bucket.failure("list", format!("it has more than {} timelines", 2 * TIMELINES_MAX)));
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

    pub(super) fn last_sequence(&self, timeline: Timeline) -> u64 {
        let names = self.names_of(timeline).iter().chain(self.newest.get(&timeline).map(|(name, _)| name));
        names.map(|name| name.sequence).max().unwrap_or(0)
    }

    /// Returns the time after which the writers of all timelines are overdue.
    pub(super) fn silence(&self) -> Duration {
        self.newest.values().map(|(_, marker)| marker.silence()).max().unwrap_or_default()
    }

    /// Returns true if other timelines have markers after the last one of this timeline, and none of them ran beside it.
    pub(super) fn has_paused(&self, timeline: Timeline) -> bool {
        let last = self.last_sequence(timeline);
        let mut later = self.names.iter().filter(|name| name.sequence > last).peekable();
        last > 0 && later.peek().is_some() && later.all(|name| name.session > last)
    }

    /// Returns the timelines that have or should have a folder.
    pub(super) fn timelines(&self, folders: &[Timeline]) -> Vec<Timeline> {
        let new = self.newest.iter().filter(|(timeline, _)| self.is_expected(**timeline));
        let mut timelines = Vec::from_iter(new.map(|(timeline, _)| timeline).chain(folders).copied());
        sort::ascending(&mut timelines);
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

    /// Returns the time from which on a timeline may be the one that an operator means.
    ///
    /// Copies write to a shared timeline until their next markers, so all of them count before the first one has left it.
    pub(super) fn counts_from(&self, own: &Marker) -> Option<u64> {
        let left = |marker: &Marker| marker.origin.filter(|origin| origin.is_shared).map(|origin| origin.timeline);
        let Some(shared) = left(own) else { return own.began_millis };
        let copies = self.newest.values().filter(|(_, marker)| left(marker) == Some(shared));
        let first = copies.map(|(_, marker)| marker.began_millis).min().flatten()?;
        Some(first.saturating_sub(millis(MARKER_INTERVAL_MAX + MARKER_DELAY_MAX)))
    }

    /// Returns true if `later` continues `earlier` or one of its ancestors, and `earlier` has had no marker since.
    pub(super) fn succeeds(&self, later: Timeline, earlier: Timeline) -> bool {
        let Some(Marker { origin: Some(origin), first_sequence, .. }) = self.marker(later) else { return false };
        !origin.is_shared
            && (origin.names(earlier) || self.ancestry(earlier).any(|ancestor| origin.names(ancestor.timeline)))
            && self.marker(earlier).is_none_or(|marker| marker.first_sequence < *first_sequence)
            && self.last_sequence(earlier) <= *first_sequence
    }

    /// Returns true if a store has taken the place of a timeline.
    pub(super) fn is_replaced(&self, earlier: Timeline) -> bool {
        self.newest.keys().any(|later| self.replaces(*later, earlier))
    }

    /// Returns true if `earlier` has ended, and `later` goes on in its line of stores. This is no proof for a delete.
    pub(super) fn replaces(&self, later: Timeline, earlier: Timeline) -> bool {
        let Some((new, old)) = self.marker(later).zip(self.marker(earlier)) else {
            return self.succeeds(later, earlier);
        };
        let (last, is_stopped) = (self.last_sequence(earlier), old.next_within_millis.is_none());
        let Some(markers) = self.last_sequence(later).checked_sub(last + 1) else {
            return self.succeeds(later, earlier);
        };
        let is_later =
            |time: Option<u64>, by: u64| old.written_millis.is_some_and(|end| time > Some(end.saturating_add(by)));
        let is_silent = markers >= SILENT_MARKERS_MIN
            || is_later(new.written_millis, millis(MARKER_INTERVAL_MAX + MARKER_DELAY_MAX));
        // A drill that outlasts a lost original must not replace it, so silence ends only a restore beside its original.
        let is_drill = old.origin.is_some_and(|origin| origin.timeline.lineage != earlier.lineage)
            && new.resumed_sequence < old.first_sequence;
        let is_original = || self.ancestry(earlier).any(|origin| origin.names(later) && !origin.is_shared);
        // One copy of a cluster may leave a shared timeline long before the other.
        let has_left =
            |marker: &Marker| marker.origin.is_some_and(|origin| origin.is_shared && origin.timeline == earlier);
        let has_ended = last < new.resumed_sequence
            || (last < new.first_sequence && new.origin.is_some_and(|origin| !origin.is_shared))
            || (is_stopped && new.written_millis.is_some() && is_later(Some(new.position.millis), 0))
            || ((is_stopped || (is_silent && is_drill)) && is_original())
            || (has_left(new) && self.newest.values().filter(|(_, marker)| has_left(marker)).count() > 1);
        (has_ended && self.is_in_line(later, earlier)) || self.succeeds(later, earlier)
    }

    /// Returns true if `other` has the first ancestor of `timeline`, or has started empty in place of such a store.
    fn is_in_line(&self, timeline: Timeline, other: Timeline) -> bool {
        let parent = |child: &Timeline| {
            let origin = self.origin(*child)?;
            let mut named = self.newest.keys().filter(|known| origin.names(**known));
            Some(*named.next().unwrap_or(&origin.timeline))
        };
        let first =
            std::iter::successors(Some(timeline), parent).take(self.newest.len() + 1).last().unwrap_or(timeline);
        let line =
            std::iter::successors(Some(other), |child| parent(child).or_else(|| self.missed_predecessor(*child)));
        line.take(self.newest.len() + 1).any(|ancestor| ancestor.lineage == first.lineage)
    }

    /// Returns the older timeline in whose place a store has started, empty or behind it.
    pub(super) fn missed_predecessor(&self, timeline: Timeline) -> Option<Timeline> {
        let own = self.marker(timeline)?;
        let is_older = |missed: &Timeline| self.marker(*missed).is_none_or(|it| it.first_sequence < own.first_sequence);
        own.missed.map(|(missed, _)| missed).filter(is_older)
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

            let is_continued = self.succeeds(later, earlier) && self.missed_predecessor(later) != Some(earlier);
            if self.marker(earlier).is_some() && !(is_expired && is_continued) {
                break;
            }
            expired.extend(is_expired.then_some(earlier));
            later = earlier;
        }
        expired.reverse();
        expired
    }

    /// Returns true if a copy keeps states for longer than `retention_millis`, and this timeline may have some of them.
    ///
    /// The copy may be the original, whose clone has started first and has taken its timeline.
    pub(super) fn has_states_of_copy(&self, timeline: Timeline, own: &Marker, retention_millis: u64) -> bool {
        let oldest_index = |marker: &Marker| marker.snapshots.first().map(|(_, index)| *index);
        self.newest.iter().any(|(other, (_, copy))| {
            let is_copy = other.lineage == timeline.lineage && copy.first_sequence > own.first_sequence;
            let needs_earlier_states = copy.retention_millis > retention_millis.max(copy.age_millis);
            is_copy && needs_earlier_states && oldest_index(copy).is_none_or(|first| oldest_index(own) < Some(first))
        })
    }

    /// Returns the command that restores the newest state of a timeline.
    pub(super) fn restore_command(&self, bucket: &Bucket, timeline: Timeline) -> String {
        let key = if self.marker(timeline).is_some_and(|marker| marker.is_encrypted) { " --identity FILE" } else { "" };
        format!("revgate backup restore {} --timeline {timeline}{key} --data-dir DIR", quote(bucket.url()))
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn a_shorter_retention_waits_for_the_states_of_a_copy() {
        let timeline = Timeline { lineage: 1, branch: 1 };
        let own = Marker { first_sequence: 5, snapshots: vec![(0, 10)], ..Marker::default() };
        let copy = Marker { first_sequence: 9, retention_millis: 900, snapshots: vec![(0, 20)], ..Marker::default() };
        let waits = |lineage, copy: Marker| {
            let other = Timeline { lineage, branch: 2 };
            let name = MarkerName::parse(&format!("000000000000-1-1-1-1-1-0.{other}.json")).unwrap();
            let survey = Survey { newest: [(other, (name, copy))].into(), ..Survey::default() };
            survey.has_states_of_copy(timeline, &own, 100)
        };
        assert!(waits(1, copy.clone()));
        assert!(waits(1, Marker { snapshots: Vec::new(), ..copy.clone() }));

        assert!(!waits(2, copy.clone()), "a restore or another cluster");
        assert!(!waits(1, Marker { first_sequence: 1, ..copy.clone() }), "a predecessor");
        assert!(!waits(1, Marker { retention_millis: 100, ..copy.clone() }), "the same retention");
        assert!(!waits(1, Marker { age_millis: 900, ..copy.clone() }), "the copy has all states of its retention");
        assert!(!waits(1, Marker { snapshots: vec![(0, 10)], ..copy }), "the earlier states are gone");
    }
}
