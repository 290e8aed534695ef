//! Guesses the length of a leaf that is not in the page cache, so that one read of the disk gets all of it.

use std::sync::atomic::{AtomicUsize, Ordering};

/// A packed leaf has at most this many pages, because the deletion of one element copies all others.
pub(super) const PACKED_PAGES_MAX: usize = 8;

/// The number of pages that the recent leaves have needed.
#[derive(Debug)]
pub(super) struct LeafLength(AtomicUsize);

impl LeafLength {
    pub(super) fn new() -> LeafLength {
        LeafLength(AtomicUsize::new(PACKED_PAGES_MAX))
    }

    pub(super) fn guessed_pages(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// The guess rises at once and falls slowly, because a second read costs more than a few spare pages.
    pub(super) fn record(&self, pages: usize) {
        let old = self.guessed_pages();
        let new = pages.clamp(old - 1, PACKED_PAGES_MAX);
        if new != old {
            self.0.store(new, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guess_follows_the_leaves_up_to_a_packed_one() {
        let length = LeafLength::new();
        let guesses = [3, 3, 3, 3, 3, 3, 1, 1, 1, 4, 400].map(|pages| {
            length.record(pages);
            length.guessed_pages()
        });
        assert_eq!(guesses, [7, 6, 5, 4, 3, 3, 2, 1, 1, 4, 8]);
    }
}
