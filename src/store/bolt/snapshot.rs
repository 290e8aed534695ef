//! Snapshots: the content of a read transaction as a complete file, which clients download as a backup.
//!
//! The two meta pages are generated for the commit of the read transaction. All other pages are copied from the file.
//! Pages that are free in this commit may contain anything, because the tree does not refer to them.

use super::{
    error::BoltError,
    meta::{Meta, NO_FREELIST},
    page::FIRST_DATA_PAGE,
    read::ReadTx,
};

impl ReadTx {
    /// Returns the length of the snapshot that [`read_snapshot`](Self::read_snapshot) reads, in bytes.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.meta().used_bytes()
    }

    /// Reads bytes of the snapshot into `buf`, starting at `offset`. Returns the number of bytes read, which is less
    /// than the length of `buf` only at the end of the snapshot. bbolt can open the snapshot, and rebuilds its
    /// freelist.
    pub(crate) fn read_snapshot(&self, offset: u64, buf: &mut [u8]) -> Result<usize, BoltError> {
        let left = self.snapshot_bytes().saturating_sub(offset);
        let wanted = usize::try_from(left).map_or(buf.len(), |left| left.min(buf.len()));
        let mut done = 0;
        while done < wanted {
            let at = offset + done as u64;
            let page_bytes = u64::from(self.meta().page_bytes);
            let rest = &mut buf[done..wanted];
            done += match at / page_bytes {
                page if page < FIRST_DATA_PAGE => copy_from(&self.meta_page(page), at % page_bytes, rest),
                _ => {
                    // Do not read through the memory map: the writer may be writing to free pages in this range.
                    self.file().read_exact_at(rest, at).map_err(BoltError::io(self.path(), "reading pages"))?;
                    rest.len()
                }
            };
        }
        Ok(done)
    }

    /// Returns a meta page of the snapshot. The first one has the txid of the commit, and the second one a lower txid,
    /// so that the first one is current.
    fn meta_page(&self, page: u64) -> Vec<u8> {
        let meta = self.meta();
        Meta { freelist: NO_FREELIST, txid: meta.txid.saturating_sub(page), ..meta }
            .with_seal(meta.seal())
            .encode_at(page)
    }
}

/// Copies bytes of a page, starting at `at`, to the start of `out`. Returns the number of bytes copied.
fn copy_from(page: &[u8], at: u64, out: &mut [u8]) -> usize {
    let rest = &page[usize::try_from(at).unwrap_or(page.len()).min(page.len())..];
    let length = rest.len().min(out.len());
    out[..length].copy_from_slice(&rest[..length]);
    length
}
