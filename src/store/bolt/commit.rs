//! Writes a commit to the file: grow the file, write the pages, sync, write the meta page, sync.
//!
//! This order makes commits safe against crashes. Until the meta page is durable, the previous commit stays current,
//! and none of its pages are overwritten. A failed write or sync is never retried: the content of the file is unknown
//! after that, and a second attempt could succeed although data is lost.

use super::{
    Inner,
    error::BoltError,
    grow::grow,
    meta::Meta,
    spill::{DirtyPage, Spill},
};
use crate::store::disk::Pacer;

/// Maximum size of one write, in bytes. A larger page is written on its own.
const WRITE_BYTES_MAX: usize = 1 << 20;

/// Writes the pages of a commit. Returns the number of bytes written.
///
/// If the file cannot grow, nothing is written and the file stays usable. After any other error, later writes are
/// refused.
pub(super) fn write(inner: &Inner, meta: &Meta, spill: &Spill<'_, '_>) -> Result<u64, BoltError> {
    grow(inner, meta)?;
    inner.poison_on_error(write_pages(inner, meta, spill))
}

fn write_pages(inner: &Inner, meta: &Meta, spill: &Spill<'_, '_>) -> Result<u64, BoltError> {
    let failed = |action| BoltError::io(&inner.path, action);
    let page_bytes = u64::from(meta.page_bytes);
    let mut dirty = Vec::from_iter(&spill.dirty);
    dirty.sort_unstable_by_key(|page| page.id);
    let (mut buffer, mut pacer) = (Vec::new(), Pacer::default());
    for pages in adjacent(&dirty, page_bytes) {
        buffer.clear();
        buffer.reserve(pages.iter().map(|page| page.bytes).sum());
        pages.iter().for_each(|page| spill.encode(page, &mut buffer));
        pacer.write(&*inner.file, &buffer, pages[0].id * page_bytes).map_err(failed("writing pages"))?;
    }
    inner.file.sync_data().map_err(failed("syncing pages"))?;
    let meta_page = meta.encode();
    inner.file.write_all_at(&meta_page, meta.slot() * page_bytes).map_err(failed("writing the meta page"))?;
    inner.file.sync_data().map_err(failed("syncing the meta page"))?;
    Ok((dirty.iter().map(|page| page.bytes).sum::<usize>() + meta_page.len()) as u64)
}

/// Groups sorted pages that are adjacent in the file, up to [`WRITE_BYTES_MAX`].
fn adjacent<'a>(dirty: &'a [&'a DirtyPage], page_bytes: u64) -> impl Iterator<Item = &'a [&'a DirtyPage]> {
    let mut bytes = 0;
    dirty.chunk_by(move |left, right| {
        bytes += left.bytes;
        let is_adjacent = left.id + left.bytes as u64 / page_bytes == right.id;
        if is_adjacent && bytes + right.bytes <= WRITE_BYTES_MAX {
            return true;
        }
        bytes = 0;
        false
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::bolt::spill::Content;

    #[test]
    fn writes_adjacent_pages_together_up_to_the_limit() {
        let page = |id, pages: usize| DirtyPage { id, bytes: pages * 4096, content: Content::Encoded(Vec::new()) };
        let dirty = [page(3, 1), page(4, 2), page(6, 1), page(9, 1), page(10, 255), page(265, 1)];
        let groups: Vec<Vec<u64>> =
            adjacent(&dirty.each_ref(), 4096).map(|group| group.iter().map(|page| page.id).collect()).collect();
        assert_eq!(groups, [vec![3, 4, 6], vec![9, 10], vec![265]]);
    }
}
