//! The write transaction. Collects changes to top-level buckets in memory until the commit.

use std::{collections::BTreeMap, mem, num::NonZero, time::Instant};

use super::{
    CommitStats, Inner, KEY_BYTES_MAX, VALUE_BYTES_MAX, Writer,
    bucket_root::{BUCKET_HEADER_BYTES, BucketRoot},
    commit,
    error::{BoltError, escaped},
    freelist::Reserved,
    meta::{Meta, NO_FREELIST},
    node::{Child, LeafEntry, Node},
    page::{self, BUCKET_FLAG, Pages, Run},
    spill::Spill,
};
use crate::base::sync::MutexGuard;

const FILL_DEFAULT: f64 = 0.5;
const FILL_MIN: f64 = 0.1;
const FILL_MAX: f64 = 1.0;

/// The write transaction. Only one can be open at a time. Dropping it without a commit discards its changes.
#[derive(Debug)]
pub(crate) struct WriteTx<'db> {
    pub(super) inner: &'db Inner,
    pub(super) writer: MutexGuard<'db, Writer>,
    /// The commit that this transaction is based on.
    pub(super) meta: Meta,
    pub(super) pages: Pages<'db>,
    /// Buckets opened by this transaction.
    buckets: BTreeMap<Vec<u8>, OpenBucket<'db>>,
    seal: Option<NonZero<u32>>,
}

#[derive(Debug)]
struct OpenBucket<'db> {
    root: Child<'db>,
    sequence: u64,
    fill: f64,
    changed: bool,
}

