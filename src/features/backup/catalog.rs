//! The objects of a timeline, and the states that they can restore according to their names.

use super::{
    bucket::Bucket,
    error::BackupError,
    marker::Marker,
    names::{Kind, Object, Timeline},
    target::{Cut, Target},
};
use crate::{
    base::{clock::DOUBT_MILLIS_MAX, sort},
    store::mvcc::{Position, Window},
};

/// The objects that restore a target.
#[derive(Debug)]
pub(super) struct RestorePlan {
    pub(super) snapshot: Object,
    pub(super) changes: Vec<Object>,
}

/// The objects of a timeline, in order.
#[derive(Clone, Debug)]
pub(crate) struct Catalog {
    pub(crate) timeline: Timeline,
    pub(crate) snapshots: Vec<Object>,
    pub(crate) changes: Vec<Object>,
    /// Position after the last object, even if that object is damaged, or only a marker announces it.
    pub(crate) end: Position,
    /// `None` for a timeline of an earlier release, and in the catalogs of members.
    pub(crate) marker: Option<Marker>,
}

impl Catalog {
    /// Lists the snapshots, and only the changes after the newest one.
    pub(crate) async fn recent(bucket: &Bucket, timeline: Timeline) -> Result<Catalog, BackupError> {
        let snapshots = bucket.list(timeline, Kind::Snapshot, 0).await?;
        let index = snapshots.last().map_or(0, |snapshot| snapshot.to.index.saturating_add(1));
        Ok(Catalog::new(timeline, snapshots, bucket.list(timeline, Kind::Changes, index).await?))
    }

    pub(crate) async fn complete(bucket: &Bucket, timeline: Timeline) -> Result<Catalog, BackupError> {
        let snapshots = bucket.list(timeline, Kind::Snapshot, 0).await?;
        Ok(Catalog::new(timeline, snapshots, bucket.list(timeline, Kind::Changes, 0).await?))
    }

    fn new(timeline: Timeline, snapshots: Vec<Object>, changes: Vec<Object>) -> Catalog {
        let end = snapshots.iter().chain(&changes).map(|object| object.to).fold(Position::default(), Position::merged);
        Catalog { timeline, snapshots, changes, end, marker: None }
    }

    pub(super) fn with_marker(self, marker: Option<Marker>) -> Catalog {
        Catalog { end: marker.as_ref().map_or(self.end, |marker| self.end.merged(marker.position)), marker, ..self }
    }

    /// Returns 0 for a timeline that an earlier release has begun.
    pub(super) fn first_sequence(&self) -> u64 {
        self.marker.as_ref().map_or(0, |marker| marker.first_sequence)
    }

    /// Returns the time until which the timeline has all acknowledged changes. Times long after `now` prove nothing.
    pub(crate) fn whole_until(&self, now: u64) -> Option<u64> {
        let Position { revision, millis, .. } = self.end;
        let is_trusted = self.locate(millis).is_ok_and(|window| window.last >= revision);
        let stated = match &self.marker {
            Some(marker) => marker.whole_millis,
            None => self.snapshots.last().map(|snapshot| snapshot.created_millis),
        };
        let times = stated.into_iter().chain(is_trusted.then_some(millis));
        times.filter(|millis| (1..=now.saturating_add(DOUBT_MILLIS_MAX)).contains(millis)).max()
    }

    /// Returns the window for a time, or else the nearest revisions that the names of the objects show.
    pub(super) fn locate(&self, millis: u64) -> Result<Window, (i64, i64)> {
        let Some(marker) = &self.marker else { return Ok(Window::ALL) };
        marker.spans.locate(millis, self.end.revision, |window| {
            let cut = Cut { target: Target::Time(millis), window };
            let ends = self.objects().map(|object| object.to).filter(|end| end.millis > 0);
            ends.fold((window.after, window.last), |(first, last), end| match cut.excludes(end) {
                true => (first, last.min(end.revision - 1)),
                false => (first.max(end.revision), last),
            })
        })
    }

