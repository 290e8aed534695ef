//! The table of feature levels. A store at a level opens only with releases that support that level.

use std::sync::atomic::Ordering;

use super::Members;
use crate::store::mvcc::{BucketWrite, LogPosition, buckets};

/// Highest feature level of this version. A cluster uses a level only after all members support it.
pub(crate) const FEATURE_LEVEL: u64 = 13;

/// Feature level of the previous release. Every peer must support it, and a store rises to it before it takes a write.
pub(crate) const FEATURE_LEVEL_MIN: u64 = 10;

/// A log entry or a stored record that an older release would misinterpret. Old logs replay at their own level, and each
/// new store begins at level 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    /// The lineage, and changes of the members during a CORRUPT alarm.
    Lineage,
    /// Times and authors of revisions.
    Stamps,
    Following,
    /// Enforcement of stored quotas. A restored store has quotas before it has a level.
    Quotas,
    /// Sources of times, and times that go back after a clock is corrected.
    Spans,
    /// Commands with an extension, and leases that end with their last key.
    Extensions,
    /// Compressed commands in the log.
    Compression,
    /// Jumps of the revision, and the record of a store that compacts by default.
    Beginnings,
    /// The cluster time, and what counts in it: the remaining time of leases, and the records of idempotency keys.
    ClusterTime,
    /// The steps `copy` and `move`, and the condition `unchanged_since`.
    Copies,
    /// A follower of three voters commits the writes that it has forwarded.
    EarlyCommits,
    /// Segments of the log with a stamp in each sector.
    StampedSegments,
}

impl Feature {
    pub(crate) const fn level(self) -> u64 {
        match self {
            Feature::Lineage => 4,
            Feature::Stamps => 5,
            Feature::Following => 6,
            Feature::Quotas => 7,
            Feature::Spans => 8,
            Feature::Extensions => 9,
            Feature::Compression => 10,
            Feature::Beginnings => 11,
            Feature::ClusterTime | Feature::Copies => 12,
            Feature::EarlyCommits | Feature::StampedSegments => 13,
        }
    }
}

impl Members {
    /// Returns the feature level of the cluster.
    pub(crate) fn feature_level(&self) -> u64 {
        self.feature_level.load(Ordering::Acquire)
    }

    /// Returns true if the store has reached [`FEATURE_LEVEL_MIN`].
    pub(crate) fn has_min_level(&self) -> bool {
        self.feature_level() >= FEATURE_LEVEL_MIN
    }

    /// Raises the feature level, unless it is already higher. Returns the write that stores it.
    pub(crate) fn raise_feature_level(&self, level: u64) -> BucketWrite {
        let level = level.max(self.feature_level.fetch_max(level, Ordering::AcqRel));
        BucketWrite {
            bucket: buckets::CLUSTER,
            key: buckets::FEATURE_LEVEL.into(),
            value: Some(level.to_string().into()),
        }
    }

    /// Returns true if this process has begun with an empty or a restored store, which has no level yet.
    pub(crate) fn is_new_store(&self) -> bool {
        self.feature_level() == 1 && self.pasts.read().opened_index <= LogPosition::RESTORED.index
    }

    /// Like [`Members::is_new_store`], but false for a restored store.
    pub(crate) fn is_created_store(&self) -> bool {
        self.feature_level() == 1 && self.pasts.read().opened_index == 0
    }

    /// Returns true if the cluster may use a feature. A single member may use those that older releases ignore.
    pub(crate) fn allows(&self, feature: Feature) -> bool {
        // Apply asks for these, so only applied entries may count.
        let is_single = || self.by_id.read().len() == 1;
        self.feature_level() >= feature.level()
            || (matches!(feature, Feature::Stamps | Feature::Spans | Feature::Quotas) && is_single())
    }

    /// Records that a member was refused for its release. Returns true at the first refusal of a known member.
    pub(crate) fn note_outdated(&self, id: u64) -> bool {
        self.get(id).is_some() && self.outdated.write().insert(id)
    }
}