impl<'db> WriteTx<'db> {
    pub(super) fn begin(inner: &'db Inner) -> Result<WriteTx<'db>, BoltError> {
        let mut writer = inner.lock_writer()?;
        let (meta, oldest) = {
            let state = inner.state.lock();
            // Read transactions opened from now on see this commit or a later one.
            let oldest = state.readers.keys().next().map_or(state.meta.txid, |&reader| reader.min(state.meta.txid));
            (state.meta, oldest)
        };
        let pages = inner.pages(&meta);
        let released = writer.freelist.release(oldest);
        inner.poison_on_error(released.map_err(|twice| pages.damaged(twice.0, "was freed twice")))?;
        Ok(WriteTx { inner, writer, meta, pages, buckets: BTreeMap::new(), seal: None })
    }

    /// Creates a top-level bucket if it does not exist.
    pub(crate) fn create_bucket_if_missing(&mut self, name: &[u8]) -> Result<(), BoltError> {
        check_key(name)?;
        match self.bucket(name) {
            Err(BoltError::BucketNotFound { .. }) => {
                let root = Child::Node(Box::new(Node::empty_leaf()));
                let bucket = OpenBucket { root, sequence: 0, fill: FILL_DEFAULT, changed: true };
                self.buckets.insert(name.to_vec(), bucket);
                Ok(())
            }
            outcome => outcome.map(drop),
        }
    }

    /// Sets how full the bucket's pages are when this transaction splits them, from 0.1 to 1.0. Values outside of this
    /// range are clamped. The default is 0.5. etcd uses 0.9 for the bucket where keys are only appended. It has no
    /// effect on [packed](super::split) leaves.
    pub(crate) fn set_fill_percent(&mut self, bucket: &[u8], fill: f64) -> Result<(), BoltError> {
        self.bucket(bucket)?.fill = fill.clamp(FILL_MIN, FILL_MAX);
        Ok(())
    }

    /// Sets the value of a key. Returns an error if the bucket does not exist or the key is a nested bucket.
    pub(crate) fn put(&mut self, bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(), BoltError> {
        check_key(key)?;
        if value.len() > VALUE_BYTES_MAX {
            return Err(BoltError::ValueTooLarge { bytes: value.len() });
        }
        let pages = self.pages;
        let bucket = self.bucket(bucket)?;
        bucket.changed = true;
        bucket.root.node(&pages)?.put(&pages, LeafEntry::new(0, key, value))
    }

    /// Removes a key, if it exists. Returns an error if the bucket does not exist or the key is a nested bucket.
    pub(crate) fn delete(&mut self, bucket: &[u8], key: &[u8]) -> Result<(), BoltError> {
        let pages = self.pages;
        let bucket = self.bucket(bucket)?;
        bucket.changed |= bucket.root.node(&pages)?.remove(&pages, key)?;
        Ok(())
    }

    /// Returns the size of the leaves that the commit would write, in bytes. Visits all their elements.
    pub(crate) fn changed_bytes(&self) -> usize {
        self.buckets.values().map(|bucket| bucket.root.loaded_bytes()).sum()
    }

    /// Stores a number in the meta page. It lasts until a commit without a seal changes a key.
    pub(crate) fn set_seal(&mut self, seal: NonZero<u32>) {
        self.seal = Some(seal);
    }

    /// Makes the changes durable, and then visible to new read transactions. Writes the data pages, calls `fdatasync`,
    /// writes the meta page, and calls `fdatasync` again.
    ///
    /// If there are no changes, nothing is written. If the file cannot grow, the transaction is rolled back and the
    /// file stays usable. After any other I/O error, all later writes fail with [`BoltError::Poisoned`], but the last
    /// commit can still be read.
    pub(crate) fn commit(self) -> Result<CommitStats, BoltError> {
        if self.buckets.values().any(|bucket| bucket.changed) {
            self.force_commit(false)
        } else {
            Ok(CommitStats::default())
        }
    }

    /// Commits even if there are no changes. If `with_freelist` is true, the freelist is stored in the file, so that
    /// the next open does not have to rebuild it.
    pub(super) fn force_commit(mut self, with_freelist: bool) -> Result<CommitStats, BoltError> {
        self.seal = self.seal.or(self.meta.seal().filter(|_| !self.buckets.values().any(|bucket| bucket.changed)));
        let root = Child::Page(self.meta.root);
        self.commit_trees(root, Vec::new(), Reserved::new(), with_freelist)
    }

    /// Applies `change` to the tree of `bucket`, or to the tree of buckets if `bucket` is `None`, and commits the
    /// result. `change` returns the pages of the nodes that it removed from the tree.
    pub(super) fn rewrite(
        mut self,
        bucket: Option<&[u8]>,
        fill: f64,
        reserved: Reserved,
        change: impl FnOnce(&mut Child<'db>, &Pages<'db>) -> Result<Vec<Run>, BoltError>,
    ) -> Result<CommitStats, BoltError> {
        let pages = self.pages;
        // The keys and values stay the same.
        self.seal = self.meta.seal();
        let mut root = Child::Page(self.meta.root);
        let changed = match bucket {
            None => change(&mut root, &pages),
            Some(name) => self.bucket(name).and_then(|bucket| {
                bucket.fill = fill.clamp(FILL_MIN, FILL_MAX);
                bucket.changed = true;
                change(&mut bucket.root, &pages)
            }),
        };
        match changed {
            Ok(freed) => self.commit_trees(root, freed, reserved, false),
            Err(error) => {
                self.writer.freelist.free_reserved(reserved);
                Err(error)
            }
        }
    }

    /// Commits the changed buckets, and the tree of buckets with root `root`. `freed` are the pages of removed nodes,
    /// and `reserved` are free pages to be used first.
    fn commit_trees(
        mut self,
        root: Child<'db>,
        freed: Vec<Run>,
        reserved: Reserved,
        with_freelist: bool,
    ) -> Result<CommitStats, BoltError> {
        let start = Instant::now();
        let Writer { freelist, freelist_run, slot_high_water } = &mut *self.writer;
        let file_bytes = self.inner.state.lock().file_bytes;
        let mut spill = Spill::new(self.pages, file_bytes, freelist, reserved);
        spill.freed.extend(freed.into_iter().chain(*freelist_run));
        let spilled = spill_trees(&self.pages, root, self.buckets, &mut spill);
        let root = match spilled.and_then(|root| spill.check_freed().map(|()| root)) {
            Ok(root) => root,
            Err(error) => {
                spill.undo();
                return Err(error);
            }
        };
        let (new_run, crc) = with_freelist.then(|| spill.spill_freelist()).unzip();
        spill.trim();
        let meta = Meta {
            root,
            freelist: new_run.map_or(NO_FREELIST, |run| run.first),
            high_water: spill.high_water,
            txid: self.meta.txid + 1,
            freelist_crc: self.seal.and(crc).unwrap_or(0),
            ..self.meta
        }
        .with_seal(self.seal);
        let spill_time = start.elapsed();
        let bytes_written = match commit::write(self.inner, &meta, &spill) {
            Ok(bytes) => bytes,
            Err(error) => {
                spill.undo();
                return Err(error);
            }
        };
        let freed = mem::take(&mut spill.freed);
        drop(spill);
        freelist.free_after(meta.txid, freed);
        *freelist_run = new_run;
        slot_high_water[meta.slot() as usize] = meta.high_water;
        // From here on, new read transactions see the commit.
        let mut state = self.inner.state.lock();
        state.meta = meta;
        (state.free_pages, state.free_runs) = (freelist.pages(), freelist.run_counts());
        Ok(CommitStats { bytes_written, spill: spill_time, write: start.elapsed() - spill_time })
    }

    /// Returns a top-level bucket with the changes of this transaction. Loads it if necessary.
    fn bucket(&mut self, name: &[u8]) -> Result<&mut OpenBucket<'db>, BoltError> {
        if !self.buckets.contains_key(name) {
            let bucket = self.load_bucket(name)?;
            self.buckets.insert(name.to_vec(), bucket);
        }
        Ok(self.buckets.get_mut(name).expect("was inserted above if it was missing"))
    }

    /// Loads a bucket as of the last commit.
    fn load_bucket(&self, name: &[u8]) -> Result<OpenBucket<'db>, BoltError> {
        let Some((page, element)) = BucketRoot::Page(self.meta.root).find(&self.pages, name)? else {
            return Err(BoltError::BucketNotFound { bucket: escaped(name) });
        };
        if !element.is_bucket() {
            return Err(BoltError::incompatible_value(name));
        }
        let (root, sequence) = BucketRoot::decode(&self.pages, page, &element)?;
        let root = match root {
            BucketRoot::Page(id) => Child::Page(id),
            BucketRoot::Inline(page) => Child::Node(Box::new(Node::from_page(&page, None)?)),
        };
        Ok(OpenBucket { root, sequence, fill: FILL_DEFAULT, changed: false })
    }
}

