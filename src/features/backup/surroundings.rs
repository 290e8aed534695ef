//! Looks at what else can affect the backup: other timelines in its URL, the flags of other members, and the bucket's clock.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::{Backup, BackupError, Timeline, bucket::Bucket, survey::Survey};
use crate::base::{clock::Witness, input::format_time};

const PROFILE_WAIT_MAX: Duration = Duration::from_secs(2);
/// An empty store counts as running while fewer markers than this have followed its last one.
const RECENT_MARKERS: u64 = 8;
/// Time for which a store reports that it has gone back, in milliseconds. The operator may have wanted it.
const MISSED_REPORTED_MILLIS: u64 = 24 * 3_600_000;

impl Backup {
    /// Records the timelines that a restore could take for this one. Returns the markers and the folders.
    pub(super) async fn find_neighbors(
        &self,
        bucket: &Bucket,
        own: Timeline,
    ) -> Result<(Survey, Vec<Timeline>), BackupError> {
        let (mut survey, wanted) = (self.survey.borrow().clone(), [own]);
        let ((), folders) = tokio::try_join!(survey.refresh(bucket, &wanted), bucket.timelines())?;
        let Some(marker) = survey.marker(own) else { return Ok((survey, folders)) };
        let competes = |other: &Timeline| match survey.newest.get(other) {
            _ if *other == own || survey.is_replaced(*other) => false,
            Some((name, other)) => {
                other.position.revision > 1 || name.sequence + RECENT_MARKERS > survey.next_sequence()
            }
            None => marker.first_sequence > 0 && marker.origin.is_none(),
        };
        let began_empty = marker.origin.is_none() && survey.missed_predecessor(own).is_some();
        let missed = marker.missed.filter(|(timeline, age)| {
            folders.contains(timeline)
                && (began_empty || marker.age_millis.saturating_sub(*age) < MISSED_REPORTED_MILLIS)
        });
        let (missed, mut neighbors) = (missed.map(|(timeline, _)| timeline), survey.timelines(&folders));
        neighbors.retain(|other| competes(other) && Some(*other) != missed);
        let missed = missed.map(|timeline| {
            // Only the operator knows which of several timelines has the right data.
            let command = neighbors.is_empty().then(|| survey.restore_command(bucket, timeline));
            (survey.describe(timeline), command)
        });
        self.set_neighbors(neighbors.iter().map(|timeline| survey.describe(*timeline)).collect(), missed);
        Ok((survey, folders))
    }

    /// Returns the value of a flag on each other voter; `None` for one that does not respond.
    pub(super) async fn settings_of_others(&self, flag: &str) -> Vec<Option<String>> {
        let mut others = self.core.members.voters();
        others.remove(&self.core.members.local_id());
        let asked = others.into_iter().map(|id| async move {
            let mut profile = timeout(PROFILE_WAIT_MAX, self.core.consensus.profile_of(id)).await.ok()??;
            Some(profile.settings.remove(flag).unwrap_or_default())
        });
        join_all(asked).await
    }

    /// Gives the time of the bucket's last response a vote on the time of this member.
    pub(super) fn compare_clock(&self, bucket: &Bucket) {
        let Some(reading) = bucket.clock.take() else { return };
        self.core.consensus.timekeeper().compare([(Witness::Bucket, reading)]);
        let own = self.core.unix_millis();
        let describe = || format!("member: {}, bucket: {}", format_time(own), format_time(reading.millis));
        self.set_clock_difference(reading.contradicts(own).then(describe));
    }
}
