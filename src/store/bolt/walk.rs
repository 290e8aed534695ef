//! A walk over all pages that a commit can reach. It checks that each page is reached only once.
//!
//! The walk uses a list of pending visits instead of recursion, so that a damaged file cannot exhaust the stack.

use super::{
    bucket_root::BucketRoot,
    error::{BoltError, escaped},
    page::{DEPTH_LEVELS_MAX, Page, Pages, Run},
};

/// A set of page numbers.
#[derive(Debug)]
pub(super) struct PageSet {
    words: Vec<u64>,
}

impl PageSet {
    pub(super) fn new(pages: u64) -> PageSet {
        PageSet { words: vec![0; usize::try_from(pages.div_ceil(64)).expect("the file was mapped, so this fits")] }
    }

    /// Adds a page. Returns true if the set did not contain it.
    pub(super) fn insert(&mut self, page: u64) -> bool {
        let (word, bit) = (&mut self.words[(page / 64) as usize], 1 << (page % 64));
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }

    pub(super) fn contains(&self, page: u64) -> bool {
        self.words[(page / 64) as usize] & (1 << (page % 64)) != 0
    }

    /// Returns the pages of `first..end` that are not in the set.
    pub(super) fn gaps(&self, first: u64, end: u64) -> Vec<Run> {
        let mut gaps: Vec<Run> = Vec::new();
        for page in (first..end).filter(|&page| !self.contains(page)) {
            match gaps.last_mut() {
                Some(gap) if gap.end() == page => gap.count += 1,
                _ => gaps.push(Run { first: page, count: 1 }),
            }
        }
        gaps
    }
}

/// A function that returns the number of pages of a leaf without nested buckets, if the caller has read that leaf.
pub(crate) type KnownLeaves<'k> = dyn Fn(u64) -> Option<u64> + 'k;

/// Returns the pages of a tree and of all buckets in it. Returns an error if any page is damaged.
pub(super) fn reachable(pages: &Pages<'_>, root: u64, known: &KnownLeaves<'_>) -> Result<PageSet, BoltError> {
    walk_unknown(pages, root, known, &mut |_, _| Ok(()), &mut |error, _| Err(error))
}

/// A page to visit, and its position in the tree.
#[derive(Clone, Copy, Debug)]
pub(super) struct Visit<'a> {
    page: BucketRoot<'a>,
    /// Depth of the page in the tree of its bucket; 0 for the root page.
    pub(super) depth: usize,
    /// Name of the bucket that the page belongs to. Empty for the root bucket.
    pub(super) bucket: &'a [u8],
    /// Lowest key that the page may contain.
    pub(super) low: &'a [u8],
    /// Upper limit for the keys of the page, exclusive.
    pub(super) high: Option<&'a [u8]>,
}

impl Visit<'_> {
    pub(super) fn is_inline(&self) -> bool {
        matches!(self.page, BucketRoot::Inline(_))
    }
}

/// Walks a tree in key order, and calls `on_page` for every page. Damaged pages and errors of `on_page` are passed to
/// `on_damage`, which returns an error to stop the walk. The children of an unreadable page are skipped.
pub(super) fn walk<'a>(
    pages: &Pages<'a>,
    root: u64,
    on_page: &mut dyn FnMut(&Page<'a>, &Visit<'a>) -> Result<(), BoltError>,
    on_damage: &mut dyn FnMut(BoltError, &Visit<'a>) -> Result<(), BoltError>,
) -> Result<PageSet, BoltError> {
    walk_unknown(pages, root, &|_| None, on_page, on_damage)
}

