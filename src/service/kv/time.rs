//! Times and authors of revisions.

use std::time::Duration;

use super::KvService;
use crate::{
    base::{clock::DOUBT_MILLIS_MAX, error::ApiError, input::format_time},
    cluster::node::{Caller, read_error},
    store::mvcc::{Doubt, RevisionAt, StampReader},
};

/// A client's clock may be ahead of this member's by this much.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(5);

impl KvService {
    /// Returns the time with which this member would date a change.
    pub(crate) fn unix_time(&self) -> Duration {
        Duration::from_millis(self.core.consensus.timekeeper().now().millis)
    }

    /// Returns a reader of stamps. It checks no permissions, so show a stamp only with a change that the client may read.
    pub(crate) fn stamps(&self) -> StampReader<'_> {
        self.core.figures().stamps()
    }

    /// Returns the number that tells this history from that of any other store, once the cluster has one.
    pub(crate) fn lineage(&self) -> Option<u64> {
        Some(self.core.members.lineage().id).filter(|id| *id != 0)
    }

    /// Returns the limits of `revision` as the state at a time.
    pub(crate) fn doubt_at(&self, millis: u64, revision: i64) -> Doubt {
        let next_millis = self.stamps().of(self.core.figures().next_change(revision)).map_or(0, |stamp| stamp.millis);
        self.core.figures().spans().doubt(millis).with_lead(next_millis, self.unix_time().as_millis() as u64)
    }

    /// Returns the newest revision whose time is not later than `millis`, or the current revision.
    pub(crate) async fn revision_at(
        &self,
        caller: &Caller,
        millis: Option<u64>,
        serializable: bool,
    ) -> Result<i64, ApiError> {
        self.core.read(serializable).await?;
        self.core.require_user(caller)?;
        let Some(millis) = millis else { return Ok(self.revision()) };
        let (now, time) = (self.unix_time(), format_time(millis));
        // The clock of the leader may be ahead, and a client may ask for a time that it has read from a change.
        let newest = self.stamps().of(self.revision()).map_or(0, |stamp| stamp.millis);
        if millis > newest && Duration::from_millis(millis) > now + CLOCK_SKEW_MAX {
            let now = format_time(now.as_millis() as u64);
            return Err(ApiError::Malformed(format!(
                "{time} is in the future: the clock of the member shows {now}, and the newest revision is {}",
                self.revision()
            )));
        }
        let (result, next) = match self.stamps().revision_at(millis).map_err(read_error)? {
            RevisionAt::Known(revision) => (Ok(revision), self.core.figures().next_change(revision)),
            RevisionAt::Compacted => (Err(ApiError::Compacted), self.compact_revision()),
            RevisionAt::Uncertain(first, last) => {
                return Err(ApiError::Malformed(format!(
                    "the revision at {time} is unknown, because a clock was wrong around that time, or the store was \
                     behind a followed etcd: use a revision from {first} to {last}"
                )));
            }
            RevisionAt::Unknown(next) => {
                let advice = next.map(|next| format!(", or a time from {} on", format_time(next))).unwrap_or_default();
                return Err(ApiError::Malformed(format!(
                    "the revision at {time} is unknown, because changes around that time were stored without a time: use \
                     a revision{advice}"
                )));
            }
        };
        // A change that is dated in the future has been made already, possibly before the requested time.
        let (next_millis, now) = (self.stamps().of(next).map_or(0, |stamp| stamp.millis), self.unix_time());
        if next_millis > now.as_millis() as u64 + DOUBT_MILLIS_MAX {
            return Err(ApiError::Malformed(format!(
                "the revision at {time} is unknown, because revision {next} is dated {}, but the clock of the member shows \
                 {}: use a revision from {} on, and check the clocks of all members",
                format_time(next_millis),
                format_time(now.as_millis() as u64),
                (next - 1).max(self.compact_revision()).max(1)
            )));
        }
        result
    }
}
