//! Checks of an open file against the disk. They find faults that the cache of the operating system hides.

use std::io;

use rustix::{
    fs::{fstat, stat},
    io::retry_on_intr,
};

use super::{Db, error::BoltError, open::read_meta, page::Run};

impl Db {
    /// Reads about `bytes` bytes at `offset` from the disk, and compares the pages in use with their copies in memory.
    /// Returns the offset of the next page, or `None` at the end of the file.
    pub(crate) fn compare_with_disk(&self, offset: u64, bytes: u64) -> Result<Option<u64>, BoltError> {
        // Keeps the file from shrinking.
        let tx = self.read()?;
        let (meta, page_bytes) = (tx.meta(), u64::from(tx.meta().page_bytes));
        let first = (offset / page_bytes).min(meta.high_water);
        let run = Run { first, count: bytes.div_ceil(page_bytes).min(meta.high_water - first) };
        if !self.differing_pages(run, page_bytes)?.is_empty() {
            // A commit may have written free pages between the two reads.
            let writer = self.inner.lock_writer()?;
            let is_used = |page: &u64| {
                !writer.freelist.is_pending(*page) && !writer.freelist.is_free(Run { first: *page, count: 1 })
            };
            if let Some(page) = self.differing_pages(run, page_bytes)?.into_iter().find(is_used) {
                return Err(tx.pages().damaged(page, "the disk and the memory have different contents"));
            }
        }
        Ok((run.end() < meta.high_water).then(|| run.end() * page_bytes))
    }

    fn differing_pages(&self, run: Run, page_bytes: u64) -> Result<Vec<u64>, BoltError> {
        let (file, offset) = (&self.inner.file, run.first * page_bytes);
        let [mut cached, mut stored] = [(); 2].map(|()| vec![0; (run.count * page_bytes) as usize]);
        let read = file.read_uncached_at(&mut stored, offset).and_then(|()| file.read_exact_at(&mut cached, offset));
        read.map_err(BoltError::io(self.path(), "reading pages"))?;
        let pages = cached.chunks(page_bytes as usize).zip(stored.chunks(page_bytes as usize)).zip(run.first..);
        Ok(pages.filter(|((cached, stored), _)| cached != stored).map(|(_, page)| page).collect())
    }

    /// Returns a description while the name of the file does not lead to it.
    pub(crate) fn absence(&self) -> Option<String> {
        let (own, path) = (retry_on_intr(|| fstat(self.inner.file.descriptor())).ok()?, self.path().display());
        match retry_on_intr(|| stat(self.path())).map_err(io::Error::from) {
            Err(error) => (error.kind() == io::ErrorKind::NotFound).then(|| format!("{path} was removed")),
            Ok(named) => {
                ((named.st_dev, named.st_ino) != (own.st_dev, own.st_ino)).then(|| format!("{path} was replaced"))
            }
        }
    }

    /// Returns a description if the file was truncated or overwritten, so that it lacks the commits of this handle.
    pub(crate) fn loss(&self) -> Option<String> {
        let (inner, path) = (&*self.inner, self.path().display());
        let _writer = inner.writer.try_lock()?;
        let (meta, is_poisoned) = {
            let state = inner.state.lock();
            (state.meta, state.poisoned)
        };
        if inner.file.len().ok()? < meta.used_bytes() {
            return Some(format!("{path} was truncated"));
        }
        // The next commit repairs the loss of one meta page.
        let is_own = match read_meta(&*inner.file, &inner.path) {
            Ok((stored, _)) => stored == meta || stored.txid + 1 == meta.txid,
            Err(error) => !error.is_damage(),
        };
        (!is_own && !is_poisoned).then(|| format!("{path} was overwritten"))
    }
}
