//! Shrinks the file while it is in use. Pages are moved from the end of the file to free pages closer to its start, a
//! few at a time, each time in a separate write transaction. Sparse leaves are merged, and short free runs are joined.
//! Then the free end is truncated.
//!
//! The file is truncated only above the high-water marks of the last commit, of the commit before it (whose meta page
//! is used if the last one is damaged) and of every open read transaction. So neither crash recovery nor a reader can
//! need the truncated part.
//!
//! The position between two steps is stored as a bucket and a key, so other commits can happen in between. Pages of
//! nested buckets are not moved; etcd's files have none.

mod plan;
mod slide;

use std::ops::Range;

use super::{
    Inner, bucket_root::BucketRoot, cursor::Cursor, error::BoltError, freelist::Reserved, page::Pages, write::WriteTx,
};

use plan::Plan;
use slide::Slide;

/// Maximum number of additional passes through the file. Each pass may free space for pages that did not fit anywhere
/// in the previous one.
const PASSES_MAX: u32 = 8;
/// Minimum number of free pages that are kept, regardless of `kept_free_percent`. The branches above a moved page need
/// free pages too.
const KEPT_PAGES_MIN: u64 = 16;
/// Free runs are joined if they keep the file this part of the pages in use above its target. That writes most pages.
const SLIDE_DIVISOR: u64 = 32;
const SLIDE_PAGES_MIN: u64 = 48;

/// Limits for shrinking a file: how far it goes, and how much one step does.
#[derive(Clone, Debug)]
pub(crate) struct ReclaimLimits {
    /// Free pages that may be left in the file, in percent of the pages in use.
    pub(crate) kept_free_percent: u64,
    /// Fraction of a page that merged leaves fill, from 0.1 to 1.0.
    pub(crate) fill: f64,
    /// Maximum number of pages that are merged to save one page. With a smaller value less is written, but more leaves
    /// stay sparse.
    pub(crate) merged_per_saved_max: usize,
    /// Maximum number of pages that one step moves, not counting the branches above them. At least one page is moved,
    /// regardless of its size.
    pub(crate) step_pages_max: u64,
    /// Maximum number of bytes that one step moves.
    pub(crate) step_bytes_max: u64,
    /// Maximum number of pages that one step reads to find pages to move.
    pub(crate) step_reads_max: u64,
    /// Maximum number of bytes that one step truncates.
    pub(crate) step_truncated_bytes_max: u64,
}

impl Default for ReclaimLimits {
    fn default() -> Self {
        ReclaimLimits {
            kept_free_percent: 1,
            fill: 0.9,
            merged_per_saved_max: 24,
            step_pages_max: 256,
            step_bytes_max: 1 << 20,
            step_reads_max: 2_048,
            step_truncated_bytes_max: 16 << 20,
        }
    }
}

impl ReclaimLimits {
    /// Returns the number of pages that a step may move.
    fn step_pages(&self, pages: &Pages<'_>) -> u64 {
        (self.step_bytes_max / u64::from(pages.page_bytes)).min(self.step_pages_max).max(1)
    }
}

/// Progress after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReclaimProgress {
    /// More steps are needed.
    More,
    /// More steps are needed, but only after the read transactions that are open now have ended. They may still need
    /// the pages that would be overwritten or truncated.
    Blocked,
    /// No more steps are needed.
    Done,
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReclaimStep {
    /// Progress after this step.
    pub(crate) progress: ReclaimProgress,
    /// Number of pages that were moved or merged, not counting the branches above them.
    pub(crate) pages_moved: u64,
    /// Number of bytes that were truncated from the file.
    pub(crate) bytes_truncated: u64,
}

impl From<ReclaimProgress> for ReclaimStep {
    fn from(progress: ReclaimProgress) -> ReclaimStep {
        ReclaimStep { progress, pages_moved: 0, bytes_truncated: 0 }
    }
}

