//! The state that has no revision and belongs into a backup: leases, users, roles, quotas, and the compact revision.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{
    base::proto::backup::Row,
    store::{
        mvcc::{buckets, integrity::checksum},
        usage::QUOTA_KEY_PREFIX,
    },
};

pub(in crate::store::mvcc) const BUCKETS: [&[u8]; 6] =
    [buckets::LEASE, buckets::AUTH, buckets::AUTH_USERS, buckets::AUTH_ROLES, buckets::META, buckets::CLUSTER];

/// Values by bucket and key.
pub(crate) type Tables = BTreeMap<(&'static [u8], Bytes), Bytes>;

/// Returns the name of the bucket if the pair is part of the tables.
pub(crate) fn table_of(bucket: &[u8], key: &[u8]) -> Option<&'static [u8]> {
    let is_local = match bucket {
        buckets::META => key != buckets::SCHEDULED_COMPACTION,
        buckets::CLUSTER => !key.starts_with(QUOTA_KEY_PREFIX),
        _ => false,
    };
    BUCKETS.into_iter().find(|name| *name == bucket && !is_local)
}

pub(in crate::store::mvcc) fn row(bucket: &'static [u8], key: Bytes, value: Option<Bytes>) -> Row {
    Row { bucket: Bytes::from_static(bucket), key, value }
}

/// Returns the term that a row adds to the digest of the tables.
pub(crate) fn row_digest(bucket: &[u8], key: &[u8], value: &[u8]) -> u64 {
    if bucket == buckets::META { 0 } else { checksum::of_pair(&checksum::of_pair(bucket, key).to_be_bytes(), value) }
}
