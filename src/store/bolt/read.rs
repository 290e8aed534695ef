//! Read transactions and buckets. Values are slices of the memory map and are not copied.

use std::{fmt, num::NonZero, path::Path, sync::Arc};

use crate::store::disk::File;

use super::{
    Cursor, Inner, Readers, batch,
    bucket_root::BucketRoot,
    error::BoltError,
    meta::Meta,
    page::{DEPTH_LEVELS_MAX, Pages},
};

/// A read transaction: a consistent view of the file at one commit.
///
/// It may outlive the `Db` handle and move between threads. Pages that later commits free cannot be reused while it is
/// open, so the file grows. Drop it as soon as possible.
pub(crate) struct ReadTx {
    inner: Arc<Inner>,
    meta: Meta,
}

impl fmt::Debug for ReadTx {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadTx").field("path", &self.inner.path).field("txid", &self.meta.txid).finish()
    }
}

impl ReadTx {
    pub(super) fn open(inner: Arc<Inner>) -> ReadTx {
        let mut state = inner.state.lock();
        let meta = state.meta;
        state.readers.entry(meta.txid).or_insert(Readers { count: 0, high_water: meta.high_water }).count += 1;
        drop(state);
        ReadTx { inner, meta }
    }

    /// Returns the top-level bucket with this name, if it exists.
    pub(crate) fn bucket(&self, name: &[u8]) -> Result<Option<Bucket<'_>>, BoltError> {
        self.root().bucket(name)
    }

    /// Returns the root bucket, whose keys are the names of the top-level buckets.
    pub(crate) fn root(&self) -> Bucket<'_> {
        Bucket { pages: self.pages(), root: BucketRoot::Page(self.meta.root) }
    }

    /// Returns the seal of the last sealed commit, unless another writer has changed a key since.
    pub(crate) fn seal(&self) -> Option<NonZero<u32>> {
        self.meta.seal()
    }

    pub(crate) fn is_sealed(&self) -> bool {
        self.seal().is_some()
    }

    /// Returns the fields of the meta page, which identify the commit.
    pub(crate) fn commit_id(&self) -> [u64; 5] {
        let Meta { txid, root, sequence, freelist, high_water, .. } = self.meta;
        [txid, root, sequence, freelist, high_water]
    }

    pub(super) fn pages(&self) -> Pages<'_> {
        self.inner.pages(&self.meta)
    }

    pub(super) fn meta(&self) -> Meta {
        self.meta
    }

    pub(super) fn path(&self) -> &Path {
        &self.inner.path
    }

    pub(super) fn file(&self) -> &dyn File {
        &*self.inner.file
    }
}

impl Drop for ReadTx {
    fn drop(&mut self) {
        let mut state = self.inner.state.lock();
        if let Some(readers) = state.readers.get_mut(&self.meta.txid) {
            readers.count -= 1;
            if readers.count == 0 {
                state.readers.remove(&self.meta.txid);
            }
        }
    }
}

/// A bucket in a read transaction. The slices it returns live as long as the borrow of the transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bucket<'tx> {
    pub(super) pages: Pages<'tx>,
    pub(super) root: BucketRoot<'tx>,
}

impl<'tx> Bucket<'tx> {
    /// Returns the value of a key, or `None` if the key does not exist or is a nested bucket.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<&'tx [u8]>, BoltError> {
        let found = self.root.find(&self.pages, key)?;
        Ok(found.filter(|(_, element)| !element.is_bucket()).map(|(_, element)| element.value()))
    }

    /// Returns true if [`get`](Self::get) would not wait for the disk.
    pub(crate) fn is_cached(&self, key: &[u8]) -> Result<bool, BoltError> {
        self.root.is_cached(&self.pages, key)
    }

    /// Brings the pages of keys into the page cache. The disk reads them in parallel, and nothing around them.
    pub(crate) fn prefetch(&self, keys: &[impl AsRef<[u8]>]) -> Result<(), BoltError> {
        self.root.prefetch(&self.pages, keys)
    }

    /// Returns the values of keys in the same order, up to the first key that does not exist. Faster than a call of
    /// [`get`](Self::get) for each key. All keys have the same length of 16 to 24 bytes.
    pub(crate) fn get_batch<const N: usize>(&self, keys: &[[u8; N]]) -> Result<Vec<&'tx [u8]>, BoltError> {
        match batch::find_all(&self.pages, self.root.page(&self.pages)?, keys) {
            Some(values) => Ok(values),
            None => keys.iter().map_while(|key| self.get(key).transpose()).collect(),
        }
    }

    /// Returns the nested bucket with this name, if it exists.
    pub(crate) fn bucket(&self, name: &[u8]) -> Result<Option<Bucket<'tx>>, BoltError> {
        match self.root.find(&self.pages, name)? {
            Some((page, element)) if element.is_bucket() => {
                let (root, _) = BucketRoot::decode(&self.pages, page, &element)?;
                Ok(Some(Bucket { root, ..*self }))
            }
            _ => Ok(None),
        }
    }

    /// Returns a cursor that is positioned before the first key.
    pub(crate) fn cursor(&self) -> Cursor<'tx> {
        Cursor::new(self.pages, self.root)
    }

    /// Returns keys that split the bucket into parts of similar size, in ascending order, so that several threads can
    /// scan it. Returns at least `keys_min` keys if the bucket is large enough, and none if it is a single leaf.
    pub(crate) fn split_keys(&self, keys_min: usize) -> Result<Vec<&'tx [u8]>, BoltError> {
        let root = self.root.page(&self.pages)?;
        let (mut keys, mut level) = (Vec::new(), vec![root]);
        for _ in 0..DEPTH_LEVELS_MAX {
            // In a valid tree, all leaves have the same depth.
            if level.iter().any(|page| page.is_leaf) {
                return Ok(keys);
            }
            let elements = || level.iter().flat_map(|page| (0..page.count()).map(move |index| (page, index)));
            keys = elements().map(|(page, index)| page.branch_key(index)).collect::<Result<_, _>>()?;
            if !keys.is_sorted_by(|left, right| left < right) {
                return Err(root.damaged("the keys of its branches are out of order"));
            }
            if keys.len() >= keys_min {
                return Ok(keys);
            }
            level = elements().map(|(page, index)| self.pages.child(page, index)).collect::<Result<_, _>>()?;
        }
        Err(self.pages.too_deep(root.id))
    }
}