/// State of one run that shrinks a file. Other commits can happen between two steps.
#[derive(Clone, Debug)]
pub(crate) struct Reclaim {
    limits: ReclaimLimits,
    phase: Phase,
    position: Position,
    /// Number of additional passes that were started; see [`PASSES_MAX`].
    passes: u32,
    has_moved_pages: bool,
    /// The pages in which free runs are still to be joined; `None` until that begins.
    unjoined: Option<Range<u64>>,
    /// Total size of the pages with overflow that did not fit anywhere in this pass, in pages of the file.
    unplaced_pages: u64,
    /// Unused end that a truncation leaves, in bytes.
    kept_end_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Merges adjacent sparse leaves in the whole file.
    Merge,
    /// Moves leaves with overflow pages, if there are free runs that are long enough.
    MoveOverflow,
    /// Moves all other pages. If overflow pages did not fit anywhere, this also moves single pages out of the way, so
    /// that the next pass finds longer free runs.
    MoveAll,
    /// Joins the free runs that were too short.
    Slide,
    /// Truncates the free end of the file.
    Truncate,
}

/// Position at which the next step continues.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Position {
    /// At `key` in the bucket `name`. If this bucket does not exist, at the start of the next one.
    Bucket {
        name: Vec<u8>,
        key: Vec<u8>,
    },
    /// At this name in the tree of buckets. That tree is processed after all buckets.
    Root(Vec<u8>),
    End,
}

const START: Position = Position::Bucket { name: Vec::new(), key: Vec::new() };

/// A tree to process.
struct Tree {
    /// Name of the bucket. `None` for the tree of buckets.
    bucket: Option<Vec<u8>>,
    root: u64,
    from: Vec<u8>,
}

impl Reclaim {
    /// Creates a run that merges sparse leaves, moves pages towards the start of the file, and truncates the free end.
    pub(crate) fn new(limits: ReclaimLimits) -> Reclaim {
        Reclaim {
            limits,
            phase: Phase::Merge,
            position: START,
            passes: 0,
            has_moved_pages: false,
            unjoined: None,
            unplaced_pages: 0,
            kept_end_bytes: 0,
        }
    }

    /// Creates a run that only truncates the free end of the file, without moving pages.
    pub(crate) fn truncate_only(limits: ReclaimLimits) -> Reclaim {
        Reclaim { phase: Phase::Truncate, ..Reclaim::new(limits) }
    }

    /// Makes the run leave an unused end for later commits, which cannot grow the file on a full disk.
    pub(crate) fn keep_end(&mut self, bytes: u64) {
        self.kept_end_bytes = bytes;
    }

    /// Returns true if no further step moves pages.
    pub(crate) fn is_truncating(&self) -> bool {
        self.phase == Phase::Truncate
    }

    pub(super) fn step(&mut self, inner: &Inner) -> Result<ReclaimStep, BoltError> {
        let tx = WriteTx::begin(inner)?;
        if self.phase == Phase::Truncate { self.truncate_step(tx) } else { self.move_step(tx) }
    }

