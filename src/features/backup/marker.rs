//! Markers: small objects in which the leader states whose timeline it writes, and up to when that is whole.
//!
//! The markers of all timelines share one sequence, so their order needs no clock. They hold no data of clients, and are
//! not encrypted, because members must read them.

use std::{
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};

use super::{names::Timeline, origin::Origin};
use crate::store::mvcc::{Jump, Position, Spans};

pub(super) const MARKERS_FOLDER: &str = "markers";
/// Longest time between two markers of a leader.
pub(super) const MARKER_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// Time by which a marker may be late.
pub(super) const MARKER_DELAY_MAX: Duration = Duration::from_secs(2);
/// Maximum number of jumps in a marker.
pub(super) const MARKER_JUMPS_MAX: usize = 32;
/// Names count down from here, because S3 lists them in ascending order, and readers need the newest.
const SEQUENCE_MAX: u64 = 999_999_999_999;

/// The name of a marker. The greatest one of a timeline is its newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MarkerName {
    pub(super) timeline: Timeline,
    /// The first sequence number of the writer.
    pub(super) session: u64,
    pub(super) term: u64,
    /// One more than the highest number that the writer has listed.
    pub(super) sequence: u64,
    /// Number of earlier attempts of the writer.
    pub(super) serial: u64,
    /// A random number for each leadership.
    pub(super) writer: u64,
    /// True if a quorum confirmed the writer as the leader, after it had listed the markers.
    pub(super) is_confirmed: bool,
    /// CRC-32C of the content.
    pub(super) sum: u64,
}

impl MarkerName {
    pub(super) fn text(&self) -> String {
        let MarkerName { timeline, session, term, serial, writer, sum, .. } = self;
        let (countdown, confirmed) = (SEQUENCE_MAX.saturating_sub(self.sequence), u8::from(self.is_confirmed));
        format!("{countdown:012}-{session}-{term}-{serial}-{writer}-{confirmed}-{sum}.{timeline}.json")
    }

    pub(super) fn parse(text: &str) -> Option<MarkerName> {
        let (numbers, timeline) = text.strip_suffix(".json")?.split_once('.')?;
        let numbers: Option<Vec<u64>> = numbers.split('-').map(|number| number.parse().ok()).collect();
        let [countdown, session, term, serial, writer, confirmed, sum] = numbers?.try_into().ok()?;
        let (timeline, sequence) = (timeline.parse().ok()?, SEQUENCE_MAX.checked_sub(countdown)?);
        let name = MarkerName { timeline, session, term, sequence, serial, writer, is_confirmed: confirmed == 1, sum };
        (name.text() == text).then_some(name)
    }
}

/// The content of a marker. Times count from the Unix epoch, and are `None` if another clock contradicts them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Marker {
    /// Id of the cluster, and id and name of the writer.
    pub(crate) cluster: u64,
    pub(super) member: u64,
    pub(crate) member_name: String,
    /// Identity of the writer's data dir, which a copy of the files does not have.
    pub(super) data_dir: u64,
    pub(crate) origin: Option<Origin>,
    /// The first sequence number of the timeline; 0 if a release without markers began it.
    pub(super) first_sequence: u64,
    /// The sequence number with which the timeline went on, after others had run only during its pause; or 0.
    pub(super) resumed_sequence: u64,
    /// A timeline with changes that this store lacked at a start, and the age at that start. It has been silent since.
    pub(super) missed: Option<(Timeline, u64)>,
    pub(super) began_millis: Option<u64>,
    pub(super) written_millis: Option<u64>,
    /// The end of the timeline. It has all changes that were acknowledged until `whole_millis`.
    pub(super) position: Position,
    pub(super) whole_millis: Option<u64>,
    /// Longest time until the next marker; `None` if the cluster has stopped.
    pub(super) next_within_millis: Option<u64>,
    /// Time for which an earlier writer may still show that it runs.
    pub(super) unsettled_millis: u64,
    pub(super) is_encrypted: bool,
    pub(super) retention_millis: u64,
    /// Monotonic time for which leaders have written the timeline. It never exceeds the true age.
    pub(super) age_millis: u64,
    /// Ages of the timeline, each with the log index of a snapshot that existed by then.
    pub(super) snapshots: Vec<(u64, u64)>,
    pub(super) spans: Spans,
    /// The newest jumps of the revision. The revisions inside them are not missing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) jumps: Vec<Jump>,
}

impl Marker {
    /// Returns the time after which the writer of this marker, and those before it, are overdue.
    pub(super) fn silence(&self) -> Duration {
        let own = self.next_within_millis.map(|millis| Duration::from_millis(millis) + MARKER_DELAY_MAX);
        own.unwrap_or_default()
            .max(Duration::from_millis(self.unsettled_millis))
            .min(MARKER_INTERVAL_MAX + MARKER_DELAY_MAX)
    }

    /// Returns the log index of the newest snapshot that has existed for at least this time.
    pub(super) fn snapshot_older_than(&self, millis: u64) -> Option<u64> {
        self.snapshots.iter().rfind(|(age, _)| self.age_millis.saturating_sub(*age) >= millis).map(|(_, index)| *index)
    }
}

pub(super) fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

/// Returns a number that stays when a directory is renamed, and differs for a copy.
pub(super) fn identity_of(dir: &Path) -> u64 {
    let Ok(metadata) = dir.metadata() else { return 0 };
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    metadata.ino() ^ created.unwrap_or_default().as_nanos() as u64
}
