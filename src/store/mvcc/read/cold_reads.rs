//! Tells callers which reads would wait for the disk, so that they can use another thread, or start them together.

use super::values::{KeyBucket, Location};
use crate::store::{
    bolt,
    mvcc::{KeyChange, KeyRange, MvccError, RangeQuery, Store},
};

impl Store {
    /// Returns true if a recent read had to wait for the disk.
    pub(crate) fn is_file_cold(&self) -> bool {
        self.shared().db.read().as_ref().is_some_and(bolt::Db::is_cold)
    }

    /// Returns true if a read is likely to wait for the disk. Does not wait for its values.
    pub(crate) fn is_cold(&self, query: &RangeQuery) -> bool {
        if query.count_only || !self.is_file_cold() {
            return false;
        }
        match &query.range {
            // The read itself reports errors.
            KeyRange::Single(key) => !self.is_cached(key, query.revision).unwrap_or(true),
            _ => true,
        }
    }

    /// Lets the disk read in parallel the values that these changes have replaced.
    pub(crate) fn prefetch_previous(&self, changes: &[&KeyChange]) -> Result<(), MvccError> {
        let revisions = self.shared().revisions.read();
        let previous =
            changes.iter().filter_map(|change| revisions.index.get(&change.kv.key, change.revision.main - 1));
        let in_file = previous.filter(|state| matches!(revisions.locate(*state), Location::File(_)));
        let names = Vec::from_iter(in_file.map(|state| (state.revision(), false)));
        drop(revisions);
        KeyBucket::open(&self.shared().read_file()?)?.prefetch(names.into_iter())
    }

    /// Acts as if a read had waited for the disk.
    #[cfg(test)]
    pub(crate) fn record_cache_miss(&self) {
        self.shared().db.read().iter().for_each(bolt::Db::record_cache_miss);
    }

    fn is_cached(&self, key: &[u8], revision: i64) -> Result<bool, MvccError> {
        let location = {
            let revisions = self.shared().revisions.read();
            revisions.index.get(key, revisions.readable(revision)?).map(|state| revisions.locate(state))
        };
        let Some(Location::File(state)) = location else { return Ok(true) };
        KeyBucket::open(&self.shared().read_file()?)?.is_cached(state)
    }
}
