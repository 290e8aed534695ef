//! The freelist: free pages, and freed pages that open read transactions may still need.
//!
//! A page freed by commit N is still part of earlier commits. It stays pending until commit N is durable and no read
//! transaction older than N is open. Then it can be reused. Free pages are stored as runs. They are indexed by
//! position, to merge adjacent runs, and by length and length class, to find space for pages that overflow. Finding,
//! adding and removing a run takes logarithmic time. The lowest pages are used first, so that the end of the file tends
//! to become free.

use std::collections::{BTreeMap, BTreeSet};

use super::page::Run;

/// Number of length classes. A run of class n has at least 2^n pages and fewer than 2^(n + 1).
const CLASSES: usize = u64::BITS as usize;

/// First pages of the free runs that are reserved for a commit, by the length of the run in pages.
pub(super) type Reserved = BTreeMap<u64, Vec<u64>>;

/// The number of free runs and of their pages, by length class.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunCounts([(u64, u64); CLASSES]);

impl RunCounts {
    pub(super) const NONE: RunCounts = RunCounts([(0, 0); CLASSES]);

    /// Returns a lower bound for the pages that allocations of up to `count` pages get before one of them fails. Each
    /// run is then shorter than `count`.
    pub(super) fn usable_pages(&self, count: u64) -> u64 {
        let usable = |&(runs, pages): &(u64, u64)| pages.saturating_sub(runs.saturating_mul(count.saturating_sub(1)));
        self.0.iter().map(usable).sum()
    }
}

#[derive(Debug)]
pub(super) struct Freelist {
    /// Length of each free run, by its first page. Adjacent runs are merged.
    by_first: BTreeMap<u64, u64>,
    /// All free runs as (length, first page).
    by_length: BTreeSet<(u64, u64)>,
    /// First pages of all free runs, by length class.
    by_class: [BTreeSet<u64>; CLASSES],
    counts: RunCounts,
    free_pages: u64,
    /// Freed runs that open read transactions may still need, by the commit that freed them.
    pending: BTreeMap<u64, Vec<Run>>,
    pending_pages: u64,
}

impl Default for Freelist {
    fn default() -> Freelist {
        Freelist {
            by_first: BTreeMap::new(),
            by_length: BTreeSet::new(),
            by_class: [(); CLASSES].map(|()| BTreeSet::new()),
            counts: RunCounts::NONE,
            free_pages: 0,
            pending: BTreeMap::new(),
            pending_pages: 0,
        }
    }
}

/// An error for a page that was freed twice, because the tree refers to it twice.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FreedTwice(pub(super) u64);

impl Freelist {
    /// Returns the number of free and pending pages.
    pub(super) fn pages(&self) -> u64 {
        self.free_pages + self.pending_pages
    }

    /// Returns the number of freed pages that cannot be reused yet, because open read transactions may still need them.
    pub(super) fn pending_pages(&self) -> u64 {
        self.pending_pages
    }

    pub(super) fn run_counts(&self) -> RunCounts {
        self.counts
    }

    /// Returns the length of the longest free run, in pages.
    pub(super) fn longest_run(&self) -> u64 {
        self.by_length.last().map_or(0, |&(count, _)| count)
    }

    /// Allocates `count` adjacent pages. Returns the first one.
    ///
    /// A single page is taken from the lowest free run. For several pages, each length class has at most one candidate:
    /// the lowest run if every run of the class is long enough, or the shortest sufficient run if only some are. The
    /// lowest candidate is used.
    pub(super) fn allocate(&mut self, count: u64) -> Option<u64> {
        self.allocate_below(count, u64::MAX)
    }

    /// Allocates pages like [`allocate`](Self::allocate), but returns `None` if they do not all lie below page `end`.
    pub(super) fn allocate_below(&mut self, count: u64, end: u64) -> Option<u64> {
        let run = self.find_fit(count).filter(|run| run.first.saturating_add(count) <= end)?;
        self.remove(run);
        if run.count > count {
            self.insert(Run { first: run.first + count, count: run.count - count });
        }
        Some(run.first)
    }

    fn find_fit(&self, count: u64) -> Option<Run> {
        if count <= 1 {
            return self.by_first.first_key_value().map(|(&first, &count)| Run { first, count });
        }
        // From this class on, every run is long enough. In the class below, only some runs are.
        let class = count.next_power_of_two().trailing_zeros() as usize;
        let own = (!count.is_power_of_two()).then(|| {
            let mut fitting = self.by_length.range((count, 0)..(count.next_power_of_two(), 0));
            fitting.next().map(|&(_, first)| first)
        });
        let longer = self.by_class.iter().skip(class).filter_map(|runs| runs.first().copied());
        let first = longer.chain(own.flatten()).min()?;
        Some(Run { first, count: self.by_first[&first] })
    }