/// Like [`walk`], without reading the known leaves.
fn walk_unknown<'a>(
    pages: &Pages<'a>,
    root: u64,
    known: &KnownLeaves<'_>,
    on_page: &mut dyn FnMut(&Page<'a>, &Visit<'a>) -> Result<(), BoltError>,
    on_damage: &mut dyn FnMut(BoltError, &Visit<'a>) -> Result<(), BoltError>,
) -> Result<PageSet, BoltError> {
    let mut seen = PageSet::new(pages.high_water);
    let mut pending = vec![Visit { page: BucketRoot::Page(root), depth: 0, bucket: &[], low: &[], high: None }];
    while let Some(visit) = pending.pop() {
        if let BucketRoot::Page(first) = visit.page
            && let Some(run) = known(first).map(|count| Run { first, count })
            && run.end() <= pages.high_water
        {
            add_run(pages, run, &mut seen).or_else(|error| on_damage(error, &visit))?;
            continue;
        }
        match read_page(pages, &visit, &mut seen) {
            Err(error) => on_damage(error, &visit)?,
            Ok(page) => {
                if let Err(error) = on_page(&page, &visit) {
                    on_damage(error, &visit)?;
                }
                let before = pending.len();
                let added = if page.is_leaf {
                    add_buckets(pages, &page, &mut pending)
                } else {
                    add_children(&page, &visit, &mut pending)
                };
                pending[before..].reverse();
                if let Err(error) = added {
                    on_damage(error, &visit)?;
                }
            }
        }
    }
    Ok(seen)
}

fn read_page<'a>(pages: &Pages<'a>, visit: &Visit<'a>, seen: &mut PageSet) -> Result<Page<'a>, BoltError> {
    let page = visit.page.page(pages)?;
    if visit.depth >= DEPTH_LEVELS_MAX {
        return Err(pages.too_deep(page.id));
    }
    if !visit.is_inline() {
        add_run(pages, page.run(), seen)?;
    }
    Ok(page)
}

fn add_run(pages: &Pages<'_>, run: Run, seen: &mut PageSet) -> Result<(), BoltError> {
    match (run.first..run.end()).find(|&id| !seen.insert(id)) {
        Some(id) => Err(pages.damaged(run.first, format!("page {id} is part of the tree twice"))),
        None => Ok(()),
    }
}

/// Adds the children of a branch, from first to last. Adds them even if their keys are damaged, and then returns the
/// error.
fn add_children<'a>(page: &Page<'a>, visit: &Visit<'a>, pending: &mut Vec<Visit<'a>>) -> Result<(), BoltError> {
    let mut outcome = Ok(());
    for index in 0..page.count() {
        let low = page.branch_key(index).unwrap_or_else(|error| {
            outcome = Err(error);
            visit.low
        });
        let high = if index + 1 < page.count() { page.branch_key(index + 1).ok() } else { visit.high };
        pending.push(Visit {
            page: BucketRoot::Page(page.child_id(index)),
            depth: visit.depth + 1,
            low,
            high,
            ..*visit
        });
    }
    outcome
}

/// Adds the nested buckets of a leaf. Skips damaged elements, and then returns the first error.
fn add_buckets<'a>(pages: &Pages<'a>, page: &Page<'a>, pending: &mut Vec<Visit<'a>>) -> Result<(), BoltError> {
    let mut outcome = Ok(());
    for index in 0..page.count() {
        let added = page.leaf(index).and_then(|element| {
            if element.is_bucket() {
                let (root, _) = BucketRoot::decode(pages, page.id, &element)?;
                pending.push(Visit { page: root, depth: 0, bucket: element.key(), low: &[], high: None });
            }
            Ok(())
        });
        outcome = outcome.and(added);
    }
    outcome
}

/// Checks that the keys of a page are in ascending order, and within the range given by the branches above.
pub(super) fn check_order(page: &Page<'_>, visit: &Visit<'_>) -> Result<(), BoltError> {
    if visit.depth > 0 {
        page.check_first_key(visit.low)?;
    }
    let mut previous: Option<&[u8]> = None;
    for index in 0..page.count() {
        let key = page.key(index)?;
        if previous.is_some_and(|previous| previous >= key) {
            let problem = format!("the key of element {index} ({}) is not above the previous key", escaped(key));
            return Err(page.damaged(problem));
        }
        if key < visit.low || visit.high.is_some_and(|high| key >= high) {
            let problem = format!("the key of element {index} ({}) is outside of the range of the page", escaped(key));
            return Err(page.damaged(problem));
        }
        previous = Some(key);
    }
    Ok(())
}
