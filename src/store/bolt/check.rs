//! Integrity checks: every page is either free or reachable exactly once, all keys are in order, all elements lie
//! within their pages without gaps, and both meta pages are valid.

use std::fmt;

use super::{
    error::BoltError,
    meta::NO_FREELIST,
    open::{read_freelist, read_meta_at},
    page::{self, FIRST_DATA_PAGE, HEADER_BYTES, Page, Pages, Run},
    read::ReadTx,
    walk::{PageSet, Visit, check_order, walk},
};

/// A problem in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Damage {
    /// The page number.
    pub(crate) page: u64,
    /// The problem with the page.
    pub(crate) problem: String,
    /// The keys that the page should contain, if known.
    pub(crate) range: Option<DamagedRange>,
}

/// The keys of a bucket that a damaged page should contain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DamagedRange {
    /// Name of the bucket. Empty for the root bucket.
    pub(crate) bucket: Vec<u8>,
    /// First key of the range. Empty if the range starts at the first key of the bucket.
    pub(crate) low: Vec<u8>,
    /// End of the range, exclusive. `None` if the range ends at the last key of the bucket.
    pub(crate) high: Option<Vec<u8>>,
}

impl Damage {
    fn new(page: u64, problem: impl Into<String>) -> Damage {
        Damage { page, problem: problem.into(), range: None }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "page {}: {}", self.page, self.problem)
    }
}

/// A key-value pair that was read by a check.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckedPair<'a> {
    /// The page number.
    pub(crate) page: u64,
    /// Name of the bucket.
    pub(crate) bucket: &'a [u8],
    /// The key.
    pub(crate) key: &'a [u8],
    /// The value.
    pub(crate) value: &'a [u8],
}

