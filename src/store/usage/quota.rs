//! The limits of one quota, and their stored form.

use serde::{Deserialize, Serialize};

use super::{Usage, baseline::Baseline, scope::Scope};
use crate::base::proto::revgatepb::QuotaLimits;

/// Start of the key of a quota in the bucket `cluster`. The prefix of the quota follows.
pub(crate) const QUOTA_KEY_PREFIX: &[u8] = b"revgateQuota:";
/// Maximum length of the prefix of a quota, in bytes.
pub(crate) const PREFIX_BYTES_MAX: usize = 1_024;

/// Largest growth that counts as a small update, in bytes.
const SMALL_UPDATE_BYTES_MAX: u64 = 1_024;
/// Space beyond the limit that each key adds for small updates, in bytes. It holds Kubernetes' mark of a deletion.
const SLACK_BYTES_PER_KEY: u64 = 256;

/// The limits of a prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Quota {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) keys: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) writes_per_second: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) bytes_per_second: Option<u64>,
    /// True if the limits apply to each child of the prefix, and not to their sum.
    pub(crate) each_child: bool,
    /// True if writes beyond the limits are counted, but not refused.
    pub(crate) report_only: bool,
}

/// A quota as the data file stores it, in JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct StoredQuota {
    pub(super) limits: Quota,
    #[serde(flatten)]
    pub(super) baseline: Baseline,
}

/// The limit that a write exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Keys(u64),
    Bytes(u64),
    WritesPerSecond(u64),
    BytesPerSecond(u64),
}

/// The net effect of a command on some keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Growth {
    pub(super) keys: i64,
    pub(super) bytes: i64,
}

impl Quota {
    /// Checks a new quota. The error says what to change.
    pub(crate) fn validate(&self, prefix: &[u8]) -> Result<(), String> {
        if prefix.len() > PREFIX_BYTES_MAX {
            return Err(format!("the prefix of a quota has at most {PREFIX_BYTES_MAX} bytes"));
        }
        if self.keys.is_none() && self.bytes.is_none() && !self.has_rate() {
            return Err("the quota has no limit: set keys, bytes, writes_per_second or bytes_per_second".into());
        }
        if [self.writes_per_second, self.bytes_per_second].contains(&Some(0)) {
            return Err("a rate must be at least 1: to refuse all growth, set keys and bytes to 0".into());
        }
        if self.each_child && !prefix.is_empty() && !prefix.ends_with(b"/") {
            return Err("only a folder has children: end the prefix with /".into());
        }
        Ok(())
    }

    pub(super) fn has_rate(&self) -> bool {
        self.writes_per_second.is_some() || self.bytes_per_second.is_some()
    }

    /// Returns the used share of the keys or of the bytes, whichever is larger; `None` if neither has a limit.
    pub(crate) fn used_ratio(&self, usage: Usage) -> Option<f64> {
        let ratio = |used: u64, limit: u64| if limit == 0 { used.max(1) as f64 } else { used as f64 / limit as f64 };
        let ratios = [self.keys.map(|keys| ratio(usage.keys, keys)), self.bytes.map(|bytes| ratio(usage.bytes, bytes))];
        ratios.into_iter().flatten().reduce(f64::max)
    }
}

impl StoredQuota {
    /// Returns the limit on keys or bytes that a command exceeds. `after` returns the usage with the command.
    pub(super) fn exceeded_by(&self, scope: Scope<'_>, growth: Growth, after: impl FnOnce() -> Usage) -> Option<Limit> {
        let keys_max = self.limits.keys.filter(|_| growth.keys > 0);
        let bytes_max = self.limits.bytes.filter(|_| growth.bytes > 0);
        keys_max.or(bytes_max)?;
        let after = after();
        if let Some(keys_max) = keys_max.filter(|keys_max| after.keys > *keys_max) {
            return Some(Limit::Keys(keys_max));
        }
        let mut ceiling = bytes_max?;
        if after.bytes > ceiling && growth.keys <= 0 && growth.bytes.unsigned_abs() <= SMALL_UPDATE_BYTES_MAX {
            let slack = SMALL_UPDATE_BYTES_MAX + after.keys * SLACK_BYTES_PER_KEY;
            ceiling = ceiling.max(self.baseline.bytes_of(scope.name())).saturating_add(slack);
        }
        bytes_max.filter(|_| after.bytes > ceiling).map(Limit::Bytes)
    }
}

impl From<QuotaLimits> for Quota {
    fn from(limits: QuotaLimits) -> Quota {
        let QuotaLimits { keys, bytes, writes_per_second, bytes_per_second, each_child, report_only } = limits;
        Quota { keys, bytes, writes_per_second, bytes_per_second, each_child, report_only }
    }
}

impl From<Quota> for QuotaLimits {
    fn from(quota: Quota) -> QuotaLimits {
        let Quota { keys, bytes, writes_per_second, bytes_per_second, each_child, report_only } = quota;
        QuotaLimits { keys, bytes, writes_per_second, bytes_per_second, each_child, report_only }
    }
}
