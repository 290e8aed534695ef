//! Plans the changes that one step of reclaiming makes to one tree. The planner walks along the branch pages, starting
//! at a key, until the step has reached its limits. Leaves are read only if their length or content matters.

use crate::store::bolt::{
    error::BoltError,
    freelist::{Freelist, Reserved},
    leaf_length::PACKED_PAGES_MAX,
    node::Child,
    page::{DEPTH_LEVELS_MAX, ELEMENT_BYTES, Page, Pages, Run},
    split,
};

use super::{Phase, ReclaimLimits};

/// A leaf that begins at most this many pages below the target is read, because its overflow pages may extend beyond
/// the target.
const OVERFLOW_PAGES_LIKELY_MAX: u64 = 1_024;
/// A group of adjacent leaves that are merged ends at this number of pages.
const MERGED_PAGES_MAX: usize = 64;
/// A leaf of small elements counts as full if they take more than `1 - 1 / SPARSE_DIVISOR` of the size to which merged
/// leaves are filled.
const SPARSE_DIVISOR: usize = 8;
/// Minimum number of pages that a step may read, regardless of the limits. The descent to the first leaf alone may read
/// up to [`DEPTH_LEVELS_MAX`] pages.
const READS_MIN: u64 = 4 * DEPTH_LEVELS_MAX as u64;

/// A change to a tree. Levels are counted from its root, which is 0.
#[derive(Debug)]
pub(super) enum Change<'db> {
    /// Moves the node at this level whose range contains the key.
    Move { key: &'db [u8], level: usize },
    /// Merges `count` adjacent children of the node at this level, starting with the child whose range contains the
    /// key. The result is then split into full pages.
    Merge { key: &'db [u8], level: usize, count: usize },
}

#[derive(Debug, Default)]
pub(super) struct Plan<'db> {
    pub(super) changes: Vec<Change<'db>>,
    /// Free runs for the moved pages, already removed from the freelist.
    pub(super) reserved: Reserved,
    /// Number of pages that are moved or merged.
    pub(super) pages: u64,
    /// Number of pages that cannot be moved, because no free run below the target is long enough.
    pub(super) unplaced_pages: u64,
    /// True if there was no free page below the target.
    pub(super) is_stuck: bool,
    /// Key at which the next step continues. `None` if the tree is finished.
    pub(super) next: Option<Vec<u8>>,
}

impl<'db> Plan<'db> {
    /// Plans one step, starting at the key `from`. Pages are moved below page `target`. After an error the freelist is
    /// unchanged.
    pub(super) fn make(
        pages: &Pages<'db>,
        freelist: &mut Freelist,
        phase: Phase,
        target: u64,
        limits: &ReclaimLimits,
        root: u64,
        from: &[u8],
    ) -> Result<Plan<'db>, BoltError> {
        let reads_left = limits.step_reads_max.max(READS_MIN);
        let pages_max = limits.step_pages(pages);
        let mut planner =
            Planner { pages, freelist, phase, target, limits, pages_max, reads_left, plan: Plan::default() };
        if let Err(error) = planner.tree(root, from) {
            planner.freelist.free_reserved(planner.plan.reserved);
            return Err(error);
        }
        Ok(planner.plan)
    }
}

struct Planner<'p, 'db> {
    pages: &'p Pages<'db>,
    freelist: &'p mut Freelist,
    phase: Phase,
    target: u64,
    limits: &'p ReclaimLimits,
    pages_max: u64,
    reads_left: u64,
    plan: Plan<'db>,
}

