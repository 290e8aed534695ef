//! Estimates from the index how much space the history takes, and how far a compaction must go to free a part of it.

use crate::{
    base::sync::RwLockReadGuard,
    store::mvcc::{Store, index::RECORD_OVERHEAD_BYTES},
};

/// Number of parts into which one pass over the index divides a range of revisions.
const PARTS: i64 = if cfg!(test) { 4 } else { 16_384 };

/// The size of the store in the file or in memory, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Footprint {
    pub(crate) used: u64,
    /// The part that no compaction frees.
    pub(crate) live: u64,
}

impl Footprint {
    pub(crate) fn history(self) -> u64 {
        self.used.saturating_sub(self.live)
    }
}

impl Store {
    /// Returns the sizes in the file and in memory. During a compaction, the live part of the file is too large.
    pub(crate) fn footprints(&self) -> (Footprint, Footprint) {
        let index = &self.shared().revisions.read().index;
        let (used, memory) = (self.used_bytes(), self.key_memory_bytes());
        let (file_share, memory_bytes) = index.history_size();
        (
            Footprint { used, live: used.saturating_sub((used as f64 * file_share) as u64) },
            Footprint { used: memory, live: memory.saturating_sub(memory_bytes) },
        )
    }

    /// Returns the revision of the newest put; 0 if the store has none.
    pub(crate) fn last_put(&self) -> i64 {
        self.shared().revisions.read().last_put
    }

    /// Returns the lowest revision whose compaction frees a share of the history, in memory or in the file. Returns
    /// `None` without history. Reads the whole index, in short steps.
    pub(crate) fn revision_freeing(&self, share: f64, is_memory: bool) -> Option<i64> {
        let (mut first, mut last, mut missing) = (self.compact_revision().max(0) + 1, self.revision(), None);
        loop {
            let (width, mut parts, mut after) = ((last - first) / PARTS + 1, vec![0; PARTS as usize], None);
            loop {
                let revisions = self.shared().revisions.read();
                after = revisions.index.visit_history(after.as_deref(), &mut |revision, bytes| {
                    if (first..=last).contains(&revision) {
                        parts[((revision - first) / width) as usize] +=
                            if is_memory { 1 } else { bytes + RECORD_OVERHEAD_BYTES };
                    }
                });
                RwLockReadGuard::unlock_fair(revisions);
                if after.is_none() {
                    break;
                }
            }
            let total = parts.iter().sum::<u64>();
            let missing = missing.get_or_insert(((total as f64 * share).ceil() as u64).min(total).max(1));
            let part = parts.iter().position(|size| {
                let is_enough = *size >= *missing;
                *missing -= if is_enough { 0 } else { *size };
                is_enough
            })?;
            first += part as i64 * width;
            last = last.min(first.saturating_add(width - 1));
            if first == last {
                return Some(first);
            }
        }
    }
}
