//! The part of a snapshot that the store does not interpret: leases, idempotency keys, alarms, users, roles and members.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use super::{Alarms, ReplicatedState};
use crate::store::{
    auth,
    idempotency::IdempotencyTable,
    lease::StoredLeases,
    members,
    mvcc::{Replacement, buckets},
};

/// The checked records of a snapshot.
pub(crate) struct SnapshotRecords {
    buckets: BTreeMap<&'static [u8], Vec<(Bytes, Bytes)>>,
    leases: StoredLeases,
    idempotency: IdempotencyTable,
    lease_attachments: Vec<(i64, Bytes)>,
}

impl SnapshotRecords {
    /// Reads and checks the records of a file. The error describes the first damaged record.
    pub(crate) fn read(file: &mut Replacement) -> Result<SnapshotRecords, String> {
        let mut records = BTreeMap::new();
        for bucket in buckets::ALL.into_iter().filter(|bucket| ![buckets::KEY, buckets::LEASE].contains(bucket)) {
            let pairs = file.bucket_pairs(bucket).map_err(|error| error.to_string())?;
            pairs.iter().try_for_each(|(key, value)| match bucket {
                buckets::ALARM => Alarms::check_record(key),
                _ => auth::check_record(bucket, key, value).and_then(|()| members::check_record(bucket, key, value)),
            })?;
            records.insert(bucket, pairs);
        }
        let leases = StoredLeases::read(|bucket, visit| file.visit_pairs(bucket, visit));
        let leases = leases.map_err(|error| error.to_string())??;
        let idempotency = IdempotencyTable::read(|bucket, visit| file.visit_pairs(bucket, visit));
        let idempotency = idempotency.map_err(|error| error.to_string())??;
        Ok(SnapshotRecords { buckets: records, leases, idempotency, lease_attachments: file.take_lease_attachments() })
    }

    /// Replaces the state in memory with the records. If the file is not indexed, its leases follow during the switch.
    pub(super) fn restore(self, state: &ReplicatedState, file: &mut Replacement) -> Result<(), String> {
        let pairs = |bucket| &self.buckets[bucket];
        state.auth.restore(pairs(buckets::AUTH), pairs(buckets::AUTH_USERS), pairs(buckets::AUTH_ROLES))?;
        if file.is_indexed() {
            state.lessor.replace(self.leases, || self.lease_attachments);
        } else {
            let (lessor, leases) = (Arc::clone(&state.lessor), self.leases);
            file.on_indexing(Box::new(move |build_index| lessor.replace(leases, build_index)));
        }
        *state.idempotency.lock() = self.idempotency;
        state.alarms.restore(pairs(buckets::ALARM))?;
        state.members.restore(pairs(buckets::MEMBERS))?;
        state.members.restore_removed(pairs(buckets::MEMBERS_REMOVED))?;
        state.members.restore_cluster(pairs(buckets::CLUSTER))
    }
}
