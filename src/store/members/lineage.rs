//! The lineage of a cluster: a random number that tells its data from that of an earlier cluster with the same ids.
//!
//! The ids depend only on flags, so a restored cluster usually has those of the cluster that it replaces. The log entry
//! that raises the feature level to 4 or higher sets the lineage, and a restore resets the level.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Feature, Members};
use crate::store::{
    bolt::ReadTx,
    mvcc::{BucketWrite, buckets},
};

/// Key of the lineage in the bucket `cluster`.
pub(super) const LINEAGE: &[u8] = b"revgateLineage";

/// Header in which `GET /revision` shows the random number.
pub(crate) const LINEAGE_HEADER: &str = "revgate-lineage";

/// The past to which the data of a member belongs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lineage {
    /// The random number, or 0 if the member has none yet.
    pub(crate) id: u64,
    /// Index of the log entry that set the number. Without a number, an index that the member has applied.
    pub(crate) index: u64,
}

impl Lineage {
    /// Returns the lineage in a data file. A restored file has none until it has a feature level.
    pub(crate) fn of_file(tx: &ReadTx) -> Option<Lineage> {
        let bucket = tx.bucket(buckets::CLUSTER).ok()??;
        bucket.get(buckets::FEATURE_LEVEL).ok()??;
        serde_json::from_slice(bucket.get(LINEAGE).ok()??).ok()
    }

    /// Returns true if the two members cannot have applied the same log.
    pub(crate) fn contradicts(self, other: Lineage) -> bool {
        match (self.id, other.id) {
            (0, 0) => false,
            (0, _) => self.index >= other.index,
            (_, 0) => other.index >= self.index,
            (own, other) => own != other,
        }
    }
}

/// The lineage of this member, and the members that have another one.
#[derive(Debug, Default)]
pub(super) struct Pasts {
    pub(super) stored: Lineage,
    /// Index of the last entry in the data file at the start.
    pub(super) opened_index: u64,
    /// Members that have refused the last call because of the lineage.
    others: Vec<u64>,
    has_diverged: bool,
    /// The last sender that has named a lineage while this member had none, and that lineage.
    announced: Option<(u64, Lineage)>,
}

impl Members {
    pub(crate) fn lineage(&self) -> Lineage {
        let is_set = self.allows(Feature::Lineage);
        let pasts = self.pasts.read();
        if is_set { pasts.stored } else { Lineage { id: 0, index: pasts.opened_index } }
    }

    /// Returns the lineage for calls between members. After a divergence it contradicts that of every other member, so
    /// that no leader overwrites the data.
    pub(crate) fn peer_lineage(&self) -> Lineage {
        let own = self.lineage();
        if self.has_diverged() { Lineage { id: own.id ^ self.local_id, index: 0 } } else { own }
    }

    /// Records the lineage of the sender of a call, unless this member has its own.
    pub(crate) fn note_lineage_of(&self, sender: u64, lineage: Lineage) {
        if lineage.id != 0 && !self.allows(Feature::Lineage) {
            self.pasts.write().announced = Some((sender, lineage));
        }
    }

    /// Returns the lineage of a leader, while this member has none.
    pub(crate) fn lineage_of(&self, leader: u64) -> Option<Lineage> {
        let announced = self.pasts.read().announced.filter(|(sender, _)| *sender == leader);
        announced.filter(|_| !self.allows(Feature::Lineage)).map(|(_, lineage)| lineage)
    }

    /// Returns true if a leader lacked entries that this member has applied.
    pub(crate) fn has_diverged(&self) -> bool {
        self.pasts.read().has_diverged
    }

    pub(crate) fn set_diverged(&self, has_diverged: bool) {
        self.pasts.write().has_diverged = has_diverged;
    }

    /// Sets the lineage. Returns the write that stores it.
    pub(crate) fn set_lineage(&self, lineage: Lineage) -> BucketWrite {
        self.pasts.write().stored = lineage;
        let json = serde_json::to_vec(&lineage).expect("numbers always have a JSON form");
        BucketWrite { bucket: buckets::CLUSTER, key: Bytes::from_static(LINEAGE), value: Some(json.into()) }
    }

    /// Records the index of the last entry that the data file contained at the start.
    pub(crate) fn set_opened_index(&self, index: u64) {
        self.pasts.write().opened_index = index;
    }

    /// Returns true if a member has refused the last call because its lineage contradicts that of this member.
    pub(crate) fn has_other_past(&self, id: u64) -> bool {
        self.pasts.read().others.contains(&id)
    }

    pub(crate) fn set_other_past(&self, id: u64, is_other: bool) {
        if self.has_other_past(id) != is_other {
            let others = &mut self.pasts.write().others;
            others.retain(|other| *other != id);
            others.extend(is_other.then_some(id));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_without_a_lineage_must_be_behind_the_entry_that_sets_it() {
        let own = Lineage { id: 7, index: 5 };
        let cases = [(7, 5, false), (8, 5, true), (0, 0, false), (0, 4, false), (0, 5, true), (0, 900, true)];
        for (id, index, is_other) in cases {
            let other = Lineage { id, index };
            assert_eq!([own.contradicts(other), other.contradicts(own)], [is_other; 2], "{other:?}");
        }
        assert!(!Lineage { id: 0, index: 3 }.contradicts(Lineage { id: 0, index: 900 }));
    }
}
