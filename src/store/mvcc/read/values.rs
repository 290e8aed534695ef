//! Values of keys: in memory, or in bucket `key` of the backend file.

use std::{ops::ControlFlow, sync::Arc};

use crate::store::{
    bolt,
    mvcc::{KeyChange, KeyMeta, KeyValueRef, MvccError, Revision, buckets, index::KeyState, integrity::checksum},
};

/// Location of a key-value pair.
#[derive(Debug)]
pub(in crate::store::mvcc) enum Location {
    Memory(Arc<KeyChange>),
    File(KeyState),
    /// The index contains everything that the reader needs: a key without its value.
    Index(Box<[u8]>, KeyState),
}

/// Bucket `key` in one view of the file.
pub(in crate::store::mvcc) struct KeyBucket<'tx>(bolt::Bucket<'tx>);

impl<'tx> KeyBucket<'tx> {
    pub(in crate::store::mvcc) fn open(tx: &'tx bolt::ReadTx) -> Result<Self, MvccError> {
        let bucket = tx.bucket(buckets::KEY)?;
        bucket.map(KeyBucket).ok_or_else(|| MvccError::damaged(Revision::default(), "the file has no bucket `key`"))
    }

    pub(in crate::store::mvcc) fn cursor(&self) -> bolt::Cursor<'tx> {
        self.0.cursor()
    }

    /// Returns keys that split the bucket into parts of similar size; see [`bolt::Bucket::split_keys`].
    pub(in crate::store::mvcc) fn split_keys(&self, keys_min: usize) -> Result<Vec<&'tx [u8]>, MvccError> {
        Ok(self.0.split_keys(keys_min)?)
    }

    pub(in crate::store::mvcc) fn tree(&self) -> &bolt::Bucket<'tx> {
        &self.0
    }

    /// Returns the pair of a revision, unless a compaction has deleted it.
    pub(in crate::store::mvcc) fn get(&self, state: KeyState) -> Result<Option<KeyValueRef<'tx>>, MvccError> {
        self.0.get(&state.revision().encode())?.map(|encoded| decode(state, encoded)).transpose()
    }

    /// Returns true if [`get`](Self::get) would not wait for the disk.
    pub(in crate::store::mvcc) fn is_cached(&self, state: KeyState) -> Result<bool, MvccError> {
        Ok(self.0.is_cached(&state.revision().encode())?)
    }

    /// Lets the disk read the pages of records in parallel. The flag of a revision is true for a tombstone.
    pub(in crate::store::mvcc) fn prefetch(
        &self,
        revisions: impl Iterator<Item = (Revision, bool)>,
    ) -> Result<(), MvccError> {
        let names = revisions.map(|(revision, tombstone)| revision.with_name(tombstone, <[u8]>::to_vec));
        Ok(self.0.prefetch(&Vec::from_iter(names))?)
    }

    /// Visits pairs in order until `visit` breaks. Returns the number of pairs visited. The locations must come from
    /// the same call of [`view`](crate::store::mvcc::shared::Shared::view) that opened this file.
    pub(in crate::store::mvcc) fn visit(
        &self,
        locations: &[Location],
        visit: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<usize, MvccError> {
        let mut visited = 0;
        let mut names = Vec::with_capacity(bolt::BATCH_KEYS);
        for batch in locations.chunks(bolt::BATCH_KEYS) {
            names.clear();
            names.extend(batch.iter().filter_map(|location| match location {
                Location::File(state) => Some(state.revision().encode()),
                Location::Memory(_) | Location::Index(..) => None,
            }));
            let mut values = self.0.get_batch(&names)?.into_iter();
            for location in batch {
                let kv = match location {
                    Location::Memory(change) => KeyValueRef::from(&change.kv),
                    Location::File(state) => {
                        let missing = || MvccError::damaged(state.revision(), "missing in the file");
                        decode(*state, values.next().ok_or_else(missing)?)?
                    }
                    Location::Index(key, state) => {
                        let KeyMeta { create_revision, mod_revision, version } = state.meta();
                        KeyValueRef { key, create_revision, mod_revision, version, value: &[], lease: 0 }
                    }
                };
                visited += 1;
                if visit(kv).is_break() {
                    return Ok(visited);
                }
            }
        }
        Ok(visited)
    }
}

/// Verifies and decodes a record. The checksum covers its revision too.
fn decode(state: KeyState, encoded: &[u8]) -> Result<KeyValueRef<'_>, MvccError> {
    if checksum::of_record(encoded) != state.checksum() {
        return Err(MvccError::damaged_value(state.revision()));
    }
    KeyValueRef::decode_at(state.revision(), encoded)
}