    /// Removes the free run that ends at page `end` from the list and returns it, if there is one.
    pub(super) fn take_tail(&mut self, end: u64) -> Option<Run> {
        let tail = self.last_before(end).filter(|run| run.end() == end)?;
        self.remove(tail);
        Some(tail)
    }

    /// Returns the start of the free run that ends at page `end`, or `end` if there is no such run.
    pub(super) fn occupied_end(&self, end: u64) -> u64 {
        self.last_before(end).filter(|run| run.end() == end).map_or(end, |run| run.first)
    }

    /// Frees pages immediately. The caller must ensure that no read transaction needs them.
    pub(super) fn free(&mut self, mut run: Run) -> Result<(), FreedTwice> {
        if let Some(before) = self.last_before(run.end()) {
            if before.end() > run.first {
                return Err(FreedTwice(run.first.max(before.first)));
            }
            if before.end() == run.first {
                self.remove(before);
                run = Run { first: before.first, count: before.count + run.count };
            }
        }
        if let Some(&count) = self.by_first.get(&run.end()) {
            self.remove(Run { first: run.end(), count });
            run.count += count;
        }
        self.insert(run);
        Ok(())
    }

    /// Frees reserved runs that were allocated from the list, but not used.
    pub(super) fn free_reserved(&mut self, reserved: Reserved) {
        for (count, firsts) in reserved {
            for first in firsts {
                self.free(Run { first, count }).expect("was allocated from the list");
            }
        }
    }

    /// Frees pages as soon as no read transaction older than commit `txid` is open.
    pub(super) fn free_after(&mut self, txid: u64, runs: Vec<Run>) {
        self.pending_pages += runs.iter().map(|run| run.count).sum::<u64>();
        self.pending.entry(txid).or_default().extend(runs);
    }

    /// Frees the pending pages of all commits up to `oldest`. The caller must ensure that no older read transaction is
    /// open.
    pub(super) fn release(&mut self, oldest: u64) -> Result<(), FreedTwice> {
        let later = self.pending.split_off(&(oldest + 1));
        for run in std::mem::replace(&mut self.pending, later).into_values().flatten() {
            self.pending_pages -= run.count;
            self.free(run)?;
        }
        Ok(())
    }

    /// Returns true if a page has been freed, but open read transactions may still need it.
    pub(super) fn is_pending(&self, page: u64) -> bool {
        self.pending.values().flatten().any(|run| run.first <= page && page < run.end())
    }

    /// Returns true if any of these pages is free.
    pub(super) fn is_free(&self, run: Run) -> bool {
        self.last_before(run.end()).is_some_and(|free| free.end() > run.first)
    }

    /// Returns all free and pending runs, sorted by position. Adjacent runs are not merged.
    pub(super) fn runs(&self) -> Vec<Run> {
        let free = self.by_first.iter().map(|(&first, &count)| Run { first, count });
        let mut runs: Vec<Run> = free.chain(self.pending.values().flatten().copied()).collect();
        runs.sort_unstable();
        runs
    }

    /// Returns the first free run that ends after `page`.
    pub(super) fn run_from(&self, page: u64) -> Option<Run> {
        let later = || self.by_first.range(page..).next().map(|(&first, &count)| Run { first, count });
        self.last_before(page).filter(|run| run.end() > page).or_else(later)
    }

    /// Returns the last free run that begins before `page`.
    fn last_before(&self, page: u64) -> Option<Run> {
        self.by_first.range(..page).next_back().map(|(&first, &count)| Run { first, count })
    }

    fn insert(&mut self, run: Run) {
        debug_assert!(!self.is_free(run), "free runs never overlap: {run:?}");
        self.by_first.insert(run.first, run.count);
        self.by_length.insert((run.count, run.first));
        self.by_class[class_of(run)].insert(run.first);
        let (runs, pages) = &mut self.counts.0[class_of(run)];
        (*runs, *pages) = (*runs + 1, *pages + run.count);
        self.free_pages += run.count;
    }

    fn remove(&mut self, run: Run) {
        let count = self.by_first.remove(&run.first);
        debug_assert_eq!(count, Some(run.count), "only a whole run is removed");
        self.by_length.remove(&(run.count, run.first));
        self.by_class[class_of(run)].remove(&run.first);
        let (runs, pages) = &mut self.counts.0[class_of(run)];
        (*runs, *pages) = (*runs - 1, *pages - run.count);
        self.free_pages -= run.count;
        debug_assert_eq!(self.by_first.len(), self.by_length.len(), "both orders contain every run");
    }
}

