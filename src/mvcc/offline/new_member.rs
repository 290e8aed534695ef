//! Prepares a file for a new member, like etcd's `etcdutl snapshot restore`.
//!
//! Keys, history, leases and users stay. The log position and the members of the old cluster are removed. Optionally,
//! revisions jump ahead: clients may have seen newer revisions than the file contains, and these revisions must not be
//! used again. All revisions up to the new one then count as compacted, so watches that continue from one of them get
//! an error.

use super::super::{LogPosition, MvccError, Revision, buckets, restore};
use crate::bolt;

/// Highest revision after a bump. Leaves half of all possible revisions for later writes.
const BUMPED_REVISION_MAX: i64 = i64::MAX / 2;

/// Key in bucket `meta` that contains the voters of the old cluster.
const CONF_STATE: &[u8] = b"confState";

/// Newest revision of a file before and after it was prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevisionBump {
    /// Newest revision before.
    pub before: i64,
    /// Newest revision now.
    pub after: i64,
}

/// Prepares the file for a new member, in one commit. If `bump` is set, skips this many revisions. Keeps the alarms.
pub fn prepare_new_member(db: &bolt::Db, bump: Option<i64>) -> Result<RevisionBump, MvccError> {
    restore::prepare(db)?;
    let tx = db.read()?;
    let revisions = check_bump(&tx, bump)?;
    let mut members: Vec<(&'static [u8], Vec<u8>)> = Vec::new();
    for name in [buckets::MEMBERS, buckets::MEMBERS_REMOVED] {
        let Some(bucket) = tx.bucket(name)? else { continue };
        let mut cursor = bucket.cursor();
        while let Some((key, _)) = cursor.next()? {
            members.push((name, key.to_vec()));
        }
    }
    drop(tx);
    let mut tx = db.write()?;
    for key in [buckets::CONSISTENT_INDEX, buckets::TERM, CONF_STATE] {
        tx.delete(buckets::META, key)?;
    }
    for key in [buckets::FEATURE_LEVEL, buckets::FOLLOWING] {
        tx.delete(buckets::CLUSTER, key)?;
    }
    for (bucket, key) in &members {
        tx.delete(bucket, key)?;
    }
    if bump.is_some() {
        // Write a revision without a change, and the mark of a scheduled compaction. etcdutl writes the same, so the
        // same bump gives the same hash of the keys.
        let revision = Revision { main: revisions.after, sub: 0 }.encode();
        tx.put(buckets::KEY, &revision, &[])?;
        tx.put(buckets::META, buckets::SCHEDULED_COMPACTION, &revision)?;
    }
    tx.commit()?;
    Ok(revisions)
}

/// Sets the log position of the file to [`LogPosition::RESTORED`]. The new log begins after this position, so it lacks
/// the first entry. A member that joins later therefore cannot build its data from the log alone.
pub fn reset_log_position(tx: &mut bolt::WriteTx) -> Result<(), bolt::BoltError> {
    let LogPosition { term, index } = LogPosition::RESTORED;
    tx.put(buckets::META, buckets::CONSISTENT_INDEX, &index.to_be_bytes())?;
    tx.put(buckets::META, buckets::TERM, &term.to_be_bytes())
}

/// Returns the newest revision before and after a bump. Refuses a bump that would leave too few revisions for later
/// writes.
pub fn check_bump(tx: &bolt::ReadTx, bump: Option<i64>) -> Result<RevisionBump, MvccError> {
    let before = restore::newest_revision(tx)?;
    let Some(revisions) = bump else { return Ok(RevisionBump { before, after: before }) };
    let after = before.checked_add(revisions).filter(|after| revisions > 0 && *after <= BUMPED_REVISION_MAX);
    let revisions_max = BUMPED_REVISION_MAX.saturating_sub(before);
    let after = after.ok_or(MvccError::BumpTooLarge { revision: before, revisions, revisions_max })?;
    Ok(RevisionBump { before, after })
}
