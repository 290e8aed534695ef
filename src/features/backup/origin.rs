//! The origin of a restored store. The restore writes it into the data file, and the first leader into the backup.

use serde::{Deserialize, Serialize};

use super::Timeline;
use crate::store::{
    bolt::{BoltError, Db, ReadTx},
    members::Lineage,
    mvcc::{Position, buckets},
};

/// The state that a timeline, or a restored store, continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// The branch is 0 after a restore from a file, which names only its lineage.
    pub(crate) timeline: Timeline,
    /// A revision up to which both have the same history; 0 if none is known.
    pub(crate) revision: i64,
    /// True if two copies of a cluster have written to that timeline. No member continues it.
    pub(crate) is_shared: bool,
    pub(crate) is_encrypted: bool,
}

impl Origin {
    pub(crate) fn new(timeline: Timeline, revision: i64) -> Origin {
        Origin { timeline, revision, is_shared: false, is_encrypted: false }
    }

    /// Returns the origin of a store that is restored from this file; `None` if the file has no lineage.
    pub(crate) fn of_file(tx: &ReadTx) -> Option<Origin> {
        let lineage = Lineage::of_file(tx)?.id;
        Some(Origin::new(Timeline { lineage, branch: 0 }, Position::of_file(tx).ok()?.revision))
    }

    pub(crate) fn store(&self, db: &Db) -> Result<(), BoltError> {
        let mut tx = db.write()?;
        tx.put(buckets::META, buckets::ORIGIN, &serde_json::to_vec(self).expect("numbers always have a JSON form"))?;
        tx.commit().map(drop)
    }

    pub(super) fn names(&self, timeline: Timeline) -> bool {
        self.timeline.lineage == timeline.lineage && [0, timeline.branch].contains(&self.timeline.branch)
    }
}