impl ReadTx {
    /// Checks every page of a file that was opened with [`open_read_only`](super::Db::open_read_only). Passes all
    /// readable pairs to `on_pair`, bucket by bucket and in key order. For a pair in a nested bucket,
    /// [`CheckedPair::bucket`] does not include the names of the parent buckets.
    ///
    /// Damage is passed to `on_damage`. An error is returned only if the operating system fails. Pages below an
    /// unreadable branch are not checked.
    pub(crate) fn check_file(
        &self,
        on_pair: &mut dyn FnMut(CheckedPair<'_>),
        on_damage: &mut dyn FnMut(Damage),
    ) -> Result<(), BoltError> {
        let (meta, pages) = (self.meta(), self.pages());
        self.check_metas(on_damage)?;
        let mut is_damaged = false;
        let mut report = |damage| {
            is_damaged = true;
            on_damage(damage);
        };
        let mut used = check_tree(&pages, meta.root, on_pair, &mut report)?;
        if meta.freelist == NO_FREELIST {
            return Ok(());
        }
        match read_freelist(&pages, meta.freelist) {
            Err(BoltError::DamagedPage { page, problem, .. }) => report(Damage::new(page, problem)),
            Err(error) => return Err(error),
            Ok((ids, run)) => check_free(meta.high_water, Some(run), ids, &mut used, &mut report),
        }
        // If a page is damaged, the pages below it may be unreachable. Do not report them as separate problems.
        if !is_damaged {
            check_gaps(meta.high_water, &used, on_damage);
        }
        Ok(())
    }

    /// Checks both meta pages. One valid page is enough to read the file, but the other one must not be damaged either.
    fn check_metas(&self, on_damage: &mut dyn FnMut(Damage)) -> Result<(), BoltError> {
        let page_bytes = self.meta().page_bytes;
        for slot in 0..FIRST_DATA_PAGE {
            let offset = slot * u64::from(page_bytes);
            match read_meta_at(self.file(), self.path(), offset)? {
                Err(problem) => on_damage(Damage::new(slot, format!("is not a valid meta page ({problem})"))),
                Ok(meta) if meta.page_bytes != page_bytes => {
                    on_damage(Damage::new(slot, format!("has a page size of {} bytes", meta.page_bytes)));
                }
                Ok(_) => {
                    let mut header = [0; HEADER_BYTES];
                    let failed = BoltError::io(self.path(), "reading a meta page");
                    self.file().read_exact_at(&mut header, offset).map_err(failed)?;
                    let (id, flags) = (page::u64_at(&header, 0), page::u16_at(&header, 8));
                    if (id, flags) != (slot, page::META) {
                        on_damage(Damage::new(slot, format!("contains page number {id} and flags {flags:#x}")));
                    }
                }
            }
        }
        Ok(())
    }
}

fn check_tree(
    pages: &Pages<'_>,
    root: u64,
    on_pair: &mut dyn FnMut(CheckedPair<'_>),
    on_damage: &mut dyn FnMut(Damage),
) -> Result<PageSet, BoltError> {
    let mut last = None;
    let mut on_page = |page: &Page<'_>, visit: &Visit<'_>| {
        check_order(page, visit)?;
        for index in (0..page.count()).filter(|_| page.is_leaf) {
            let element = page.leaf(index)?;
            if !element.is_bucket() {
                let (key, value) = (element.key(), element.value());
                on_pair(CheckedPair { page: page.id, bucket: visit.bucket, key, value });
            }
        }
        Ok(())
    };
    walk(pages, root, &mut on_page, &mut |error, visit| {
        let BoltError::DamagedPage { page, problem, .. } = error else { return Err(error) };
        let (low, high) = (visit.low.to_vec(), visit.high.map(<[u8]>::to_vec));
        let damage = Damage { page, problem, range: Some(DamagedRange { bucket: visit.bucket.to_vec(), low, high }) };
        // The same problem can be found twice: when a page is checked, and when its children are listed.
        if last.as_ref() != Some(&damage) {
            on_damage(damage.clone());
            last = Some(damage);
        }
        Ok(())
    })
}

/// Checks a freelist that lists the pages `free` and is stored in the pages `run`. Adds all these pages to `used`.
fn check_free(
    high_water: u64,
    run: Option<Run>,
    free: impl Iterator<Item = u64>,
    used: &mut PageSet,
    on_damage: &mut dyn FnMut(Damage),
) {
    for id in run.into_iter().flat_map(|run| run.first..run.end()) {
        if !used.insert(id) {
            on_damage(Damage::new(id, "is part of the freelist and of the tree"));
        }
    }
    let mut listed = PageSet::new(high_water);
    for id in free {
        if !(FIRST_DATA_PAGE..high_water).contains(&id) {
            on_damage(Damage::new(id, "is free, but is not a data page"));
        } else if !listed.insert(id) {
            on_damage(Damage::new(id, "is listed as free twice"));
        } else if !used.insert(id) {
            on_damage(Damage::new(id, "is free and in use"));
        }
    }
}

fn check_gaps(high_water: u64, used: &PageSet, on_damage: &mut dyn FnMut(Damage)) {
    for gap in used.gaps(FIRST_DATA_PAGE, high_water) {
        on_damage(Damage::new(gap.first, format!("and {} after it are neither free nor in use", gap.count - 1)));
    }
}

#[cfg(test)]
impl super::Db {
    /// Checks the last commit and the in-memory freelist. Returns the problems found.
    pub(crate) fn check(&self) -> Result<Vec<BoltError>, BoltError> {
        // Locked until the end, so that the freelist matches the commit that is checked.
        let writer = self.inner.writer.lock();
        let read = self.read()?;
        let (high_water, pages) = (read.meta().high_water, read.pages());
        let mut problems = Vec::new();
        let mut report = |damage: Damage| problems.push(pages.damaged(damage.page, damage.problem));
        let mut used = check_tree(&pages, read.meta().root, &mut |_| {}, &mut report)?;
        if let Some(run) = writer.freelist_run {
            let _ = read_freelist(&pages, run.first)?;
        }
        let free = writer.freelist.runs().into_iter().flat_map(|run| run.first..run.end());
        check_free(high_water, writer.freelist_run, free, &mut used, &mut report);
        check_gaps(high_water, &used, &mut report);
        Ok(problems)
    }
}
