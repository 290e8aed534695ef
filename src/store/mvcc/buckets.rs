//! Names of the buckets in the file and of the keys in bucket `meta`, identical to etcd's.

/// Key-value pairs by revision.
pub(crate) const KEY: &[u8] = b"key";
/// Metadata of the store: log position, compaction progress and storage version.
pub(crate) const META: &[u8] = b"meta";
/// Leases.
pub(crate) const LEASE: &[u8] = b"lease";
/// Raised alarms.
pub(crate) const ALARM: &[u8] = b"alarm";
/// Cluster version.
pub(crate) const CLUSTER: &[u8] = b"cluster";
/// Members.
pub(crate) const MEMBERS: &[u8] = b"members";
/// Removed members.
pub(crate) const MEMBERS_REMOVED: &[u8] = b"members_removed";
/// Authentication state (enabled or not) and its revision.
pub(crate) const AUTH: &[u8] = b"auth";
/// Users.
pub(crate) const AUTH_USERS: &[u8] = b"authUsers";
/// Roles.
pub(crate) const AUTH_ROLES: &[u8] = b"authRoles";

/// Checksums of the other buckets. etcd ignores this bucket.
pub(crate) const CHECKSUMS: &[u8] = b"revgateChecksums";
/// Times and authors of revisions. etcd ignores this bucket.
pub(crate) const STAMPS: &[u8] = b"revgateStamps";
/// Results of the writes with an idempotency key. Each pair has its own checksum. etcd ignores this bucket.
pub(crate) const IDEMPOTENCY: &[u8] = b"revgateIdempotency";

/// All buckets of etcd. Opening a file creates the missing ones.
pub(crate) const ALL: [&[u8]; 10] =
    [KEY, META, LEASE, ALARM, CLUSTER, MEMBERS, MEMBERS_REMOVED, AUTH, AUTH_USERS, AUTH_ROLES];

/// Fill factor of the pages of bucket `key`, which only grows at its end. The value is etcd's.
pub(super) const KEY_FILL: f64 = 0.9;

// Keys in bucket `meta`.
pub(super) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
pub(super) const TERM: &[u8] = b"term";
pub(super) const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
pub(super) const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
pub(super) const STORAGE_VERSION_KEY: &[u8] = b"storageVersion";

/// Storage version that bucket `meta` contains: the etcd version with the same file format. The format did not change
/// between 3.6 and 3.7.
pub(crate) const STORAGE_VERSION: &str = "3.7.0";

/// Key of the state of following an etcd, in the bucket `cluster`.
pub(crate) const FOLLOWING: &[u8] = b"revgateFollowing";

/// Key of the feature level in the bucket `cluster`.
pub(crate) const FEATURE_LEVEL: &[u8] = b"revgateFeatureLevel";

/// Key of the cluster time in the bucket `cluster`.
pub(crate) const CLUSTER_TIME: &[u8] = b"revgateClusterTime";

/// Key of the sources of the times of revisions, in the bucket `meta`.
pub(super) const SPANS: &[u8] = b"revgateSpans";

/// Key of the jumps of the revision, in the bucket `meta`.
pub(super) const JUMPS: &[u8] = b"revgateJumps";

/// Key of the state from which the store was restored, in the bucket `meta`.
pub(crate) const ORIGIN: &[u8] = b"revgateOrigin";

/// Key of the last imported auth revision of a followed etcd, in the bucket `meta`.
pub(crate) const SOURCE_AUTH_REVISION: &[u8] = b"revgateSourceAuthRevision";
