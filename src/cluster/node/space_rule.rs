//! The rule of `--compact-before-full`: a pure function of the sizes and the revisions of the store.

use crate::store::mvcc::Footprint;

/// Used shares of a limit at which old history begins to go, and at which that ends, in percent.
const START_PERCENT: u64 = 75;
const GOAL_PERCENT: u64 = 65;

/// A limit on the size of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limit {
    Quota,
    Memory,
    Disk,
}

/// The use of one limit, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    pub(crate) limit: Limit,
    pub(crate) bytes_max: u64,
    pub(crate) size: Footprint,
    /// Space for the write that waits on this member, or 0.
    pub(crate) wanted: u64,
}

/// The revisions that bound a compaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Marks {
    pub(crate) compacted: i64,
    /// Highest revision whose compaction deletes no recent history.
    pub(crate) old: i64,
    /// Revision at which a limit was first found full. A later put shows that other members accept writes.
    pub(crate) full_since: i64,
    pub(crate) last_put: i64,
    pub(crate) current: i64,
}

/// A compaction that is due. It frees a share of the history, but goes no further than `revision_max`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cut {
    pub(crate) space: Space,
    pub(crate) share: f64,
    pub(crate) revision_max: i64,
}

impl Limit {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Limit::Quota => "quota",
            Limit::Memory => "memory",
            Limit::Disk => "disk",
        }
    }
}

impl Space {
    pub(crate) fn is_full(&self) -> bool {
        self.size.used + self.wanted >= self.bytes_max
    }

    /// Returns true if `more` bytes would bring the store to the size that a compaction leaves.
    pub(crate) fn is_near(&self, more: u64) -> bool {
        self.size.used + self.wanted + more >= self.bytes_max / 100 * GOAL_PERCENT
    }

    /// Returns the space that the history may take, or `None` if no compaction can make a write fit.
    pub(crate) fn history_bytes_max(&self) -> Option<u64> {
        self.bytes_max.checked_sub(self.size.live + self.wanted).filter(|bytes| *bytes > 0)
    }
}

/// Returns the compaction that a limit requires.
pub(crate) fn decide(space: Space, marks: Marks) -> Option<Cut> {
    let Footprint { used, live } = space.size;
    let history_max = space.history_bytes_max()?;
    let compacted = marks.compacted.max(1);
    let (goal, revision_max) = if space.is_full() {
        let revision_max = if marks.old > compacted {
            marks.old
        } else if space.wanted > 0 {
            marks.current
        } else if marks.last_put > marks.full_since || space.limit == Limit::Memory {
            // Only puts fill the memory. The deletes after the last put keep their undo.
            marks.last_put
        } else {
            return None;
        };
        // The margin lets many writes pass before the next one waits.
        (live + history_max - history_max.div_ceil(8), revision_max)
    } else if used >= (space.bytes_max / 100 * START_PERCENT).max(live + history_max.div_ceil(2)) {
        ((space.bytes_max / 100 * GOAL_PERCENT).max(live + history_max / 4), marks.old)
    } else {
        return None;
    };
    let share = (used - goal) as f64 / space.size.history() as f64;
    (revision_max > compacted).then_some(Cut { space, share, revision_max })
}

#[cfg(test)]
mod tests;
