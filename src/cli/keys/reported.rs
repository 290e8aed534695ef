//! The keys that `revgate watch --initial` has reported, so that it can report only the differences after a gap.

use std::collections::BTreeMap;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{base::proto::mvccpb::KeyValue, cli::client::Change};

#[derive(Debug, Default)]
pub(super) struct Reported {
    /// For each key, a hash of its revision and value, and the number of the last listing that had it.
    keys: BTreeMap<Bytes, (u64, u64)>,
    listing: u64,
}

impl Reported {
    pub(super) fn count(&self) -> i64 {
        self.keys.len() as i64
    }

    /// Records a change, or a key of a listing. Returns false if it was already reported.
    pub(super) fn record(&mut self, Change { is_deletion, entry }: &Change) -> bool {
        if *is_deletion {
            return self.keys.remove(&entry.key).is_some();
        }
        let hash = xxh3_64_with_seed(&entry.value, entry.mod_revision.cast_unsigned());
        self.keys.insert(entry.key.clone(), (hash, self.listing)).is_none_or(|(earlier, _)| earlier != hash)
    }

    pub(super) fn begin_listing(&mut self) {
        self.listing += 1;
    }

    /// Returns deletions for the keys that a complete listing at `revision` lacks.
    pub(super) fn missing(&self, revision: i64) -> Vec<Change> {
        let missing = self.keys.iter().filter(|(_, (_, listing))| *listing != self.listing);
        let entry = |key: &Bytes| KeyValue { key: key.clone(), mod_revision: revision, ..Default::default() };
        missing.map(|(key, _)| Change { is_deletion: true, entry: entry(key) }).collect()
    }
}
