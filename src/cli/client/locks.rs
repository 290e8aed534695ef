//! Locks: requests that tell their keys from other keys.

use super::{Client, ClientError};
use crate::{
    base::proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    service::lock_key::{LockKey, LockProof},
};

/// Returns the remaining condition for an entry to belong to a lock, or `None` if it belongs to none.
pub(in crate::cli) fn proof(entry: &KeyValue) -> Option<LockProof> {
    LockKey::parse(&entry.key)?.proof(entry.lease, entry.version)
}

/// Returns true if an entry that was read at `revision` belongs to a lock. Revision 0 is the current one.
pub(in crate::cli) async fn is_lock(client: &Client, entry: &KeyValue, revision: i64) -> Result<bool, ClientError> {
    match proof(entry) {
        None => Ok(false),
        Some(LockProof::Complete) => Ok(true),
        Some(LockProof::Missing(other)) => match read(client, &other, revision).await {
            // A permission for one key does not reveal if that key is a lock.
            Err(ClientError::Refused { status: 403, .. }) => Ok(false),
            other => Ok(other?.is_none()),
        },
        Some(LockProof::FirstLease(lease)) => match read(client, &entry.key, entry.create_revision).await {
            Err(error) if error.is_compacted() => Ok(true),
            first => Ok(first?.is_some_and(|first| first.lease == lease)),
        },
    }
}

/// Reads a key at a revision. Revision 0 is the current one.
pub(in crate::cli) async fn read(client: &Client, key: &[u8], revision: i64) -> Result<Option<KeyValue>, ClientError> {
    let request = RangeRequest { key: key.to_vec().into(), revision, ..Default::default() };
    Ok(client.range(&request).await?.kvs.into_iter().next())
}
