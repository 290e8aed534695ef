//! The table of feature levels. A store at a level opens only with releases that support that level.

use std::sync::atomic::Ordering;

use super::Members;
use crate::mvcc::{BucketWrite, LogPosition, buckets};

/// Highest feature level of this version. A cluster uses a level only after all members support it.
pub(crate) const FEATURE_LEVEL: u64 = 11;

/// A log entry, stored record or peer message that an older release would misinterpret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    MembershipChanges,
    /// Large deletes and revocations in one revision.
    AtomicDeletes,
    /// The lineage, and changes of the members during a CORRUPT alarm.
    Lineage,
    /// Times and authors of revisions.
    Stamps,
    Backup,
    Following,
    QuotaChanges,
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
}

impl Feature {
    pub(crate) const fn level(self) -> u64 {
        match self {
            Feature::MembershipChanges => 2,
            Feature::AtomicDeletes => 3,
            Feature::Lineage => 4,
            Feature::Stamps | Feature::Backup => 5,
            Feature::Following => 6,
            Feature::QuotaChanges | Feature::Quotas => 7,
            Feature::Spans => 8,
            Feature::Extensions => 9,
            Feature::Compression => 10,
            Feature::Beginnings => 11,
        }
    }
}

impl Members {
    /// Returns the feature level of the cluster.
    pub(crate) fn feature_level(&self) -> u64 {
        self.feature_level.load(Ordering::Acquire)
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
        self.feature_level() >= feature.level()
            || match feature {
                Feature::AtomicDeletes => self.is_alone(),
                // Apply asks for these, so only applied entries may count.
                Feature::Stamps | Feature::Spans | Feature::Quotas => self.by_id.read().len() == 1,
                _ => false,
            }
    }
}
