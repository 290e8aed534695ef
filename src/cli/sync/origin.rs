//! The state of the store that the files come from. An empty folder removes them only if it follows from that state.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Origin {
    /// `None` for the files of an earlier release.
    pub(super) cluster_id: Option<u64>,
    /// Tells apart stores with the same cluster ID. `None` for etcd and for earlier releases.
    pub(super) lineage: Option<u64>,
    /// A revision at which the folder had the keys of the files.
    pub(super) revision: i64,
    /// True if a store with another history has lacked the folder since. That store can reach any revision later.
    pub(super) is_lost: bool,
}

impl Origin {
    pub(super) fn lost(self) -> Origin {
        Origin { is_lost: true, ..self }
    }

    /// Returns false if a store with this ID and revision cannot have the history of the files.
    pub(super) fn may_precede(&self, cluster_id: u64, revision: i64) -> bool {
        !self.is_lost && self.cluster_id.is_none_or(|own| own == cluster_id) && self.revision <= revision
    }
}
