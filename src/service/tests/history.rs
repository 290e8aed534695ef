//! Checks that the operations of clients are linearizable. The integration tests use this file too.
//!
//! Each operation changes one key, and each write has a unique value. The revisions therefore give the order of all
//! operations, and no search is needed.

use std::collections::{BTreeMap, HashMap};

#[derive(Clone, Debug, Hash, serde::Serialize)]
pub(crate) struct Operation {
    /// Times on a counter that all clients share.
    pub(crate) began: u64,
    pub(crate) ended: u64,
    pub(crate) key: String,
    /// The value that was read or written. Empty if a read found no key.
    pub(crate) value: String,
    /// Condition of a write: the value that it replaces.
    pub(crate) expected: Option<String>,
    pub(crate) outcome: Outcome,
    /// Revision in the response; 0 after an error.
    pub(crate) revision: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize)]
pub(crate) enum Outcome {
    Read,
    Written,
    /// The condition of a write was false.
    Conflict,
    /// A write failed with an error that guarantees that it had no effect.
    Refused,
    Unknown,
}

#[derive(Debug, Default, Hash)]
pub(crate) struct History {
    /// Key and value of each revision. The value of a deletion is empty.
    pub(crate) changes: BTreeMap<i64, (String, String)>,
    pub(crate) operations: Vec<Operation>,
    /// For the end of each jump, the number of skipped revisions.
    pub(crate) skipped: BTreeMap<i64, i64>,
}

impl History {
    /// Records a change that a member has reported.
    pub(crate) fn observe(&mut self, revision: i64, change: (String, String)) {
        let known = self.changes.entry(revision).or_insert_with(|| change.clone());
        assert_eq!(*known, change, "I2: revision {revision} has two contents");
    }

    /// Returns the highest revision that a member has reported.
    pub(crate) fn revision(&self) -> i64 {
        self.changes.last_key_value().map_or(1, |(revision, _)| *revision)
    }

    /// Panics unless the history is linearizable. All changes must be recorded.
    pub(crate) fn check(&self) {
        let skipped: i64 = self.skipped.values().sum();
        assert_eq!(self.changes.len() as i64 + skipped, self.revision() - 1, "revisions are missing");
        let (mut by_value, mut by_key) = (HashMap::new(), BTreeMap::new());
        for (revision, (key, value)) in &self.changes {
            assert!(by_value.insert(value, *revision).is_none() || value.is_empty(), "{value} was written twice");
            by_key.insert((key, *revision), value.as_str());
        }
        let value_at =
            |key, revision| by_key.range((key, 0)..=(key, revision)).next_back().map_or("", |(_, value)| value);
        let mut by_end: Vec<_> =
            self.operations.iter().map(|operation| (operation.ended, operation.revision)).collect();
        by_end.sort_unstable();
        (1..by_end.len()).for_each(|at| by_end[at].1 = by_end[at].1.max(by_end[at - 1].1));

        for operation in &self.operations {
            let Operation { key, value, expected, revision, .. } = operation;
            let earlier = &by_end[..by_end.partition_point(|(ended, _)| *ended < operation.began)];
            let seen = earlier.last().map_or(0, |(_, revision)| *revision);
            let is_current = (seen..=self.revision()).contains(revision);
            let holds_at = |revision| expected.as_ref().is_none_or(|expected| value_at(key, revision) == expected);
            let written = by_value.get(value).copied();
            let is_valid_write = written.is_none_or(|written| written > seen && holds_at(written - 1));
            let (is_valid, problem) = match operation.outcome {
                Outcome::Read => (is_current && value_at(key, *revision) == value, "stale read"),
                Outcome::Written => (written == Some(*revision) && is_valid_write, "lost or reordered write"),
                Outcome::Conflict => (written.is_none() && is_current && !holds_at(*revision), "false conflict"),
                Outcome::Refused => (written.is_none(), "a refused write had an effect"),
                Outcome::Unknown => (is_valid_write, "reordered write"),
            };
            assert!(is_valid, "{problem}: {operation:?} began after revision {seen}");
        }
    }
}
