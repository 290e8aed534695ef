//! The sizes at the time when a quota was set. A prefix that was larger than its limit then still takes small updates.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// Maximum number of children whose sizes are stored separately.
const OVERSIZED_CHILDREN_MAX: usize = 64;

/// The sizes from which small updates count, if they are above the limit.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Baseline {
    /// Size of the prefix, or an upper bound for each child that is not listed.
    bytes_when_set: u64,
    /// The largest children above the limit: the size, and the hash of the name, which can be too long to be kept.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    oversized: BTreeSet<(u64, u64)>,
}

impl Baseline {
    pub(crate) fn new(bytes_when_set: u64) -> Baseline {
        Baseline { bytes_when_set, oversized: BTreeSet::new() }
    }

    /// Adds a child that is above the limit.
    pub(crate) fn add_oversized(&mut self, name: &[u8], bytes: u64) {
        self.oversized.insert((bytes, xxh3_64(name)));
        if self.oversized.len() > OVERSIZED_CHILDREN_MAX
            && let Some((smallest, _)) = self.oversized.pop_first()
        {
            self.add_unlisted(smallest);
        }
    }

    /// Adds children of up to `bytes` bytes each, without their names.
    pub(crate) fn add_unlisted(&mut self, bytes: u64) {
        self.bytes_when_set = self.bytes_when_set.max(bytes);
    }

    pub(super) fn bytes_of(&self, name: &[u8]) -> u64 {
        let hash = xxh3_64(name);
        self.oversized.iter().find(|(_, listed)| *listed == hash).map_or(self.bytes_when_set, |(bytes, _)| *bytes)
    }
}
