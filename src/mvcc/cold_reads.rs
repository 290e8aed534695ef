//! Tells callers which reads would wait for the disk, so that they can use another thread.

use super::{
    KeyRange, MvccError, RangeQuery, Store,
    values::{KeyBucket, Location},
};
use crate::bolt;

impl Store {
    /// Returns true if a read is likely to wait for the disk. Does not wait for its values.
    pub(crate) fn is_cold(&self, query: &RangeQuery) -> bool {
        if query.count_only || !self.shared().db.read().as_ref().is_some_and(bolt::Db::is_cold) {
            return false;
        }
        match &query.range {
            // The read itself reports errors.
            KeyRange::Single(key) => !self.is_cached(key, query.revision).unwrap_or(true),
            _ => true,
        }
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
