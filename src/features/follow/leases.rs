//! Keeps the leases and their TTLs equal to those of etcd, so that a takeover has few left to ask for.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;

use super::{Failure, Follower, snapshot::Snapshot, source::Session};
use crate::{
    base::proto::{
        leasepb::Lease,
        revgatepb::{ImportedLeases, follow_request::Step},
    },
    store::{lease::PLACEHOLDER_TTL_SECS, mvcc::buckets},
};

/// Maximum number of leases in one step.
const STEP_LEASES_MAX: usize = 4_096;
/// Maximum number of concurrent questions for a TTL.
const CALLS_IN_FLIGHT_MAX: usize = 64;

impl Follower<'_> {
    /// Adds the new leases of etcd, and removes ended leases.
    pub(super) async fn import_leases(&self, session: &Session) -> Result<(), Failure> {
        let lessor = &self.state()?.lessor;
        // Read first, so that a lease that arrives meanwhile does not count as ended.
        let mut ended = lessor.ids();
        let ids: BTreeSet<i64> = session.lease_ids().await?.into_iter().collect();
        ended.retain(|id| !ids.contains(id) && lessor.key_count(*id) == 0);
        let is_unknown = |id: &i64| lessor.granted_ttl(*id).is_none_or(|ttl| ttl == PLACEHOLDER_TTL_SECS);
        for part in Vec::from_iter(ids.into_iter().filter(is_unknown)).chunks(STEP_LEASES_MAX) {
            let leases = stream::iter(part.to_vec()).map(|id| session.time_to_live(id));
            let leases: Vec<_> = leases.buffer_unordered(CALLS_IN_FLIGHT_MAX).try_collect().await?;
            self.confirm(session).await?;
            let lease = |id, ttl| Lease { id, ttl, remaining_ttl: 0 };
            self.import_granted(leases.into_iter().map(|found| lease(found.id, found.granted_ttl)).collect()).await?;
        }
        for part in ended.chunks(STEP_LEASES_MAX) {
            self.confirm(session).await?;
            self.propose(Step::Leases(ImportedLeases { granted: Vec::new(), ended: part.to_vec() })).await?;
        }
        Ok(())
    }

    /// Takes the TTLs from a snapshot. Only this corrects a lease whose id was granted again with another TTL.
    pub(super) async fn import_ttls(&self, snapshot: &Snapshot<'_>) -> Result<(), Failure> {
        let stored = snapshot.read(|file| file.pairs(buckets::LEASE)).await?;
        self.import_granted(stored.into_iter().map(|(_, value)| Lease::decode(value)).collect::<Result<_, _>>()?).await
    }

    async fn import_granted(&self, mut leases: Vec<Lease>) -> Result<(), Failure> {
        let lessor = &self.state()?.lessor;
        // A lease that has just ended has no TTL.
        leases.retain(|lease| lease.ttl > 0 && lessor.granted_ttl(lease.id) != Some(lease.ttl));
        for part in leases.chunks(STEP_LEASES_MAX) {
            self.propose(Step::Leases(ImportedLeases { granted: part.to_vec(), ended: Vec::new() })).await?;
        }
        Ok(())
    }
}
