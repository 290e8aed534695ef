//! Locks: requests that tell their keys from other keys.

use futures_util::{StreamExt as _, stream};

use super::{Client, ClientError};
use crate::{
    base::proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    service::lock_key::{LockKey, LockProof},
};

/// Returns the remaining condition for an entry to belong to a lock, or `None` if it belongs to none.
pub(in crate::cli) fn proof(entry: &KeyValue) -> Option<LockProof> {
    LockKey::parse(&entry.key)?.proof(entry.lease, entry.version)
}

/// Returns for each entry, with the revision at which it was read, if it belongs to a lock. Revision 0 is the current
/// one.
pub(in crate::cli) async fn are_locks(client: &Client, entries: &[(&KeyValue, i64)]) -> Result<Vec<bool>, ClientError> {
    let mut are_locks = vec![false; entries.len()];
    let (mut open_proofs, mut reads) = (Vec::new(), Vec::new());
    for (index, (entry, revision)) in entries.iter().enumerate() {
        let Some(proof) = proof(entry) else { continue };
        are_locks[index] = true;
        reads.push(match &proof {
            LockProof::Complete => continue,
            LockProof::Missing(other) => {
                RangeRequest { key: other.clone().into(), revision: *revision, keys_only: true, ..Default::default() }
            }
            LockProof::FirstLease(_) => {
                RangeRequest { key: entry.key.clone(), revision: entry.create_revision, ..Default::default() }
            }
        });
        open_proofs.push((index, proof));
    }
    let mut results = stream::iter(open_proofs).zip(client.read_each(&reads));
    while let Some(((index, proof), read)) = results.next().await {
        are_locks[index] = holds(&proof, read.map(|mut response| response.kvs.pop()))?;
    }
    Ok(are_locks)
}

/// Returns true if the result of its read meets a condition.
fn holds(proof: &LockProof, read: Result<Option<KeyValue>, ClientError>) -> Result<bool, ClientError> {
    match (proof, read) {
        (LockProof::Complete, _) => Ok(true),
        // A permission for one key does not reveal if that key is a lock.
        (LockProof::Missing(_), Err(error)) if error.is_denied() => Ok(false),
        (LockProof::Missing(_), other) => Ok(other?.is_none()),
        (LockProof::FirstLease(_), Err(error)) if error.is_compacted() => Ok(true),
        (LockProof::FirstLease(lease), first) => Ok(first?.is_some_and(|first| first.lease == *lease)),
    }
}
