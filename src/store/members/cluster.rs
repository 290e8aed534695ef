//! Records of the bucket `cluster`: the downgrade in progress, the feature level, the secret key for page tokens, the
//! default for compactions, and the quotas. etcd ignores all but the first.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Members, lineage::LINEAGE};
use crate::store::mvcc::{BucketWrite, buckets};

/// Length of the secret key for page tokens, in bytes.
pub(crate) const PAGE_KEY_BYTES: usize = 32;

const DOWNGRADE: &[u8] = b"downgrade";
const PAGE_KEY: &[u8] = b"revgatePageKey";
const COMPACTS_BY_DEFAULT: &[u8] = b"revgateCompactsBeforeFull";

/// State of a downgrade, stored as JSON with etcd's field names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Downgrade {
    /// Target version of three numbers; empty if there is no downgrade.
    #[serde(rename = "target-version", default)]
    pub(crate) target_version: String,
    /// True if a downgrade is in progress.
    #[serde(default)]
    pub(crate) enabled: bool,
}

impl Members {
    /// Returns the state of the downgrade.
    pub(crate) fn downgrade(&self) -> Downgrade {
        self.downgrade.read().clone()
    }

    /// Begins or cancels a downgrade. Returns the write that stores it.
    pub(crate) fn set_downgrade(&self, downgrade: Downgrade) -> BucketWrite {
        let json = serde_json::to_vec(&downgrade).expect("a text and a bool always have a JSON form");
        *self.downgrade.write() = downgrade;
        write(DOWNGRADE, json.into())
    }

    /// Returns the secret key that authenticates page tokens, or `None` if the cluster does not have one yet. All
    /// members share it, so each member accepts the tokens of the others.
    pub(crate) fn page_key(&self) -> Option<[u8; PAGE_KEY_BYTES]> {
        *self.page_key.read()
    }

    /// Sets the secret key, unless there is one already. Returns the write that stores it.
    pub(crate) fn set_page_key(&self, secret: [u8; PAGE_KEY_BYTES]) -> Option<BucketWrite> {
        let mut page_key = self.page_key.write();
        let is_new = page_key.is_none();
        page_key.get_or_insert(secret);
        is_new.then(|| write(PAGE_KEY, Bytes::copy_from_slice(&secret)))
    }

    /// Returns true if the store has compacted before it is full since its creation, unless a member opts out.
    pub(crate) fn compacts_by_default(&self) -> bool {
        self.compacts_by_default.load(Ordering::Acquire)
    }

    /// Returns the write that stores the default.
    pub(crate) fn set_compacts_by_default(&self, compacts: bool) -> BucketWrite {
        self.compacts_by_default.store(compacts, Ordering::Release);
        let value = compacts.then(|| Bytes::from_static(b"true"));
        BucketWrite { bucket: buckets::CLUSTER, key: Bytes::from_static(COMPACTS_BY_DEFAULT), value }
    }

    /// Loads the pairs of the bucket `cluster`. Fails if a record cannot be decoded.
    pub(crate) fn restore_cluster(&self, stored: &[(Bytes, Bytes)]) -> Result<(), String> {
        self.follow.restore(stored)?;
        self.quotas.restore(stored)?;
        // A concurrent call must find the default and the lineage as soon as it finds the feature level.
        self.compacts_by_default.store(stored.iter().any(|(key, _)| key == COMPACTS_BY_DEFAULT), Ordering::Release);
        for (key, value) in stored.iter().filter(|(key, _)| key == LINEAGE) {
            let lineage = serde_json::from_slice(value);
            self.pasts.write().stored = lineage.map_err(|error| format!("{}: {error}", key.escape_ascii()))?;
        }
        for (key, value) in stored {
            match key.as_ref() {
                DOWNGRADE => {
                    let downgrade = serde_json::from_slice(value);
                    *self.downgrade.write() = downgrade.map_err(|error| format!("record of the downgrade: {error}"))?;
                }
                buckets::FEATURE_LEVEL => {
                    let level = serde_json::from_slice(value);
                    let level = level.map_err(|error| format!("feature level: {error}"))?;
                    self.feature_level.store(level, Ordering::Release);
                }
                PAGE_KEY => {
                    let secret = value.as_ref().try_into().map_err(|_| {
                        format!("the key of page tokens has {} bytes instead of {PAGE_KEY_BYTES}", value.len())
                    })?;
                    *self.page_key.write() = Some(secret);
                }
                _ => {}
            }
        }
        Ok(())
    }
}

pub(super) fn write(key: &'static [u8], value: Bytes) -> BucketWrite {
    BucketWrite { bucket: buckets::CLUSTER, key: Bytes::from_static(key), value: Some(value) }
}