impl<'db> OpenBucket<'db> {
    /// Encodes the bucket's pages. Returns the value to store under the name of the bucket.
    fn spill(self, spill: &mut Spill<'_, 'db>) -> Vec<u8> {
        let mut value = vec![0; BUCKET_HEADER_BYTES];
        page::put_u64(&mut value, 8, self.sequence);
        match self.root {
            Child::Node(node) if spill.fits_inline(&node) => {
                spill.freed.extend(node.old);
                node.encode_inline(&mut value);
            }
            root => page::put_u64(&mut value, 0, spill.spill_root(root, self.fill)),
        }
        value
    }
}

/// Encodes the changed buckets, and the tree of buckets above them, as pages. Returns the root page of the tree of
/// buckets.
fn spill_trees<'db>(
    pages: &Pages<'db>,
    mut root: Child<'db>,
    buckets: BTreeMap<Vec<u8>, OpenBucket<'db>>,
    spill: &mut Spill<'_, 'db>,
) -> Result<u64, BoltError> {
    spill.rebalance_root(&mut root)?;
    for (name, mut bucket) in buckets.into_iter().filter(|(_, bucket)| bucket.changed) {
        spill.rebalance_root(&mut bucket.root)?;
        let value = bucket.spill(spill);
        root.node(pages)?.put(pages, LeafEntry::new(BUCKET_FLAG, &name, &value))?;
    }
    Ok(spill.spill_root(root, FILL_DEFAULT))
}

fn check_key(key: &[u8]) -> Result<(), BoltError> {
    match key.len() {
        0 => Err(BoltError::EmptyKey),
        bytes if bytes > KEY_BYTES_MAX => Err(BoltError::KeyTooLarge { bytes }),
        _ => Ok(()),
    }
}
