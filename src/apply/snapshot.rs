//! The part of a snapshot that the store does not interpret: leases, alarms, users, roles and members.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Alarms, ReplicatedState};
use crate::{
    auth, lease, members,
    mvcc::{Replacement, buckets},
};

/// The checked records of a snapshot.
pub struct SnapshotRecords {
    buckets: BTreeMap<&'static [u8], Vec<(Bytes, Bytes)>>,
    lease_attachments: Vec<(i64, Bytes)>,
}

impl SnapshotRecords {
    /// Reads and checks the records of a file. The error describes the first damaged record.
    pub fn read(file: &mut Replacement) -> Result<SnapshotRecords, String> {
        let mut records = BTreeMap::new();
        for bucket in buckets::ALL.into_iter().filter(|bucket| *bucket != buckets::KEY) {
            let pairs = file.bucket_pairs(bucket).map_err(|error| error.to_string())?;
            pairs.iter().try_for_each(|(key, value)| match bucket {
                buckets::LEASE => lease::check_record(key, value),
                buckets::ALARM => Alarms::check_record(key),
                _ => auth::check_record(bucket, key, value).and_then(|()| members::check_record(bucket, key, value)),
            })?;
            records.insert(bucket, pairs);
        }
        Ok(SnapshotRecords { buckets: records, lease_attachments: file.take_lease_attachments() })
    }

    /// Replaces the state in memory with the records.
    pub(super) fn restore(self, state: &ReplicatedState) -> Result<(), String> {
        let pairs = |bucket| &self.buckets[bucket];
        state.auth.restore(pairs(buckets::AUTH), pairs(buckets::AUTH_USERS), pairs(buckets::AUTH_ROLES))?;
        state.lessor.restore(pairs(buckets::LEASE), self.lease_attachments)?;
        state.alarms.restore(pairs(buckets::ALARM))?;
        state.members.restore(pairs(buckets::MEMBERS))?;
        state.members.restore_removed(pairs(buckets::MEMBERS_REMOVED))?;
        state.members.restore_cluster(pairs(buckets::CLUSTER))
    }
}
