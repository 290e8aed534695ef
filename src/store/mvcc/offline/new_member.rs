//! Prepares a file for a new member, like etcd's `etcdutl snapshot restore`.
//!
//! Keys, history, leases and users stay. The log position and the members of the old cluster are removed, and the jump
//! of the revision is made or recorded.

use super::super::{
    LogPosition, MvccError, Revision, buckets,
    jumps::{Jump, Jumps, PendingJump, RANDOM_JUMP_MAX},
    restore,
};
use crate::store::bolt;

/// Highest revision after a bump. Leaves half of all possible revisions for later writes.
const BUMPED_REVISION_MAX: i64 = i64::MAX / 2;

/// Key in bucket `meta` that contains the voters of the old cluster.
const CONF_STATE: &[u8] = b"confState";

/// The way in which a restored store avoids revisions that clients have seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JumpPlan {
    /// The store continues with the next revision.
    Keep,
    /// The first leader chooses the jump.
    AtStart {
        /// The highest revision that the original is known to have had; 0 for that of the file.
        above: i64,
    },
    /// The store skips this number of revisions, and compacts its history, as with etcdutl.
    Bump(i64),
}

/// Newest revision of a file before and after it was prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RevisionBump {
    /// Newest revision before.
    pub(crate) before: i64,
    /// Newest revision now.
    pub(crate) after: i64,
}

/// Prepares the file for a new member, in one commit. Keeps the alarms.
pub(crate) fn prepare_new_member(db: &bolt::Db, plan: JumpPlan) -> Result<RevisionBump, MvccError> {
    restore::prepare(db)?;
    let tx = db.read()?;
    let revisions = check_jump(&tx, plan)?;
    let mut jumps = Jumps::of_file(&tx)?;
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
    jumps.pending = None;
    if let JumpPlan::AtStart { above } = plan {
        jumps.pending = Some(PendingJump { from: revisions.before, above: above.max(revisions.before) });
    }
    if let JumpPlan::Bump(_) = plan {
        jumps.add(Jump { from: revisions.before, to: revisions.after });
        // Write a revision without a change, and the mark of a scheduled compaction. etcdutl writes the same, so the
        // same bump gives the same hash of the keys.
        let revision = Revision { main: revisions.after, sub: 0 }.encode();
        tx.put(buckets::KEY, &revision, &[])?;
        tx.put(buckets::META, buckets::SCHEDULED_COMPACTION, &revision)?;
    }
    tx.put(buckets::META, buckets::JUMPS, &jumps.encode())?;
    tx.commit()?;
    Ok(revisions)
}

/// Sets the log position of the file to [`LogPosition::RESTORED`]. The new log begins after this position, so it lacks
/// the first entry. A member that joins later therefore cannot build its data from the log alone.
pub(crate) fn reset_log_position(tx: &mut bolt::WriteTx) -> Result<(), bolt::BoltError> {
    let LogPosition { term, index } = LogPosition::RESTORED;
    tx.put(buckets::META, buckets::CONSISTENT_INDEX, &index.to_be_bytes())?;
    tx.put(buckets::META, buckets::TERM, &term.to_be_bytes())
}

/// Returns the newest revision before and after a bump. Refuses a jump that would leave too few revisions for later
/// writes.
pub(crate) fn check_jump(tx: &bolt::ReadTx, plan: JumpPlan) -> Result<RevisionBump, MvccError> {
    let before = restore::newest_revision(tx)?;
    let revisions = match plan {
        JumpPlan::AtStart { above }
            if above.max(before).saturating_add_unsigned(RANDOM_JUMP_MAX) > BUMPED_REVISION_MAX =>
        {
            return Err(MvccError::TooHighToJump { revision: above.max(before) });
        }
        JumpPlan::Keep | JumpPlan::AtStart { .. } => return Ok(RevisionBump { before, after: before }),
        JumpPlan::Bump(revisions) => revisions,
    };
    let after = before.checked_add(revisions).filter(|after| revisions > 0 && *after <= BUMPED_REVISION_MAX);
    let revisions_max = BUMPED_REVISION_MAX.saturating_sub(before);
    let after = after.ok_or(MvccError::BumpTooLarge { revision: before, revisions, revisions_max })?;
    Ok(RevisionBump { before, after })
}
