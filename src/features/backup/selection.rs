//! Chooses the timeline of a restore by the relations that the markers record. Refuses if several could be meant.

use std::time::{Duration, Instant};

use super::{
    catalog::Catalog,
    error::BackupError,
    marker::{MARKER_DELAY_MAX, MARKER_INTERVAL_MAX},
    names::Timeline,
    reader::Reader,
    survey::Survey,
    target::{Cut, Target},
};
use crate::base::{input::format_time, shell::quote};

const MARKER_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A timeline, and the state to restore from it.
#[derive(Debug)]
pub(crate) struct Selection {
    pub(crate) catalog: Catalog,
    pub(super) target: Target,
    /// The highest revision of all timelines.
    pub(crate) highest_revision: i64,
    /// A remark on the other timelines, unless the user has named one.
    pub(super) note: Option<String>,
    /// The cluster of the predecessor, and both timelines, if it is another cluster and has not stopped before this one began.
    unended: Option<(u64, [String; 2])>,
}

impl Selection {
    /// Fails if a restore for this cluster would get the state of another one, which may have been a drill.
    pub(crate) fn check_cluster(&self, id: u64) -> Result<(), BackupError> {
        let Some((_, [own, other])) = self.unended.as_ref().filter(|(cluster, _)| *cluster == id) else {
            return Ok(());
        };
        Err(BackupError::Refused(format!(
            "another cluster has continued the timeline of this one, as a drill or as its replacement: choose one with \
             --timeline\n  {own}\n  {other}"
        )))
    }
}

impl Reader {
    /// Selects the named timeline, or else the one that the cluster had at the target. Waits for markers that are due and
    /// could change the result.
    pub(crate) fn select(&self, named: Option<Timeline>, target: Target) -> Result<Selection, BackupError> {
        let deadline = Instant::now() + MARKER_INTERVAL_MAX + MARKER_DELAY_MAX;
        loop {
            let (survey, all) = self.survey(false)?;
            let catalog = match named {
                Some(timeline) => self.find(&all, timeline)?,
                None => Choice { survey: &survey, target, now: self.now() }.among(&all)?,
            };
            let until = deadline.min(Instant::now() + self.time_to_wait(catalog, target, named.is_some()));
            if self.waits && self.wait_for_marker(survey.next_sequence(), until)? {
                continue;
            }
            let needs_markers = matches!(target, Target::Time(_)) || (named.is_none() && all.len() > 1);
            if let Some(name) =
                survey.damaged.iter().find(|name| needs_markers && named.is_none_or(|own| own == name.timeline))
            {
                let what = "is damaged: select the state with --timeline, and without --at".into();
                return Err(BackupError::Damaged { url: self.bucket.url_of_marker(name), what });
            }
            if named.is_none() && catalog.snapshots.is_empty() {
                self.refuse_if_others_are_usable(&survey, catalog, &all)?;
            }
            let order = match all.iter().all(|catalog| catalog.marker.is_some()) {
                true => "",
                false => ", and only upload times order those of an earlier release",
            };
            let note = format!(
                "the backup has {} timelines{order}: to use another one, see {}",
                all.len(),
                self.list_command()
            );
            let unended = catalog.marker.as_ref().filter(|_| named.is_none()).and_then(|own| {
                let earlier = self.find(&all, own.origin?.timeline).ok()?;
                let marker = earlier.marker.as_ref().filter(|it| it.cluster != own.cluster)?;
                if marker.next_within_millis.is_none() && survey.succeeds(catalog.timeline, earlier.timeline) {
                    return None;
                }
                Some((marker.cluster, [earlier, catalog].map(|catalog| survey.describe(catalog.timeline))))
            });
            return Ok(Selection {
                unended,
                catalog: catalog.clone(),
                target,
                highest_revision: all.iter().map(|catalog| catalog.end.revision).max().unwrap_or(1),
                note: (named.is_none() && all.len() > 1).then_some(note),
            });
        }
    }

    /// Waits for the next marker of an idle store, if the selected timeline is not yet whole until a time.
    pub(crate) fn wait_until_whole(&self, selection: &mut Selection, millis: u64) -> Result<(), BackupError> {
        if selection.catalog.whole_until(self.now()) < Some(millis) {
            selection.catalog = self.select(Some(selection.catalog.timeline), Target::Time(millis))?.catalog;
        }
        Ok(())
    }

