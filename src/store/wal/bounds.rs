//! First and last live index of the log.
//!
//! The writer and the reader check entries with the same rules, so the reader accepts every log that the writer wrote.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LogBounds {
    /// Index of the last entry; 0 if there was none. Never below the purged index.
    pub(super) last: u64,
    /// Highest purged index and its term.
    pub(super) purged: Option<(u64, u64)>,
}

impl LogBounds {
    /// Returns the index of the last purged entry; 0 if no entry was purged.
    pub(super) fn purged_index(&self) -> u64 {
        self.purged.map_or(0, |(index, _)| index)
    }

    /// Appends an entry. Replaces an existing entry with the same index, and removes all entries after it. Fails if the
    /// new entry would leave a gap.
    pub(super) fn append(&mut self, index: u64) -> Result<(), String> {
        if index == 0 || index - 1 > self.last {
            return Err(format!("entry {index} does not follow entry {}", self.last));
        }
        self.last = index.max(self.purged_index());
        Ok(())
    }

    /// Removes all entries above `last_index`.
    pub(super) fn truncate(&mut self, last_index: u64) {
        self.last = self.last.min(last_index).max(self.purged_index());
    }

    /// Purges all entries up to `index`. If `index` is above the last entry (a snapshot was installed), the log
    /// continues after `index`.
    pub(super) fn purge(&mut self, index: u64, term: u64) {
        if index >= self.purged_index() {
            self.purged = Some((index, term));
            self.last = self.last.max(index);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn an_entry_follows_or_replaces_another() {
        let mut bounds = LogBounds::default();
        assert_eq!(bounds.append(0), Err("entry 0 does not follow entry 0".into()));
        assert_eq!(bounds.append(2), Err("entry 2 does not follow entry 0".into()));
        (1..=5).for_each(|index| bounds.append(index).unwrap());
        bounds.append(3).unwrap();
        assert_eq!(bounds.last, 3);
        assert_eq!(bounds.append(5), Err("entry 5 does not follow entry 3".into()));
        bounds.truncate(9);
        assert_eq!(bounds.last, 3);
        bounds.truncate(1);
        assert_eq!(bounds.last, 1);
    }

    #[test]
    fn the_purged_index_only_increases() {
        let mut bounds = LogBounds { last: 4, purged: None };
        bounds.purge(10, 2);
        assert_eq!(bounds, LogBounds { last: 10, purged: Some((10, 2)) });
        bounds.purge(9, 3);
        assert_eq!(bounds.purged, Some((10, 2)));
        bounds.truncate(3);
        bounds.append(2).unwrap();
        assert_eq!(bounds.last, 10);
        bounds.append(11).unwrap();
    }
}
