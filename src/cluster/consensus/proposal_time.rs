//! The times that a leader writes into a log entry.

use prost::{DecodeError, Message as _};

use crate::{
    base::{
        clock::{SourcedTime, TimeSource},
        proto::peerpb::EntryTime,
    },
    store::lease::LeaderTime,
};

/// A batch gets a new time if its own is older than this, in milliseconds.
const AGE_MILLIS_MAX: u64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProposalTime {
    /// The time that dates the revisions.
    pub(super) wall: SourcedTime,
    /// The time in which leases and idempotency keys expire.
    pub(super) cluster: LeaderTime,
}

impl From<SourcedTime> for ProposalTime {
    fn from(wall: SourcedTime) -> ProposalTime {
        ProposalTime { wall, cluster: LeaderTime::default() }
    }
}

impl ProposalTime {
    pub(super) fn encode(self) -> EntryTime {
        let (SourcedTime { millis, source }, cluster) = (self.wall, self.cluster);
        EntryTime { millis, source: source.encode(), cluster_term: cluster.term, cluster_millis: cluster.millis }
    }

    /// Reads the time that follows an encoded batch.
    pub(super) fn decode(batch: &[u8]) -> Result<ProposalTime, DecodeError> {
        let EntryTime { millis, source, cluster_term, cluster_millis } = EntryTime::decode(batch)?;
        let wall = SourcedTime { millis, source: TimeSource::decode(&source) };
        Ok(ProposalTime { wall, cluster: LeaderTime { term: cluster_term, millis: cluster_millis } })
    }

    /// Returns true if a batch with this time has waited, such as for an election.
    pub(super) fn is_stale(self, now: ProposalTime) -> bool {
        self.wall.source != now.wall.source
            || self.wall.millis.abs_diff(now.wall.millis) > AGE_MILLIS_MAX
            || self.cluster.term != now.cluster.term
    }
}
