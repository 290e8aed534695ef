//! Makes the revision of a running store jump, and finds the jumps in its history.

use crate::store::mvcc::{
    BucketWrite, ChangeSet, KeyChange, MvccError, Revision, Store, buckets,
    jumps::{self, Jump, PendingJump},
    revision::REVISION_MAX,
};

impl Store {
    /// Jumps above the current revision and `above`. `millis` and `random` must come from the log entry in progress.
    /// Only the apply loop may call this method.
    pub(crate) fn jump(&self, above: i64, millis: u64, random: u64) -> Result<Option<ChangeSet>, MvccError> {
        let from = self.revision();
        let to = jumps::target(above.max(from), millis, random).min(REVISION_MAX);
        if to <= from {
            return Ok(None);
        }
        // First, so that no reader finds the new revision without the jump.
        let record = {
            let jumps = &mut self.shared().revisions.write().jumps;
            jumps.add(Jump { from, to });
            jumps.encode()
        };
        // etcdutl writes the same record, so etcd continues at this revision too.
        let revision = Revision { main: to, sub: 0 };
        self.set_stamp(None);
        let mut write = self.write();
        write.import(KeyChange { revision, tombstone: false, kv: Default::default() })?;
        let changes = write.end();
        self.skip_to(to);
        self.stage(vec![BucketWrite { bucket: buckets::META, key: buckets::JUMPS.into(), value: Some(record.into()) }]);
        Ok(changes)
    }

    /// Returns the jump that a restore has asked for, unless the store has changed since.
    pub(crate) fn pending_jump(&self) -> Option<PendingJump> {
        let revisions = self.shared().revisions.read();
        revisions.jumps.pending.filter(|pending| pending.from == revisions.current)
    }

    /// Returns the jump that has skipped a revision.
    pub(crate) fn jump_over(&self, revision: i64) -> Option<Jump> {
        self.shared().revisions.read().jumps.over(revision)
    }

    /// Returns the newest jumps, oldest first.
    pub(crate) fn newest_jumps(&self, jumps_max: usize) -> Vec<Jump> {
        self.shared().revisions.read().jumps.newest(jumps_max).to_vec()
    }

    /// Returns the first jump that ends above a revision.
    pub(crate) fn next_jump(&self, revision: i64) -> Option<Jump> {
        self.shared().revisions.read().jumps.next(revision)
    }

    /// Returns the first revision after `revision` that can have a change.
    pub(crate) fn next_change(&self, mut revision: i64) -> i64 {
        let revisions = self.shared().revisions.read();
        while let Some(jump) = revisions.jumps.next(revision).filter(|jump| jump.from <= revision) {
            revision = jump.to;
        }
        revision.saturating_add(1)
    }
}
