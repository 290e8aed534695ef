//! Orders steps so that no lease ends which a later step needs. A lease of `?ttl` ends with its last key.

use std::collections::{BTreeMap, HashSet};

use super::step::Step;

#[derive(Debug)]
pub(super) struct LeaseOrder {
    /// Leases that some step needs, and that no returned step has attached a key to.
    awaited: HashSet<i64>,
    /// For an awaited lease, one step that takes a key from it. That key keeps the lease alive.
    postponed: BTreeMap<i64, Step>,
}

impl LeaseOrder {
    pub(super) fn new(needed_leases: impl Iterator<Item = i64>) -> LeaseOrder {
        LeaseOrder { awaited: needed_leases.collect(), postponed: BTreeMap::new() }
    }

    /// Takes the next step, and returns those that can be written now. In one transaction, they need no extra quota.
    pub(super) fn push(&mut self, step: Step) -> Vec<Step> {
        let left = step.previous_lease;
        if left != step.lease && self.awaited.contains(&left) && !self.postponed.contains_key(&left) {
            self.postponed.insert(left, step);
            return Vec::new();
        }
        self.release(step)
    }

    /// Returns steps that have waited for each other, because their keys exchange their leases. They must be written in
    /// one transaction.
    pub(super) fn pop_remaining(&mut self) -> Option<Vec<Step>> {
        let (_, step) = self.postponed.pop_first()?;
        Some(self.release(step))
    }

    /// Returns a step, and those that have waited for it.
    fn release(&mut self, step: Step) -> Vec<Step> {
        let next = |step: &Step| {
            self.awaited.remove(&step.lease);
            self.postponed.remove(&step.lease)
        };
        std::iter::successors(Some(step), next).collect()
    }
}