    /// Returns the first revision that two objects date differently, which shows that they have different writers.
    pub(super) fn fork(&self) -> Option<i64> {
        let ends = self.changes.iter().map(|object| object.from).chain(self.objects().map(|object| object.to));
        let mut times = Vec::from_iter(ends.filter(|end| end.millis > 0).map(|end| (end.revision, end.millis)));
        sort::ascending(&mut times);
        times.windows(2).find(|pair| pair[0].0 == pair[1].0 && pair[0].1 != pair[1].1).map(|pair| pair[0].0)
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = &Object> {
        self.snapshots.iter().chain(&self.changes)
    }

    /// Returns the times of the first snapshot and of the last upload.
    pub(crate) fn lifetime(&self) -> Option<(u64, u64)> {
        let first = self.snapshots.first().or(self.changes.first())?.created_millis;
        Some((first, self.objects().map(|object| object.created_millis).max()?))
    }

    pub(super) fn remove(&mut self, object: &Object) {
        let objects = if object.kind == Kind::Snapshot { &mut self.snapshots } else { &mut self.changes };
        if let Ok(place) = objects.binary_search(object) {
            objects.remove(place);
        }
    }

    /// Returns the changes that continue a position without a gap, each with the position after it.
    pub(crate) fn chain(&self, mut position: Position) -> impl Iterator<Item = (&Object, Position)> {
        let later = &self.changes[self.changes.partition_point(|object| object.to.index <= position.index)..];
        later.iter().filter_map(move |object| {
            let is_other_past = object.from.revision == position.revision && object.from.millis != position.millis;
            let continues = position.covers(object.from) && !position.covers(object.to) && !is_other_past;
            continues.then(|| {
                position = position.merged(object.to);
                (object, position)
            })
        })
    }

    /// Returns the first and the last position of each range of revisions that can be restored.
    pub(crate) fn ranges(&self) -> Vec<(Position, Position)> {
        let mut ranges: Vec<(Position, Position)> = Vec::new();
        for snapshot in &self.snapshots {
            if ranges.last().is_some_and(|(_, last)| last.covers(snapshot.to)) {
                continue;
            }
            let end = self.chain(snapshot.to).last().map_or(snapshot.to, |(_, end)| end);
            match ranges.last_mut() {
                Some((_, last)) if snapshot.from.revision <= last.revision + 1 => *last = last.merged(end),
                _ => ranges.push((snapshot.from, end)),
            }
        }
        ranges
    }

    /// Returns the best way to a target. The history inside a later snapshot is the last choice, because it lacks the
    /// earlier leases, users and roles.
    pub(super) fn plan(&self, target: Cut) -> Option<RestorePlan> {
        if let Target::Exact(state) = target.target {
            let mut same = self.snapshots.iter().filter(|snapshot| snapshot.to.index == state.snapshot_index);
            return same.find_map(|snapshot| self.plan_from(snapshot, target));
        }
        let earlier = self.snapshots.iter().rev().filter(|snapshot| !target.precedes(snapshot));
        let later =
            self.snapshots.iter().filter(|snapshot| target.precedes(snapshot) && !target.excludes(snapshot.from));
        earlier.chain(later).find_map(|snapshot| self.plan_from(snapshot, target))
    }

    /// Returns the end of the last chain that ends before a target.
    pub(super) fn last_end_before(&self, target: Cut) -> Option<Position> {
        let end_of = |snapshot: &Object| self.chain(snapshot.to).last().map_or(snapshot.to, |(_, end)| end);
        self.snapshots.iter().rev().map(end_of).find(|end| !target.excludes(*end))
    }

    fn plan_from(&self, snapshot: &Object, target: Cut) -> Option<RestorePlan> {
        let (mut chain, mut position, mut changes) = (self.chain(snapshot.to), snapshot.to, Vec::new());
        while !target.excludes(position)
            && let Some((object, after)) = chain.next()
        {
            changes.push(*object);
            position = after;
        }
        let is_reached = match target.target {
            Target::Revision(revision) => position.revision >= revision,
            Target::Exact(state) => position.revision >= state.revision && position.index >= state.index,
            _ => target.excludes(position) || position.covers(self.end),
        };
        is_reached.then_some(RestorePlan { snapshot: *snapshot, changes })
    }

    /// Returns true if only jumps lie between two revisions, as after `--force-new-cluster`.
    pub(crate) fn has_jumped(&self, from: i64, to: i64) -> bool {
        let jumps = self.marker.iter().flat_map(|marker| &marker.jumps).filter(|jump| jump.to <= to);
        from < to && jumps.fold(from, |reached, jump| if jump.from == reached { jump.to } else { reached }) == to
    }

    /// Describes the revisions that no object restores, except those before the first snapshot.
    pub(super) fn gaps(&self, bucket: &Bucket) -> Vec<String> {
        let ranges = self.ranges();
        let next = ranges.iter().skip(1).map(|(first, _)| first.revision - 1).chain([self.end.revision]);
        let is_gap = |((_, last), through): &(&(Position, Position), i64)| {
            !last.covers(self.end) && !self.has_jumped(last.revision, through + 1)
        };
        let gaps = ranges.iter().zip(next).filter(is_gap).map(|((_, last), through)| {
            let following = self.changes.iter().find(|object| !last.covers(object.from));
            let place = following.map(|object| format!(" before {}", bucket.url_of(self.timeline, object)));
            let lost = following.map_or(through, |object| object.from.revision.min(through));
            let what = match lost - last.revision {
                ..=0 => format!("changes of leases, users or roles after revision {}", last.revision),
                1 => format!("the changes of revision {lost}"),
                _ => format!("the changes of revisions {} to {lost}", last.revision + 1),
            };
            format!("{what} are missing{}", place.unwrap_or_default())
        });
        let no_snapshot = format!("{}/{}/snapshots has no usable snapshot", bucket.url(), self.timeline);
        gaps.chain(ranges.is_empty().then_some(no_snapshot)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_between_a_chain_and_the_history_of_a_snapshot_has_no_plan() {
        let at =
            |number: u8| Position { index: number.into(), revision: number.into(), millis: 10 * u64::from(number) };
        let object = |kind: Kind, from: u8, to: u8| {
            let (from, to) = (at(from), at(to));
            Object { kind, from, to, created_millis: to.millis, bytes: 0, recipients: 0, stored_bytes: 0 }
        };
        let snapshots = vec![object(Kind::Snapshot, 1, 1), object(Kind::Snapshot, 4, 9)];
        let catalog = Catalog::new(Timeline { lineage: 1, branch: 1 }, snapshots, vec![object(Kind::Changes, 1, 3)]);
        assert_eq!(catalog.ranges(), [(at(1), at(9))]);
        assert_eq!(
            [29, 35, 40].map(|millis| catalog.plan(Cut::new(Target::Time(millis))).is_some()),
            [true, false, true]
        );
        assert_eq!(catalog.last_end_before(Cut::new(Target::Time(35))), Some(at(3)));
    }
}
