//! Changes that are distributed live while history is being read.
//!
//! A watcher that reaches the end of the read continues with these changes. Without them it would be behind again after
//! every read, and never catch up with a busy writer.

use super::event::changes_bytes;
use crate::{base::memory::RECENT_BYTES_MAX, store::mvcc::ChangeSet};

/// Change sets in revision order, grouped into pieces. A piece is at most as large as one step of distribution.
pub(super) struct RecentChanges {
    /// All distributed changes from this revision on are stored. `None` if some were discarded.
    first: Option<i64>,
    pub(super) pieces: Vec<Vec<ChangeSet>>,
    /// Size of all pieces, in bytes.
    bytes: usize,
    /// Size of the last piece, in bytes.
    piece_bytes: usize,
}

impl RecentChanges {
    /// Starts to store the changes after the revision `distributed`.
    pub(super) fn after(distributed: i64) -> RecentChanges {
        RecentChanges { first: Some(distributed + 1), pieces: Vec::new(), bytes: 0, piece_bytes: 0 }
    }

    /// Adds distributed changes. `revisions_max` and `bytes_max` limit the size of a piece.
    pub(super) fn extend(&mut self, changes: &[ChangeSet], revisions_max: usize, bytes_max: usize) {
        for set in changes {
            let bytes = changes_bytes(set);
            self.bytes += bytes;
            if self.first.is_none() || self.bytes > RECENT_BYTES_MAX {
                return self.discard();
            }
            match self.pieces.last_mut() {
                Some(piece) if piece.len() < revisions_max && self.piece_bytes + bytes <= bytes_max => {
                    piece.push(set.clone());
                    self.piece_bytes += bytes;
                }
                _ => {
                    self.pieces.push(vec![set.clone()]);
                    self.piece_bytes = bytes;
                }
            }
        }
    }

    /// Discards all changes, because some are missing or there are too many.
    pub(super) fn discard(&mut self) {
        *self = RecentChanges { first: None, pieces: Vec::new(), bytes: 0, piece_bytes: 0 };
    }

    /// Returns `true` if all distributed changes from revision `from` on are stored.
    pub(super) fn covers(&self, from: i64) -> bool {
        self.first.is_some_and(|first| first <= from)
    }
}