    fn move_step(&mut self, mut tx: WriteTx<'_>) -> Result<ReclaimStep, BoltError> {
        let (pages, freelist) = (tx.pages, &mut tx.writer.freelist);
        let live = pages.high_water.saturating_sub(freelist.pages());
        let target = live + (live * self.limits.kept_free_percent / 100).max(KEPT_PAGES_MIN);
        if self.phase != Phase::Merge && freelist.occupied_end(pages.high_water) <= target {
            self.phase = Phase::Truncate;
            return Ok(ReclaimProgress::More.into());
        }
        if self.phase == Phase::Slide {
            return self.slide_step(tx, target);
        }
        let Some(tree) = self.locate(&pages, tx.meta.root)? else {
            self.end_pass();
            return Ok(ReclaimProgress::More.into());
        };
        let target = if self.phase == Phase::MoveAll { target.saturating_sub(self.unplaced_pages) } else { target };
        let plan = Plan::make(&pages, freelist, self.phase, target, &self.limits, tree.root, &tree.from)?;
        let may_wait = plan.is_stuck && freelist.pending_pages() > 0;
        let Plan { changes, reserved, pages: pages_moved, next, is_stuck, unplaced_pages } = plan;
        if self.phase == Phase::MoveOverflow {
            self.unplaced_pages += unplaced_pages;
        }
        if !changes.is_empty() {
            tx.rewrite(tree.bucket.as_deref(), self.limits.fill, reserved, |root, pages| {
                plan::apply(&changes, root, pages)
            })?;
        }
        self.has_moved_pages |= pages_moved > 0;
        if !changes.is_empty() || !is_stuck {
            self.position = match (tree.bucket, next) {
                (Some(name), Some(key)) => Position::Bucket { name, key },
                (Some(name), None) => Position::Bucket { name: [&name[..], &[0]].concat(), key: Vec::new() },
                (None, Some(name)) => Position::Root(name),
                (None, None) => Position::End,
            };
        } else if may_wait {
            return Ok(ReclaimProgress::Blocked.into());
        } else {
            // There is no free page below the target, so the remaining pages above it cannot be moved.
            self.end_pass();
        }
        Ok(ReclaimStep { progress: ReclaimProgress::More, pages_moved, bytes_truncated: 0 })
    }

    fn slide_step(&mut self, tx: WriteTx<'_>, target: u64) -> Result<ReclaimStep, BoltError> {
        let (pages, freelist) = (tx.pages, &tx.writer.freelist);
        let end = freelist.occupied_end(pages.high_water);
        if self.unjoined.is_none() && end - target <= (target / SLIDE_DIVISOR).max(SLIDE_PAGES_MIN) {
            self.phase = Phase::Truncate;
            return Ok(ReclaimProgress::More.into());
        }
        // The old pages of each step must be free for the next one.
        if freelist.pending_pages() > 0 {
            return Ok(ReclaimProgress::Blocked.into());
        }
        // Pages that do not fit into the first runs move beyond the end. The limit keeps other commits from prolonging
        // the run.
        let unjoined = self.unjoined.get_or_insert(1..2 * end - target);
        let run = freelist.run_from(unjoined.start - 1).filter(|run| run.end() < unjoined.end.min(end));
        let Some(run) = run else {
            self.end_pass();
            return Ok(ReclaimProgress::More.into());
        };
        let slide = Slide::plan(&pages, freelist, tx.meta.root, run.end(), self.limits.step_pages(&pages))?;
        unjoined.start = slide.next;
        if slide.changes.is_empty() {
            return Ok(ReclaimProgress::More.into());
        }
        // Without any reservation, a commit would leave an unchanged large value where it is.
        let reserved = Reserved::from([(1, Vec::new())]);
        let apply = |root: &mut _, pages: &_| plan::apply(&slide.changes, root, pages);
        let pages_moved = match tx.rewrite(slide.bucket.as_deref(), self.limits.fill, reserved, apply) {
            // A later run may be long enough for the pages after it.
            Err(BoltError::DiskFull { .. } | BoltError::SizeLimit { .. }) => 0,
            outcome => outcome.map(|_| slide.pages)?,
        };
        Ok(ReclaimStep { progress: ReclaimProgress::More, pages_moved, bytes_truncated: 0 })
    }

    /// Returns the tree at the current position. Returns `None` at the end.
    fn locate(&self, pages: &Pages<'_>, root: u64) -> Result<Option<Tree>, BoltError> {
        Ok(match &self.position {
            Position::Bucket { name, key } => Some(match bucket_from(pages, root, name)? {
                Some((found, root)) => {
                    let from = if found == *name { key.clone() } else { Vec::new() };
                    Tree { bucket: Some(found), root, from }
                }
                None => Tree { bucket: None, root, from: Vec::new() },
            }),
            Position::Root(from) => Some(Tree { bucket: None, root, from: from.clone() }),
            Position::End => None,
        })
    }

