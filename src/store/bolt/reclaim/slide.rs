//! Plans the steps that join free runs which are too short for the pages at the end of the file.
//!
//! A step writes the pages after a free run again. They move into that run if they fit, and elsewhere if not. Either
//! way, their old place extends the run, which moves towards the end of the file and joins every run that it reaches.

use super::{bucket_from, plan::Change};
use crate::store::bolt::{
    error::BoltError,
    freelist::Freelist,
    page::{DEPTH_LEVELS_MAX, Page, Pages},
};

/// The changes of one step to one tree.
#[derive(Debug, Default)]
pub(super) struct Slide<'db> {
    /// Name of the bucket. `None` for the tree of buckets.
    pub(super) bucket: Option<Vec<u8>>,
    pub(super) changes: Vec<Change<'db>>,
    /// Number of pages that are moved.
    pub(super) pages: u64,
    /// Page at which the next step looks for a free run.
    pub(super) next: u64,
}

impl<'db> Slide<'db> {
    /// Plans to move the pages from `first` on, up to `pages_max` or a page of another tree, but at least one leaf.
    /// `first` must follow a free run, and no page may be pending.
    pub(super) fn plan(
        pages: &Pages<'db>,
        freelist: &Freelist,
        root: u64,
        first: u64,
        pages_max: u64,
    ) -> Result<Slide<'db>, BoltError> {
        // A page of a nested bucket, or the stored freelist, stays.
        let mut slide = Slide { next: first + 1, ..Slide::default() };
        let Ok(page) = pages.page(first) else { return Ok(slide) };
        let Some((bucket, tree)) = tree_of(pages, root, &page)? else { return Ok(slide) };
        slide.bucket = bucket;
        let mut id = first;
        while id < pages.high_water {
            let Ok(page) = pages.page(id) else { break };
            if slide.pages > 0 && slide.pages + page.run().count > pages_max {
                break;
            }
            let Some(change) = move_within(pages, tree, &page)? else { break };
            slide.changes.push(change);
            slide.pages += page.run().count;
            slide.next = page.run().end();
            id =
                freelist.run_from(slide.next).filter(|run| run.first == slide.next).map_or(slide.next, |run| run.end());
        }
        Ok(slide)
    }
}

/// The name of a bucket, or `None` for the tree of buckets, and its root page.
type Tree = (Option<Vec<u8>>, u64);

/// Returns the tree that contains a page.
fn tree_of(pages: &Pages<'_>, root: u64, page: &Page<'_>) -> Result<Option<Tree>, BoltError> {
    let mut from = Vec::new();
    while let Some((name, tree)) = bucket_from(pages, root, &from)? {
        if move_within(pages, tree, page)?.is_some() {
            return Ok(Some((Some(name), tree)));
        }
        from = [&name[..], &[0]].concat();
    }
    Ok(move_within(pages, root, page)?.map(|_| (None, root)))
}

/// Returns the change that moves a page, or `None` if the page is not in the tree at `root`.
fn move_within<'db>(pages: &Pages<'_>, root: u64, page: &Page<'db>) -> Result<Option<Change<'db>>, BoltError> {
    let key = if page.count() > 0 { page.key(0)? } else { &[] };
    let mut id = root;
    for level in 0..DEPTH_LEVELS_MAX {
        if id == page.id {
            return Ok(Some(Change::Move { key, level }));
        }
        let parent = pages.page(id)?;
        if parent.is_leaf {
            return Ok(None);
        }
        id = parent.child_id(parent.child_for(key)?);
    }
    Err(pages.too_deep(id))
}