    pub(super) fn find<'a>(&self, all: &'a [Catalog], timeline: Timeline) -> Result<&'a Catalog, BackupError> {
        all.iter().find(|catalog| catalog.timeline == timeline).ok_or_else(|| {
            BackupError::Refused(format!(
                "{} has no timeline {timeline}: see {}",
                self.bucket.url(),
                self.list_command()
            ))
        })
    }

    fn list_command(&self) -> String {
        format!("revgate backup list {}", quote(self.bucket.url()))
    }

    /// Names the timelines that can serve in place of one without a snapshot.
    ///
    /// None is chosen: its store may have had other data, and no marker proves the opposite for users, roles and leases.
    fn refuse_if_others_are_usable(
        &self,
        survey: &Survey,
        empty: &Catalog,
        all: &[Catalog],
    ) -> Result<(), BackupError> {
        let usable = Vec::from_iter(all.iter().filter(|it| !it.snapshots.is_empty() && it.end.revision > 1));
        let origin = survey.origin(empty.timeline);
        let is_candidate = |catalog: &&&Catalog| {
            origin.is_some_and(|origin| origin.timeline == catalog.timeline)
                || !usable.iter().any(|later| survey.succeeds(later.timeline, catalog.timeline))
        };
        let lines = usable.iter().filter(is_candidate).map(|Catalog { timeline, end, .. }| {
            let advice = match &self.command {
                Some([head, tail]) => format!("{head} --timeline {timeline}{tail}"),
                None => format!("add --timeline {timeline}"),
            };
            format!("\ntimeline {timeline} ends at revision {}:\n  {advice}", end.revision)
        });
        let lines = String::from_iter(lines);
        if lines.is_empty() {
            return Ok(());
        }
        let start = origin.filter(|origin| origin.revision > 0);
        let start = start.map(|it| format!(" It began as a restore of revision {} of {}.", it.revision, it.timeline));
        Err(BackupError::Refused(format!(
            "timeline {} has no snapshot, and its store has reached revision {}.{} If that store still runs, wait for its \
             upload. Otherwise, use another timeline, which lacks the changes of that store.{lines}",
            empty.timeline,
            empty.end.revision,
            start.unwrap_or_default()
        )))
    }

    /// Returns the time in which the writer may still cover the target, or an earlier writer may show that it runs.
    fn time_to_wait(&self, catalog: &Catalog, target: Target, is_named: bool) -> Duration {
        let (Some(marker), now) = (&catalog.marker, self.now()) else { return Duration::ZERO };
        let is_too_early = |cut: Cut| catalog.snapshots.first().is_some_and(|first| cut.excludes(first.from));
        let is_future = |millis: u64| millis > now.max(self.clock.unix_time().as_millis() as u64);
        let time = match target {
            // No marker changes these refusals.
            Target::Time(_) if Cut::locate(target, catalog).ok().is_none_or(is_too_early) => Duration::ZERO,
            Target::Time(millis) if catalog.whole_until(now) < Some(millis) && is_future(millis) => Duration::ZERO,
            Target::Time(millis) if catalog.whole_until(now) < Some(millis) => {
                marker.written_millis.map_or(Duration::ZERO, |_| marker.silence())
            }
            _ if is_named => Duration::ZERO,
            _ => Duration::from_millis(marker.unsettled_millis).min(marker.silence()),
        };
        time.saturating_sub(Duration::from_millis(now.saturating_sub(marker.written_millis.unwrap_or(now))))
    }

    /// Returns true as soon as the bucket has a marker with this sequence number.
    fn wait_for_marker(&self, sequence: u64, until: Instant) -> Result<bool, BackupError> {
        while Instant::now() < until {
            std::thread::sleep(MARKER_POLL_INTERVAL);
            if self.last_sequence()? >= sequence {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

struct Choice<'a> {
    survey: &'a Survey,
    target: Target,
    now: u64,
}

impl Choice<'_> {
    /// Chooses among timelines that are ordered by their beginning. There is at least one.
    fn among<'c>(&self, all: &'c [Catalog]) -> Result<&'c Catalog, BackupError> {
        // Members that have lost their disks may start as an empty cluster, which must not hide the lost one.
        let mut used = Vec::from_iter(all.iter().filter(|catalog| catalog.end.revision > 1));
        if used.is_empty() {
            used.extend(all);
        }
        let has_parent = |later: &Catalog| used.iter().any(|earlier| self.continues(later, earlier));
        let mut begun = used.clone();
        if let Target::Time(_) = self.target {
            // If none had begun, the history in a first snapshot may still have the time.
            begun.truncate(
                used.iter().rposition(|catalog| !self.begins_later(catalog)).map_or(used.len(), |last| last + 1),
            );
        }
        begun.retain(|catalog| !(self.begins_later(catalog) && has_parent(catalog)));
        let is_replaced = |earlier: &Catalog| {
            // The marker of an expired timeline stays.
            let mut expired = self.survey.newest.keys().filter(|later| all.iter().all(|kept| kept.timeline != **later));
            begun.iter().any(|later| self.replaces(later, earlier))
                || expired.any(|later| {
                    self.survey.succeeds(*later, earlier.timeline)
                        && self.survey.newest.keys().any(|next| self.survey.succeeds(*next, *later))
                })
        };
        let mut meant = begun.clone();
        meant.retain(|catalog| self.has_target(catalog) || !is_replaced(catalog));
        if matches!(self.target, Target::Revision(_)) && meant.iter().any(|catalog| is_replaced(catalog)) {
            let replaces = |later: &Catalog| begun.iter().any(|earlier| self.replaces(later, earlier));
            meant.retain(|catalog| self.has_target(catalog) || !(has_parent(catalog) || replaces(catalog)));
        }
        if matches!(self.target, Target::Revision(_)) && meant.iter().any(|catalog| self.has_target(catalog)) {
            meant.retain(|catalog| {
                self.has_target(catalog) || self.survey.missed_predecessor(catalog.timeline).is_none()
            });
        }
        if let [catalog] = meant[..] {
            return Ok(catalog);
        }
        let lines = if meant.is_empty() { &used } else { &meant }.iter().map(|catalog| {
            let whole = catalog.whole_until(self.now).map(|millis| format!(", whole until {}", format_time(millis)));
            format!("\n  {}{}", self.survey.describe(catalog.timeline), whole.unwrap_or_default())
        });
        Err(BackupError::Refused(format!(
            "{} could be that of several timelines: choose one with --timeline{}",
            self.target,
            String::from_iter(lines)
        )))
    }

    fn continues(&self, later: &Catalog, earlier: &Catalog) -> bool {
        match self.survey.origin(later.timeline) {
            Some(origin) => origin.names(earlier.timeline) && !origin.is_shared,
            None => earlier.marker.is_none() && self.replaces(later, earlier),
        }
    }

    fn replaces(&self, later: &Catalog, earlier: &Catalog) -> bool {
        if earlier.marker.is_some() {
            // Until it takes a change, a store that has gone back may have done so by accident.
            let is_behind = self.survey.missed_predecessor(later.timeline) == Some(earlier.timeline)
                && later.end.millis <= earlier.end.millis;
            return !is_behind && self.survey.replaces(later.timeline, earlier.timeline);
        }
        // An earlier release records nothing but the times of its uploads.
        (later.first_sequence() == 0 || self.survey.succeeds(later.timeline, earlier.timeline))
            && earlier.lifetime().zip(later.lifetime()).is_some_and(|((_, end), (start, _))| end < start)
    }

    /// Returns true if the target is older than a timeline.
    fn begins_later(&self, catalog: &Catalog) -> bool {
        match (self.target, catalog.marker.as_ref().filter(|marker| marker.first_sequence > 0)) {
            (Target::Newest | Target::Exact(_), _) => false,
            (Target::Time(millis), Some(marker)) => Some(millis) < self.survey.counts_from(marker),
            (Target::Time(millis), None) => catalog.lifetime().is_some_and(|(start, _)| millis < start),
            (Target::Revision(revision), _) => {
                self.survey.origin(catalog.timeline).is_some_and(|origin| revision <= origin.revision)
                    || catalog.snapshots.first().is_some_and(|first| revision < first.from.revision)
            }
        }
    }

    fn has_target(&self, catalog: &Catalog) -> bool {
        match self.target {
            Target::Newest | Target::Exact(_) => false,
            Target::Revision(revision) => revision <= catalog.end.revision,
            Target::Time(millis) => Some(millis) <= catalog.whole_until(self.now),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::{
        features::backup::{
            marker::{Marker, MarkerName},
            origin::Origin,
        },
        store::mvcc::Position,
    };

    const NOW: u64 = 1_000_000;

    /// Returns the branches that a time could mean. Branch 1 is whole until 112 s. Branch 2 continues it from 111 s on,
    /// and branch 3 from 200 s on.
    fn candidates(is_shared: bool, secs: u64) -> Vec<u32> {
        let timeline = |branch| Timeline { lineage: 1, branch };
        let (mut survey, mut all) = (Survey::default(), Vec::new());
        let branches = [(1, 1..4, 1_000..112_000), (2, 5..8, 111_000..NOW), (3, 6..9, 200_000..NOW)];
        for (branch, sequences, times) in branches {
            let marker = Marker {
                origin: (branch > 1).then(|| Origin { is_shared, ..Origin::new(timeline(1), 0) }),
                first_sequence: sequences.start,
                began_millis: Some(times.start),
                whole_millis: Some(times.end),
                next_within_millis: Some(2_000),
                ..Marker::default()
            };
            let (timeline, end) = (timeline(branch), Position { revision: 4, ..Position::default() });
            let name = MarkerName::parse(&format!("000000000000-1-1-1-1-1-0.{timeline}.json")).unwrap();
            survey.newest.insert(timeline, (MarkerName { sequence: sequences.end, ..name }, marker.clone()));
            all.push(Catalog { timeline, snapshots: vec![], changes: vec![], end, marker: Some(marker) });
        }
        match (Choice { survey: &survey, target: Target::Time(secs * 1_000), now: NOW }).among(&all) {
            Ok(catalog) => vec![catalog.timeline.branch],
            Err(error) => {
                let is_listed = |branch: &u32| error.to_string().contains(&format!("timeline {},", timeline(*branch)));
                (1..=3).filter(is_listed).collect()
            }
        }
    }

    #[test]
    fn copies_compete_while_they_may_share_a_timeline() {
        assert_eq!(candidates(true, 78), [1]);
        assert_eq!(candidates(true, 79), [1, 2, 3]);
        assert_eq!(candidates(true, 150), [2, 3]);
        assert_eq!(candidates(true, 250), [2, 3]);
    }

    #[test]
    fn a_restore_competes_only_after_its_start() {
        assert_eq!(candidates(false, 110), [1]);
        assert_eq!(candidates(false, 150), [2]);
        assert_eq!(candidates(false, 250), [2, 3]);
    }
}