    /// Ends a pass through the file, and selects the next phase.
    fn end_pass(&mut self) {
        self.position = START;
        self.phase = match self.phase {
            Phase::Merge => Phase::MoveOverflow,
            Phase::MoveOverflow => Phase::MoveAll,
            Phase::MoveAll if self.has_moved_pages && self.passes < PASSES_MAX => {
                self.passes += 1;
                self.has_moved_pages = false;
                self.unplaced_pages = 0;
                Phase::MoveOverflow
            }
            Phase::MoveAll => Phase::Slide,
            Phase::Slide | Phase::Truncate => Phase::Truncate,
        };
    }

    /// Truncates the free end of the file. Keeps all pages that a meta page or an open read transaction may need.
    fn truncate_step(&self, tx: WriteTx<'_>) -> Result<ReclaimStep, BoltError> {
        let (inner, freelist, slots) = (tx.inner, &tx.writer.freelist, tx.writer.slot_high_water);
        let occupied_end = freelist.occupied_end(tx.meta.high_water);
        if slots.iter().any(|&mark| mark > occupied_end) {
            // A commit without changes lowers the high-water mark if the end of the file is free. It also overwrites
            // the older meta page, which may have a higher mark.
            tx.force_commit(false)?;
            return Ok(ReclaimProgress::More.into());
        }
        let page_bytes = u64::from(tx.meta.page_bytes);
        let _resizing = inner.resizing.lock();
        let mut state = inner.state.lock();
        let by_metas = slots.into_iter().fold(tx.meta.high_water, u64::max) * page_bytes;
        let by_readers = state.readers.values().map(|readers| readers.high_water * page_bytes).fold(by_metas, u64::max);
        let spare_bytes = state.unused_end_bytes().saturating_sub(self.kept_end_bytes.next_multiple_of(page_bytes));
        let bytes_max = self.limits.step_truncated_bytes_max.max(page_bytes).min(spare_bytes);
        let kept_bytes = by_readers.max(state.file_bytes.saturating_sub(bytes_max));
        let bytes_truncated = state.file_bytes.saturating_sub(kept_bytes);
        if bytes_truncated == 0 {
            let is_blocked = by_metas < by_readers.min(state.file_bytes) || freelist.is_pending(tx.meta.high_water - 1);
            return Ok(if is_blocked { ReclaimProgress::Blocked } else { ReclaimProgress::Done }.into());
        }
        // New read transactions cannot need the truncated part, because they use the high-water mark of the last
        // commit.
        inner.map.truncate(kept_bytes);
        (state.file_bytes, state.synced_bytes) = (kept_bytes, kept_bytes);
        drop(state);
        let truncated = inner.file.set_len(kept_bytes).and_then(|()| inner.file.sync_all());
        inner.poison_on_error(truncated.map_err(BoltError::io(&inner.path, "truncating the free end")))?;
        Ok(ReclaimStep { progress: ReclaimProgress::More, pages_moved: 0, bytes_truncated })
    }
}

/// Returns the first top-level bucket at or after `name` that is not inline, and its root page.
fn bucket_from(pages: &Pages<'_>, root: u64, name: &[u8]) -> Result<Option<(Vec<u8>, u64)>, BoltError> {
    let mut cursor = Cursor::new(*pages, BucketRoot::Page(root));
    cursor.seek(name)?;
    while let Some((page, element)) = cursor.element() {
        if element.key() < name {
            return Err(pages.damaged(page, "contains names of buckets out of order"));
        }
        if element.is_bucket()
            && let (BucketRoot::Page(root), _) = BucketRoot::decode(pages, page, &element)?
        {
            return Ok(Some((element.key().to_vec(), root)));
        }
        cursor.next()?;
    }
    Ok(None)
}
