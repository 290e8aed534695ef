//! The work of one leader on one timeline: writes its markers, and notices a second writer.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::{
    Backup, Kind, Object, Origin, Timeline, Writer,
    marker::{MARKER_INTERVAL_MAX, MARKER_JUMPS_MAX, Marker, MarkerName, millis},
    survey::Survey,
};
use crate::{
    base::clock::TimeSource,
    cluster::node::{Core, WorkKind},
    features::Failure,
    store::mvcc::{Past, Position, STEP_MILLIS_MAX},
};

/// Time after the last change until the next marker. Later intervals double.
const MARKER_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// Time between two markers while the changes themselves show how far the backup is whole.
const BUSY_MARKER_INTERVAL: Duration = Duration::from_secs(10);
/// Number of snapshots within the retention whose ages a marker keeps.
const AGED_SNAPSHOTS: u64 = 16;

pub(super) struct Session {
    pub(super) name: MarkerName,
    marker: Marker,
    survey: Survey,
    began: Instant,
    /// Log index at which the timeline ended at `began`.
    first_index: u64,
    /// Age of the timeline at `began`, and the time from then on in which an earlier writer may show up.
    age: Duration,
    unsettled: Duration,
    /// Time source of the last marker; `None` until one has arrived.
    source: Option<TimeSource>,
    /// Beginning and whole time of the timeline, without those of a source that may still be refuted.
    checked_times: (Option<u64>, Option<u64>),
    changed_at: Instant,
    marked_at: Instant,
    due: Instant,
}

impl Session {
    /// Continues a timeline that the survey has found.
    pub(super) fn resume(survey: Survey, timeline: Timeline, term: u64) -> Session {
        let mut marker = match survey.marker(timeline) {
            Some(marker) => marker.clone(),
            None if survey.names_of(timeline).is_empty() => Marker::default(),
            // The markers cannot be read, so their writer may run, with any retention.
            None => Marker { retention_millis: u64::MAX, unsettled_millis: u64::MAX, ..Marker::default() },
        };
        let mut unsettled = marker.silence();
        if survey.has_paused(timeline) {
            (marker.resumed_sequence, unsettled) = (survey.next_sequence(), unsettled.max(survey.silence()));
        }
        Session::new(survey, (timeline, term), unsettled, marker)
    }

    pub(super) fn begin(survey: Survey, timeline: Timeline, term: u64, origin: Option<Origin>) -> Session {
        let unsettled = origin.map_or(Duration::ZERO, |_| survey.silence());
        let marker = Marker { origin, first_sequence: survey.next_sequence(), ..Marker::default() };
        Session::new(survey, (timeline, term), unsettled, marker)
    }

    fn new(survey: Survey, (timeline, term): (Timeline, u64), unsettled: Duration, marker: Marker) -> Session {
        let (session, writer, now) = (survey.next_sequence(), fastrand::u32(..).into(), Instant::now());
        Session {
            name: MarkerName { timeline, session, term, sequence: 0, serial: 0, writer, is_confirmed: false, sum: 0 },
            age: Duration::from_millis(marker.age_millis),
            checked_times: (marker.began_millis, marker.whole_millis),
            first_index: marker.position.index,
            marker,
            survey,
            began: now,
            unsettled,
            source: None,
            changed_at: now,
            marked_at: now,
            due: now,
        }
    }

    /// Leaves a timeline that has a second writer. The branch is random, because that writer leaves at the same time.
    pub(super) fn leave(&self) -> Session {
        let (shared, highest) = (self.name.timeline, self.survey.newest.keys().map(|timeline| timeline.branch).max());
        let branch = highest.unwrap_or(shared.branch).saturating_add(fastrand::u32(1..10_000));
        let origin = Origin { is_shared: true, ..Origin::new(shared, 0) };
        Session::begin(self.survey.clone(), Timeline { branch, ..shared }, self.name.term, Some(origin))
    }

    /// Records a timeline with changes that this store lacks.
    pub(super) fn with_missed(mut self, missed: Option<Timeline>) -> Session {
        self.marker.missed = missed.map(|timeline| (timeline, self.marker.age_millis)).or(self.marker.missed);
        self
    }

    pub(super) fn note_upload(&mut self) {
        self.changed_at = Instant::now();
    }

    /// Returns true if a reader needs a new marker to interpret further objects.
    pub(super) fn is_outdated(&self, core: &Core) -> bool {
        self.source.is_none() || core.figures().spans() != self.marker.spans
    }

    pub(super) fn is_due(&self, backup: &Backup) -> bool {
        let quiet_at = self.changed_at + MARKER_INTERVAL_MIN;
        self.due <= Instant::now()
            || (self.marked_at < quiet_at && quiet_at <= Instant::now())
            || self.source != Some(backup.core.consensus.timekeeper().now().source)
            || (self.marker.snapshots.is_empty() && backup.newest_snapshot(self.name.timeline).is_some())
            || self.is_outdated(&backup.core)
    }