fn class_of(run: Run) -> usize {
    run.count.checked_ilog2().unwrap_or(0) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(first: u64, count: u64) -> Run {
        Run { first, count }
    }

    fn with(runs: &[Run]) -> Freelist {
        let mut list = Freelist::default();
        for &run in runs {
            list.free(run).expect("no run twice");
        }
        list
    }

    #[test]
    fn merges_adjacent_runs() {
        assert_eq!(with(&[run(5, 1), run(7, 2), run(6, 1), run(20, 1)]).runs(), [run(5, 4), run(20, 1)]);
    }

    #[test]
    fn allocates_the_lowest_pages_first() {
        let mut list = with(&[run(10, 8), run(30, 2), run(40, 3), run(50, 5)]);
        assert_eq!(list.allocate(1), Some(10));
        assert_eq!(list.allocate(2), Some(11));
        // The candidates for three pages are the shortest sufficient run in the class of two and three pages, and the
        // lowest run of each higher class. The lowest candidate is used.
        assert_eq!(list.allocate(3), Some(13));
        assert_eq!(list.allocate(3), Some(40));
        assert_eq!(list.allocate(9), None);
        assert_eq!(list.allocate(5), Some(50));
        assert_eq!(list.allocate(2), Some(16));
        assert_eq!(list.allocate(2), Some(30));
        assert_eq!(list.allocate(1), None);
        assert_eq!(list.pages(), 0);
    }

    #[test]
    fn finds_runs_of_all_lengths() {
        for length in 1..70 {
            for count in 1..=length {
                let mut list = with(&[run(2, 1), run(100, length)]);
                let expected = if count == 1 { 2 } else { 100 };
                assert_eq!(
                    list.allocate_below(count, 100 + count - 1),
                    (count == 1).then_some(2),
                    "{count} of {length}"
                );
                assert_eq!(with(&[run(2, 1), run(100, length)]).allocate(count), Some(expected), "{count} of {length}");
            }
        }
    }

    #[test]
    fn allocations_get_at_least_the_usable_pages() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut list = with(&Vec::from_iter((1..20).map(|place| run(100 * place, random.u64(1..99)))));
            let count_max = random.u64(1..40);
            let (usable, before) = (list.run_counts().usable_pages(count_max), list.pages());
            while list.allocate(random.u64(1..=count_max)).is_some() {}
            assert!(usable > 0 && before - list.pages() >= usable, "seed {seed}");
        }
        assert_eq!(
            [1, 4, 8, 9].map(|count| with(&[run(5, 8), run(20, 2)]).run_counts().usable_pages(count)),
            [10, 5, 1, 0]
        );
    }

    #[test]
    fn takes_the_free_run_at_the_end() {
        let mut list = with(&[run(5, 2), run(10, 4)]);
        assert_eq!([13, 14, 15].map(|end| list.occupied_end(end)), [13, 10, 15]);
        assert_eq!(list.take_tail(15), None);
        assert_eq!(list.take_tail(14), Some(run(10, 4)));
        assert_eq!(list.take_tail(10), None);
        assert_eq!(list.pages(), 2);
    }

    #[test]
    fn keeps_freed_pages_until_older_readers_end() {
        let mut list = Freelist::default();
        list.free_after(7, vec![run(3, 1)]);
        list.free_after(8, vec![run(4, 1)]);
        assert_eq!(list.pages(), 2);
        list.release(6).expect("nothing twice");
        assert_eq!(list.allocate(1), None);
        list.release(7).expect("nothing twice");
        assert_eq!(list.allocate(1), Some(3));
        assert_eq!(list.allocate(1), None);
        list.release(9).expect("nothing twice");
        assert_eq!(list.allocate(1), Some(4));
    }

    #[test]
    fn detects_pages_freed_twice() {
        for twice in [run(5, 1), run(4, 2), run(4, 9), run(7, 1), run(7, 4)] {
            assert!(with(&[run(5, 3)]).is_free(twice), "{twice:?}");
            assert!(with(&[run(5, 3)]).free(twice).is_err(), "{twice:?}");
        }
    }

    #[test]
    fn handles_100_000_scattered_pages() {
        let mut list = Freelist::default();
        for page in 0..100_000 {
            list.free(run(2 * page + 10, 1)).expect("no page twice");
        }
        list.free(run(500_000, 64)).expect("no page twice");
        assert_eq!(list.allocate(64), Some(500_000));
        for page in 0..100_000 {
            assert_eq!(list.allocate(1), Some(2 * page + 10));
        }
    }
}