impl<'db> Planner<'_, 'db> {
    fn tree(&mut self, root: u64, from: &[u8]) -> Result<(), BoltError> {
        let page = self.pages.page(root)?;
        self.move_branch(&page, &[], 0);
        if !page.is_leaf {
            self.branch(&page, 0, from)?;
        }
        let Some(next) = &mut self.plan.next else { return Ok(()) };
        if &**next <= from {
            // Without this check, a damaged tree that contains a cycle would never be finished.
            if self.plan.pages == 0 && !self.plan.is_stuck {
                return Err(page.damaged("the keys below this page are out of order"));
            }
            // The range of the first leaf may begin before `from`, if another commit has merged it with its neighbour
            // since the last step.
            *next = from.to_vec();
        }
        Ok(())
    }

    /// Plans the changes below a branch at `level`, until `plan.next` is set.
    fn branch(&mut self, page: &Page<'db>, level: usize, from: &[u8]) -> Result<(), BoltError> {
        if level >= DEPTH_LEVELS_MAX {
            return Err(self.pages.too_deep(page.id));
        }
        let mut index = page.child_for(from)?;
        // The children of a branch are either all leaves or all branches.
        let has_leaves = self.read(page.child_id(index))?.is_leaf;
        while index < page.count() && self.plan.next.is_none() {
            let (id, key) = (page.child_id(index), page.branch_key(index)?);
            if has_leaves && self.phase != Phase::Merge && id.saturating_add(OVERFLOW_PAGES_LIKELY_MAX) <= self.target {
                index += 1;
            } else if self.reads_left == 0 || self.plan.pages >= self.pages_max {
                self.plan.next = Some(key.to_vec());
            } else if has_leaves && self.phase == Phase::Merge {
                index += self.merge_leaves(page, level, index, key)?;
            } else {
                let child = self.read(id)?;
                if child.is_leaf {
                    self.move_leaf(&child, key, level + 1);
                } else {
                    self.move_branch(&child, key, level + 1);
                    self.branch(&child, level + 1, from)?;
                }
                index += 1;
            }
        }
        Ok(())
    }

    fn read(&mut self, id: u64) -> Result<Page<'db>, BoltError> {
        self.reads_left = self.reads_left.saturating_sub(1);
        self.pages.page(id)
    }

    /// Plans to move a branch or a root page, if it extends beyond the target.
    fn move_branch(&mut self, page: &Page<'db>, key: &'db [u8], level: usize) {
        if self.phase == Phase::MoveAll && page.run().end() > self.target {
            self.plan_move(page.run(), Change::Move { key, level });
        }
    }

    /// Plans to move a leaf, if it extends beyond the target. If there are no free pages, the next step starts here.
    fn move_leaf(&mut self, page: &Page<'db>, key: &'db [u8], level: usize) {
        let run = page.run();
        if run.end() > self.target && (run.count > 1 || self.phase == Phase::MoveAll) {
            self.plan_move(run, Change::Move { key, level });
            if self.plan.is_stuck {
                self.plan.next = Some(key.to_vec());
            }
        }
    }

    /// Allocates free pages for a page and adds the change to the plan. A page with overflow is not moved if no free
    /// run is long enough.
    fn plan_move(&mut self, run: Run, change: Change<'db>) {
        match self.freelist.allocate_below(run.count, self.target) {
            Some(first) => {
                self.plan.reserved.entry(run.count).or_default().push(first);
                self.plan.changes.push(change);
                self.plan.pages += run.count;
            }
            None if run.count > 1 => self.plan.unplaced_pages += run.count,
            None => self.plan.is_stuck = true,
        }
    }

    /// Plans to merge leaves from `start` on, if that saves enough pages. Returns the number of leaves to advance by.
    fn merge_leaves(
        &mut self,
        page: &Page<'db>,
        level: usize,
        start: usize,
        key: &'db [u8],
    ) -> Result<usize, BoltError> {
        let (page_bytes, merged_per_saved_max) = (self.pages.page_bytes as usize, self.limits.merged_per_saved_max);
        let (mut sizes, mut seen, mut sparse) = (Vec::new(), Group::default(), Group::default());
        for index in start..page.count() {
            let leaf = self.read(page.child_id(index))?;
            let pages = leaf.run().count as usize;
            seen = Group { leaves: seen.leaves + 1, pages: seen.pages + pages };
            if !leaf.is_leaf || pages > PACKED_PAGES_MAX {
                break;
            }
            for element in 0..leaf.count() {
                sizes.push(ELEMENT_BYTES + leaf.leaf(element)?.pair.len());
            }
            // A group does not start with a full leaf.
            if seen.leaves == 1 && self.is_full(&leaf, &sizes) {
                break;
            }
            let saved = seen.pages.saturating_sub(split::leaf_pages(&sizes, page_bytes, self.fill()));
            if saved * merged_per_saved_max >= seen.pages {
                sparse = seen;
            }
            // The group ends when further leaves no longer save enough pages.
            let is_past_sparse = sparse.leaves > 0 && seen.pages - sparse.pages >= merged_per_saved_max;
            if is_past_sparse || seen.pages >= MERGED_PAGES_MAX {
                break;
            }
        }
        if sparse.leaves <= 1 {
            return Ok(seen.leaves);
        }
        self.plan.pages += sparse.pages as u64;
        self.plan.changes.push(Change::Merge { key, level, count: sparse.leaves });
        Ok(sparse.leaves)
    }

    /// Returns true if a leaf with elements of these sizes is about as full as a merge would make it.
    fn is_full(&self, leaf: &Page<'db>, sizes: &[usize]) -> bool {
        let (page_bytes, used_bytes) = (self.pages.page_bytes as usize, leaf.used_bytes() as usize);
        if split::is_packed(sizes.iter().copied(), page_bytes) {
            return split::is_full(used_bytes, page_bytes);
        }
        // The number is between zero and the page size, so the cast is safe.
        let filled_bytes = (page_bytes as f64 * self.fill()) as usize;
        used_bytes > filled_bytes - filled_bytes / SPARSE_DIVISOR
    }

    fn fill(&self) -> f64 {
        self.limits.fill.clamp(0.1, 1.0)
    }
}

/// The size of adjacent leaves.
#[derive(Clone, Copy, Default)]
struct Group {
    leaves: usize,
    pages: usize,
}

/// Applies the changes to a tree. Returns the pages of the nodes that were removed.
pub(super) fn apply<'db>(
    changes: &[Change<'db>],
    root: &mut Child<'db>,
    pages: &Pages<'db>,
) -> Result<Vec<Run>, BoltError> {
    let (root, mut freed) = (root.node(pages)?, Vec::new());
    for change in changes {
        match *change {
            // Loading the node is enough, because every loaded node is written to new pages.
            Change::Move { key, level } => _ = root.descend(pages, key, level)?,
            Change::Merge { key, level, count } => {
                freed.extend(root.descend(pages, key, level)?.merge_children(pages, key, count)?);
            }
        }
    }
    Ok(freed)
}
