//! The record of the jumps of the revision.
//!
//! Clients may have seen revisions that a restored store or a forced cluster lacks, so the store skips them. A jump ends
//! at a revision without a change. The history before it stays readable, and the revisions inside it are refused.

use serde::{Deserialize, Serialize};

use super::{MvccError, Revision, buckets};
use crate::store::bolt;

/// Maximum number of recorded jumps. Beyond it, the two oldest count as one.
const JUMPS_MAX: usize = 1_000;
/// Start of 2026, in milliseconds since the Unix epoch. Revisions that count from here stay exact in JavaScript for 285
/// years.
const EPOCH_MILLIS: u64 = 1_767_225_600_000;
/// More revisions than a store can write in a millisecond.
const REVISIONS_PER_MILLI: u64 = 1_000;
/// Shortest and longest jump that the clock cannot determine.
const RANDOM_JUMP_MIN: u64 = 1_000_000_000;
pub(super) const RANDOM_JUMP_MAX: u64 = 1_000_000_000_000;

/// Two revisions with the same keys, between which the store has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Jump {
    pub(crate) from: i64,
    pub(crate) to: i64,
}

/// A jump that a restore has left to the first leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingJump {
    /// The restored revision.
    pub(crate) from: i64,
    /// The highest revision that the original is known to have had.
    pub(crate) above: i64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Jumps {
    /// Oldest first.
    done: Vec<Jump>,
    pub(super) pending: Option<PendingJump>,
}

impl Jumps {
    pub(super) fn of_file(tx: &bolt::ReadTx) -> Result<Jumps, MvccError> {
        let Some(meta) = tx.bucket(buckets::META)? else { return Ok(Jumps::default()) };
        let Some(json) = meta.get(buckets::JUMPS)? else { return Ok(Jumps::default()) };
        serde_json::from_slice(json)
            .map_err(|error| MvccError::damaged(Revision::default(), format!("the record of the jumps: {error}")))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers always have a JSON form")
    }

    pub(super) fn add(&mut self, jump: Jump) {
        self.pending = None;
        self.done.push(jump);
        if self.done.len() > JUMPS_MAX {
            let oldest = self.done.remove(0);
            self.done[0].from = oldest.from;
        }
    }

    pub(super) fn last(&self) -> Option<Jump> {
        self.done.last().copied()
    }

    pub(super) fn newest(&self, jumps_max: usize) -> &[Jump] {
        &self.done[self.done.len().saturating_sub(jumps_max)..]
    }

    /// Returns the first jump that ends above a revision.
    pub(super) fn next(&self, revision: i64) -> Option<Jump> {
        self.done.get(self.done.partition_point(|jump| jump.to <= revision)).copied()
    }

    /// Returns the jump that has skipped a revision.
    pub(super) fn over(&self, revision: i64) -> Option<Jump> {
        self.next(revision).filter(|jump| jump.from < revision)
    }
}

/// Returns the end of a jump that passes the revision `above`, at a time in milliseconds since the Unix epoch.
///
/// The end follows the clock, which grows faster than any store. It is therefore above every revision of the original and
/// of earlier restores, although the file knows none of them. Chance replaces a clock that is behind the store.
pub(super) fn target(above: i64, millis: u64, random: u64) -> i64 {
    let by_clock = millis.saturating_sub(EPOCH_MILLIS).saturating_mul(REVISIONS_PER_MILLI);
    match i64::try_from(by_clock) {
        Ok(by_clock) if by_clock > above => by_clock,
        _ => above.saturating_add_unsigned(RANDOM_JUMP_MIN + random % (RANDOM_JUMP_MAX - RANDOM_JUMP_MIN)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR_MILLIS: u64 = 365 * 24 * 3_600_000;

    #[test]
    fn a_later_jump_passes_the_revisions_of_an_earlier_one() {
        let began = EPOCH_MILLIS + YEAR_MILLIS;
        let first = target(7, began, 1);
        let after_a_busy_second = first + 500_000;
        assert!(target(7, began + 1_000, 2) > after_a_busy_second);
        assert!(target(7, EPOCH_MILLIS + 280 * YEAR_MILLIS, 3) < 1 << 53);
    }

    #[test]
    fn a_clock_behind_the_store_still_gives_different_jumps() {
        for (above, millis) in [(7, 0), (7, EPOCH_MILLIS), (1 << 60, EPOCH_MILLIS + YEAR_MILLIS)] {
            let [one, other] = [1 << 50, 1 << 51].map(|random| target(above, millis, random));
            assert!(one.min(other) >= above + 1_000_000_000 && one.abs_diff(other) > 1_000_000, "{one} {other}");
        }
    }

    #[test]
    fn skips_only_the_revisions_between_the_ends_of_a_jump() {
        let mut jumps = Jumps::default();
        [(3, 6), (6, 8), (9, 10)].into_iter().for_each(|(from, to)| jumps.add(Jump { from, to }));
        assert_eq!(Vec::from_iter((0..12).filter(|revision| jumps.over(*revision).is_some())), [4, 5, 7]);
    }

    #[test]
    fn a_full_record_forgets_no_skipped_revision() {
        let mut jumps = Jumps::default();
        (0..JUMPS_MAX as i64 + 2).for_each(|n| jumps.add(Jump { from: 10 * n, to: 10 * n + 5 }));
        assert_eq!((jumps.done.len(), jumps.over(1)), (JUMPS_MAX, Some(Jump { from: 0, to: 25 })));
        assert_eq!(jumps.over(27), None);
    }
}
