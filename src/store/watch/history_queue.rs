//! Watchers that read history. Watchers whose stream is full are not in the queue.
//!
//! A watcher waits until a scan collects it. The watchers of a scan advance together, so a read costs nothing for a
//! watcher without events.

use std::collections::BTreeSet;

use slab::Slab;

use super::matcher::{Interest, Matcher};

/// The place of a watcher in a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Membership {
    pub(super) scan: usize,
    /// Group of the watcher in the matcher of the scan.
    group: usize,
}

/// Watchers that share their reads.
struct Scan {
    /// First revision of the next read. A member may begin at a later one.
    next: i64,
    /// The group and the slot of each watcher.
    members: BTreeSet<(usize, usize)>,
    /// The interests of the members; `None` during a read, which owns the matcher.
    matcher: Option<Matcher>,
    /// Groups that have lost their last member during a read.
    unused_groups: Vec<usize>,
}

impl Scan {
    fn slots_of(&self, group: usize) -> impl Iterator<Item = usize> {
        self.members.range((group, 0)..=(group, usize::MAX)).map(|(_, slot)| *slot)
    }
}

#[derive(Default)]
pub(super) struct HistoryQueue {
    /// The next revision and the slot of each watcher that is in no scan.
    waiting: BTreeSet<(i64, usize)>,
    scans: Slab<Scan>,
}

impl HistoryQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.scans.is_empty()
    }

    pub(super) fn add_waiting(&mut self, slot: usize, revision: i64) {
        self.waiting.insert((revision, slot));
    }

    pub(super) fn remove_waiting(&mut self, slot: usize, revision: i64) {
        self.waiting.remove(&(revision, slot));
    }

    /// Returns the waiting watchers whose next revision is below `end`, from `from` on.
    pub(super) fn waiting_in(&self, from: i64, end: i64) -> Vec<usize> {
        self.waiting.range((from, 0)..(end.max(from), 0)).map(|(_, slot)| *slot).collect()
    }

    /// Returns the lowest revision that a watcher or a scan needs, from `revision` on.
    pub(super) fn oldest_from(&self, revision: i64) -> Option<i64> {
        let waiting = self.waiting.range((revision, 0)..).next().map(|(next, _)| *next);
        waiting.into_iter().chain(self.oldest_scan_from(revision)).min()
    }

    pub(super) fn oldest_scan_from(&self, revision: i64) -> Option<i64> {
        self.scans.iter().map(|(_, scan)| scan.next).filter(|next| *next >= revision).min()
    }

    /// Returns the largest scan that continues at a revision, or else a new one. Also returns the watchers of the other
    /// scans at this revision.
    pub(super) fn scan_at(&mut self, next: i64) -> (usize, Vec<usize>) {
        let mut found = Vec::from_iter(self.scans.iter().filter(|(_, scan)| scan.next == next).map(|(id, _)| id));
        found.sort_unstable_by_key(|id| self.scans[*id].members.len());
        let largest = found.pop().unwrap_or_else(|| {
            let matcher = Some(Matcher::default());
            self.scans.insert(Scan { next, members: BTreeSet::new(), matcher, unused_groups: Vec::new() })
        });
        (largest, found.into_iter().flat_map(|id| self.slots(id)).collect())
    }

    /// Returns the first revision of a scan's next read.
    pub(super) fn position(&self, scan: usize) -> i64 {
        self.scans[scan].next
    }

    pub(super) fn advance(&mut self, scan: usize, next: i64) {
        self.scans[scan].next = next.max(self.position(scan));
    }

    pub(super) fn slots(&self, scan: usize) -> Vec<usize> {
        self.scans[scan].members.iter().map(|(_, slot)| *slot).collect()
    }

    /// Returns the watchers in a group of the scan's matcher.
    pub(super) fn slots_of(&self, scan: usize, group: usize) -> Vec<usize> {
        self.scans[scan].slots_of(group).collect()
    }

    /// Takes the matcher of a scan for a read. The scan exists until [`HistoryQueue::end_read`], even without members.
    pub(super) fn begin_read(&mut self, scan: usize) -> Matcher {
        self.scans[scan].matcher.take().unwrap_or_default()
    }

    /// Adds a watcher to a scan whose read has begun.
    pub(super) fn join(&mut self, scan: usize, matcher: &mut Matcher, slot: usize, interest: Interest) -> Membership {
        let group = matcher.group_for(interest);
        self.scans[scan].members.insert((group, slot));
        Membership { scan, group }
    }

    pub(super) fn leave(&mut self, Membership { scan: id, group }: Membership, slot: usize) {
        let scan = &mut self.scans[id];
        scan.members.remove(&(group, slot));
        if scan.slots_of(group).next().is_none() {
            scan.unused_groups.push(group);
        }
        self.clean_up(id);
    }

    pub(super) fn end_read(&mut self, scan: usize, matcher: Matcher) {
        self.scans[scan].matcher = Some(matcher);
        self.clean_up(scan);
    }

    /// Removes the unused groups of a scan, or the scan if it has no members. A scan that reads stays as it is.
    fn clean_up(&mut self, id: usize) {
        let scan = &mut self.scans[id];
        let Some(matcher) = &mut scan.matcher else { return };
        if scan.members.is_empty() {
            self.scans.remove(id);
        } else {
            scan.unused_groups.drain(..).for_each(|group| matcher.remove_if_empty(group));
        }
    }
}