    /// Uploads a marker for a timeline that ends at `end`. Returns false instead if the timeline has a second writer.
    pub(super) async fn mark(
        &mut self,
        backup: &Backup,
        writer: &Writer,
        end: Position,
        is_final: bool,
    ) -> Result<bool, Failure> {
        let (core, timeline) = (&backup.core, self.name.timeline);
        self.survey.refresh(&writer.bucket, &[timeline]).await?;
        // The former writer may be a copy that uploads changes, and ends before its next marker.
        let uploaded = match self.marker.unsettled_millis {
            0 => Vec::new(),
            _ => writer.bucket.list(timeline, Kind::Changes, self.first_index).await?,
        };
        backup.compare_clock(&writer.bucket);
        drop(timeout(core.settings.election_timeout, core.record_time_source()).await);
        let (now, time) = (Instant::now(), core.consensus.timekeeper().now());
        let is_confirmed = self.confirm(core).await;
        let is_foreign = |object: &Object| {
            object.to.revision > core.figures().revision()
                || core.admit(WorkKind::BackUp).is_ok_and(|state| state.store.past_of(object.to) == Past::Other)
        };
        if is_confirmed && (uploaded.iter().any(is_foreign) || self.has_second_writer()) {
            return Ok(false);
        }
        let mut marker = self.next_marker(backup, end);
        if self.source.is_some_and(|source| source.id == time.source.refuted) {
            (marker.began_millis, marker.whole_millis) = self.checked_times;
        }
        marker.written_millis = (!time.source.is_refuted()).then_some(time.millis);
        if let Some(millis) = marker.written_millis {
            let began = millis.saturating_sub(marker.age_millis);
            marker.began_millis = Some(marker.began_millis.map_or(began, |earlier| earlier.min(began)));
            marker.whole_millis.take_if(|whole| *whole > millis.saturating_add(STEP_MILLIS_MAX));
            if is_confirmed && core.figures().journal_bytes_after(end) == Some(0) {
                marker.whole_millis = Some(millis);
            }
        }
        let interval = self.next_interval(&marker);
        marker.next_within_millis = (!is_final).then(|| millis(interval));
        marker.is_encrypted = writer.recipients.hash() != 0;
        let (sequence, serial) = (self.survey.next_sequence().max(self.name.sequence), self.name.serial + 1);
        self.name = MarkerName { sequence, serial, is_confirmed, ..self.name };
        let name = writer.bucket.put_marker(self.name, &marker).await?;
        backup.compare_clock(&writer.bucket);
        if time.source.is_confirmed {
            self.checked_times = (marker.began_millis, marker.whole_millis);
        }
        self.survey.newest.insert(timeline, (name, marker.clone()));
        (self.marker, self.source, self.marked_at, self.due) = (marker, Some(time.source), now, now + interval);
        backup.survey.send_replace(self.survey.clone());
        Ok(true)
    }

    /// Returns true if this member still leads in the term of the session, and has applied all acknowledged entries.
    async fn confirm(&self, core: &Core) -> bool {
        let leads = || core.consensus.status().is_leader && core.consensus.term() == self.name.term;
        leads()
            && matches!(timeout(core.settings.election_timeout, core.confirm(WorkKind::BackUp)).await, Ok(Ok(_)))
            && leads()
    }

    /// Valid only for a confirmed leader. No former leader of its cluster can have been confirmed since the session began.
    fn has_second_writer(&self) -> bool {
        let own = &self.name;
        let is_rival = |name: &MarkerName| {
            name.writer != own.writer && name.is_confirmed && (name.sequence, name.term) > (own.session, own.term)
        };
        self.survey.is_shared(own.timeline) || self.survey.names_of(own.timeline).iter().any(is_rival)
    }

    fn next_interval(&self, marker: &Marker) -> Duration {
        let idle = self.changed_at.elapsed();
        // A new timeline shows soon that it lives, in case a drill has begun at the same time.
        let interval = if idle < MARKER_INTERVAL_MIN { BUSY_MARKER_INTERVAL.min(self.began.elapsed()) } else { idle };
        interval.min(Duration::from_millis(marker.retention_millis) / 4).clamp(MARKER_INTERVAL_MIN, MARKER_INTERVAL_MAX)
    }

    /// Returns the next marker, with the times of the last one.
    fn next_marker(&self, backup: &Backup, end: Position) -> Marker {
        let (core, elapsed) = (&backup.core, self.began.elapsed());
        let mut marker = Marker {
            cluster: core.members.cluster_id(),
            member: core.members.local_id(),
            member_name: core.settings.name.clone(),
            data_dir: backup.data_dir,
            position: self.marker.position.merged(end),
            unsettled_millis: millis(self.unsettled.saturating_sub(elapsed)),
            age_millis: millis(self.age + elapsed),
            spans: core.figures().spans(),
            jumps: core.figures().newest_jumps(MARKER_JUMPS_MAX),
            ..self.marker.clone()
        };
        // A store that still runs is a neighbor.
        let started = marker.first_sequence.max(marker.resumed_sequence);
        marker.missed.take_if(|(missed, _)| self.survey.last_sequence(*missed) >= started);
        let (retention, is_agreed) = backup.retention();
        // The original of a clone was stopped for the copy, and may start a little later.
        let is_settled = marker.unsettled_millis == 0 && elapsed >= MARKER_INTERVAL_MAX;
        let may_shorten =
            is_agreed && is_settled && !self.survey.has_states_of_copy(self.name.timeline, &marker, millis(retention));
        if millis(retention) > marker.retention_millis || may_shorten {
            marker.retention_millis = millis(retention);
        }
        let expired = marker.snapshot_older_than(marker.retention_millis).unwrap_or(0);
        marker.snapshots.retain(|(_, index)| *index >= expired);
        let is_next = |index: &u64| {
            marker.snapshots.last().is_none_or(|(age, last)| {
                last < index && marker.age_millis.saturating_sub(*age) >= marker.retention_millis / AGED_SNAPSHOTS
            })
        };
        let next = backup.newest_snapshot(self.name.timeline).filter(is_next);
        marker.snapshots.extend(next.map(|index| (marker.age_millis, index)));
        marker
    }
}
